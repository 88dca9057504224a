//! Runs async commands on a single-threaded Tokio runtime.

use crate::runtime::process::SHUTDOWN_TIMEOUT;
use anyhow::anyhow;
use std::future::Future;
use std::io;

/// Runs `future` to completion on this thread, then waits a bounded time for leftover blocking tasks.
pub(crate) fn block_on<F: Future>(future: F) -> io::Result<F::Output> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let output = runtime.block_on(future);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(output)
}

/// Converts a failure to create the runtime into a command failure.
pub(crate) fn cannot_start(error: &io::Error) -> anyhow::Error {
    anyhow!("cannot start the async runtime: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn hung_blocking_task_does_not_prevent_exit() {
        let (sender, receiver) = channel::<()>();
        let done = block_on(async move {
            let (started, begun) = tokio::sync::oneshot::channel();
            // Simulates a DNS lookup that never returns.
            tokio::task::spawn_blocking(move || {
                let _ = started.send(());
                receiver.recv()
            });
            begun.await.is_ok()
        });
        assert!(done.unwrap());
        drop(sender);
    }
}
