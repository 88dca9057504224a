//! Tracks the partitions of a shard that are not fully in service, so that a status need not visit the others.

use super::anti_entropy::{BootstrapProgress, Transfer};
use super::context::Context;
use super::local::LocalStore;
use super::strong::is_vote_missing;
use crate::control::LiveLayouts;
use dunlin_model::base::NodeId;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Summary of a node's state for status pages and metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeStatus {
    /// Number and total bytes of the hints held for each target node.
    pub hints: BTreeMap<NodeId, (u64, u64)>,
    /// Partitions that do not count toward read quorums yet.
    pub bootstrapping: Vec<PartitionId>,
    /// How much data bootstrap has copied, and how much is left.
    pub bootstrap: BootstrapProgress,
    /// Number of owned partitions in which this node does not vote on strong keys yet. Zero if no key is strong.
    pub missing_votes: usize,
    /// Partitions whose strong keys have lost a write or most votes, and need a forced recovery.
    pub needs_recovery: Vec<PartitionId>,
    /// Whether the disk has stopped completing appends or reads.
    pub is_disk_stalled: bool,
    /// Bootstrap progress by source node.
    pub transfers: BTreeMap<NodeId, Transfer>,
    /// How long bootstrap has been stalled.
    pub transfer_idle: Duration,
    /// Partitions whose ownership or [`super::PartitionReport`] may have changed since the previous status, in any order.
    pub changed_partitions: Vec<PartitionId>,
}

/// The state of a shard's partitions at the last [`PartitionHealth::update`].
#[derive(Debug, Default)]
pub(super) struct PartitionHealth {
    layouts: Option<Arc<LiveLayouts>>,
    bootstrapping: BTreeSet<PartitionId>,
    missing_votes: BTreeSet<PartitionId>,
}

impl PartitionHealth {
    /// Checks the partitions that may have changed since the last call, and adds them and the missing votes to `status`.
    /// New layouts affect all. Returns the owned partitions that do not count toward read quorums yet, in ascending order.
    pub(super) fn update(&mut self, cx: &Context, store: &mut LocalStore, status: &mut NodeStatus) -> Vec<PartitionId> {
        let mut changed = store.take_changed();
        if self.layouts.as_ref() != Some(&cx.view.layouts) {
            self.layouts = Some(Arc::clone(&cx.view.layouts));
            changed = cx.shard_partitions();
        }
        for &partition in &changed {
            if cx.is_replica(partition) && !store.replica(partition).is_healthy() {
                self.bootstrapping.insert(partition);
            } else {
                self.bootstrapping.remove(&partition);
            }
            if is_vote_missing(cx, store, partition) {
                self.missing_votes.insert(partition);
            } else {
                self.missing_votes.remove(&partition);
            }
        }
        status.changed_partitions.extend(changed);
        status.missing_votes += self.missing_votes.len();
        self.bootstrapping.iter().copied().collect()
    }
}
