//! Changes that an operator has staged for the next layout.

use crate::base::NodeId;
use crate::ring::{Layout, LayoutError, LayoutNode, MAX_NODES, MAX_REPLICAS, ReplicaGroup, group};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// Maximum number of staged changes. Enough to replace every node of the largest layout.
pub const MAX_STAGED: usize = 2 * MAX_NODES;

/// One change to the layout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Adds a node.
    Join {
        /// The new node.
        node: LayoutNode,
    },
    /// Removes a node.
    Leave {
        /// The node to remove.
        node: NodeId,
        /// Whether the node can still serve as a source of data.
        declared: Departure,
    },
    /// Replaces a node. If both have the same zone and capacity, only the old node's copies move.
    Replace {
        /// The node to remove.
        old: NodeId,
        /// The node that takes its place.
        new: LayoutNode,
        /// Whether the old node can still serve as a source of data.
        declared: Departure,
    },
    /// Changes a node's capacity.
    Weight {
        /// The node to change.
        node: NodeId,
        /// The new capacity, at least 1.
        capacity: u32,
    },
    /// Changes a node's zone.
    Zone {
        /// The node to change.
        node: NodeId,
        /// The new zone.
        zone: String,
    },
    /// Changes the replication factor N, which must be 1 to [`MAX_REPLICAS`].
    Replicas(usize),
    /// Sets the static shards. Nodes that are in none of the groups leave, and the size of the groups becomes the
    /// replication factor.
    Shards {
        /// All replica groups of the next layout.
        groups: Vec<ReplicaGroup>,
        /// The nodes of those groups that are not in the layout yet.
        joining: Vec<LayoutNode>,
    },
}

/// How a node leaves. Only an operator can decide that a node has failed permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// The node is up or will return. The change waits until its data has been copied.
    Alive,
    /// The node will not return. The change does not wait for it, and data that only it held is lost.
    Dead,
}

/// A list of staged changes and the layout version that they apply to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StagedChanges {
    /// The base version. The changes become invalid once another version is current.
    pub base: u64,
    /// The changes in staging order. Each is valid after the preceding ones.
    #[schema(value_type = Vec<Object>)]
    pub changes: Vec<Change>,
}

/// Why a change cannot be staged or planned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The layout has changed since staging.
    #[error(
        "the changes were staged on layout {base}, but the current layout is {current}; abort and stage them again"
    )]
    Outdated {
        /// The version that the changes were staged on.
        base: u64,
        /// The current version.
        current: u64,
    },
    /// There are no changes to plan.
    #[error("nothing is staged, and no new node is waiting to be added")]
    NothingStaged,
    /// No change is in progress that a revert could undo.
    #[error(
        "no change in progress can be reverted: a change is final once its data has moved, and so is declaring a node dead; stage the opposite change instead"
    )]
    NothingToRevert,
    /// The limit of [`MAX_STAGED`] changes has been reached.
    #[error("at most {MAX_STAGED} changes can be staged; apply or abort them first")]
    TooMany,
    /// The node is not in the layout.
    #[error("node {0} is not in the layout")]
    Unknown(NodeId),
    /// An earlier staged change removes the node.
    #[error("node {0} is already staged to leave; to keep it, abort and stage the other changes again")]
    Leaving(NodeId),
    /// An earlier staged change adds the node, so it cannot be removed.
    #[error("node {0:?} is only staged to join; to omit it, abort and stage the other changes again")]
    Newcomer(String),
    /// A node with this id is already in the layout.
    #[error("node {id} is already in the layout as {name:?}")]
    AlreadyThere {
        /// The node's id.
        id: NodeId,
        /// The node's name.
        name: String,
    },
    /// The node was declared dead, so its id cannot be reused.
    #[error("node {0} was declared dead; it can rejoin with an empty data directory and a new id")]
    DeclaredDead(NodeId),
    /// Another node has the same name.
    #[error("the name {name:?} is taken by node {by}; choose another")]
    NameTaken {
        /// The duplicate name.
        name: String,
        /// The node that has the name.
        by: NodeId,
    },
    /// An address is used twice, by two nodes or by the same one.
    #[error(
        "the address {address:?} is already used by node {by:?}; each node needs its own peer and membership \
     addresses"
    )]
    AddressTaken {
        /// The duplicate address.
        address: String,
        /// The name of the node that uses it.
        by: String,
    },
    /// One of the node's addresses is empty.
    #[error("node {0:?} is missing an address; each node needs a peer address and a membership address")]
    NoAddress(String),
    /// The change would remove the last node.
    #[error("node {0:?} is the last node; add another one first with `dunlin cluster join NODE`")]
    LastNode(String),
    /// The change contradicts the static shards, which determine the nodes, their shares and the replication factor.
    #[error(
        "this cluster has static shards, which determine its nodes, their shares and the number of replicas; edit the \
     sharding file and run `dunlin cluster apply --sharding FILE`, or exchange one node with `dunlin cluster replace`; to \
         give up lost nodes, stage a file without them with `dunlin cluster shards FILE`, and then `leave --dead` each"
    )]
    StaticShards,
    /// The change would have no effect.
    #[error("{0} already; there is nothing to change")]
    Same(String),
    /// The resulting layout would be invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
}

