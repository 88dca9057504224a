//! Process-level facilities used throughout the runtime: fatal errors, timers and operating system resources.

pub mod aligned_timer;
pub mod allocator;
pub mod error;
pub mod listener;
pub mod log_throttle;
pub mod open_files;
pub mod reserved_port;
pub mod wall_clock;

use std::time::Duration;

/// How long shutdown waits for remaining tasks. It is short because a blocked DNS lookup could otherwise delay the exit
/// by half a minute.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
