//! One partition's durable state, as a reader may see it.

use super::claims::{self, PartitionMeta};
use super::{Body, Index, RecentDots, Record, RecordLocation};
use crate::base::Key;
use crate::causal::{Actor, Dot, DotSet, Object, entry_hash};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;

/// Clock, counter, slots, leftovers and recent dots of one partition, whole at one instant. The same
/// `publish` builds it at recovery and keeps it while the node runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionTable {
    /// Every dot whose effect is in the log.
    pub clock: DotSet,
    /// The store's own counter: the highest it has ever minted here (PROTOCOL R9).
    pub allocated: u64,
    /// May count towards R and coordinate (PROTOCOL R6).
    pub complete: bool,
    /// Order-free hash of (key, live dots) (PROTOCOL R20).
    pub hash: u64,
    /// Where the keys are.
    pub index: Index,
    /// Keys that have seen dots the clock has not (PROTOCOL R12f), with these dots.
    pub residuals: BTreeMap<Key, ResidualContext>,
    /// Keys with a leftover, each under one dot that it still misses: looked at when that dot comes.
    waiting: BTreeMap<Dot, BTreeSet<Key>>,
    /// What the latest leftovers have in common.
    common: Arc<DotSet>,
    /// Which key a recent dot belongs to.
    pub recent: RecentDots,
}

/// What one key has seen beyond the clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResidualContext {
    /// They may have come since, but for one at least.
    pub dots: Arc<DotSet>,
    /// The last of them that the clock has not.
    missing: Dot,
    /// The key's record.
    place: RecordLocation,
    /// Whether the record holds a live version: without one the slot goes with the leftover.
    keeps: Keeps,
}

/// What stays of a key once the clock covers its leftover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeps {
    LiveVersions,
    Nothing,
}

/// What a key's slot held before a record was published.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PreviousEntry {
    /// The place of the key's record until now, if it had one.
    pub location: Option<RecordLocation>,
    /// Its share of the partition's hash.
    pub entry_hash: u64,
}

impl PartitionTable {
    /// Plays one durable record. `before` is what the key's slot held (only for objects); returns what
    /// it holds now. Hints do not touch the table but for the own counter.
    pub fn apply(&mut self, record: &Record, place: RecordLocation, before: &PreviousEntry) -> PreviousEntry {
        let counter = claims::counter(&record.body);
        claims::play(&mut self.clock, &mut self.allocated, &mut self.complete, &record.body, counter);
        match &record.body {
            Body::Object { key, object, dots, .. } => {
                self.remember(key, dots);
                let now = self.fill_slot(key, place, object, before);
                self.settle_leftovers(dots);
                now
            }
            Body::Join { dots } | Body::Void { dots, .. } => {
                self.settle_leftovers(dots);
                PreviousEntry::default()
            }
            Body::Drop => {
                self.drop_keys();
                PreviousEntry::default()
            }
            Body::Hint(_) | Body::HintDone { .. } | Body::Complete | Body::Reset { .. } => PreviousEntry::default(),
        }
    }

    /// Without keys it has nothing to remember of them either.
    fn drop_keys(&mut self) {
        (self.hash, self.index, self.recent) = Default::default();
        (self.residuals, self.waiting, self.common) = Default::default();
    }

    /// Takes what recovery has found the partition to claim. Leftovers come after it.
    pub(super) fn claim(&mut self, claims: PartitionMeta) {
        PartitionMeta { clock: self.clock, allocated: self.allocated, complete: self.complete, .. } = claims;
    }

    /// Puts a key with live versions in its slot, as its key file says; the slot was empty.
    pub(super) fn restore(&mut self, key_hash: u64, place: RecordLocation, entry_hash: u64) {
        self.index.insert(key_hash, place);
        self.hash ^= entry_hash;
    }

    /// Puts a key with a leftover in its slot, once the clock is known. `before` is what
    /// [`PartitionTable::restore`] has put there, if anything.
    pub(super) fn restore_leftover(
        &mut self,
        key: &Key,
        place: RecordLocation,
        object: &Object,
        before: &PreviousEntry,
    ) {
        self.fill_slot(key, place, object, before);
    }

    /// Looks again at the keys that wait for one of these dots: the clock may cover their leftover now
    /// (PROTOCOL R12f). A key without a live version vanishes with it. Only those are looked at: during a
    /// full listing every key has a leftover, and each record moves the clock.
    fn settle_leftovers(&mut self, dots: &DotSet) {
        if self.waiting.is_empty() {
            return;
        }
        for (actor, counters) in dots.iter() {
            for (first, last) in counters.ranges() {
                self.settle_waiting(Dot { actor, counter: first }..=Dot { actor, counter: last });
            }
        }
        if dots.of(Actor::GC_WATERMARK).is_some() {
            // With these came all dots below the floor.
            let below = Dot { actor: Actor::before_epoch(self.clock.gc_watermark()), counter: 0 };
            self.settle_waiting(Dot { actor: Actor::GC_WATERMARK, counter: 0 }..below);
        }
    }

