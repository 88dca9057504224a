//! The hybrid logical clock that timestamps new versions (Kulkarni et al., "Logical Physical Clocks", 2014).

use crate::control::MAX_SKEW_MS;
use dunlin_model::base::{HybridTime, WallTime};

/// Timestamps further ahead of the cluster time than this are ignored. They come from a broken clock, and following
/// them would spread the error (clock independence).
const MAX_FOLLOWED_SKEW_MS: u64 = 4 * MAX_SKEW_MS;

#[derive(Debug, Default)]
pub(crate) struct HybridClock {
    last: HybridTime,
}

impl HybridClock {
    /// Returns a timestamp that is at least `wall`, and later than the previous one and than all plausible ones in
    /// `seen`.
    pub(crate) fn next(&mut self, wall: WallTime, seen: impl Iterator<Item = HybridTime>) -> HybridTime {
        let limit = HybridTime::from_wall(WallTime(wall.0.saturating_add(MAX_FOLLOWED_SKEW_MS)));
        let latest = seen.filter(|time| *time <= limit).fold(self.last.min(limit), HybridTime::max);
        self.last = HybridTime::from_wall(wall).max(HybridTime(latest.0 + 1));
        self.last
    }
}
