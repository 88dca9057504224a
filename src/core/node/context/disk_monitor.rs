//! Detects a disk that has stopped completing operations (stalled-disk rule).

use dunlin_model::base::Time;
use std::time::Duration;

/// A disk is stalled once an operation has been the oldest for this long. That is the default timeout of a request.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Watches a shard's appends and reads. They are judged separately, because reads usually work while syncs hang.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    appends: Progress,
    reads: Progress,
}

#[derive(Debug, Default)]
struct Progress {
    oldest: Option<u64>,
    since: Time,
    is_stalled: bool,
}

impl DiskMonitor {
    /// Records the ids of the oldest operations in flight. Returns whether [`Self::is_stalled`] has changed.
    pub(super) fn update(&mut self, now: Time, append: Option<u64>, read: Option<u64>) -> bool {
        let before = self.is_stalled();
        self.appends.update(now, append);
        self.reads.update(now, read);
        self.is_stalled() != before
    }

    /// Returns whether the shard must refuse writes. They may have to read their key first.
    pub(crate) fn is_stalled(&self) -> bool {
        self.appends.is_stalled || self.reads.is_stalled
    }

    pub(crate) fn can_read(&self) -> bool {
        !self.reads.is_stalled
    }

    /// Returns the time at which an operation in flight will count as stalled.
    pub(crate) fn deadline(&self) -> Time {
        self.appends.deadline().min(self.reads.deadline())
    }

    /// Returns the ids of the oldest append and the oldest read in flight.
    pub(crate) fn oldest(&self) -> impl Iterator<Item = u64> {
        self.appends.oldest.into_iter().chain(self.reads.oldest)
    }
}

impl Progress {
    fn update(&mut self, now: Time, oldest: Option<u64>) {
        if oldest != self.oldest {
            *self = Progress { oldest, since: now, is_stalled: false };
        } else if now >= self.deadline() {
            self.is_stalled = true;
        }
    }

    fn deadline(&self) -> Time {
        if self.oldest.is_some() && !self.is_stalled { self.since + STALL_TIMEOUT } else { Time::NEVER }
    }
}
