//! The effective owners and quorums of each partition under the live layouts. See docs/internals/layout-changes.md.

use super::layouts::LiveLayouts;
use crate::replication::{Failure, Options, Overlap, Quorum, TallyRow};
use dunlin_model::base::{NodeId, Nodes, majority};
use dunlin_model::ring::{Layout, PartitionId};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// The responses that a read or listing needs.
pub(crate) struct ReadQuorum {
    /// The primaries that count.
    pub(crate) members: Nodes,
    pub(crate) required: usize,
    /// The number of members that suffice if the others fail. See [`Overlap::Majority`].
    pub(crate) minimum: usize,
}

/// The [`Owners`] of all partitions. They do not depend on which peers are up, so all views of one revision of the
/// layouts share one table.
pub struct OwnerTable {
    layouts: Arc<LiveLayouts>,
    /// Indexed by partition.
    partitions: Vec<Owners>,
    /// The entry for partitions that do not exist, which a peer's message may name. It has no owners.
    unknown: Owners,
    /// The zone of this node in the read layout, or else in the newest one.
    zone: Option<String>,
    /// The nodes that the read layout places in `zone`.
    zone_members: Vec<NodeId>,
    /// Computed for the first listing.
    replica_sets: OnceLock<Vec<Arc<[PartitionId]>>>,
}

/// The owners of one partition in all live layout versions, and this node's role among them.
#[derive(Debug)]
pub struct Owners {
    partition: PartitionId,
    layout: Arc<Layout>,
    all: Nodes,
    dead: Box<[NodeId]>,
    fenced: Box<[NodeId]>,
    is_primary: bool,
    ownership: Ownership,
    handover: Handover,
    changes_zones: bool,
}

/// How this node has come to own a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// Owned without interruption since the last version that this node acknowledged.
    Kept,
    /// Newly owned. Any local data is outdated.
    Gained,
    /// Owned again after a gap, in which this node has missed writes.
    Regained,
    /// Not owned in any live version.
    Lost,
}

/// Whether the newest owners need this node's copy of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handover {
    NotNeeded,
    Required,
    Abandoned,
}

impl OwnerTable {
    /// Computes the table of the node `me`, in time proportional to the replicas in all live versions.
    pub fn new(me: NodeId, layouts: &Arc<LiveLayouts>) -> Self {
        let members = layouts.members();
        let dead: Vec<NodeId> = members.iter().copied().filter(|node| layouts.declared_dead(*node)).collect();
        let fenced: Vec<NodeId> = members.iter().copied().filter(|node| layouts.is_fenced(*node)).collect();
        let changes_zones = changes_zones(layouts);
        let owners_of = |partition| {
            let all = layouts.replicas(partition);
            let dead = intersection(&all, &dead);
            let layout = serving_layout(layouts, partition, &dead);
            Owners {
                partition,
                layout: Arc::clone(layout),
                fenced: intersection(&all, &fenced),
                is_primary: layout.is_primary(partition, me),
                ownership: ownership(layouts, partition, me),
                handover: handover(layouts, partition, me, layout.primaries(partition), &dead),
                changes_zones: changes_zones && layout.is_primary(partition, me),
                all,
                dead,
            }
        };
        let partitioning = layouts.read_layout().partitioning;
        let zone = layouts.read_layout().node(me).or_else(|| layouts.newest().node(me)).map(|me| me.zone.clone());
        let in_zone = layouts.read_layout().nodes.iter().filter(|node| zone.as_ref() == Some(&node.zone));
        let zone_members = in_zone.map(|node| node.id).collect();
        Self {
            layouts: Arc::clone(layouts),
            partitions: partitioning.all().map(owners_of).collect(),
            unknown: owners_of(PartitionId(partitioning.count())),
            zone,
            zone_members,
            replica_sets: OnceLock::new(),
        }
    }

    pub(super) fn is_computed_from(&self, layouts: &Arc<LiveLayouts>) -> bool {
        Arc::ptr_eq(&self.layouts, layouts)
    }

    pub(super) fn zone(&self) -> Option<&str> {
        self.zone.as_deref()
    }

