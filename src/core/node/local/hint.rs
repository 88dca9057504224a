//! The in-memory part of one hint. A long outage produces hundreds of thousands, so the struct is kept small.

use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{DotSet, Outline};
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::RecordLocation;
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// A write that this node holds for unreachable primaries. The values stay on disk.
#[derive(Debug)]
pub(crate) struct Hint {
    partition: PartitionId,
    key: Key,
    /// The nodes that still need the hint according to the log, in ascending order.
    targets: SmallVec<[NodeId; 2]>,
    /// `None` while all targets own the partition, which is the usual case.
    redirect: Option<Box<Redirect>>,
    /// The layout version for which `redirect` was computed, or 0 if it must be recomputed.
    redirected_for: u64,
    /// The oldest GC epoch among the hint's dots.
    epoch: u32,
    outline: Outline,
    location: RecordLocation,
}

/// Replaces targets that no longer own the partition with all of its current owners (hint-retention rule).
#[derive(Debug)]
struct Redirect {
    former_owners: BTreeSet<NodeId>,
    /// The current owners that have not acknowledged the hint yet.
    substitutes: BTreeSet<NodeId>,
}

impl Hint {
    pub(super) fn new(
        partition: PartitionId,
        key: Key,
        targets: &[NodeId],
        dots: &DotSet,
        outline: Outline,
        location: RecordLocation,
    ) -> Hint {
        let epoch = dots.iter().map(|(actor, _)| actor.epoch()).min();
        let epoch = epoch.and_then(|epoch| u32::try_from(epoch).ok()).unwrap_or(0);
        let mut targets = SmallVec::from_slice(targets);
        targets.sort_unstable();
        targets.dedup();
        Hint { partition, key, targets, redirect: None, redirected_for: 0, epoch, outline, location }
    }

    pub(crate) fn partition(&self) -> PartitionId {
        self.partition
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    pub(super) fn outline(&self) -> &Outline {
        &self.outline
    }

    pub(crate) fn location(&self) -> RecordLocation {
        self.location
    }

    pub(crate) fn targets(&self) -> &[NodeId] {
        &self.targets
    }

    /// Returns whether the hint has a dot from a GC epoch before `epoch`.
    pub(crate) fn is_older_than(&self, epoch: u64) -> bool {
        u64::from(self.epoch) < epoch
    }

    /// Iterates over the targets and substitutes, without duplicates.
    pub(crate) fn needed_by(&self) -> impl Iterator<Item = NodeId> {
        self.targets.iter().copied().chain(self.substitutes().filter(|node| !self.targets.contains(node)))
    }

    /// Returns whether the hint must be sent to any node.
    pub(crate) fn is_undelivered(&self) -> bool {
        self.needed_by().any(|node| self.is_for(node))
    }

    /// Returns whether the hint must be sent to `node`.
    pub(crate) fn is_for(&self, node: NodeId) -> bool {
        self.has_substitute(node) || (self.targets.contains(&node) && !self.has_former_owner(node))
    }

    pub(crate) fn has_substitute(&self, node: NodeId) -> bool {
        self.substitutes().any(|substitute| substitute == node)
    }

    pub(crate) fn has_former_owner(&self, node: NodeId) -> bool {
        self.former_owners().any(|former| former == node)
    }

    /// Iterates over the current owners that still need the hint in place of a former owner.
    pub(crate) fn substitutes(&self) -> impl Iterator<Item = NodeId> {
        self.redirect.iter().flat_map(|redirect| redirect.substitutes.iter().copied())
    }

    /// Iterates over the targets that do not own the partition in the newest layout.
    pub(crate) fn former_owners(&self) -> impl Iterator<Item = NodeId> {
        self.redirect.iter().flat_map(|redirect| redirect.former_owners.iter().copied())
    }

    pub(super) fn is_redirected_for(&self, layout: &Layout) -> bool {
        self.redirected_for == layout.version
    }

    /// Redirects the hint to all owners in `layout` if any target is not among them.
    pub(super) fn redirect(&mut self, layout: &Layout) {
        let owners = layout.primaries(self.partition);
        let former_owners: BTreeSet<NodeId> =
            self.targets.iter().copied().filter(|node| !owners.contains(node)).collect();
        self.redirect = (!former_owners.is_empty())
            .then(|| Box::new(Redirect { former_owners, substitutes: owners.iter().copied().collect() }));
        self.redirected_for = layout.version;
    }

    pub(super) fn invalidate_redirect(&mut self) {
        self.redirected_for = 0;
    }

    pub(super) fn remove_substitute(&mut self, node: NodeId) {
        if let Some(redirect) = &mut self.redirect {
            redirect.substitutes.remove(&node);
        }
    }

    pub(super) fn remove_target(&mut self, node: NodeId) {
        self.targets.retain(|target| *target != node);
    }

    pub(super) fn relocate(&mut self, from: RecordLocation, to: RecordLocation) {
        if self.location.is_same_record(&from) {
            self.location = to;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_size_matches_the_memory_estimate() {
        assert!(size_of::<Hint>() <= 160, "{}", size_of::<Hint>());
    }
}
