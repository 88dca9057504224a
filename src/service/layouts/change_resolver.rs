//! Translates an operator's request into a change of the layout.

use super::error::LayoutServiceError;
use dunlin_api::{ChangeRequest, ShardRequest};
use dunlin_core::membership::Identity;
use dunlin_model::base::NodeId;
use dunlin_model::policy::PeerRules;
use dunlin_model::ring::{Change, Departure, Layout, LayoutNode, ReplicaGroup};
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;

/// Finds the nodes that a request names among the members and in the layout.
pub(super) struct ChangeResolver<'a> {
    members: &'a ClusterSnapshot,
    layout: &'a Layout,
}

impl<'a> ChangeResolver<'a> {
    pub(super) fn new(members: &'a ClusterSnapshot, layout: &'a Layout) -> Self {
        ChangeResolver { members, layout }
    }

    pub(super) fn change_of(&self, request: &ChangeRequest) -> Result<Change, LayoutServiceError> {
        let declared = |dead: bool| if dead { Departure::Dead } else { Departure::Alive };
        Ok(match request {
            ChangeRequest::Join { node, zone, capacity } => {
                let mut node = self.unassigned_member(node)?;
                node.zone = zone.clone().unwrap_or(node.zone);
                node.capacity = capacity.unwrap_or(node.capacity);
                Change::Join { node }
            }
            ChangeRequest::Leave { node, dead } => {
                let leaving = if *dead { self.leaving(node) } else { None };
                Change::Leave { node: leaving.map_or_else(|| self.owner(node), Ok)?, declared: declared(*dead) }
            }
            ChangeRequest::Replace { node, by, dead } => {
                let old = self.owner(node)?;
                let new = self.unassigned_member(by)?;
                Change::Replace { old, new, declared: declared(*dead) }
            }
            ChangeRequest::Weight { node, capacity } => Change::Weight { node: self.owner(node)?, capacity: *capacity },
            ChangeRequest::Zone { node, zone } => Change::Zone { node: self.owner(node)?, zone: zone.clone() },
            ChangeRequest::Replicas { replicas } => Change::Replicas(*replicas),
            ChangeRequest::Shards { shards } => self.shards_change(shards)?,
        })
    }

    fn shards_change(&self, shards: &[ShardRequest]) -> Result<Change, LayoutServiceError> {
        let mut groups = Vec::new();
        let mut joining = Vec::new();
        for shard in shards {
            let mut nodes = Vec::new();
            for name in &shard.nodes {
                if let Ok(id) = self.owner(name) {
                    nodes.push(id);
                    continue;
                }
                let node = self.unassigned_member(name)?;
                nodes.push(node.id);
                // A gateway advertises capacity 0. Capacities do not affect static shards.
                joining.push(LayoutNode { capacity: node.capacity.max(1), ..node });
            }
            groups.push(ReplicaGroup { name: shard.name.clone(), index: shard.idx, nodes });
        }
        Ok(Change::Shards { groups, joining })
    }

    /// Finds a node that an unfinished change has removed and is still waiting for.
    fn leaving(&self, name: &str) -> Option<NodeId> {
        let layouts = &self.members.view.layouts;
        let older = layouts.versions.iter().flat_map(|layout| &layout.nodes);
        let mut gone = older.filter(|node| layouts.newest().node(node.id).is_none());
        gone.find(|node| node.name == name || Some(node.id) == name.parse().ok()).map(|node| node.id)
    }

    /// Finds a node of the layout by name or id.
    fn owner(&self, name: &str) -> Result<NodeId, LayoutServiceError> {
        let found = self.layout.node_named(name).or_else(|| name.parse().ok().and_then(|id| self.layout.node(id)));
        found.map(|node| node.id).ok_or_else(|| {
            let mut known: Vec<&str> = self.layout.nodes.iter().map(|node| node.name.as_str()).collect();
            known.sort_unstable();
            LayoutServiceError::Unknown { name: name.into(), known: known.join(", ") }
        })
    }

    /// Finds a member by name or id, preferring reachable members outside the layout, and returns its advertised identity.
    fn unassigned_member(&self, name: &str) -> Result<LayoutNode, LayoutServiceError> {
        let id = name.parse::<NodeId>().ok();
        let mut all: Vec<_> = self.members.members.values().collect();
        let revoked = PeerRules::of(&self.members.policies).revoked;
        all.sort_by_key(|member| (revoked.contains_key(&member.identity.node), !member.state.is_reachable()));
        let all: Vec<&Identity> = all.into_iter().map(|member| &*member.identity).collect();
        let fits = |identity: &Identity| identity.name == name || Some(identity.node) == id;
        let outside: Vec<&Identity> =
            all.iter().copied().filter(|identity| self.layout.node(identity.node).is_none()).collect();
        // A node that is already in the layout is accepted here, so that staging can report a specific error.
        let found = outside.iter().chain(&all).copied().find(|identity| fits(identity));
        let identity = found.ok_or_else(|| {
            let known: Vec<&str> = outside.iter().map(|identity| identity.name.as_str()).collect();
            let known = if known.is_empty() {
                "none (every known node is already in the layout)".into()
            } else {
                known.join(", ")
            };
            LayoutServiceError::Unknown { name: name.into(), known }
        })?;
        if revoked.contains_key(&identity.node) {
            return Err(LayoutServiceError::Revoked(name.into()));
        }
        Ok(layout_node(identity))
    }
}

pub(super) fn layout_node(identity: &Identity) -> LayoutNode {
    LayoutNode {
        id: identity.node,
        name: identity.name.clone(),
        zone: identity.zone.clone(),
        capacity: identity.capacity,
        address: identity.peer_address.clone(),
        membership_address: identity.membership_address.clone(),
    }
}
