//! Idle TCP connections to the nodes' HTTP ports.

use dunlin_host::process::open_files::{DescriptorBudget, OpenFiles};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// Connections opened per batch, and the pause between batches, to stay within the listen backlog.
const CONNECT_BATCH: (usize, Duration) = (128, Duration::from_millis(10));

/// Pause before reconnecting.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Time allowed for opening all connections.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// A set of idle connections that reconnect when a node closes them. Dropping it closes all of them.
///
/// The connections have their own thread. On the thread of the measured clients, the time to open them would count as
/// latency of the cluster.
#[derive(Debug)]
pub(crate) struct IdleConnections {
    open: Arc<AtomicUsize>,
    _stop: oneshot::Sender<()>,
}

impl IdleConnections {
    /// Opens `count` connections, spread evenly over `nodes`. Fails if they are not all open within [`OPEN_TIMEOUT`].
    pub(crate) async fn open(nodes: &[SocketAddr], count: usize) -> Result<IdleConnections, String> {
        let open = Arc::new(AtomicUsize::new(0));
        OpenFiles::current().preallocate(DescriptorBudget { connections: count, segments: 0 });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start a runtime for the idle connections: {error}"))?;
        runtime.spawn(open_all(nodes.to_vec(), count, Arc::clone(&open)));
        let (stop, stopped) = oneshot::channel::<()>();
        std::thread::spawn(move || runtime.block_on(stopped));
        let begun = Instant::now();
        let connections = IdleConnections { open, _stop: stop };
        while connections.count() < count {
            if begun.elapsed() >= OPEN_TIMEOUT {
                return Err(format!("opened only {} of {count} idle connections", connections.count()));
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(connections)
    }

    /// Returns the number of connections that are open now.
    pub(crate) fn count(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}

async fn open_all(nodes: Vec<SocketAddr>, count: usize, open: Arc<AtomicUsize>) {
    for (number, node) in (0..count).zip(nodes.into_iter().cycle()) {
        tokio::spawn(hold_open(node, Arc::clone(&open)));
        if number % CONNECT_BATCH.0 == 0 {
            sleep(CONNECT_BATCH.1).await;
        }
    }
}

async fn hold_open(node: SocketAddr, open: Arc<AtomicUsize>) {
    loop {
        if let Ok(mut stream) = TcpStream::connect(node).await {
            open.fetch_add(1, Ordering::Relaxed);
            // Read until the node closes the connection. It may send an error response first.
            let mut byte = [0];
            while stream.read(&mut byte).await.is_ok_and(|length| length > 0) {}
            open.fetch_sub(1, Ordering::Relaxed);
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn closed_connection_is_reopened() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let nodes = [listener.local_addr().unwrap()];
        let (connections, first) = tokio::join!(IdleConnections::open(&nodes, 1), listener.accept());
        let connections = connections.unwrap();
        drop(first);
        let again = listener.accept().await.unwrap();
        while connections.count() == 0 {
            tokio::task::yield_now().await;
        }
        drop((connections, again));
    }
}
