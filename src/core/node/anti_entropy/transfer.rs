//! Bootstrap statistics for status pages and metrics.

use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The data that one source has sent to this node's bootstrapping replicas since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transfer {
    /// Number of partitions copied completely.
    pub copies: u64,
    /// Number of objects received.
    pub objects: u64,
    /// Total size of their keys and versions.
    pub bytes: u64,
    /// Number of partition copies that failed and must be repeated.
    pub retries: u64,
    /// The reason for the last failure. Cleared when a copy completes.
    pub last_error: Option<TransferError>,
}

/// The reason why copying a partition from a source failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Messages were lost, or the source is stuck.
    #[error("the request timed out")]
    Timeout,
    /// The source failed to read the data, or no longer owns the partition.
    #[error("the source could not read the requested data")]
    Unreadable,
    /// The source's process or actor has changed.
    #[error("the source restarted")]
    Restarted,
    /// The source has lost data or given up the partition.
    #[error("the source reset its partition clock")]
    ClockReset,
    /// A response did not advance the copy.
    #[error("the source returned none of the requested data")]
    NoProgress,
    /// The source is unreachable.
    #[error("the source is down")]
    Down,
    /// This node has only its reserve left.
    #[error("this node has no space for the data; delete keys or add space")]
    NoSpace,
    /// This node failed to read or store an object.
    #[error("the local store could not apply the data")]
    LocalStore,
}

/// One shard's bootstrap statistics.
#[derive(Debug, Default)]
pub(crate) struct TransferProgress {
    sources: BTreeMap<NodeId, Transfer>,
    /// The time of the last progress, or `None` while no bootstrap can run.
    progress_at: Option<Time>,
    idle: Duration,
}

impl TransferProgress {
    pub(crate) fn sources(&self) -> &BTreeMap<NodeId, Transfer> {
        &self.sources
    }

    /// Returns how long bootstrap had been stalled at the last anti-entropy round.
    pub(crate) fn idle(&self) -> Duration {
        self.idle
    }

    pub(super) fn on_page(&mut self, from: NodeId, objects: u64, bytes: u64) {
        let transfer = self.sources.entry(from).or_default();
        transfer.objects += objects;
        transfer.bytes += bytes;
    }

    /// Records progress. The stall timer starts again at `at`, which may be in the future.
    pub(super) fn advance(&mut self, at: Time) {
        self.progress_at = Some(at);
    }

    pub(super) fn on_completed(&mut self, now: Time, from: NodeId) {
        let transfer = self.sources.entry(from).or_default();
        transfer.copies += 1;
        transfer.last_error = None;
        self.advance(now);
    }

    pub(super) fn on_failure(&mut self, from: NodeId, error: TransferError) {
        let transfer = self.sources.entry(from).or_default();
        transfer.retries += 1;
        transfer.last_error = Some(error);
    }

    pub(super) fn update_idle(&mut self, now: Time) {
        self.idle = now.since(*self.progress_at.get_or_insert(now));
    }

    pub(super) fn reset_idle(&mut self) {
        self.progress_at = None;
        self.idle = Duration::ZERO;
    }
}

impl Transfer {
    /// Adds another shard's statistics for the same source.
    pub fn add(&mut self, other: &Transfer) {
        self.copies += other.copies;
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.retries += other.retries;
        self.last_error = self.last_error.or(other.last_error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_counts_from_the_last_progress() {
        let mut progress = TransferProgress::default();
        let at = |seconds: u64| Time(seconds * 1_000_000);
        progress.update_idle(at(1));
        progress.update_idle(at(31));
        assert_eq!(progress.idle(), Duration::from_secs(30));
        progress.on_page(NodeId(1), 2, 99);
        progress.advance(at(40));
        progress.update_idle(at(41));
        assert_eq!(progress.idle(), Duration::from_secs(1));
        progress.reset_idle();
        progress.update_idle(at(100));
        assert_eq!(progress.idle(), Duration::ZERO, "a pause is not a stall");
    }
}
