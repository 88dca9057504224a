//! Runs async commands on a single-threaded Tokio runtime.

use anyhow::anyhow;
pub(crate) use dunlin_runtime::executor::block_on;
use std::io;

/// Converts a failure to create the runtime into a command failure.
pub(crate) fn cannot_start(error: &io::Error) -> anyhow::Error {
    anyhow!("cannot start the async runtime: {error}")
}