    /// Looks again at the keys that wait for one of these.
    fn settle_waiting(&mut self, come: impl RangeBounds<Dot>) {
        let come: Vec<Dot> = self.waiting.range(come).map(|(dot, _)| *dot).collect();
        let keys: Vec<Key> = come.iter().filter_map(|dot| self.waiting.remove(dot)).flatten().collect();
        keys.into_iter().for_each(|key| self.settle_leftover(key));
    }

    fn settle_leftover(&mut self, key: Key) {
        let Some(leftover) = self.residuals.get_mut(&key) else { return };
        match leftover.dots.last_missing_in(&self.clock) {
            Some(missing) => {
                leftover.missing = missing;
                self.waiting.entry(missing).or_default().insert(key);
            }
            None => {
                if leftover.keeps == Keeps::Nothing {
                    self.index.remove(key.hash64(), leftover.place);
                }
                self.residuals.remove(&key);
            }
        }
    }

    /// The key's record is replaced: what it waited for is of no interest any more.
    fn drop_leftover(&mut self, key: &Key) {
        let Some(ResidualContext { missing, .. }) = self.residuals.remove(key) else { return };
        if let Some(keys) = self.waiting.get_mut(&missing) {
            keys.remove(key);
            if keys.is_empty() {
                self.waiting.remove(&missing);
            }
        }
    }

    /// The key's record was copied. Nothing happens if the slot says another place by now.
    pub fn relocate(&mut self, key: &Key, from: RecordLocation, to: RecordLocation) {
        let hash = key.hash64();
        if !self.index.holds(hash, from) {
            return;
        }
        self.index.remove(hash, from);
        self.index.insert(hash, to);
        if let Some(leftover) = self.residuals.get_mut(key).filter(|leftover| leftover.place.is_same_record(&from)) {
            leftover.place = to;
        }
    }

    /// Remembers which key these dots belong to, forgetting the oldest.
    pub fn remember(&mut self, key: &Key, dots: &DotSet) {
        dots.dots().for_each(|dot| self.recent.arrived(dot, key));
    }

    /// Remembers dots that are older than all that are remembered, while there is room.
    pub(super) fn recall(&mut self, key: &Key, dots: &DotSet) {
        dots.dots().for_each(|dot| self.recent.recall(dot, key));
    }

    /// Forgets all of them.
    pub(super) fn forget_all_recent(&mut self) {
        self.recent = RecentDots::default();
    }

    /// Forgets the oldest recent dots above `limit`.
    pub fn forget_recent(&mut self, limit: usize) {
        self.recent.forget(limit);
    }

    /// The same as one set for many keys, if that is true of this one. While a replica fills, whatever is written has seen what
    /// its coordinator had, and that grows by what comes here, too.
    fn in_common(&mut self, dots: DotSet) -> Arc<DotSet> {
        let is_same = self.common.is_subset(&dots) && dots.difference(&self.common).is_subset(&self.clock);
        if !is_same {
            self.common = Arc::new(dots);
        }
        Arc::clone(&self.common)
    }

