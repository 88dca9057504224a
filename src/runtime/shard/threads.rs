//! The threads of the shards after the first, which runs where the node does.
//!
//! Each has a runtime of its own, with a driver and its share of the clients' connections. They end before the first
//! shard's driver, which closes the log behind their last appends.

use super::driver::{DriverExit, ShardDriver};
use crate::runtime::http::{self, AssignedConnection, HttpState};
use crate::runtime::process::SHUTDOWN_TIMEOUT;
use crate::runtime::process::error::ServeError;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The threads.
pub(crate) struct ShardThreads {
    /// Held by each thread's HTTP until its connections are closed.
    serving: mpsc::Receiver<Infallible>,
    stop: watch::Sender<bool>,
    /// Held by each driver until it ends.
    running: mpsc::Receiver<Infallible>,
}

/// What the first shard's thread gets of the others.
pub(crate) struct Started {
    pub(crate) threads: ShardThreads,
    /// For its own HTTP to hold until its connections are closed.
    pub(crate) serving: mpsc::Sender<Infallible>,
    /// Why a thread ended that nobody has stopped.
    pub(crate) failures: mpsc::Receiver<DriverExit>,
}

/// What one thread runs.
pub(crate) struct ShardWork {
    pub(crate) driver: ShardDriver,
    pub(crate) connections: mpsc::Receiver<AssignedConnection>,
}

/// A thread's share of the signals.
struct Signals {
    stop: watch::Receiver<bool>,
    running: mpsc::Sender<Infallible>,
    serving: mpsc::Sender<Infallible>,
    failed: mpsc::Sender<DriverExit>,
}

impl ShardThreads {
    /// Starts them.
    pub(crate) fn start(work: Vec<ShardWork>, state: &Arc<HttpState>) -> Result<Started, ServeError> {
        let (stop, stopped) = watch::channel(false);
        let (running, all_ended) = mpsc::channel(1);
        let (serving, all_served) = mpsc::channel(1);
        // The first failure ends the process.
        let (failed, failures) = mpsc::channel(1);
        for ShardWork { driver, connections } in work {
            let signals = Signals {
                stop: stopped.clone(),
                running: running.clone(),
                serving: serving.clone(),
                failed: failed.clone(),
            };
            let (state, name) = (Arc::clone(state), format!("shard-{}", driver.shard()));
            let thread = std::thread::Builder::new().name(name);
            thread
                .spawn(move || run(driver, connections, state, signals))
                .map_err(|error| ServeError::Failed(cannot_start(&error)))?;
        }
        let threads = ShardThreads { serving: all_served, stop, running: all_ended };
        Ok(Started { threads, serving, failures })
    }

    /// Until every client's connection is closed, on whatever thread.
    pub(crate) async fn served(mut self) -> Self {
        self.serving.recv().await;
        self
    }

    /// Ends the drivers.
    pub(crate) async fn end(mut self) {
        self.stop.send_replace(true);
        self.running.recv().await;
    }
}

/// The runtime is made on its own thread: dropped within another it would panic.
fn run(driver: ShardDriver, connections: mpsc::Receiver<AssignedConnection>, state: Arc<HttpState>, signals: Signals) {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            runtime.block_on(serve(driver, connections, state, signals));
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        }
        Err(error) => {
            // Whoever was first is enough.
            let _ = signals.failed.try_send(DriverExit::Failed(cannot_start(&error)));
        }
    }
}

fn cannot_start(error: &std::io::Error) -> String {
    format!("cannot start a shard's thread: {error}")
}

async fn serve(
    driver: ShardDriver,
    connections: mpsc::Receiver<AssignedConnection>,
    state: Arc<HttpState>,
    signals: Signals,
) {
    let Signals { mut stop, running, serving, failed } = signals;
    let mut served = tokio::spawn(async move {
        http::serve_assigned(connections, state).await;
        drop(serving);
    });
    let ended = driver.run(async move {
        // A main thread that is gone stops this one, too.
        let _ = stop.wait_for(|stop| *stop).await;
    });
    match ended.await {
        DriverExit::Clean => {}
        // Whoever was first is enough.
        why => drop(failed.try_send(why)),
    }
    drop(running);
    // The answers just given are still to be written.
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut served).await.is_err() {
        served.abort();
    }
}