    /// Returns whether the read layout places `node` in [`Self::zone`], or `None` if there is no such zone.
    pub(super) fn is_in_own_zone(&self, node: NodeId) -> Option<bool> {
        self.zone.as_ref().map(|_| self.zone_members.contains(&node))
    }

    pub(super) fn replica_sets(&self) -> &[Arc<[PartitionId]>] {
        self.replica_sets.get_or_init(|| {
            let mut sets = BTreeMap::<_, Vec<PartitionId>>::new();
            for owners in &self.partitions {
                let mut primaries = Nodes::from_slice(owners.primaries());
                primaries.sort_unstable();
                sets.entry((owners.layout.version, primaries)).or_default().push(owners.partition);
            }
            sets.into_values().map(Arc::from).collect()
        })
    }

    pub(super) fn get(&self, partition: PartitionId) -> &Owners {
        self.partitions.get(partition.0 as usize).unwrap_or(&self.unknown)
    }
}

impl fmt::Debug for OwnerTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnerTable").field("revision", &self.layouts.revision).finish_non_exhaustive()
    }
}

impl Owners {
    /// Returns the layout that reads of the partition use. If all its owners in the read version are declared dead,
    /// that is the next version with a living owner, which has the writes since then.
    pub(crate) fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// Returns the owners that serve reads, in order of preference. Some may be declared dead.
    pub fn primaries(&self) -> &[NodeId] {
        self.layout.primaries(self.partition)
    }

    /// Returns the distinct owners in all live versions, starting with those of the read version. Writes go to these.
    pub(crate) fn all(&self) -> &[NodeId] {
        &self.all
    }

    /// Returns those of [`Self::all`] that are not declared dead. Work that needs every owner waits for these, even if
    /// they are down.
    pub(crate) fn living(&self) -> impl Iterator<Item = NodeId> {
        self.all.iter().copied().filter(|node| !self.dead.contains(node))
    }

    /// Returns those of [`Self::primaries`] that are not declared dead.
    pub(crate) fn living_primaries(&self) -> impl Iterator<Item = NodeId> {
        self.primaries().iter().copied().filter(|node| !self.dead.contains(node))
    }

    /// Returns whether `node` is one of [`Self::living`].
    pub(crate) fn is_living(&self, node: NodeId) -> bool {
        self.living().any(|owner| owner == node)
    }

    /// Returns the owners that quorums do without (fencing rule).
    pub(crate) fn fenced(&self) -> &[NodeId] {
        &self.fenced
    }

    /// Returns the primaries that count toward `quorum`, for a request that a node in `zone` has received. If that zone has a
    /// fenced owner, a local quorum consists of the remaining owners of all zones.
    pub(crate) fn quorum_members(&self, quorum: Quorum, zone: &str) -> Nodes {
        self.members_in(&self.layout, quorum, zone)
    }

    /// Returns the size of `quorum` among `members`, which must be owners. It is limited to the members that are not
    /// fenced, which then all take part in every request, and can be zero. Fails if `quorum` exceeds the members.
    pub(crate) fn quorum_size(&self, members: &[NodeId], quorum: Quorum) -> Result<usize, Failure> {
        let size = quorum.of(members.len()).ok_or(Failure::QuorumTooLarge { replicas: members.len() })?;
        let unfenced = self.count_unfenced(members);
        // The only remaining copy of a local write can be on any owner.
        if quorum == Quorum::LocalMajority && unfenced < members.len() {
            return Ok(unfenced);
        }
        Ok(size.min(unfenced))
    }

    /// Returns the size of a majority of `members`, which must be owners, limited to those that are not fenced.
    pub fn majority_size(&self, members: &[NodeId]) -> usize {
        majority(members.len()).min(self.count_unfenced(members))
    }

    /// Returns how many of `members`, which must be owners, always include a copy of a write to their majority.
    pub(crate) fn overlap_size(&self, members: &[NodeId]) -> usize {
        if self.count_unfenced(members) < members.len() {
            return self.majority_size(members);
        }
        members.len().div_ceil(2)
    }

