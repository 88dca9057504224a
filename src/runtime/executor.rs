//! Runs a future on a single-threaded Tokio runtime.

use dunlin_host::process::SHUTDOWN_TIMEOUT;
use dunlin_host::process::allocator::{RELEASE_INTERVAL, release_unused};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::io;
use std::pin::{Pin, pin};
use tokio::runtime::{Builder, Runtime};

/// Runs `future` to completion on this thread, then waits a bounded time for the remaining blocking tasks. Fails if the
/// runtime cannot be created.
pub fn block_on<F: Future>(future: F) -> io::Result<F::Output> {
    let mut output = None;
    run(pin!(async { output = Some(future.await) }))?;
    Ok(output.expect("the future has completed"))
}

/// Creates a single-threaded runtime whose idle threads return their free memory to the system.
pub fn runtime() -> io::Result<Runtime> {
    // The threads for blocking tasks have no hook before they wait, but free their pages when they exit.
    Builder::new_current_thread()
        .enable_all()
        .on_thread_park(release_unused)
        .thread_keep_alive(RELEASE_INTERVAL)
        .build()
}

/// Not generic, so that Tokio's scheduler is compiled once.
fn run(future: Pin<&mut dyn Future<Output = ()>>) -> io::Result<()> {
    let runtime = runtime()?;
    runtime.block_on(future);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(())
}

/// Returns a future that polls `future` only after its own waker was woken. A shutdown signal that shares a task with a
/// shard's driver would otherwise be polled in every turn.
pub fn polled_when_woken(future: LocalBoxFuture<'_, ()>) -> LocalBoxFuture<'_, ()> {
    Box::pin(FuturesUnordered::from_iter([future]).collect())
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
