//! The in-memory state of one partition.

use super::hash_index::Index;
use super::internal::InternalKeys;
use super::recent::RecentDots;
use crate::format::partition_meta::{self, PartitionMeta};
use crate::{Body, Record, RecordLocation};
use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, Dot, DotSet, Object, entry_hash};
use dunlin_model::register::RegisterVote;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;

/// Maximum number of recent dots taken from one record. The record of a forced recovery has trillions.
const MAX_REMEMBERED_DOTS: usize = 128;

/// The clock, index, residual contexts and recent dots of one partition. Reflects only durable records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionTable {
    /// The dots of all writes that the log reflects.
    pub clock: DotSet,
    /// Whether this replica may count toward read quorums and coordinate requests (complete-replica rule).
    pub complete: bool,
    /// An order-independent hash of all keys and their live dots (data-hash rule).
    pub hash: u64,
    /// The location of each key's newest record.
    pub index: Index,
    /// The internal keys among them.
    pub internal: InternalKeys,
    /// The keys whose context holds dots that the clock lacks (log-ordering rule).
    pub residuals: BTreeMap<Key, ResidualContext>,
    /// Keys with a residual context, each filed under one dot that the clock lacks. A key is rechecked when that dot
    /// arrives.
    waiting: BTreeMap<Dot, BTreeSet<Key>>,
    /// The most recent residual context, which other keys share where possible.
    shared: Arc<DotSet>,
    /// The keys of the most recent dots.
    pub recent: RecentDots,
    /// This node's vote on the partition's register of strong keys.
    pub vote: RegisterVote,
}

/// The part of a key's context that the partition's clock does not cover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResidualContext {
    /// The residual dots. The clock may have gained some of them since, but still lacks at least one.
    pub dots: Arc<DotSet>,
    /// The revision of the key's strong version, if it has one. After a full sync has copied it, the clock may lack it.
    pub revision: Option<u64>,
    /// The highest dot that the clock lacks.
    missing: Dot,
    /// The location of the key's record.
    location: RecordLocation,
    /// Whether the key has no live versions, so that it leaves the index once the clock covers these dots.
    is_deleted: bool,
}

/// A key's index entry, as needed to replace it with a newer record.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PreviousEntry {
    /// The location of the key's record, if it has one.
    pub location: Option<RecordLocation>,
    /// The record's contribution to the partition's hash.
    pub entry_hash: u64,
}

impl PartitionTable {
    /// Applies one durable record. For an object, `before` is the key's previous index entry and the new entry is
    /// returned. A hint changes nothing.
    pub fn apply(&mut self, record: &Record, location: RecordLocation, before: &PreviousEntry) -> PreviousEntry {
        partition_meta::apply_record(&mut self.clock, &mut self.complete, &record.body);
        partition_meta::apply_to_vote(&mut self.vote, &record.body);
        match &record.body {
            Body::Object { key, object, dots, .. } => {
                self.remember(key, dots);
                let now = self.replace_entry(key, location, object, before);
                self.prune_residuals(dots);
                return now;
            }
            Body::Join { dots } | Body::Abort { dots, .. } => self.prune_residuals(dots),
            Body::Drop => self.drop_keys(),
            Body::Hint(_) | Body::HintDone { .. } | Body::Complete | Body::Reset { .. } | Body::Vote(_) => {}
        }
        PreviousEntry::default()
    }

    /// Returns how many of the keys in the index belong to clients.
    pub fn client_keys(&self) -> usize {
        self.index.len().saturating_sub(self.internal.count())
    }

    /// Returns how many of the keys in the index belong to uploads.
    pub fn internal_keys(&self) -> usize {
        self.internal.uploads.count()
    }

    /// Returns whether an internal key has a live version. Needs no disk read.
    pub fn has_internal(&self, key: &Key) -> bool {
        let is_deleted = self.residuals.get(key).is_some_and(|residual| residual.is_deleted);
        self.internal.uploads.contains(key.hash64()) && !is_deleted
    }

    /// Clears all per-key state.
    fn drop_keys(&mut self) {
        self.hash = 0;
        self.index = Index::default();
        self.internal = InternalKeys::default();
        self.recent = RecentDots::default();
        self.residuals = BTreeMap::new();
        self.waiting = BTreeMap::new();
        self.shared = Arc::default();
    }

    /// Sets the recovered clock and completeness. Must be called before residual contexts are restored.
    pub(crate) fn set_meta(&mut self, meta: PartitionMeta) {
        PartitionMeta { clock: self.clock, complete: self.complete, .. } = meta;
    }

