//! The index of the hints in a shard's log. The `handoff` module delivers them.

use super::hint::Hint;
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Filled, Outline};
use dunlin_model::ring::{Layout, PartitionId, Partitioning};
use dunlin_store::{HintBody, RecordLocation, RecoveredHint, Sequence};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Estimated memory per hint: 160 bytes for [`Hint`], 160 for a context with three actors, and 80 for the three trees
/// that refer to it.
const HINT_MEMORY_BYTES: u64 = 400;

/// A shard's undelivered hints, by the sequence number of their log record.
#[derive(Debug, Default)]
pub(crate) struct HintTable {
    /// Boxed because a B-tree that grows at its end leaves half of its slots empty.
    hints: BTreeMap<Sequence, Box<Hint>>,
    by_key_hash: BTreeSet<(u64, Sequence)>,
    /// Hints that are not durable yet, by append id. A fallback's next write to the same key builds on them.
    pending: BTreeMap<u64, (Key, Outline)>,
    /// The last state of each counter that this node has written as a fallback. An entry ends with its hint, because the
    /// counter may then be purged (purge rule).
    counters: BTreeMap<Key, Filled>,
    usage: Usage,
    budget: HintBudget,
    /// The hints from this one on have not been reviewed since the layouts changed. Their recipients may be outdated.
    unreviewed: Option<Sequence>,
}

/// The limit on the hints of a node. Clones refer to the same budget.
///
/// It is not divided among the shards: in a large cluster, a fallback's hints for one node belong to very few partitions.
#[derive(Debug, Clone, Default)]
pub(crate) struct HintBudget {
    limit_bytes: u64,
    /// The sum of [`HintTable::total_bytes`] over all shards.
    used_bytes: Arc<AtomicU64>,
}

impl HintBudget {
    pub(crate) fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes, used_bytes: Arc::default() }
    }

    /// Records that the size of one shard's hints has changed from `before` to `after` bytes.
    fn update(&self, before: u64, after: u64) {
        if after >= before {
            self.used_bytes.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.used_bytes.fetch_sub(before - after, Ordering::Relaxed);
        }
    }
}

/// Running totals, maintained incrementally because there may be a million hints.
#[derive(Debug, Default)]
struct Usage {
    bytes: u64,
    /// Number of hints that must be sent to some node.
    undelivered: u64,
    /// Number of hints and their bytes for each node that needs them.
    by_target: BTreeMap<NodeId, (u64, u64)>,
    /// Number of hints of each partition that has had any.
    by_partition: BTreeMap<PartitionId, u64>,
}

impl HintTable {
    pub(crate) fn new(budget: HintBudget) -> Self {
        Self { budget, ..Self::default() }
    }

    /// Returns whether another hint may be stored. At the limit new hints are refused; existing ones are never evicted.
    pub(crate) fn has_capacity(&self) -> bool {
        self.budget.used_bytes.load(Ordering::Relaxed) < self.budget.limit_bytes
    }