impl StagedChanges {
    /// Creates an empty list based on `layout`.
    pub fn on(layout: &Layout) -> Self {
        Self { base: layout.version, changes: Vec::new() }
    }

    /// Validates `change` against the current `layout` and the staged changes, and appends it. On error the list is
    /// unchanged.
    ///
    /// [`Change::Shards`] replaces an earlier change of that kind, and is omitted if it has no effect.
    pub fn stage(&mut self, layout: &Layout, change: Change) -> Result<(), ChangeError> {
        if self.changes.len() >= MAX_STAGED {
            return Err(ChangeError::TooMany);
        }
        let is_shards = |change: &Change| matches!(change, Change::Shards { .. });
        let mut next = self.clone();
        next.changes.retain(|earlier| !(is_shards(earlier) && is_shards(&change)));
        let mut draft = next.draft(layout)?;
        let groups = draft.groups.clone();
        draft.apply(&change)?;
        if !is_shards(&change) || draft.groups != groups {
            next.changes.push(change);
        }
        *self = next;
        Ok(())
    }

    /// Plans the successor of the current `layout` with all changes applied. The changes are validated again, because
    /// they may have been deserialized.
    pub fn plan(&self, layout: &Layout) -> Result<Layout, ChangeError> {
        match self.changes.len() {
            0 => return Err(ChangeError::NothingStaged),
            1..=MAX_STAGED => {}
            _ => return Err(ChangeError::TooMany),
        }
        let draft = self.draft(layout)?;
        let replacements = draft.replacements();
        let next = layout.change_replacing(draft.nodes, draft.replicas, draft.groups, &replacements)?;
        Ok(next.declaring_dead(draft.dead)?)
    }

    fn draft<'a>(&self, layout: &'a Layout) -> Result<Draft<'a>, ChangeError> {
        if self.base != layout.version {
            return Err(ChangeError::Outdated { base: self.base, current: layout.version });
        }
        let mut draft = Draft {
            layout,
            nodes: layout.nodes.clone(),
            replicas: layout.replicas,
            groups: layout.groups.clone(),
            dead: BTreeSet::new(),
            replaced: Vec::new(),
        };
        self.changes.iter().try_for_each(|change| draft.apply(change))?;
        Ok(draft)
    }
}

/// The node list, replication factor and replica groups after some of the staged changes.
struct Draft<'a> {
    layout: &'a Layout,
    nodes: Vec<LayoutNode>,
    replicas: usize,
    groups: Vec<ReplicaGroup>,
    dead: BTreeSet<NodeId>,
    /// Pairs of (replaced node, replacement).
    replaced: Vec<(NodeId, NodeId)>,
}

