//! Time types. The core never reads a clock; the driver passes the current time with each input.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// Monotonic time in microseconds since an arbitrary origin. Not comparable between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Time(pub u64);

/// Wall-clock time in milliseconds since the Unix epoch. It may jump, and may be wrong by years.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct WallTime(pub u64);

/// A hybrid logical clock value: 48 bits of milliseconds and a 16-bit counter. For data, it only selects the newest
/// sibling and sets `Last-Modified`; causality is tracked by dots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct HybridTime(pub u64);

/// The readings of both clocks when an input is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// Monotonic time, for deadlines.
    pub time: Time,
    /// Wall-clock time, for expiry and write timestamps.
    pub wall: WallTime,
}

impl Time {
    /// A time later than any deadline.
    pub const NEVER: Time = Time(u64::MAX);

    /// Returns the time elapsed since `earlier`, saturating at zero.
    #[inline]
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// Like [`Self::since`], in nanoseconds. Arithmetic on integers is several times cheaper than on a [`Duration`].
    #[inline]
    pub fn nanos_since(self, earlier: Time) -> u64 {
        self.0.saturating_sub(earlier.0).saturating_mul(1_000)
    }
}

impl Add<Duration> for Time {
    type Output = Time;
    #[inline]
    fn add(self, duration: Duration) -> Time {
        Time(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Time {
    type Output = Time;
    fn sub(self, duration: Duration) -> Time {
        Time(self.0.saturating_sub(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl HybridTime {
    /// Converts a wall-clock time, with the counter set to zero.
    pub fn from_wall(wall: WallTime) -> Self {
        Self((wall.0 & 0xffff_ffff_ffff) << 16)
    }

    /// Returns the wall-clock part.
    pub fn wall(self) -> WallTime {
        WallTime(self.0 >> 16)
    }
}

impl fmt::Debug for HybridTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.wall().0, self.0 & 0xffff)
    }
}
