//! Tracks the partitions of a shard that are not fully in service, so that a status need not visit the others.

use super::context::Context;
use super::local::LocalStore;
use super::strong::is_vote_missing;
use crate::control::LiveLayouts;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The state of a shard's partitions at the last [`PartitionHealth::update`].
#[derive(Debug, Default)]
pub(super) struct PartitionHealth {
    layouts: Option<Arc<LiveLayouts>>,
    bootstrapping: BTreeSet<PartitionId>,
    missing_votes: BTreeSet<PartitionId>,
}

impl PartitionHealth {
    /// Checks the partitions that may have changed since the last call, and returns them. New layouts affect all.
    pub(super) fn update(&mut self, cx: &Context, store: &mut LocalStore) -> Vec<PartitionId> {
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
        changed
    }

    /// Returns the owned partitions that do not count toward read quorums yet, in ascending order.
    pub(super) fn bootstrapping(&self) -> Vec<PartitionId> {
        self.bootstrapping.iter().copied().collect()
    }

    /// Returns the number of owned partitions in which this node does not vote on strong keys yet.
    pub(super) fn missing_votes(&self) -> usize {
        self.missing_votes.len()
    }
}