    fn fill_slot(
        &mut self,
        key: &Key,
        place: RecordLocation,
        object: &Object,
        before: &PreviousEntry,
    ) -> PreviousEntry {
        let hash = key.hash64();
        if let Some(old) = before.location {
            self.index.remove(hash, old);
        }
        self.drop_leftover(key);
        let entry_hash = entry_hash(key, &object.versions);
        self.hash ^= before.entry_hash ^ entry_hash;
        let missing = object.residual.last_missing_in(&self.clock);
        if object.versions.is_empty() && missing.is_none() {
            return PreviousEntry::default();
        }
        self.index.insert(hash, place);
        if let Some(missing) = missing {
            let keeps = if object.versions.is_empty() { Keeps::Nothing } else { Keeps::LiveVersions };
            let dots = self.in_common(object.residual.compact_difference(&self.clock));
            self.residuals.insert(key.clone(), ResidualContext { dots, missing, place, keeps });
            self.waiting.entry(missing).or_default().insert(key.clone());
        }
        PreviousEntry { location: Some(place), entry_hash }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::HybridTime;
    use crate::causal::{Content, Version, Versions};
    use crate::ring::PartitionId;

    fn dot(actor: u64, counter: u64) -> Dot {
        Dot { actor: Actor(actor), counter }
    }

    fn dots<const COUNT: usize>(counters: [u64; COUNT]) -> DotSet {
        counters.into_iter().map(|counter| dot(9, counter)).collect()
    }

    /// Plays records at places of their own, without slots held before.
    fn play(table: &mut PartitionTable, bodies: Vec<Body>) {
        for (body, offset) in bodies.into_iter().zip(1..) {
            let place = RecordLocation { segment: 1, offset: offset * 8, length: 8 };
            table.apply(&Record { partition: PartitionId(0), body }, place, &PreviousEntry::default());
        }
    }

    fn object(key: &'static str, live: Option<Dot>, leftover: DotSet) -> Body {
        let content = Arc::new(Content {
            value: bytes::Bytes::new(),
            content_type: String::new(),
            metadata: Vec::new(),
            written_at: HybridTime::default(),
            expires_at: None,
        });
        let versions: Versions = live.into_iter().map(|dot| Version { dot, content: content.clone() }).collect();
        let dots = versions.iter().map(|version| version.dot).collect();
        Body::Object {
            key: Key::new(key).unwrap(),
            object: Object { versions, residual: leftover },
            dots,
            allocated: None,
        }
    }

    #[test]
    fn a_key_without_versions_vanishes_when_the_clock_covers_its_leftover() {
        let mut table = PartitionTable::default();
        play(&mut table, vec![object("gone", None, dots([2, 5])), object("kept", Some(dot(1, 1)), dots([5]))]);
        assert_eq!((table.residuals.len(), table.index.len()), (2, 2));
        play(&mut table, vec![Body::Join { dots: dots([2, 3]) }]);
        assert_eq!((table.residuals.len(), table.index.len()), (2, 2), "5 is still missing");
        play(&mut table, vec![Body::Void { dots: dots([4, 5]), allocated: 0 }]);
        assert_eq!((table.residuals.len(), table.index.len()), (0, 1));
        assert!(table.waiting.is_empty());
    }

    #[test]
    fn a_seal_settles_the_leftovers_of_older_epochs() {
        let mut table = PartitionTable::default();
        let new: DotSet = Dot { actor: Actor::from_random(2, 5), counter: 1 }.into();
        play(&mut table, vec![object("old", None, dots([2, 5])), object("new", None, new)]);
        play(&mut table, vec![Body::Join { dots: DotSet::from_gc_watermark(2) }]);
        assert_eq!((table.residuals.len(), table.index.len(), table.waiting.len()), (1, 1, 1));
        play(&mut table, vec![Body::Join { dots: DotSet::from_gc_watermark(3) }]);
        assert!(table.residuals.is_empty() && table.index.is_empty() && table.waiting.is_empty());
    }

    #[test]
    fn a_record_s_own_dots_settle_the_leftovers_of_other_keys() {
        let mut table = PartitionTable::default();
        play(&mut table, vec![object("a", None, dots([1])), object("b", Some(dot(9, 1)), DotSet::EMPTY)]);
        assert!(table.residuals.is_empty() && table.waiting.is_empty());
        assert_eq!(table.index.len(), 1);
    }

    #[test]
    fn a_moved_record_is_found_at_its_new_place_and_an_old_one_nowhere() {
        let mut table = PartitionTable::default();
        play(&mut table, vec![object("k", None, dots([7])), object("other", Some(dot(1, 1)), DotSet::EMPTY)]);
        let key = Key::new("k").unwrap();
        let place = |segment, offset| RecordLocation { segment, offset, length: 8 };
        let found = |table: &PartitionTable| table.index.candidates(key.hash64()).collect::<Vec<_>>();
        table.relocate(&key, place(1, 96), place(2, 8));
        assert_eq!(found(&table), [place(1, 8)], "superseded meanwhile");
        table.relocate(&key, place(1, 8), place(2, 8));
        assert_eq!(found(&table), [place(2, 8)]);
        play(&mut table, vec![Body::Join { dots: dots([7]) }]);
        assert_eq!(found(&table), [], "the leftover is settled: the slot goes, wherever the record is");
    }

    #[test]
    fn a_replaced_leftover_waits_for_nothing() {
        let mut table = PartitionTable::default();
        play(&mut table, vec![object("k", None, dots([1])), object("k", Some(dot(1, 1)), dots([7]))]);
        assert_eq!(table.waiting.keys().copied().collect::<Vec<_>>(), [dot(9, 7)]);
        play(&mut table, vec![object("k", Some(dot(1, 2)), DotSet::EMPTY)]);
        assert!(table.residuals.is_empty() && table.waiting.is_empty());
    }

    #[test]
    fn keys_written_while_a_replica_fills_share_what_they_have_seen() {
        let (mut table, mut random) = (PartitionTable::default(), crate::base::Random::from_seed(5));
        // What a coordinator has; now and then a write of it comes here later than the next ones.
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
            let body = Body::Object { key: key.clone(), object: object.clone(), dots, allocated: None };
            let place = RecordLocation { segment: 1, offset: counter as u32 * 8, length: 8 };
            table.apply(&Record { partition: PartitionId(0), body }, place, &PreviousEntry::default());
            assert_eq!(object.clone().fill(&table.clock).context, {
                let residual = (*table.residuals[&key].dots).clone();
                Object { residual, ..object }.fill(&table.clock).context
            });
        }
        let different: BTreeSet<&DotSet> = table.residuals.values().map(|leftover| &*leftover.dots).collect();
        assert!(
            table.residuals.len() > 150 && different.len() < 30,
            "{} of {}",
            different.len(),
            table.residuals.len()
        );
        assert!(different.iter().all(|dots| dots.ranges() <= 4));
        play(&mut table, vec![Body::Join { dots: seen }]);
        assert!(table.residuals.is_empty() && table.waiting.is_empty());
    }
}
