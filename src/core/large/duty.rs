//! Which node collects the uploads of a partition, and how urgently.

use crate::client::NodeClient;
use dunlin_model::base::Key;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// For this long after a request did not fit, unused chunks get no grace period.
const RECLAIM_TIME: Duration = Duration::from_secs(30);

/// Whether a node needs space that no other node knows of, so that it collects in all partitions. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Reclaim {
    /// A monotonic time in microseconds.
    until: Arc<AtomicU64>,
}

/// The state of the cluster that decides how a partition's uploads are collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CollectionDuty {
    /// The layout version, if it is the only live one and all primaries of the partition are up.
    pub(super) stable_layout: Option<u64>,
    /// Whether a node refuses puts for lack of space.
    pub(super) needs_space: bool,
}

impl Reclaim {
    /// Records that a request did not fit.
    pub fn start(&self, node: &impl NodeClient) {
        self.until.store((node.now().time + RECLAIM_TIME).0, Ordering::Relaxed);
    }

    /// Returns whether a recent request did not fit.
    pub fn is_active(&self, node: &impl NodeClient) -> bool {
        node.now().time.0 < self.until.load(Ordering::Relaxed)
    }
}

impl CollectionDuty {
    /// Returns the conditions for collecting `key`, if `node` is the first of its primaries that is up, or reclaims space.
    pub fn of(node: &impl NodeClient, reclaim: &Reclaim, key: &Key) -> Option<CollectionDuty> {
        let view = node.view();
        let layout = view.layout();
        let primaries = layout.primaries(layout.partitioning.of(key));
        let first_up = primaries.iter().find(|id| view.is_up(**id))?;
        let is_reclaiming = reclaim.is_active(node);
        let is_stable = view.layouts.versions.len() == 1 && primaries.iter().all(|id| view.is_up(*id));
        let needs_space = is_reclaiming || !view.full.is_empty();
        let duty = CollectionDuty { stable_layout: is_stable.then_some(layout.version), needs_space };
        (*first_up == view.me || is_reclaiming).then_some(duty)
    }
}
