//! Runs async commands on a single-threaded Tokio runtime.

use anyhow::{Result, anyhow};

/// Fails only if the runtime cannot be created.
pub(crate) fn block_on<F: Future>(future: F) -> Result<F::Output> {
    dunlin_runtime::executor::block_on(future).map_err(|error| anyhow!("cannot start the async runtime: {error}"))
}