impl Draft<'_> {
    fn apply(&mut self, change: &Change) -> Result<(), ChangeError> {
        match change {
            // The node left in an earlier change that may still be waiting for it. The caller checks that.
            // With static shards, staged shards that omit the node remove it.
            Change::Leave { node, declared: Departure::Dead } if self.has_left(*node) => {
                self.dead.insert(*node);
                Ok(())
            }
            Change::Join { .. } | Change::Leave { .. } | Change::Weight { .. } | Change::Replicas(_)
                if !self.groups.is_empty() =>
            {
                Err(ChangeError::StaticShards)
            }
            Change::Join { node } => self.add_node(node, None),
            Change::Leave { node, declared } => {
                if let [last] = &self.nodes[..]
                    && last.id == *node
                {
                    return Err(ChangeError::LastNode(last.name.clone()));
                }
                self.check_may_leave(*node)?;
                self.remove(*node, *declared);
                Ok(())
            }
            Change::Replace { old, new, declared } => {
                self.check_may_leave(*old)?;
                self.add_node(new, Some(*old))?;
                self.remove(*old, *declared);
                self.replaced.push((*old, new.id));
                let members = self.groups.iter_mut().flat_map(|group| &mut group.nodes);
                for id in members.filter(|id| **id == *old) {
                    *id = new.id;
                }
                self.groups = group::sorted(std::mem::take(&mut self.groups));
                Ok(())
            }
            Change::Weight { node, capacity } => self.set_capacity(*node, *capacity),
            Change::Zone { node, zone } => {
                let node = self.node(*node)?;
                if node.zone == *zone {
                    return Err(ChangeError::Same(format!("node {:?} is in zone {zone:?}", node.name)));
                }
                node.zone.clone_from(zone);
                Ok(())
            }
            Change::Replicas(replicas) => self.set_replicas(*replicas),
            Change::Shards { groups, joining } => self.set_groups(groups, joining),
        }
    }

    fn set_groups(&mut self, groups: &[ReplicaGroup], joining: &[LayoutNode]) -> Result<(), ChangeError> {
        self.replicas = groups.first().ok_or(LayoutError::NoNodes)?.nodes.len();
        self.nodes.retain(|node| groups.iter().any(|group| group.nodes.contains(&node.id)));
        for node in joining {
            // An earlier staged change may add the same node.
            if self.nodes.iter().all(|other| other.id != node.id) {
                self.add_node(node, None)?;
            }
        }
        group::check(groups, &self.nodes, self.replicas).map_err(LayoutError::from)?;
        self.groups = group::sorted(groups.to_vec());
        Ok(())
    }

    /// Adds a node. It may reuse the name and addresses of the node that it replaces.
    fn add_node(&mut self, node: &LayoutNode, index: Option<NodeId>) -> Result<(), ChangeError> {
        if let Some(there) = self.nodes.iter().find(|there| there.id == node.id) {
            return Err(ChangeError::AlreadyThere { id: node.id, name: there.name.clone() });
        }
        if self.layout.node(node.id).is_some() {
            return Err(ChangeError::Leaving(node.id));
        }
        if self.layout.dead.contains(&node.id) || self.layout.fenced.contains(&node.id) {
            return Err(ChangeError::DeclaredDead(node.id));
        }
        let others = || self.nodes.iter().filter(|other| Some(other.id) != index);
        if node.name.is_empty() {
            return Err(LayoutError::Nameless(node.id).into());
        }
        if let Some(other) = others().find(|other| other.name == node.name) {
            return Err(ChangeError::NameTaken { name: node.name.clone(), by: other.id });
        }
        check_addresses(node, others())?;
        if node.capacity == 0 {
            return Err(LayoutError::ZeroCapacity(node.name.clone()).into());
        }
        let count = others().count() + 1;
        if count > MAX_NODES {
            return Err(LayoutError::TooManyNodes(count).into());
        }
        self.nodes.push(node.clone());
        Ok(())
    }

    fn has_left(&self, id: NodeId) -> bool {
        (self.layout.node(id).is_none() || !self.groups.is_empty()) && self.nodes.iter().all(|node| node.id != id)
    }

    fn check_may_leave(&mut self, id: NodeId) -> Result<(), ChangeError> {
        let name = self.node(id)?.name.clone();
        if self.layout.node(id).is_some() { Ok(()) } else { Err(ChangeError::Newcomer(name)) }
    }

    fn remove(&mut self, id: NodeId, declared: Departure) {
        self.nodes.retain(|node| node.id != id);
        if declared == Departure::Dead {
            self.dead.insert(id);
        }
    }

    fn set_capacity(&mut self, id: NodeId, capacity: u32) -> Result<(), ChangeError> {
        let node = self.node(id)?;
        if capacity == 0 {
            return Err(LayoutError::ZeroCapacity(node.name.clone()).into());
        }
        if node.capacity == capacity {
            return Err(ChangeError::Same(format!("node {:?} has capacity {capacity}", node.name)));
        }
        node.capacity = capacity;
        Ok(())
    }

    fn set_replicas(&mut self, replicas: usize) -> Result<(), ChangeError> {
        if !(1..=MAX_REPLICAS).contains(&replicas) {
            return Err(LayoutError::Replicas(replicas).into());
        }
        if self.replicas == replicas {
            return Err(ChangeError::Same(format!("the replication factor is {replicas}")));
        }
        self.replicas = replicas;
        Ok(())
    }

    /// Returns the replacements within one zone. A replacement in another zone must not inherit the old node's copies,
    /// because that would displace copies that could stay. Zones do not affect replica groups.
    fn replacements(&self) -> Vec<(NodeId, NodeId)> {
        let zone_of = |id: NodeId| self.nodes.iter().find(|node| node.id == id).map(|node| node.zone.as_str());
        let same =
            |(old, new): &&(NodeId, NodeId)| self.layout.node(*old).map(|old| old.zone.as_str()) == zone_of(*new);
        self.replaced.iter().filter(|pair| !self.groups.is_empty() || same(pair)).copied().collect()
    }

    fn node(&mut self, id: NodeId) -> Result<&mut LayoutNode, ChangeError> {
        let gone = self.layout.node(id).is_some();
        let missing = if gone { ChangeError::Leaving(id) } else { ChangeError::Unknown(id) };
        self.nodes.iter_mut().find(|node| node.id == id).ok_or(missing)
    }
}

