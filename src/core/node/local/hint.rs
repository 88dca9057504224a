//! What a shard keeps in memory of one hint. A long failure leaves hundreds of thousands, so every word counts.

use crate::base::{Key, NodeId};
use crate::causal::{DotSet, Outline};
use crate::ring::PartitionId;
use crate::store::RecordLocation;
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// A write that is held for others, without its values.
#[derive(Debug)]
pub(super) struct Hint {
    pub(super) partition: PartitionId,
    pub(super) key: Key,
    /// Who has not got it, as far as the log knows; ascending.
    pub(super) targets: SmallVec<[NodeId; 2]>,
    /// None while all targets are owners, which is nearly always.
    inheritance: Option<Box<Inheritance>>,
    /// The layout version under which that was decided.
    pub(super) inherited: u64,
    /// The oldest epoch among the writes that it is a hint of.
    epoch: u32,
    pub(super) outline: Outline,
    pub(super) place: RecordLocation,
}

#[derive(Debug)]
struct Inheritance {
    /// Targets that own nothing by the newest version.
    orphans: BTreeSet<NodeId>,
    /// Owners that must have it in their place, and do not yet.
    heirs: BTreeSet<NodeId>,
}

impl Hint {
    /// As its record says.
    pub(super) fn new(
        partition: PartitionId,
        key: Key,
        targets: &[NodeId],
        dots: &DotSet,
        outline: Outline,
        place: RecordLocation,
    ) -> Hint {
        let epoch = dots.iter().map(|(actor, _)| actor.epoch()).min();
        let epoch = epoch.and_then(|epoch| u32::try_from(epoch).ok()).unwrap_or(0);
        let mut targets = SmallVec::from_slice(targets);
        targets.sort_unstable();
        targets.dedup();
        Hint { partition, key, targets, inheritance: None, inherited: 0, epoch, outline, place }
    }

    /// Is it of a write that is sealed with the epochs before this one?
    pub(super) fn is_before(&self, epoch: u64) -> bool {
        u64::from(self.epoch) < epoch
    }

    /// These own its partition now: if a target is not among them, all of them must have it.
    pub(super) fn inherit(&mut self, owners: &[NodeId]) {
        let orphans: BTreeSet<NodeId> = self.targets.iter().copied().filter(|node| !owners.contains(node)).collect();
        self.inheritance =
            (!orphans.is_empty()).then(|| Box::new(Inheritance { orphans, heirs: owners.iter().copied().collect() }));
    }

    /// An heir has it durably.
    pub(super) fn remove_heir(&mut self, heir: NodeId) {
        if let Some(inheritance) = &mut self.inheritance {
            inheritance.heirs.remove(&heir);
        }
    }

    /// Targets and heirs, each once.
    pub(super) fn needed_by(&self) -> impl Iterator<Item = NodeId> {
        self.targets.iter().copied().chain(self.heirs().filter(|heir| !self.targets.contains(heir)))
    }

    /// Is it to be sent there?
    pub(super) fn is_for(&self, node: NodeId) -> bool {
        self.has_heir(node) || (self.targets.contains(&node) && !self.has_orphan(node))
    }

    pub(super) fn has_heir(&self, node: NodeId) -> bool {
        self.heirs().any(|heir| heir == node)
    }

    pub(super) fn has_orphan(&self, node: NodeId) -> bool {
        self.orphans().any(|orphan| orphan == node)
    }

    pub(super) fn heirs(&self) -> impl Iterator<Item = NodeId> {
        self.inheritance.iter().flat_map(|inheritance| inheritance.heirs.iter().copied())
    }

    pub(super) fn orphans(&self) -> impl Iterator<Item = NodeId> {
        self.inheritance.iter().flat_map(|inheritance| inheritance.orphans.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_is_as_small_as_the_limit_of_hints_takes_it_to_be() {
        assert!(size_of::<Hint>() <= 160, "{}", size_of::<Hint>());
    }
}