    /// Returns the size of the hints in the log and in memory together.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.usage.bytes + self.memory_bytes()
    }

    /// Returns the estimated memory use, assuming short keys.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.hints.len() as u64 * HINT_MEMORY_BYTES
    }

    /// Returns whether some node still needs a hint. Other hints are kept only in case a layout change is reverted.
    pub(crate) fn has_undelivered(&self) -> bool {
        !self.pending.is_empty() || self.is_under_review() || self.usage.undelivered > 0
    }

    pub(crate) fn get(&self, sequence: Sequence) -> Option<&Hint> {
        self.hints.get(&sequence).map(Box::as_ref)
    }

    /// Iterates over the durable hints, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Sequence, &Hint)> {
        self.hints.iter().map(|(sequence, hint)| (*sequence, hint.as_ref()))
    }

    /// Returns the partitions that have a durable or pending hint.
    pub(crate) fn partitions(&self, partitioning: Partitioning) -> BTreeSet<PartitionId> {
        let durable = self.usage.by_partition.iter().filter(|(_, count)| **count > 0).map(|(partition, _)| *partition);
        durable.chain(self.pending.values().map(|(key, _)| partitioning.of(key))).collect()
    }

    pub(crate) fn oldest(&self) -> Option<Sequence> {
        self.hints.keys().next().copied()
    }

    pub(crate) fn newest(&self) -> Option<Sequence> {
        self.hints.keys().next_back().copied()
    }

    /// Returns the number of hints and their bytes for each node that needs them.
    pub(crate) fn by_target(&self) -> &BTreeMap<NodeId, (u64, u64)> {
        &self.usage.by_target
    }

    /// Computes [`HintTable::by_target`] from scratch.
    #[cfg(test)]
    pub(crate) fn recount(&self) -> BTreeMap<NodeId, (u64, u64)> {
        let mut usage = Usage::default();
        self.hints.values().for_each(|hint| usage.add(hint));
        usage.by_target
    }

    /// Iterates over a key's durable hints, oldest first.
    pub(super) fn of_key(&self, key: &Key) -> impl Iterator<Item = (Sequence, &Hint)> {
        let hash = key.hash64();
        let same_hash = self.by_key_hash.range((hash, Sequence(0))..=(hash, Sequence(u64::MAX)));
        same_hash
            .filter_map(|(_, sequence)| Some((*sequence, self.get(*sequence)?)))
            .filter(move |(_, hint)| hint.key() == key)
    }

    /// Returns the merged outline of a key's durable and pending hints.
    pub(crate) fn outline_of(&self, key: &Key) -> Outline {
        let durable = self.of_key(key).map(|(_, hint)| hint.outline());
        let pending = self.pending.values().filter(|(of, _)| of == key).map(|(_, outline)| outline);
        durable.chain(pending).fold(Outline::default(), Outline::merge)
    }

    /// Returns the state that this node's next increment of `key` as a fallback builds on (own-subtotal rule).
    pub(crate) fn last_counter(&self, key: &Key) -> Filled {
        self.counters.get(key).cloned().unwrap_or_default()
    }

    /// Remembers the state of a counter whose hint this node is about to append as its coordinator.
    pub(crate) fn set_last_counter(&mut self, key: Key, state: Filled) {
        self.counters.insert(key, state);
    }

    pub(super) fn append(&mut self, append: u64, hint: &HintBody) {
        self.pending.insert(append, (hint.key.clone(), hint.state.outline()));
    }

    pub(super) fn roll_back(&mut self) {
        self.pending.clear();
        self.counters.clear();
    }

    pub(super) fn commit(
        &mut self,
        append: u64,
        sequence: Sequence,
        partition: PartitionId,
        hint: HintBody,
        location: RecordLocation,
    ) {
        self.pending.remove(&append);
        let HintBody { key, targets, dots, state, .. } = hint;
        self.insert(sequence, Hint::new(partition, key, &targets, &dots, state.outline(), location));
    }

    pub(crate) fn recover(&mut self, sequence: Sequence, hint: RecoveredHint) {
        let RecoveredHint { partition, targets, key, dots, outline, location } = hint;
        self.insert(sequence, Hint::new(partition, key, &targets, &dots, outline, location));
    }

    fn insert(&mut self, sequence: Sequence, hint: Hint) {
        let before = self.total_bytes();
        self.usage.add(&hint);
        self.by_key_hash.insert((hint.key().hash64(), sequence));
        self.hints.insert(sequence, Box::new(hint));
        self.budget.update(before, self.total_bytes());
    }

    /// Modifies a hint and keeps the totals consistent.
    fn modify(&mut self, sequence: Sequence, change: impl FnOnce(&mut Hint)) {
        let before = self.total_bytes();
        if let Some(hint) = self.hints.get_mut(&sequence) {
            self.usage.subtract(hint);
            change(hint);
            self.usage.add(hint);
        }
        self.budget.update(before, self.total_bytes());
    }

    pub(super) fn relocate(&mut self, sequence: Sequence, from: RecordLocation, to: RecordLocation) {
        self.modify(sequence, |hint| hint.relocate(from, to));
    }

    /// Removes a target, and the hint itself with its last target. Returns whether this ends the delivery to `target`.
    /// It does not if the hint is unknown, or if the target has become a substitute since it acknowledged.
    pub(super) fn remove_target(&mut self, sequence: Sequence, target: NodeId) -> bool {
        self.modify(sequence, |hint| hint.remove_target(target));
        let Some(hint) = self.hints.get(&sequence) else { return false };
        let delivered = !hint.has_substitute(target);
        if hint.targets().is_empty() {
            if self.counters.get(hint.key()).is_some_and(|last| last.live_hash() == hint.outline().live_hash()) {
                self.counters.remove(hint.key());
            }
            let before = self.total_bytes();
            self.usage.subtract(hint);
            self.by_key_hash.remove(&(hint.key().hash64(), sequence));
            self.hints.remove(&sequence);
            self.budget.update(before, self.total_bytes());
        }
        delivered
    }

    /// Records, in memory only, that a substitute has acknowledged a redirected hint.
    pub(crate) fn remove_substitute(&mut self, sequence: Sequence, node: NodeId) {
        self.modify(sequence, |hint| hint.remove_substitute(node));
    }

    /// Makes the next [`HintTable::redirect`] recompute this hint.
    pub(crate) fn invalidate_redirect(&mut self, sequence: Sequence) {
        self.modify(sequence, Hint::invalidate_redirect);
    }

    /// Recomputes the recipients of a hint and returns it, unless it has already been checked against `layout`.
    pub(crate) fn redirect(&mut self, sequence: Sequence, layout: &Layout) -> Option<&Hint> {
        if self.get(sequence)?.is_redirected_for(layout) {
            return None;
        }
        self.modify(sequence, |hint| hint.redirect(layout));
        self.get(sequence)
    }

    /// Marks all hints as not reviewed.
    pub(crate) fn start_review(&mut self) {
        self.unreviewed = self.oldest();
    }

    /// Returns whether some hints may still have the recipients of an earlier layout.
    pub(crate) fn is_under_review(&self) -> bool {
        self.unreviewed.is_some()
    }

    /// Returns up to `limit` hints, which count as reviewed from now on.
    pub(crate) fn take_unreviewed(&mut self, limit: usize) -> Vec<Sequence> {
        let Some(first) = self.unreviewed else { return Vec::new() };
        let mut remaining = self.hints.range(first..).map(|(sequence, _)| *sequence);
        let batch = remaining.by_ref().take(limit).collect();
        self.unreviewed = remaining.next();
        batch
    }
}

