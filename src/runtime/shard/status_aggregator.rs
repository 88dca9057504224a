//! What each shard shows of itself, put together.

use crate::node::NodeStatus;
use crate::runtime::telemetry::status::PartitionStatus;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Notify;

/// Where the shards' drivers leave what they show; the first shows the whole. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct StatusAggregator {
    board: Arc<Mutex<Board>>,
    notify: Arc<Notify>,
}

#[derive(Debug)]
struct Board {
    /// By shard; none before a shard has shown anything.
    parts: Vec<Option<Part>>,
    /// All that is held, by partition.
    holdings: Arc<Vec<PartitionStatus>>,
    holdings_stale: bool,
}

#[derive(Debug, Default)]
struct Part {
    node: NodeStatus,
    holdings: Vec<PartitionStatus>,
}

impl StatusAggregator {
    pub(super) fn new(shards: usize) -> StatusAggregator {
        let parts = (0..shards).map(|_| None).collect();
        let board = Board { parts, holdings: Arc::default(), holdings_stale: true };
        StatusAggregator { board: Arc::new(Mutex::new(board)), notify: Arc::default() }
    }

    /// A shard shows itself; `holdings` if they may have changed.
    pub(super) fn put(&self, shard: usize, node: NodeStatus, holdings: Option<Vec<PartitionStatus>>) {
        let mut board = self.board.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(slot) = board.parts.get_mut(shard) else { return };
        if slot.as_ref().is_none_or(|part| part.node != node) || holdings.is_some() {
            self.notify.notify_one();
        }
        let part = slot.get_or_insert_default();
        part.node = node;
        if let Some(holdings) = holdings {
            part.holdings = holdings;
            board.holdings_stale = true;
        }
    }

    /// Waits until a shard has shown something new. For one waiter. Cancel-safe.
    pub(super) async fn changed(&self) {
        self.notify.notified().await;
    }

    /// The node as a whole; none before every shard has shown itself.
    pub(super) fn merged(&self) -> Option<(NodeStatus, Arc<Vec<PartitionStatus>>)> {
        let mut board = self.board.lock().unwrap_or_else(PoisonError::into_inner);
        let mut node = NodeStatus::default();
        for part in &board.parts {
            let part = &part.as_ref()?.node;
            for (target, (count, bytes)) in &part.hints {
                let held = node.hints.entry(*target).or_default();
                *held = (held.0 + count, held.1 + bytes);
            }
            node.bootstrapping.extend(&part.bootstrapping);
            for (source, transfer) in &part.transfers {
                node.transfers.entry(*source).or_default().add(transfer);
            }
            node.transfer_idle = node.transfer_idle.max(part.transfer_idle);
            node.residual_contexts += part.residual_contexts;
            node.keys += part.keys;
        }
        node.bootstrapping.sort_unstable();
        if std::mem::take(&mut board.holdings_stale) {
            let all = board.parts.iter().flatten().flat_map(|part| part.holdings.iter().cloned());
            let mut all: Vec<PartitionStatus> = all.collect();
            all.sort_by_key(|holding| holding.partition);
            board.holdings = Arc::new(all);
        }
        Some((node, Arc::clone(&board.holdings)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;
    use crate::ring::PartitionId;
    use futures_util::FutureExt;

    fn held(partition: u32) -> PartitionStatus {
        PartitionStatus { partition, ..PartitionStatus::default() }
    }

    #[test]
    fn the_whole_is_shown_once_every_shard_has_shown_itself() {
        let board = StatusAggregator::new(2);
        let part = |keys, filling: u32| NodeStatus {
            hints: [(NodeId(7), (1, 10))].into(),
            bootstrapping: vec![PartitionId(filling)],
            residual_contexts: 1,
            keys,
            ..NodeStatus::default()
        };
        board.put(1, part(3, 1), Some(vec![held(1), held(3)]));
        assert_eq!(board.merged(), None);
        board.put(0, part(4, 0), Some(vec![held(0), held(2)]));
        let (node, holdings) = board.merged().unwrap();
        assert_eq!((node.keys, node.residual_contexts, node.hints[&NodeId(7)]), (7, 2, (2, 20)));
        assert_eq!(node.bootstrapping, [PartitionId(0), PartitionId(1)]);
        assert_eq!(holdings.iter().map(|holding| holding.partition).collect::<Vec<_>>(), [0, 1, 2, 3]);
        board.put(1, part(5, 1), None);
        let (node, unchanged) = board.merged().unwrap();
        assert_eq!((node.keys, Arc::ptr_eq(&holdings, &unchanged)), (9, true));
    }

    #[test]
    fn whoever_shows_the_whole_is_woken_by_news_alone() {
        let board = StatusAggregator::new(2);
        let is_news = |node: &NodeStatus, holdings| {
            board.put(1, node.clone(), holdings);
            board.changed().now_or_never().is_some()
        };
        let (empty, one) = (NodeStatus::default(), NodeStatus { keys: 1, ..NodeStatus::default() });
        assert_eq!([&empty, &empty, &one, &one].map(|node| is_news(node, None)), [true, false, true, false]);
        assert!(is_news(&one, Some(vec![held(1)])));
    }
}
