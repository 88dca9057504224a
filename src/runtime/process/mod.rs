//! Process-level facilities used throughout the runtime: fatal errors, timers and operating system resources.

pub(crate) mod aligned_timer;
pub(crate) mod error;
pub mod open_files;
pub mod reserved_port;
pub(crate) mod system;

use std::time::Duration;

/// How long threads that wait for the system may hold a process at its end: a name server that does not
/// answer may take half a minute, and nobody wants to know any more.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
