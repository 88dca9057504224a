//! The clock that all threads of a node share.

use arc_swap::ArcSwap;
use dunlin_core::control::ClusterTime;
use dunlin_host::process::wall_clock::WallClock;
use dunlin_model::base::{Now, Time, WallTime};
use std::sync::Arc;
use tokio::time::Instant;

/// Reads the local clocks and the cluster time. Clones share the same estimate.
#[derive(Debug, Clone)]
pub struct ClusterClock {
    started: Instant,
    local: WallClock,
    estimate: Arc<ArcSwap<ClusterTime>>,
}

impl ClusterClock {
    /// Creates a clock that follows `local` until the control thread provides an estimate.
    pub fn new(local: WallClock) -> ClusterClock {
        let unconfirmed = ClusterTime { confirmed_until: Time::default(), ..ClusterTime::default() };
        ClusterClock { started: Instant::now(), local, estimate: Arc::new(ArcSwap::from_pointee(unconfirmed)) }
    }

    /// Returns the cluster time.
    pub fn now(&self) -> WallTime {
        self.corrected().wall
    }

    /// Returns the monotonic time and the cluster time.
    #[inline]
    pub fn corrected(&self) -> Now {
        self.estimate.load().correct(self.uncorrected())
    }

    /// Returns the cluster time if it is reliable enough to delete expired data.
    pub fn confirmed_now(&self) -> Option<WallTime> {
        let estimate = self.estimate.load();
        let now = self.uncorrected();
        estimate.is_confirmed(now.time).then(|| estimate.correct(now).wall)
    }

    /// Like [`Self::now`], but uses the local clock only while it is within `tolerance_ms` of the estimate.
    pub fn now_within(&self, tolerance_ms: u64) -> WallTime {
        self.estimate.load().correct_beyond(tolerance_ms, self.uncorrected()).wall
    }

    /// Returns the readings of the local clocks. The core applies the correction itself.
    pub fn uncorrected(&self) -> Now {
        Now { time: Time(u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)), wall: (self.local)() }
    }

    /// Returns the origin of the core's monotonic time.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Replaces the estimate of the cluster time.
    pub fn set_estimate(&self, estimate: ClusterTime) {
        self.estimate.store(Arc::new(estimate));
    }
}