    /// Returns the quorum of a read or listing that a node in `zone` has received. Fails like [`Self::quorum_size`].
    pub(crate) fn read_quorum(&self, options: &Options, zone: &str) -> Result<ReadQuorum, Failure> {
        let members = self.quorum_members(options.r, zone);
        let mut required = self.quorum_size(&members, options.r)?;
        if options.overlap == Overlap::LocalMajority {
            let local = self.quorum_size(&self.quorum_members(Quorum::LocalMajority, zone), Quorum::LocalMajority)?;
            let unfenced = self.count_unfenced(&members);
            required = required.max(unfenced.saturating_sub(local.saturating_sub(1)));
        }
        let minimum = match (options.overlap, options.r) {
            (Overlap::Majority, Quorum::Majority) => self.overlap_size(&members),
            _ => required,
        };
        Ok(ReadQuorum { members, required: required.max(1), minimum: minimum.max(1) })
    }

    /// Returns the members and the size of a write's quorum in one live version. Fails like [`Self::quorum_size`].
    pub(crate) fn write_quorum(&self, layout: &Layout, quorum: Quorum, zone: &str) -> Result<TallyRow, Failure> {
        let replicas = self.members_in(layout, quorum, zone);
        Ok(TallyRow { version: layout.version, required: self.quorum_size(&replicas, quorum)?, replicas })
    }

    /// Returns whether this node is one of [`Self::primaries`].
    pub(crate) fn is_primary(&self) -> bool {
        self.is_primary
    }

    pub(crate) fn ownership(&self) -> Ownership {
        self.ownership
    }

    /// Returns whether the newest owners must get this node's data before reads switch to them.
    pub(crate) fn must_hand_over(&self) -> bool {
        self.handover == Handover::Required
    }

    /// Returns whether this node is one of [`Self::primaries`], and the newest layout moves any node to another zone.
    pub(crate) fn changes_zones(&self) -> bool {
        self.changes_zones
    }

    /// Returns whether a revert has given the partition back to the owners that serve its reads, and this node is not
    /// one of them. Its copy is then neither completed nor handed over.
    pub(crate) fn is_copy_abandoned(&self) -> bool {
        self.handover == Handover::Abandoned
    }

    fn members_in(&self, layout: &Layout, quorum: Quorum, zone: &str) -> Nodes {
        if quorum == Quorum::LocalMajority {
            let local = layout.local_primaries(self.partition, zone);
            if self.count_unfenced(&local) == local.len() {
                return local;
            }
        }
        Nodes::from_slice(layout.primaries(self.partition))
    }

    fn count_unfenced(&self, members: &[NodeId]) -> usize {
        if self.fenced.is_empty() {
            return members.len();
        }
        members.iter().filter(|member| !self.fenced.contains(member)).count()
    }
}

fn changes_zones(layouts: &LiveLayouts) -> bool {
    let reading = layouts.read_layout();
    let newest = layouts.newest();
    reading.version < newest.version
        && reading.nodes.iter().any(|node| newest.node(node.id).is_some_and(|moved| moved.zone != node.zone))
}

fn intersection(owners: &[NodeId], sorted: &[NodeId]) -> Box<[NodeId]> {
    owners.iter().copied().filter(|owner| sorted.binary_search(owner).is_ok()).collect()
}

fn serving_layout<'a>(layouts: &'a LiveLayouts, partition: PartitionId, dead: &[NodeId]) -> &'a Arc<Layout> {
    let reading = layouts.read_layout();
    for layout in &layouts.versions {
        if layout.version >= reading.version && layout.primaries(partition).iter().any(|owner| !dead.contains(owner)) {
            return layout;
        }
    }
    reading
}

fn ownership(layouts: &LiveLayouts, partition: PartitionId, me: NodeId) -> Ownership {
    match layouts.owned_since(partition, me) {
        None => Ownership::Lost,
        // A node learns of a gap before it has synced the version that returns the partition. If the first version ends
        // later, as it does after a revert, some live version has always included the node.
        Some(since) if since > layouts.synced && has_gap_before(layouts, partition, me, since) => Ownership::Regained,
        Some(since) if since > layouts.acknowledged => Ownership::Gained,
        Some(_) => Ownership::Kept,
    }
}

