//! A connection from one shard to a peer. It exists only while the shard is busy and the shared connection is open.

use super::peer::{Dialler, Established, Peer, process_stalled};
use super::priority::Priority;
use super::queue::Queue;
use super::quic::admission::while_admitted;
use super::quic::close::Close;
use super::quic::limits::{IDLE_TIMEOUT, LOCAL_ROUND_TRIP, SHARD_IDLE_MESSAGES, SHARD_LOAD_PERIOD, SHARD_REDIAL_DELAY};
use quinn::Connection;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// The send queues of a shard connection. Only the shard's thread uses them.
pub(super) struct ShardConnection {
    peer: Arc<Peer>,
    shared: Established,
    foreground: Queue,
    large: Queue,
    is_on_local_network: bool,
    accepts_frames: AtomicBool,
    /// The messages in the current [`SHARD_LOAD_PERIOD`].
    messages: AtomicU32,
}

impl ShardConnection {
    /// Returns `None` if the peer is not connected, or if its data endpoint would receive the packets of `shard`.
    pub(super) fn new(shard: u8, peer: Arc<Peer>) -> Option<Arc<Self>> {
        let shared = peer.established()?;
        if shard.checked_rem(shared.sockets)? == 0 {
            return None;
        }
        Some(Arc::new(Self {
            foreground: peer.queue(Priority::Foreground).sharing_limit(),
            large: peer.queue(Priority::Large).sharing_limit(),
            is_on_local_network: shared.connection.min_rtt() <= LOCAL_ROUND_TRIP,
            accepts_frames: AtomicBool::new(false),
            messages: AtomicU32::new(0),
            peer,
            shared,
        }))
    }

    /// Counts `messages` and returns their queue, or `None` if they must use the shared connection.
    ///
    /// Priorities and congestion control apply within one connection, so the frames that can saturate a link stay on the
    /// shared one.
    pub(super) fn queue_for_next(&self, messages: u32, priority: Priority) -> Option<&Queue> {
        if !self.accepts_frames.load(Ordering::Relaxed) {
            return None;
        }
        self.messages.fetch_add(messages, Ordering::Relaxed);
        match priority {
            Priority::Foreground => Some(&self.foreground),
            Priority::Large if self.is_on_local_network => Some(&self.large),
            Priority::Large | Priority::Bulk => None,
        }
    }

    /// Dials with a permit of `dials`, and writes frames until the connection ends. Returns when the shard may dial again.
    pub(super) async fn run(self: Arc<Self>, dialler: Dialler, dials: Arc<Semaphore>) {
        let connection = tokio::select! {
            biased;
            _ = self.shared.connection.closed() => return,
            connection = self.dial(&dialler, &dials) => connection,
        };
        let Some(connection) = connection else { return };
        dialler.counters.shard_connected.add(1);
        self.accepts_frames.store(true, Ordering::Relaxed);
        while_admitted(&dialler.admission, &connection, self.write(&dialler, &connection)).await;
        self.accepts_frames.store(false, Ordering::Relaxed);
        Close::Idle.close(&connection);
        dialler.counters.shard_closed.add(1);
        // These frames were never written, so they still arrive at most once.
        self.foreground.move_to(self.peer.queue(Priority::Foreground));
        self.large.move_to(self.peer.queue(Priority::Large));
    }

    /// Connects to the process at the other end of the shared connection. After a failure, waits before it returns.
    async fn dial(&self, dialler: &Dialler, dials: &Semaphore) -> Option<Connection> {
        let address = self.shared.connection.remote_address().to_string();
        let permit = dials.acquire().await;
        let dialled = dialler.connect(&address).await;
        drop(permit);
        match dialled {
            Ok(own) if own.boot_id == self.shared.boot_id => return Some(own.connection),
            Ok(own) => Close::Redialling.close(&own.connection),
            Err(error) => tracing::debug!(address, %error, "cannot open a shard connection"),
        }
        dialler.counters.shard_failed.add(1);
        sleep(SHARD_REDIAL_DELAY).await;
        None
    }

    async fn write(&self, dialler: &Dialler, connection: &Connection) {
        tokio::select! {
            biased;
            () = process_stalled() => {}
            _ = self.shared.connection.closed() => {}
            _ = connection.closed() => {}
            _ = dialler.write(connection, &self.foreground, Priority::Foreground) => {}
            _ = dialler.write(connection, &self.large, Priority::Large) => {}
            () = self.drain_when_idle() => {}
        }
    }

    /// Stops accepting frames once the load has ended, and completes when the last ones have had time to arrive.
    async fn drain_when_idle(&self) {
        sleep(SHARD_LOAD_PERIOD).await;
        while self.messages.swap(0, Ordering::Relaxed) > SHARD_IDLE_MESSAGES {
            sleep(SHARD_LOAD_PERIOD).await;
        }
        self.accepts_frames.store(false, Ordering::Relaxed);
        sleep(IDLE_TIMEOUT).await;
    }
}
