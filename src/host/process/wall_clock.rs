//! The source of wall-clock time.

use dunlin_model::base::WallTime;
use std::time::SystemTime;

/// Returns the current wall-clock time. Only fault injection uses a clock other than [`system_wall_clock`].
pub type WallClock = fn() -> WallTime;

/// Returns the system time, or the Unix epoch if the system clock is set to an earlier time.
pub fn system_wall_clock() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
