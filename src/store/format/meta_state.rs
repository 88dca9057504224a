//! The store's state apart from its keys, and the changes that segments make to it.

use super::location::Sequence;
use super::manifest::InitialState;
use super::partition_meta::{PartitionMeta, apply_record, apply_to_vote};
use super::record::{Body, Record};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use dunlin_model::register::RegisterVote;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of partitions whose changes are copied together if one of them changes while a snapshot exists.
const PARTITIONS_PER_BLOCK: u32 = 16;

/// Partition metadata and pending hints as of one sequence number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetaState {
    /// The state of a partition before its first record.
    pub(crate) initial_state: InitialState,
    /// The partitions that have at least one record.
    pub(crate) partitions: BTreeMap<PartitionId, PartitionMeta>,
    /// For each pending hint, the targets that have not acknowledged it. The lists are never empty.
    pub(crate) hints: BTreeMap<Sequence, Vec<NodeId>>,
    /// The latest vote of each partition that has strong keys.
    pub(crate) votes: BTreeMap<PartitionId, RegisterVote>,
}

/// The combined effect of consecutive records on a [`MetaState`]. Applying it is equivalent to applying the records one
/// by one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct MetaDelta {
    partitions: PartitionDeltas,
    /// Hints created by these records that are still pending.
    new_hints: BTreeMap<Sequence, Vec<NodeId>>,
    /// Acknowledgements of hints created before these records.
    acknowledged: Vec<(Sequence, NodeId)>,
}

/// The changes to each partition. Clones share them, so that a snapshot costs nothing per partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PartitionDeltas {
    blocks: Arc<BTreeMap<u32, Arc<BTreeMap<PartitionId, PartitionDelta>>>>,
    /// Whether any partition has a `Drop` record.
    has_drops: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct PartitionDelta {
    meta: PartitionMeta,
    /// Whether a `Reset` or `Drop` record discarded the earlier clock and completeness. Otherwise `meta` adds to them.
    is_reset: bool,
    /// The vote after these records, if they replace the earlier one.
    vote: Option<RegisterVote>,
}

impl MetaState {
    pub(crate) fn new(initial_state: InitialState) -> Self {
        MetaState { initial_state, partitions: BTreeMap::new(), hints: BTreeMap::new(), votes: BTreeMap::new() }
    }

    /// Returns whether an object record is newer than the last `Drop` of its partition.
    pub(crate) fn keeps(&self, partition: PartitionId, sequence: Sequence) -> bool {
        self.partitions.get(&partition).is_none_or(|meta| sequence > meta.dropped)
    }

    /// Applies the changes of the next records.
    pub(crate) fn apply(&mut self, delta: &MetaDelta) {
        let blank =
            PartitionMeta { complete: self.initial_state == InitialState::Complete, ..PartitionMeta::default() };
        for (partition, PartitionDelta { meta, is_reset, vote }) in
            delta.partitions.blocks.values().flat_map(|block| block.iter())
        {
            let now = self.partitions.entry(*partition).or_insert_with(|| blank.clone());
            if *is_reset {
                now.clock = DotSet::EMPTY;
                now.complete = false;
                self.votes.entry(*partition).and_modify(|vote| vote.voter = None);
            }
            match vote {
                Some(vote) if *vote == RegisterVote::default() => _ = self.votes.remove(partition),
                Some(vote) => _ = self.votes.insert(*partition, vote.clone()),
                None => {}
            }
            now.clock.union(&meta.clock);

            now.complete |= meta.complete;
            now.dropped = now.dropped.max(meta.dropped);
        }
        self.hints.extend(delta.new_hints.iter().map(|(hint, targets)| (*hint, targets.clone())));
        for (hint, target) in &delta.acknowledged {
            acknowledge(&mut self.hints, *hint, *target);
        }
    }
}

impl PartitionDeltas {
    /// Iterates over the partitions that have changes.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.blocks.values().flat_map(|block| block.keys().copied())
    }

    /// Iterates over the partitions whose votes these changes replace, with the new votes.
    pub(crate) fn votes(&self) -> impl Iterator<Item = (&PartitionId, &RegisterVote)> {
        let deltas = self.blocks.values().flat_map(|block| block.iter());
        deltas.filter_map(|(partition, delta)| Some((partition, delta.vote.as_ref()?)))
    }

    /// Returns whether an object record is newer than each `Drop` of its partition among these changes.
    pub(crate) fn keeps(&self, partition: PartitionId, sequence: Sequence) -> bool {
        !self.has_drops || self.get(partition).is_none_or(|delta| sequence > delta.meta.dropped)
    }

    /// Applies the changes to the clock of one partition.
    pub(crate) fn apply_to_clock(&self, partition: PartitionId, clock: &mut DotSet) {
        let Some(delta) = self.get(partition) else { return };
        if delta.is_reset { clock.clone_from(&delta.meta.clock) } else { clock.union(&delta.meta.clock) }
    }

    fn get(&self, partition: PartitionId) -> Option<&PartitionDelta> {
        self.blocks.get(&(partition.0 / PARTITIONS_PER_BLOCK))?.get(&partition)
    }

    fn get_or_create(&mut self, partition: PartitionId) -> &mut PartitionDelta {
        let block = Arc::make_mut(&mut self.blocks).entry(partition.0 / PARTITIONS_PER_BLOCK).or_default();
        Arc::make_mut(block).entry(partition).or_default()
    }
}

