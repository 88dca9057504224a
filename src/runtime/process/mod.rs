//! Process-level facilities used throughout the runtime: fatal errors, timers and operating system resources.

pub(crate) mod aligned_timer;
pub(crate) mod error;
pub mod open_files;
pub mod reserved_port;