    /// Adds a live key from a key file. The key must not be in the index yet.
    pub(crate) fn restore(&mut self, key_hash: u64, location: RecordLocation, entry_hash: u64) {
        self.index.insert(key_hash, location);
        self.hash ^= entry_hash;
    }

    /// Drops the residual contexts that the clock covers now that it includes `dots` (log-ordering rule). A key without
    /// live versions is removed with its context.
    ///
    /// Only keys waiting for one of `dots` are checked, because during a full sync every key has a residual context and
    /// every record advances the clock.
    fn prune_residuals(&mut self, dots: &DotSet) {
        if self.waiting.is_empty() {
            return;
        }
        for (actor, counters) in dots.iter() {
            for (first, last) in counters.ranges() {
                self.recheck_waiting(Dot { actor, counter: first }..=Dot { actor, counter: last });
            }
        }
        if dots.of(Actor::GC_WATERMARK).is_some() {
            // The GC watermark advanced, so the clock now covers all dots below it.
            let below = Dot { actor: Actor::before_epoch(self.clock.gc_watermark()), counter: 0 };
            self.recheck_waiting(Dot { actor: Actor::GC_WATERMARK, counter: 0 }..below);
        }
    }

    /// Rechecks the keys that wait for a dot in the given range.
    fn recheck_waiting(&mut self, arrived: impl RangeBounds<Dot>) {
        let arrived: Vec<Dot> = self.waiting.range(arrived).map(|(dot, _)| *dot).collect();
        let keys: Vec<Key> = arrived.iter().filter_map(|dot| self.waiting.remove(dot)).flatten().collect();
        for key in keys {
            self.prune_residual(key);
        }
    }

    fn prune_residual(&mut self, key: Key) {
        let Some(residual) = self.residuals.get_mut(&key) else { return };
        match residual.dots.last_missing_in(&self.clock) {
            Some(missing) => {
                residual.missing = missing;
                self.waiting.entry(missing).or_default().insert(key);
            }
            None => {
                if residual.is_deleted {
                    self.index.remove(key.hash64(), residual.location);
                    self.internal.set(&key, None);
                }
                self.residuals.remove(&key);
            }
        }
    }

    /// Removes the residual context of a key whose record is being replaced.
    fn remove_residual(&mut self, key: &Key) {
        let Some(ResidualContext { missing, .. }) = self.residuals.remove(key) else { return };
        if let Some(keys) = self.waiting.get_mut(&missing) {
            keys.remove(key);
            if keys.is_empty() {
                self.waiting.remove(&missing);
            }
        }
    }

    /// Points a key at the copy made by compaction. Does nothing if the key has been overwritten since.
    pub fn relocate(&mut self, key: &Key, from: RecordLocation, to: RecordLocation) {
        let hash = key.hash64();
        if !self.index.holds(hash, from) {
            return;
        }
        // The index must not become empty in between, which would invalidate the truncated hash that expiry has scheduled.
        self.index.insert(hash, to);
        self.index.remove(hash, from);
        self.internal.set(key, Some(to));
        if let Some(residual) = self.residuals.get_mut(key).filter(|residual| residual.location.is_same_record(&from)) {
            residual.location = to;
        }
    }

    /// Adds `dots` to the recent dots, evicting the oldest.
    pub fn remember(&mut self, key: &Key, dots: &DotSet) {
        if let Some(dot) = dots.single() {
            return self.recent.push(dot, key);
        }
        let mut remaining = MAX_REMEMBERED_DOTS;
        for (actor, counters) in dots.iter() {
            for (first, last) in counters.ranges() {
                for counter in (first..=last).take(remaining) {
                    self.recent.push(Dot { actor, counter }, key);
                    remaining -= 1;
                }
            }
        }
    }

    /// Adds `dots` as the oldest recent dots, if there is room.
    pub(crate) fn remember_oldest(&mut self, key: &Key, dots: &DotSet) {
        for dot in dots.dots().take(MAX_REMEMBERED_DOTS) {
            self.recent.add_oldest(dot, key);
        }
    }

    /// Evicts the oldest recent dots until at most `limit` remain.
    pub fn forget_recent(&mut self, limit: usize) {
        self.recent.truncate(limit);
    }

    /// Returns the previous key's residual context if it is equivalent to `dots` under the current clock. This saves
    /// memory during bootstrap, when nearly every write carries the same context.
    fn share_residual(&mut self, dots: DotSet) -> Arc<DotSet> {
        let is_same = self.shared.is_subset(&dots) && dots.difference(&self.shared).is_subset(&self.clock);
        if !is_same {
            self.shared = Arc::new(dots);
        }
        Arc::clone(&self.shared)
    }

