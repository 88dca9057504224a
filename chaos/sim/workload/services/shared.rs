//! What the clients of locks and of idempotency keys have in common.

use crate::config::STRONG_PREFIX;
use crate::workload::bulk::{ClusterIo, NodeIo};
use std::cell::Cell;
use std::time::Duration;

/// The pause of a client that finds no node with the strong namespace.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The state of the run that the clients act on.
#[derive(Default)]
pub(super) struct Progress {
    /// Part of all key names. A restore of the cluster increases it, because it gives up all earlier writes.
    pub(super) epoch: Cell<usize>,
    /// Whether the clients must not begin another round.
    pub(super) is_stopped: Cell<bool>,
}

impl Progress {
    /// Connects to a random node that has the strong namespace. Returns `None` if `epoch` has ended, or if the clients are
    /// stopped and there is no such node.
    pub(super) async fn connect(&self, cluster: &ClusterIo, epoch: usize) -> Option<NodeIo> {
        while self.epoch.get() == epoch {
            match cluster.connect_to_any() {
                Ok(node) if node.is_strong_prefix(STRONG_PREFIX.as_bytes()) => return Some(node),
                _ if self.is_stopped.get() => break,
                _ => cluster.sleep(RETRY_DELAY).await,
            }
        }
        None
    }
}
