//! Connections that say nothing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Connections made at once, and how long until the next are: a system lets only so many wait.
const CONNECT_BATCH: (usize, Duration) = (128, Duration::from_millis(10));

/// Before a connection that was refused is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long it may take until all are there.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// So many connections; those that a node closes are made anew. They end with this value.
#[derive(Debug)]
pub(crate) struct IdleConnections {
    open: Arc<AtomicUsize>,
    _tasks: JoinSet<()>,
}

impl IdleConnections {
    /// Opens them, to each node as many. An error if they are not all there in time.
    pub(crate) async fn open(nodes: &[SocketAddr], count: usize) -> Result<IdleConnections, String> {
        let (open, mut tasks) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
        for (number, node) in (0..count).zip(nodes.iter().copied().cycle()) {
            tasks.spawn(hold_open(node, Arc::clone(&open)));
            if number % CONNECT_BATCH.0 == 0 {
                sleep(CONNECT_BATCH.1).await;
            }
        }
        let (begun, connections) = (Instant::now(), IdleConnections { open, _tasks: tasks });
        while connections.count() < count {
            if begun.elapsed() >= OPEN_TIMEOUT {
                return Err(format!("only {} of {count} idle connections could be made", connections.count()));
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(connections)
    }

    /// How many there are at this moment.
    pub(crate) fn count(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}

async fn hold_open(node: SocketAddr, open: Arc<AtomicUsize>) {
    loop {
        if let Ok(mut stream) = TcpStream::connect(node).await {
            open.fetch_add(1, Ordering::Relaxed);
            // Until the node closes it: it may say why before.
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
    async fn a_connection_that_is_closed_is_made_anew() {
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
