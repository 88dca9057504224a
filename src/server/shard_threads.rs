//! Runs each shard except the first on its own thread. The first shard runs on the main thread.
//!
//! Each thread has its own async runtime with a driver and a share of the client connections. These drivers exit before
//! the first shard's driver, which closes the log after their last appends.

use dunlin_host::process::SHUTDOWN_TIMEOUT;
use dunlin_host::process::error::ServeError;
use dunlin_http::{AssignedConnection, HttpState, MAX_ASSIGNED_CONNECTIONS};
use dunlin_runtime::executor::block_on;
use dunlin_runtime::shard::driver::{DriverExit, ShardDriver};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// A handle for shutting down the shard threads.
pub(crate) struct ShardThreads {
    /// Closes once every thread has closed its client connections.
    serving: mpsc::Receiver<Infallible>,
    stop: watch::Sender<bool>,
    /// Closes once every driver has exited.
    running: mpsc::Receiver<Infallible>,
}

/// The result of starting the shard threads.
pub(crate) struct Started {
    pub(crate) threads: ShardThreads,
    /// The channels on which the threads receive client connections.
    pub(crate) senders: Vec<mpsc::Sender<AssignedConnection>>,
    /// The main thread's HTTP server holds this until its connections are closed.
    pub(crate) serving: mpsc::Sender<Infallible>,
    /// Receives the reason if a driver exits unexpectedly.
    pub(crate) failures: mpsc::Receiver<DriverExit>,
}

/// One thread's ends of the shutdown channels.
#[derive(Clone)]
struct Signals {
    stop: watch::Receiver<bool>,
    running: mpsc::Sender<Infallible>,
    serving: mpsc::Sender<Infallible>,
    failed: mpsc::Sender<DriverExit>,
}

impl ShardThreads {
    /// Starts one thread per driver.
    pub(crate) fn start(drivers: Vec<ShardDriver>, state: &Arc<HttpState>) -> Result<Started, ServeError> {
        let (stop, stopped) = watch::channel(false);
        let (running, all_ended) = mpsc::channel(1);
        let (serving, all_served) = mpsc::channel(1);
        // Capacity 1 is enough, because the first failure stops the node.
        let (failed, failures) = mpsc::channel(1);
        let signals = Signals { stop: stopped, running, serving, failed };
        let mut senders = Vec::new();
        for driver in drivers {
            let (sender, connections) = mpsc::channel(MAX_ASSIGNED_CONNECTIONS);
            senders.push(sender);
            let signals = signals.clone();
            let state = Arc::clone(state);
            let name = format!("shard-{}", driver.shard());
            let thread = std::thread::Builder::new().name(name);
            thread
                .spawn(move || run(driver, connections, state, signals))
                .map_err(|error| ServeError::Failed(cannot_start(&error)))?;
        }
        let threads = ShardThreads { serving: all_served, stop, running: all_ended };
        Ok(Started { threads, senders, serving: signals.serving, failures })
    }

    /// Waits until all client connections on all threads are closed.
    pub(crate) async fn served(mut self) -> Self {
        self.serving.recv().await;
        self
    }

    /// Stops the drivers and waits for them to exit.
    pub(crate) async fn end(mut self) {
        self.stop.send_replace(true);
        self.running.recv().await;
    }
}

/// The runtime is created on its own thread, because dropping it inside another runtime would panic.
fn run(driver: ShardDriver, connections: mpsc::Receiver<AssignedConnection>, state: Arc<HttpState>, signals: Signals) {
    let failed = signals.failed.clone();
    if let Err(error) = block_on(serve(driver, connections, state, signals)) {
        // Only the first failure is reported.
        let _ = failed.try_send(DriverExit::Failed(cannot_start(&error)));
    }
}

fn cannot_start(error: &std::io::Error) -> String {
    format!("cannot start a shard thread: {error}")
}

async fn serve(
    driver: ShardDriver,
    connections: mpsc::Receiver<AssignedConnection>,
    state: Arc<HttpState>,
    signals: Signals,
) {
    let Signals { mut stop, running, serving, failed } = signals;
    let mut served = tokio::spawn(async move {
        dunlin_http::serve_assigned(connections, state).await;
        drop(serving);
    });
    let ended = driver.run(Box::pin(async move {
        // Also stop if the main thread has dropped the sender.
        let _ = stop.wait_for(|stop| *stop).await;
    }));
    match ended.await {
        DriverExit::Clean => {}
        // Only the first failure is reported.
        why => drop(failed.try_send(why)),
    }
    drop(running);
    // Give the last responses time to be written.
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut served).await.is_err() {
        served.abort();
    }
}
