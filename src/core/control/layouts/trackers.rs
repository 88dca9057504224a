//! The progress of all nodes through the layout versions.

use crate::replication::LayoutTracker;
use dunlin_model::base::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::Xxh3;

/// The initial tracker. Version 1 has no predecessor, so every node starts with it completed.
const FIRST: LayoutTracker = LayoutTracker { acknowledged: 1, synced: 1, sync_acknowledged: 1, closed: 1 };

/// One tracker per node. A node without an entry is at version 1.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Trackers(BTreeMap<NodeId, LayoutTracker>);

impl Trackers {
    pub(super) fn of(&self, node: NodeId) -> LayoutTracker {
        self.0.get(&node).copied().unwrap_or(FIRST)
    }

    /// Merges `to` into the node's tracker, taking the maximum of each field.
    pub(super) fn raise(&mut self, node: NodeId, to: LayoutTracker) {
        let old = self.of(node);
        let new = LayoutTracker {
            acknowledged: old.acknowledged.max(to.acknowledged),
            synced: old.synced.max(to.synced),
            sync_acknowledged: old.sync_acknowledged.max(to.sync_acknowledged),
            closed: old.closed.max(to.closed),
        };
        if new != old {
            self.0.insert(node, new);
        }
    }

    /// Returns the minimum of one tracker field over `nodes`, or 0 if `nodes` is empty.
    pub(super) fn minimum(&self, nodes: &BTreeSet<NodeId>, field: fn(&LayoutTracker) -> u64) -> u64 {
        nodes.iter().map(|node| field(&self.of(*node))).min().unwrap_or(0)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| keep(*node));
    }

    /// Returns the trackers of `nodes`, including those at version 1.
    pub(super) fn of_all(&self, nodes: &BTreeSet<NodeId>) -> BTreeMap<NodeId, LayoutTracker> {
        nodes.iter().map(|node| (*node, self.of(*node))).collect()
    }

    /// Returns each distinct tracker with its nodes. There are few, because the nodes pass through the phases together.
    pub(super) fn grouped(&self) -> Vec<(LayoutTracker, Vec<NodeId>)> {
        let mut groups: Vec<(LayoutTracker, Vec<NodeId>)> = Vec::new();
        for (node, tracker) in &self.0 {
            match groups.iter_mut().find(|(shared, _)| shared == tracker) {
                Some((_, nodes)) => nodes.push(*node),
                None => groups.push((*tracker, vec![*node])),
            }
        }
        groups
    }

    /// The inverse of [`Self::grouped`].
    pub(super) fn from_groups(groups: &[(LayoutTracker, Vec<NodeId>)]) -> Self {
        Self(groups.iter().flat_map(|(tracker, nodes)| nodes.iter().map(|node| (*node, *tracker))).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

/// Returns a platform-independent hash of the trackers.
pub(super) fn hash(trackers: &BTreeMap<NodeId, LayoutTracker>) -> u64 {
    let mut hash = Xxh3::new();
    for (node, tracker) in trackers {
        for number in [node.0, tracker.acknowledged, tracker.synced, tracker.sync_acknowledged, tracker.closed] {
            hash.update(&number.to_le_bytes());
        }
    }
    hash.digest()
}