impl MetaDelta {
    pub(crate) fn partitions(&self) -> &PartitionDeltas {
        &self.partitions
    }

    /// Adds a record. Records must arrive in sequence order.
    pub(crate) fn add_record(&mut self, sequence: Sequence, record: &Record) {
        let delta = self.partitions.get_or_create(record.partition);
        apply_record(&mut delta.meta.clock, &mut delta.meta.complete, &record.body);
        if matches!(record.body, Body::Vote(_) | Body::Drop) || delta.vote.is_some() {
            apply_to_vote(delta.vote.get_or_insert_default(), &record.body);
        }
        match &record.body {
            Body::Reset { .. } => delta.is_reset = true,
            Body::Drop => {
                delta.is_reset = true;
                delta.meta.dropped = sequence;
                self.partitions.has_drops = true;
            }
            Body::Hint(hint) if !hint.targets.is_empty() => {
                self.new_hints.insert(sequence, hint.targets.clone());
            }
            Body::HintDone { hint, target } if self.new_hints.contains_key(hint) => {
                acknowledge(&mut self.new_hints, *hint, *target);
            }
            Body::HintDone { hint, target } => self.acknowledged.push((*hint, *target)),
            _ => {}
        }
    }
}

fn acknowledge(hints: &mut BTreeMap<Sequence, Vec<NodeId>>, hint: Sequence, target: NodeId) {
    if let Some(open) = hints.get_mut(&hint) {
        open.retain(|other| *other != target);
        if open.is_empty() {
            hints.remove(&hint);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HintBody;
    use dunlin_model::base::{Key, Random};
    use dunlin_model::causal::{Actor, Dot, Filled, Object};

    const OWN: Actor = Actor(7);

    fn record(random: &mut Random, sequence: u64) -> Record {
        let actor = if random.chance(0.7) { OWN } else { Actor(8) };
        let counter = random.between(1, 30);
        let dots = DotSet::from(Dot { actor, counter });
        let key = Key::new("k").unwrap();
        let body = match random.below(9) {
            0 | 1 => Body::Object { key, object: Object::default(), dots },
            2 => Body::Join { dots },
            3 => Body::Abort { dots },
            4 => {
                let targets = (0..random.below(3)).map(NodeId).collect();
                Body::Hint(HintBody { targets, key, state: Filled::default(), dots })
            }
            5 => Body::HintDone { hint: Sequence(random.below(sequence) + 1), target: NodeId(random.below(2)) },
            6 => Body::Complete,
            7 => Body::Drop,
            _ => Body::Reset { clock: dots },
        };
        Record { partition: PartitionId(random.below(3) as u32), body }
    }

    #[test]
    fn delta_equals_applying_records_one_by_one() {
        for seed in 0..300 {
            let random = &mut Random::from_seed(seed);
            let initial_state = if random.chance(0.5) { InitialState::Complete } else { InitialState::Bootstrapping };
            let mut one_by_one = MetaState::new(initial_state);
            let mut batched = one_by_one.clone();
            let mut pending = MetaDelta::default();
            for sequence in 1..60 {
                let record = record(random, sequence);
                let mut one = MetaDelta::default();
                one.add_record(Sequence(sequence), &record);
                one_by_one.apply(&one);
                pending.add_record(Sequence(sequence), &record);
                if random.chance(0.2) {
                    batched.apply(&std::mem::take(&mut pending));
                }
            }
            batched.apply(&pending);
            assert_eq!(batched, one_by_one, "seed {seed}");
        }
    }

    #[test]
    fn reset_replaces_the_clock() {
        let dots = |counter| DotSet::from(Dot { actor: OWN, counter });
        let note = |delta: &mut MetaDelta, at, body| {
            delta.add_record(Sequence(at), &Record { partition: PartitionId(0), body });
        };
        let mut meta_state = MetaState::new(InitialState::Complete);
        let mut before = MetaDelta::default();
        note(&mut before, 1, Body::Abort { dots: dots(5) });
        meta_state.apply(&before);
        let mut after = MetaDelta::default();
        note(&mut after, 2, Body::Join { dots: dots(9) });
        note(&mut after, 3, Body::Reset { clock: dots(2) });
        meta_state.apply(&after);
        let expected = PartitionMeta { clock: dots(2), complete: false, dropped: Sequence(0) };
        assert_eq!(meta_state.partitions[&PartitionId(0)], expected);
    }
}
