//! The cluster time: the median of the nodes' wall clocks. See docs/internals/cluster-time.md.

use dunlin_model::base::{NodeId, Now, Time, WallTime};
use dunlin_model::ring::Layout;
use std::collections::BTreeMap;

/// A wall clock that differs from the cluster time by more than this many milliseconds is not used. Synchronized clocks
/// differ far less.
pub const MAX_SKEW_MS: u64 = 500;

/// One node's estimate of the cluster time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterTime {
    /// Whether the node has just started and is still comparing clocks. It serves no keys meanwhile.
    pub is_measuring: bool,
    /// The cluster time minus the local monotonic time in milliseconds, or `None` without an estimate. Using the
    /// monotonic clock makes the estimate independent of jumps of the local wall clock.
    pub offset_ms: Option<i64>,
    /// Until this time, the estimate rests on recent readings from a majority of the nodes. Only then may the node
    /// delete expired data.
    pub confirmed_until: Time,
    /// How far each measured wall clock is ahead of the cluster time, in milliseconds. Includes this node.
    pub skews_ms: BTreeMap<NodeId, i64>,
}

impl ClusterTime {
    /// Returns the state of node `me` at startup. The only node of a layout has nothing to measure.
    pub fn initial(me: NodeId, layout: &Layout) -> ClusterTime {
        let is_measuring = layout.nodes.iter().any(|node| node.id != me);
        ClusterTime { is_measuring, confirmed_until: Time::default(), ..ClusterTime::default() }
    }

    /// Returns `now` with its wall-clock time replaced by the cluster time, if they differ by more than
    /// [`MAX_SKEW_MS`].
    pub fn correct(&self, now: Now) -> Now {
        self.correct_beyond(MAX_SKEW_MS, now)
    }

    /// Like [`Self::correct`], with another tolerance.
    pub fn correct_beyond(&self, tolerance_ms: u64, now: Now) -> Now {
        let estimate = self.offset_ms.map(|offset_ms| wall_at(offset_ms, now.time));
        Now { wall: estimate.filter(|wall| wall.0.abs_diff(now.wall.0) > tolerance_ms).unwrap_or(now.wall), ..now }
    }

    /// Returns whether the estimate is reliable enough to delete expired data.
    pub fn is_confirmed(&self, now: Time) -> bool {
        now < self.confirmed_until
    }
}

impl Default for ClusterTime {
    /// Trusts the local wall clock.
    fn default() -> Self {
        ClusterTime { is_measuring: false, offset_ms: None, confirmed_until: Time::NEVER, skews_ms: BTreeMap::new() }
    }
}

/// Returns the offset in milliseconds of a wall clock that reads `wall` at the monotonic time `at`.
pub(super) fn offset_of(wall: WallTime, at: Time) -> i64 {
    i64::try_from(wall.0).unwrap_or(i64::MAX).saturating_sub_unsigned(at.0 / 1_000)
}

/// Returns the reading, at the monotonic time `at`, of a wall clock with this offset.
pub(super) fn wall_at(offset_ms: i64, at: Time) -> WallTime {
    WallTime((at.0 / 1_000).saturating_add_signed(offset_ms))
}