    /// Replaces the index entry `before` of a key, and its residual context. Recovery calls it once the clock is set,
    /// with the entry that [`PartitionTable::restore`] added, if any.
    pub(crate) fn replace_entry(
        &mut self,
        key: &Key,
        location: RecordLocation,
        object: &Object,
        before: &PreviousEntry,
    ) -> PreviousEntry {
        let hash = key.hash64();
        self.remove_residual(key);
        let entry_hash = entry_hash(key, &object.versions);
        self.hash ^= before.entry_hash ^ entry_hash;
        let missing = object.residual.last_missing_in(&self.clock);
        if object.versions.is_empty() && missing.is_none() {
            if let Some(old) = before.location {
                self.index.remove(hash, old);
            }
            self.internal.set(key, None);
            return PreviousEntry::default();
        }
        match before.location {
            Some(old) => self.index.replace(hash, old, location),
            None => self.index.insert(hash, location),
        }
        self.internal.set(key, Some(location));
        if let Some(missing) = missing {
            let is_deleted = object.versions.is_empty();
            let dots = self.share_residual(object.residual.compact_difference(&self.clock));
            let strong = object.versions.iter().find(|version| version.dot.actor == Actor::STRONG);
            let revision = strong.map(|version| version.dot.counter);
            self.residuals.insert(key.clone(), ResidualContext { dots, revision, missing, location, is_deleted });
            self.waiting.entry(missing).or_default().insert(key.clone());
        }
        PreviousEntry { location: Some(location), entry_hash }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::HybridTime;
    use dunlin_model::causal::{Content, Version, Versions, WriteMode};
    use dunlin_model::ring::PartitionId;

    fn dot(actor: u64, counter: u64) -> Dot {
        Dot { actor: Actor(actor), counter }
    }

    fn dots<const COUNT: usize>(counters: [u64; COUNT]) -> DotSet {
        counters.into_iter().map(|counter| dot(9, counter)).collect()
    }

    /// Applies records at distinct locations, as if each key were new.
    fn apply_all(table: &mut PartitionTable, bodies: Vec<Body>) {
        for (body, offset) in bodies.into_iter().zip(1..) {
            let location = RecordLocation { segment: 1, offset: offset * 8, length: 8 };
            table.apply(&Record { partition: PartitionId(0), body }, location, &PreviousEntry::default());
        }
    }

    fn object(key: &'static str, live: Option<Dot>, residual: DotSet) -> Body {
        let content = Arc::new(Content {
            value: bytes::Bytes::new(),
            content_type: String::new(),
            metadata: Vec::new(),
            written_at: HybridTime::default(),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        });
        let versions: Versions = live.into_iter().map(|dot| Version { dot, content: content.clone() }).collect();
        let dots = versions.iter().map(|version| version.dot).collect();
        Body::Object { key: Key::new(key).unwrap(), object: Object { versions, residual }, dots }
    }

    #[test]
    fn tombstone_is_removed_when_the_clock_covers_its_residual_context() {
        let mut table = PartitionTable::default();
        apply_all(&mut table, vec![object("gone", None, dots([2, 5])), object("kept", Some(dot(1, 1)), dots([5]))]);
        assert_eq!((table.residuals.len(), table.index.len()), (2, 2));
        apply_all(&mut table, vec![Body::Join { dots: dots([2, 3]) }]);
        assert_eq!((table.residuals.len(), table.index.len()), (2, 2), "dot 5 is still missing");
        apply_all(&mut table, vec![Body::Abort { dots: dots([4, 5]) }]);
        assert_eq!((table.residuals.len(), table.index.len()), (0, 1));
        assert!(table.waiting.is_empty());
    }

    #[test]
    fn gc_watermark_clears_residual_contexts_of_older_epochs() {
        let mut table = PartitionTable::default();
        let new: DotSet = Dot { actor: Actor::from_random(2, 5), counter: 1 }.into();
        apply_all(&mut table, vec![object("old", None, dots([2, 5])), object("new", None, new)]);
        apply_all(&mut table, vec![Body::Join { dots: DotSet::from_gc_watermark(2) }]);
        assert_eq!((table.residuals.len(), table.index.len(), table.waiting.len()), (1, 1, 1));
        apply_all(&mut table, vec![Body::Join { dots: DotSet::from_gc_watermark(3) }]);
        assert!(table.residuals.is_empty() && table.index.is_empty() && table.waiting.is_empty());
    }

    #[test]
    fn dots_of_one_record_clear_residual_contexts_of_other_keys() {
        let mut table = PartitionTable::default();
        apply_all(&mut table, vec![object("a", None, dots([1])), object("b", Some(dot(9, 1)), DotSet::EMPTY)]);
        assert!(table.residuals.is_empty() && table.waiting.is_empty());
        assert_eq!(table.index.len(), 1);
    }

    #[test]
    fn relocation_applies_only_to_the_current_record() {
        let mut table = PartitionTable::default();
        apply_all(&mut table, vec![object("k", None, dots([7])), object("other", Some(dot(1, 1)), DotSet::EMPTY)]);
        let key = Key::new("k").unwrap();
        let location = |segment, offset| RecordLocation { segment, offset, length: 8 };
        let found = |table: &PartitionTable| table.index.candidates(key.hash64()).collect::<Vec<_>>();
        table.relocate(&key, location(1, 96), location(2, 8));
        assert_eq!(found(&table), [location(1, 8)], "a stale relocation must be ignored");
        table.relocate(&key, location(1, 8), location(2, 8));
        assert_eq!(found(&table), [location(2, 8)]);
        apply_all(&mut table, vec![Body::Join { dots: dots([7]) }]);
        assert_eq!(found(&table), [], "the relocated tombstone must be removed with its residual context");
    }

    #[test]
    fn overwrite_removes_the_previous_residual_context() {
        let mut table = PartitionTable::default();
        apply_all(&mut table, vec![object("k", None, dots([1])), object("k", Some(dot(1, 1)), dots([7]))]);
        assert_eq!(table.waiting.keys().copied().collect::<Vec<_>>(), [dot(9, 7)]);
        apply_all(&mut table, vec![object("k", Some(dot(1, 2)), DotSet::EMPTY)]);
        assert!(table.residuals.is_empty() && table.waiting.is_empty());
    }

    #[test]
    fn keys_written_during_bootstrap_share_residual_contexts() {
        let (mut table, mut random) = (PartitionTable::default(), dunlin_model::base::Random::from_seed(5));
        // The coordinator's clock. Occasionally one of its writes arrives out of order.
        let mut seen: DotSet = (1..=500).flat_map(|counter| [dot(1, counter), dot(2, counter)]).collect();
        let mut late = None;
        for counter in 501..=700 {
            let written = dot(1 + counter % 2, counter);
            seen.insert(written);
            if random.below(20) == 0 && late.is_none() {
                late = Some(written);
                continue;
            }
            let mut clock = table.clock.clone();
            clock.insert(written);
            let Body::Object { object, .. } = object("k", Some(written), seen.compact_difference(&clock)) else {
                unreachable!()
            };
            let (key, dots) =
                (Key::new(counter.to_be_bytes()).unwrap(), late.take().into_iter().chain([written]).collect());
            let body = Body::Object { key: key.clone(), object: object.clone(), dots };
            let location = RecordLocation { segment: 1, offset: counter as u32 * 8, length: 8 };
            table.apply(&Record { partition: PartitionId(0), body }, location, &PreviousEntry::default());
            assert_eq!(object.clone().fill(&table.clock).context, {
                let residual = (*table.residuals[&key].dots).clone();
                Object { residual, ..object }.fill(&table.clock).context
            });
        }
        let different: BTreeSet<&DotSet> = table.residuals.values().map(|residual| &*residual.dots).collect();
        assert!(
            table.residuals.len() > 150 && different.len() < 30,
            "{} of {}",
            different.len(),
            table.residuals.len()
        );
        assert!(different.iter().all(|dots| dots.ranges() <= 4));
        apply_all(&mut table, vec![Body::Join { dots: seen }]);
        assert!(table.residuals.is_empty() && table.waiting.is_empty());
    }

    #[test]
    fn truncated_hash_still_finds_the_last_key_after_its_relocation() {
        let (mut table, key) = (PartitionTable::default(), Key::new("k").unwrap());
        let [from, to, other] = [8, 16, 24].map(|offset| RecordLocation { segment: 1, offset, length: 8 });
        table.index.insert(key.hash64(), from);
        table.index.insert(!key.hash64(), other);
        table.index.remove(!key.hash64(), other);
        let (truncated, _) = table.index.from(0).next().unwrap();
        table.relocate(&key, from, to);
        assert!(table.index.holds(truncated, to));
    }
}
