//! Merges the status of all shards into the status of the node.

use dunlin_api::PartitionStatus;
use dunlin_core::node::NodeStatus;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// The new status of a partition, or `None` if this node does not own it.
type PartitionChange = (PartitionId, Option<PartitionStatus>);

/// Every shard driver publishes its status here, and the supervisor reads the merged result. Cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::shard) struct StatusAggregator {
    state: Arc<Mutex<State>>,
    notify: Arc<Notify>,
}

#[derive(Debug)]
struct State {
    /// Indexed by shard. `None` until the shard has published.
    parts: Vec<Option<NodeStatus>>,
    /// The partitions of all shards, sorted by number.
    partitions: Arc<Vec<PartitionStatus>>,
}

impl StatusAggregator {
    pub(in crate::shard) fn new(shards: usize) -> StatusAggregator {
        let parts = (0..shards).map(|_| None).collect();
        let state = State { parts, partitions: Arc::default() };
        StatusAggregator { state: Arc::new(Mutex::new(state)), notify: Arc::default() }
    }

    /// Publishes a shard's status and its changed partitions, each of which must occur only once.
    pub(in crate::shard) fn put(&self, shard: usize, node: NodeStatus, changes: Vec<PartitionChange>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(part) = state.parts.get_mut(shard) else { return };
        if part.as_ref() != Some(&node) || !changes.is_empty() {
            self.notify.notify_one();
        }
        *part = Some(node);
        if !changes.is_empty() {
            apply(Arc::make_mut(&mut state.partitions), changes);
        }
    }

    /// Waits until a shard publishes a change. Supports one waiter. Cancel-safe.
    pub(in crate::shard) async fn changed(&self) {
        self.notify.notified().await;
    }

    /// Returns the merged status, or `None` until every shard has published.
    pub(in crate::shard) fn merged(&self) -> Option<(NodeStatus, Arc<Vec<PartitionStatus>>)> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let mut node = NodeStatus::default();
        for part in &state.parts {
            let part = part.as_ref()?;
            for (target, (count, bytes)) in &part.hints {
                let backlog = node.hints.entry(*target).or_default();
                *backlog = (backlog.0 + count, backlog.1 + bytes);
            }
            node.bootstrapping.extend(&part.bootstrapping);
            node.bootstrap.add(&part.bootstrap);
            for (source, transfer) in &part.transfers {
                node.transfers.entry(*source).or_default().add(transfer);
            }
            node.transfer_idle = node.transfer_idle.max(part.transfer_idle);
            node.needs_recovery.extend(&part.needs_recovery);
            node.is_disk_stalled |= part.is_disk_stalled;
            node.missing_votes += part.missing_votes;
        }
        node.bootstrapping.sort_unstable();
        node.needs_recovery.sort_unstable();
        Some((node, Arc::clone(&state.partitions)))
    }
}

/// Applies changes to a list that is sorted by partition.
fn apply(partitions: &mut Vec<PartitionStatus>, changes: Vec<PartitionChange>) {
    let mut gained = Vec::new();
    let mut lost = BTreeSet::new();
    for (partition, status) in changes {
        let position = partitions.binary_search_by_key(&partition.0, |listed| listed.partition).ok();
        match (position.and_then(|at| partitions.get_mut(at)), status) {
            (Some(listed), Some(status)) => *listed = status,
            (Some(_), None) => _ = lost.insert(partition.0),
            (None, Some(status)) => gained.push(status),
            (None, None) => {}
        }
    }
    if !gained.is_empty() || !lost.is_empty() {
        partitions.retain(|listed| !lost.contains(&listed.partition));
        partitions.append(&mut gained);
        partitions.sort_by_key(|listed| listed.partition);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::NodeId;
    use futures_util::FutureExt;

    fn owned(partition: u32, keys: usize) -> PartitionChange {
        (PartitionId(partition), Some(PartitionStatus { partition, keys, ..PartitionStatus::default() }))
    }

    #[test]
    fn changes_replace_add_and_remove_only_their_partitions() {
        let state = StatusAggregator::new(1);
        state.put(0, NodeStatus::default(), vec![owned(1, 1), owned(2, 1), owned(3, 1)]);
        let changes = vec![owned(3, 2), (PartitionId(2), None), owned(0, 2), (PartitionId(4), None)];
        state.put(0, NodeStatus::default(), changes);
        let (_, partitions) = state.merged().unwrap();
        let keys: Vec<_> = partitions.iter().map(|status| (status.partition, status.keys)).collect();
        assert_eq!(keys, [(0, 2), (1, 1), (3, 2)]);
    }

    #[test]
    fn merged_status_requires_every_shard() {
        let state = StatusAggregator::new(2);
        let part = |missing_votes, bootstrapping: u32| NodeStatus {
            hints: [(NodeId(7), (1, 10))].into(),
            bootstrapping: vec![PartitionId(bootstrapping)],
            missing_votes,
            ..NodeStatus::default()
        };
        state.put(1, part(3, 1), vec![owned(1, 0), owned(3, 0)]);
        assert_eq!(state.merged(), None);
        state.put(0, part(4, 0), vec![owned(0, 0), owned(2, 0)]);
        let (node, partitions) = state.merged().unwrap();
        assert_eq!((node.missing_votes, node.hints[&NodeId(7)]), (7, (2, 20)));
        assert_eq!(node.bootstrapping, [PartitionId(0), PartitionId(1)]);
        assert_eq!(partitions.iter().map(|status| status.partition).collect::<Vec<_>>(), [0, 1, 2, 3]);
        state.put(1, part(5, 1), Vec::new());
        let (node, unchanged) = state.merged().unwrap();
        assert_eq!((node.missing_votes, Arc::ptr_eq(&partitions, &unchanged)), (9, true));
    }

    #[test]
    fn waiter_is_woken_only_by_changes() {
        let state = StatusAggregator::new(2);
        let wakes = |node: &NodeStatus, partitions| {
            state.put(1, node.clone(), partitions);
            state.changed().now_or_never().is_some()
        };
        let (empty, one) = (NodeStatus::default(), NodeStatus { missing_votes: 1, ..NodeStatus::default() });
        assert_eq!([&empty, &empty, &one, &one].map(|node| wakes(node, Vec::new())), [true, false, true, false]);
        assert!(wakes(&one, vec![owned(1, 0)]));
    }
}
