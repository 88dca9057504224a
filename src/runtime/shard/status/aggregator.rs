//! Merges the status of all shards into the status of the node.

use dunlin_api::PartitionStatus;
use dunlin_core::node::NodeStatus;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// Every shard driver publishes its status here, and the supervisor reads the merged result. Cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::shard) struct StatusAggregator {
    state: Arc<Mutex<State>>,
    notify: Arc<Notify>,
}

#[derive(Debug)]
struct State {
    /// Indexed by shard. `None` until the shard has published.
    parts: Vec<Option<Part>>,
    /// The partitions of all shards, sorted by number.
    partitions: Arc<Vec<PartitionStatus>>,
    partitions_changed: bool,
}

#[derive(Debug, Default)]
struct Part {
    node: NodeStatus,
    partitions: Vec<PartitionStatus>,
}

impl StatusAggregator {
    pub(in crate::shard) fn new(shards: usize) -> StatusAggregator {
        let parts = (0..shards).map(|_| None).collect();
        let state = State { parts, partitions: Arc::default(), partitions_changed: true };
        StatusAggregator { state: Arc::new(Mutex::new(state)), notify: Arc::default() }
    }

    /// Publishes a shard's status. Pass `partitions` only if its partitions may have changed.
    pub(in crate::shard) fn put(&self, shard: usize, node: NodeStatus, partitions: Option<Vec<PartitionStatus>>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(slot) = state.parts.get_mut(shard) else { return };
        if slot.as_ref().is_none_or(|part| part.node != node) || partitions.is_some() {
            self.notify.notify_one();
        }
        let part = slot.get_or_insert_default();
        part.node = node;
        if let Some(partitions) = partitions {
            part.partitions = partitions;
            state.partitions_changed = true;
        }
    }

    /// Waits until a shard publishes a change. Supports one waiter. Cancel-safe.
    pub(in crate::shard) async fn changed(&self) {
        self.notify.notified().await;
    }

    /// Returns the merged status, or `None` until every shard has published.
    pub(in crate::shard) fn merged(&self) -> Option<(NodeStatus, Arc<Vec<PartitionStatus>>)> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let mut node = NodeStatus::default();
        for part in &state.parts {
            let part = &part.as_ref()?.node;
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
            node.residual_contexts += part.residual_contexts;
            node.keys += part.keys;
            node.needs_recovery.extend(&part.needs_recovery);
            node.is_disk_stalled |= part.is_disk_stalled;
            node.missing_votes += part.missing_votes;
        }
        node.bootstrapping.sort_unstable();
        node.needs_recovery.sort_unstable();
        if std::mem::take(&mut state.partitions_changed) {
            let all = state.parts.iter().flatten().flat_map(|part| part.partitions.iter().cloned());
            let mut all: Vec<PartitionStatus> = all.collect();
            all.sort_by_key(|status| status.partition);
            state.partitions = Arc::new(all);
        }
        Some((node, Arc::clone(&state.partitions)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::NodeId;
    use dunlin_model::ring::PartitionId;
    use futures_util::FutureExt;

    fn partition_status(partition: u32) -> PartitionStatus {
        PartitionStatus { partition, ..PartitionStatus::default() }
    }

    #[test]
    fn merged_status_requires_every_shard() {
        let state = StatusAggregator::new(2);
        let part = |keys, bootstrapping: u32| NodeStatus {
            hints: [(NodeId(7), (1, 10))].into(),
            bootstrapping: vec![PartitionId(bootstrapping)],
            residual_contexts: 1,
            keys,
            ..NodeStatus::default()
        };
        state.put(1, part(3, 1), Some(vec![partition_status(1), partition_status(3)]));
        assert_eq!(state.merged(), None);
        state.put(0, part(4, 0), Some(vec![partition_status(0), partition_status(2)]));
        let (node, partitions) = state.merged().unwrap();
        assert_eq!((node.keys, node.residual_contexts, node.hints[&NodeId(7)]), (7, 2, (2, 20)));
        assert_eq!(node.bootstrapping, [PartitionId(0), PartitionId(1)]);
        assert_eq!(partitions.iter().map(|status| status.partition).collect::<Vec<_>>(), [0, 1, 2, 3]);
        state.put(1, part(5, 1), None);
        let (node, unchanged) = state.merged().unwrap();
        assert_eq!((node.keys, Arc::ptr_eq(&partitions, &unchanged)), (9, true));
    }

    #[test]
    fn waiter_is_woken_only_by_changes() {
        let state = StatusAggregator::new(2);
        let wakes = |node: &NodeStatus, partitions| {
            state.put(1, node.clone(), partitions);
            state.changed().now_or_never().is_some()
        };
        let (empty, one) = (NodeStatus::default(), NodeStatus { keys: 1, ..NodeStatus::default() });
        assert_eq!([&empty, &empty, &one, &one].map(|node| wakes(node, None)), [true, false, true, false]);
        assert!(wakes(&one, Some(vec![partition_status(1)])));
    }
}