fn check_addresses<'a>(node: &LayoutNode, others: impl Iterator<Item = &'a LayoutNode>) -> Result<(), ChangeError> {
    let own = [&node.address, &node.membership_address];
    if own.iter().any(|address| address.is_empty()) {
        return Err(ChangeError::NoAddress(node.name.clone()));
    }
    let taken =
        |address: &String, by: &LayoutNode| ChangeError::AddressTaken { address: address.clone(), by: by.name.clone() };
    if node.address == node.membership_address {
        return Err(taken(&node.address, node));
    }
    for other in others {
        if let Some(address) = own.iter().find(|own| [&other.address, &other.membership_address].contains(own)) {
            return Err(taken(address, other));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::{layout, node, nodes, zoned};
    use crate::ring::moves;

    fn staged(layout: &Layout, changes: &[Change]) -> Result<StagedChanges, ChangeError> {
        let mut staged = StagedChanges::on(layout);
        changes.iter().try_for_each(|change| staged.stage(layout, change.clone()))?;
        Ok(staged)
    }

    fn rejection(layout: &Layout, changes: &[Change]) -> ChangeError {
        staged(layout, changes).unwrap_err()
    }

    fn join(id: u64, name: &str) -> Change {
        Change::Join { node: node(id, name, 0) }
    }

    fn leave(node: NodeId) -> Change {
        Change::Leave { node, declared: Departure::Alive }
    }

    #[test]
    fn plan_applies_all_staged_changes() {
        let layout = layout(64, 3, nodes(5));
        let id = |index: usize| layout.nodes[index].id;
        let changes = [
            join(7, "x"),
            Change::Leave { node: id(0), declared: Departure::Dead },
            Change::Replace { old: id(1), new: node(8, "y", 0), declared: Departure::Alive },
            Change::Weight { node: id(2), capacity: 4 },
            Change::Zone { node: id(3), zone: "far".into() },
            Change::Replicas(2),
        ];
        let next = staged(&layout, &changes).unwrap().plan(&layout).unwrap();
        assert_eq!((next.version, next.replicas, next.nodes.len()), (2, 2, 5));
        assert!(next.node(NodeId(7)).is_some() && next.node(NodeId(8)).is_some());
        assert!(next.node(id(0)).is_none() && next.node(id(1)).is_none());
        assert_eq!(next.dead, [id(0)]);
        assert_eq!((next.node(id(2)).unwrap().capacity, next.node(id(3)).unwrap().zone.as_str()), (4, "far"));
    }

    #[test]
    fn staged_changes_round_trip_through_encoding() {
        let layout = layout(8, 2, nodes(3));
        let changes = [join(7, "x"), leave(layout.nodes[0].id), Change::Replicas(1)];
        let staged = staged(&layout, &changes).unwrap();
        let bytes = rmp_serde::to_vec(&staged).unwrap();
        assert_eq!(rmp_serde::from_slice::<StagedChanges>(&bytes).unwrap(), staged);
    }

    #[test]
    fn replacement_inherits_all_copies_and_nothing_else_moves() {
        // 192 copies do not divide evenly among these zones, so the rounding must be inherited too.
        for replaced in 0..7 {
            let layout = layout(64, 3, zoned(&[3, 2, 2]));
            let old = layout.nodes[replaced].clone();
            let new = LayoutNode { zone: old.zone.clone(), ..node(77, "x", 0) };
            let change = Change::Replace { old: old.id, new, declared: Departure::Dead };
            let next = staged(&layout, &[change]).unwrap().plan(&layout).unwrap();
            assert!(next.partitions_of(NodeId(77)).eq(layout.partitions_of(old.id)));
            assert!(moves(&layout, &next).iter().all(|gain| gain.node == NodeId(77)));
            let leads = |layout: &Layout, id| {
                layout.partitioning.all().filter(|&p| layout.primaries(p)[0] == id).collect::<Vec<_>>()
            };
            assert_eq!(leads(&next, NodeId(77)), leads(&layout, old.id));
        }
    }

    #[test]
    fn replacement_may_reuse_name_and_addresses() {
        let layout = layout(8, 2, nodes(3));
        let new = LayoutNode { id: NodeId(1), ..layout.nodes[0].clone() };
        let change = Change::Replace { old: layout.nodes[0].id, new, declared: Departure::Dead };
        assert_eq!(staged(&layout, &[change]).unwrap().plan(&layout).unwrap().node_named("n0").unwrap().id, NodeId(1));
    }

    #[test]
    fn invalid_change_gets_a_specific_error_and_is_not_staged() {
        let layout = layout(8, 2, nodes(3));
        let there = layout.nodes[0].clone();
        let id = there.id;
        let unknown = NodeId(9);
        assert_eq!(rejection(&layout, &[leave(unknown)]), ChangeError::Unknown(unknown));
        assert_eq!(rejection(&layout, &[leave(id), leave(id)]), ChangeError::Leaving(id));
        assert_eq!(rejection(&layout, &[join(9, "x"), leave(unknown)]), ChangeError::Newcomer("x".into()));
        let again = Change::Join { node: there.clone() };
        assert!(matches!(rejection(&layout, std::slice::from_ref(&again)), ChangeError::AlreadyThere { .. }));
        assert_eq!(rejection(&layout, &[leave(id), again]), ChangeError::Leaving(id));
        assert!(matches!(rejection(&layout, &[join(9, "n1")]), ChangeError::NameTaken { .. }));
        assert_eq!(rejection(&layout, &[join(9, "")]), LayoutError::Nameless(unknown).into());
        let moved = Change::Join { node: LayoutNode { address: there.address.clone(), ..node(9, "x", 0) } };
        assert!(matches!(rejection(&layout, &[moved]), ChangeError::AddressTaken { by, .. } if by == "n0"));
        let everybody: Vec<Change> = layout.nodes.iter().map(|node| leave(node.id)).collect();
        assert_eq!(rejection(&layout, &everybody), ChangeError::LastNode("n2".into()));
        let weightless = Change::Weight { node: id, capacity: 0 };
        assert_eq!(rejection(&layout, &[weightless]), LayoutError::ZeroCapacity("n0".into()).into());
        assert!(matches!(rejection(&layout, &[Change::Weight { node: id, capacity: 1 }]), ChangeError::Same(_)));
        assert!(matches!(rejection(&layout, &[Change::Zone { node: id, zone: "z0".into() }]), ChangeError::Same(_)));
        assert!(matches!(rejection(&layout, &[Change::Replicas(2)]), ChangeError::Same(_)));
        assert_eq!(rejection(&layout, &[Change::Replicas(17)]), LayoutError::Replicas(17).into());
        let mut staged = staged(&layout, &[Change::Replicas(1)]).unwrap();
        assert!(staged.stage(&layout, leave(unknown)).is_err());
        assert_eq!(staged.changes, [Change::Replicas(1)]);
    }

    #[test]
    fn changes_apply_only_to_their_base_version() {
        let layout = layout(8, 2, nodes(3));
        let staged = staged(&layout, &[Change::Replicas(3)]).unwrap();
        let next = staged.plan(&layout).unwrap();
        assert_eq!(staged.plan(&next), Err(ChangeError::Outdated { base: 1, current: 2 }));
        assert_eq!(StagedChanges::on(&next).plan(&next), Err(ChangeError::NothingStaged));
    }

    #[test]
    fn leaving_node_can_be_declared_dead() {
        let layout = layout(8, 2, nodes(4));
        let id = layout.nodes[0].id;
        let leaves = |declared| [Change::Leave { node: id, declared }];
        let next = staged(&layout, &leaves(Departure::Alive)).unwrap().plan(&layout).unwrap();
        assert_eq!(rejection(&next, &leaves(Departure::Alive)), ChangeError::Unknown(id));
        let after = staged(&next, &leaves(Departure::Dead)).unwrap().plan(&next).unwrap();
        assert_eq!((after.dead, after.nodes), (vec![id], next.nodes));
        assert!(after.placement == next.placement, "no copies may move");
    }

    #[test]
    fn dead_node_cannot_rejoin_with_the_same_id() {
        let layout = layout(8, 2, nodes(3));
        let dead = layout.nodes[0].clone();
        let change = Change::Leave { node: dead.id, declared: Departure::Dead };
        let next = staged(&layout, &[change]).unwrap().plan(&layout).unwrap();
        assert_eq!(rejection(&next, &[Change::Join { node: dead.clone() }]), ChangeError::DeclaredDead(dead.id));
    }
}