/// Returns whether `me` owned the partition in a version before `since`, but not in the last of them.
fn has_gap_before(layouts: &LiveLayouts, partition: PartitionId, me: NodeId, since: u64) -> bool {
    let mut earlier = layouts.ending.iter().chain(&layouts.versions).filter(|layout| layout.version < since);
    let Some(last) = earlier.next_back() else { return false };
    !last.is_primary(partition, me) && earlier.any(|layout| layout.is_primary(partition, me))
}

fn handover(
    layouts: &LiveLayouts,
    partition: PartitionId,
    me: NodeId,
    primaries: &[NodeId],
    dead: &[NodeId],
) -> Handover {
    let reading = layouts.read_layout();
    let newest = layouts.newest();
    if newest.is_primary(partition, me) {
        // A dead owner cannot hand over the writes that it acknowledged, and this node may have their last copy.
        let shares_with_dead_owner = primaries.contains(&me) && primaries.iter().any(|owner| dead.contains(owner));
        return if shares_with_dead_owner { Handover::Required } else { Handover::NotNeeded };
    }
    let is_reverted = reading.version < newest.version && reading.primaries(partition) == newest.primaries(partition);
    // A new generation of registers needs all copies.
    if is_reverted && layouts.oldest().strong_generation() == newest.strong_generation() {
        Handover::Abandoned
    } else if layouts.is_replica(partition, me) {
        Handover::Required
    } else {
        Handover::NotNeeded
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::ClusterId;
    use dunlin_model::ring::{LayoutNode, Partitioning};

    const PARTITION: PartitionId = PartitionId(0);

    fn first() -> Layout {
        Layout::first(ClusterId(1), Partitioning::new(1).unwrap(), 3, [1, 2, 3].map(LayoutNode::numbered).into())
            .unwrap()
    }

    fn table_during_change_to(next: Layout) -> OwnerTable {
        let mut layouts = LiveLayouts::single(Arc::new(first()));
        layouts.versions.push(Arc::new(next));
        OwnerTable::new(NodeId(1), &Arc::new(layouts))
    }

    #[test]
    fn dead_owners_lower_a_quorum_only_if_they_are_fenced() {
        let alone = first().change(vec![LayoutNode::numbered(1)], 3).unwrap();
        let next = alone.declaring_dead([2, 3].map(NodeId)).unwrap();
        for (next, required) in [(next.clone(), 2), (next.forced(), 1)] {
            let table = table_during_change_to(next);
            let owners = table.get(PARTITION);
            assert_eq!(owners.living().collect::<Vec<_>>(), [NodeId(1)]);
            assert_eq!(owners.majority_size(owners.primaries()), required);
            assert_eq!(owners.quorum_size(owners.primaries(), Quorum::Count(2)), Ok(required));
            assert!(owners.must_hand_over());
        }
    }

    #[test]
    fn local_quorum_needs_all_remaining_owners_if_its_zone_has_a_fenced_one() {
        let node = |id| LayoutNode { zone: if id < 3 { "east" } else { "west" }.into(), ..LayoutNode::numbered(id) };
        let nodes = (1..=5).map(node).collect();
        let first = Arc::new(Layout::first(ClusterId(1), Partitioning::new(1).unwrap(), 5, nodes).unwrap());
        for remaining in 2..5 {
            let next = first.change((1..=remaining).map(node).collect(), 5).unwrap();
            let mut layouts = LiveLayouts::single(Arc::clone(&first));
            layouts.versions.push(Arc::new(next.declaring_dead((remaining + 1..=5).map(NodeId)).unwrap().forced()));
            let table = OwnerTable::new(NodeId(1), &Arc::new(layouts));
            for (zone, members, required) in [("east", 2, 2), ("west", 5, remaining as usize)] {
                let row = table.get(PARTITION).write_quorum(&first, Quorum::LocalMajority, zone).unwrap();
                assert_eq!((row.replicas.len(), row.required), (members, required), "{zone}, {remaining}");
            }
        }
    }

    #[test]
    fn unknown_partition_has_no_owners() {
        let table = OwnerTable::new(NodeId(1), &Arc::new(LiveLayouts::single(Arc::new(first()))));
        let owners = table.get(PartitionId(u32::MAX));
        assert!(owners.all().is_empty() && owners.primaries().is_empty());
        assert_eq!(owners.ownership(), Ownership::Lost);
    }
}