impl Usage {
    fn add(&mut self, hint: &Hint) {
        let bytes = u64::from(hint.location().length);
        self.bytes += bytes;
        self.undelivered += u64::from(hint.is_undelivered());
        *self.by_partition.entry(hint.partition()).or_default() += 1;
        for target in hint.needed_by() {
            let (count, total) = self.by_target.entry(target).or_default();
            *count += 1;
            *total += bytes;
        }
    }

    fn subtract(&mut self, hint: &Hint) {
        let bytes = u64::from(hint.location().length);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.undelivered = self.undelivered.saturating_sub(u64::from(hint.is_undelivered()));
        self.by_partition.entry(hint.partition()).and_modify(|count| *count = count.saturating_sub(1));
        for target in hint.needed_by() {
            let Some((count, total)) = self.by_target.get_mut(&target) else { continue };
            *count = count.saturating_sub(1);
            *total = total.saturating_sub(bytes);
            if *count == 0 {
                self.by_target.remove(&target);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::DotSet;

    #[test]
    fn budget_follows_a_hint_through_compaction_and_delivery() {
        let mut table = HintTable::new(HintBudget::new(1));
        let from = RecordLocation { segment: 1, offset: 0, length: 100 };
        let key = Key::new("k").unwrap();
        let hint = Hint::new(PartitionId(0), key, &[NodeId(1)], &DotSet::EMPTY, Outline::default(), from);
        table.insert(Sequence(1), hint);
        table.relocate(Sequence(1), from, RecordLocation { segment: 2, offset: 0, length: 76 });
        assert!(!table.has_capacity());
        table.remove_target(Sequence(1), NodeId(1));
        assert!(table.has_capacity());
    }
}
