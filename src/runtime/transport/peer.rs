//! The outgoing side of the transport. One task per peer keeps the shared connection open and writes the queued frames.

use super::frame::{FrameError, PREAMBLE_BYTES, Preamble, StreamKind};
use super::peer_names::PeerNames;
use super::priority::Priority;
use super::queue::{Frames, Queue};
use super::quic::admission::while_admitted;
use super::quic::close::Close;
use super::quic::counters::Counters;
use super::quic::dual_stack::DualStackEndpoint;
use super::quic::endpoint::{DialError, dial_any, dial_at, resolve};
use super::quic::limits::{
    BULK_QUEUE_BYTES, DUPLICATE_SEARCH_TIME, FOREGROUND_QUEUE_BYTES, HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, INITIAL_BACKOFF,
    KEEP_ALIVE, LARGE_QUEUE_BYTES, MAX_BACKOFF, STABLE_CONNECTION_AGE, STALE_DIAL, WRITE_BYTES,
    WRITES_PER_SHARED_WRITE,
};
use super::quic::refusal::record_refusal;
use super::versions::Versions;
use bytes::{Bytes, BytesMut};
use dunlin_host::process::aligned_timer::next_tick;
use dunlin_host::process::log_throttle::LogThrottle;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_model::base::NodeId;
use quinn::{ClientConfig, Connection, ConnectionError, SendStream, WriteError};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// A peer's address and send queues.
pub(crate) struct Peer {
    node: NodeId,
    foreground: Queue,
    large: Queue,
    bulk: Queue,
    links: Arc<watch::Sender<Links>>,
    /// Every notification closes the connection and redials, even if the address is unchanged.
    address: watch::Sender<String>,
    /// Interrupts the backoff delay or a stale dial.
    wake: Notify,
    /// The shared connection, while it is open.
    established: Mutex<Option<Established>>,
}

/// An outgoing connection that the peer has accepted, and the contents of its hello.
#[derive(Clone)]
pub(super) struct Established {
    pub(super) connection: Connection,
    pub(super) boot_id: u64,
    /// The number of sockets on the peer's data port.
    pub(super) sockets: u8,
}

/// The peers with an established outgoing connection, and their boot ids.
pub(crate) type Links = BTreeMap<NodeId, u64>;

/// The state that a peer's task needs in order to dial.
pub(crate) struct Dialler {
    pub(crate) endpoint: DualStackEndpoint,
    pub(crate) client: Arc<Mutex<ClientConfig>>,
    /// The TLS server name of the peer.
    pub(crate) name: String,
    pub(crate) names: PeerNames,
    pub(crate) admission: PeerAdmission,
    pub(crate) boot_id: u64,
    pub(crate) versions: Arc<Versions>,
    pub(crate) counters: Arc<Counters>,
    /// The strongest evidence that another process has this node's identity.
    pub(crate) duplicate: watch::Sender<Option<Duplicate>>,
}

/// Evidence that another process has this node's identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Duplicate {
    /// The peer at this address refused the connection.
    #[error("the node at {0} is connected to another process with this node's identity")]
    ConnectedToPeer(String),
    /// The process responded at this node's address in the layout.
    #[error("another process is running with this node's identity at {0}")]
    AtOwnAddress(String),
}

/// Exponential backoff between dials.
struct BackOff(Duration);

impl Peer {
    pub(crate) fn new(node: NodeId, address: String, links: Arc<watch::Sender<Links>>) -> Arc<Self> {
        Arc::new(Self {
            node,
            foreground: Queue::new(FOREGROUND_QUEUE_BYTES),
            large: Queue::new(LARGE_QUEUE_BYTES),
            bulk: Queue::new(BULK_QUEUE_BYTES),
            links,
            address: watch::Sender::new(address),
            wake: Notify::new(),
            established: Mutex::default(),
        })
    }

    pub(crate) fn queue(&self, class: Priority) -> &Queue {
        match class {
            Priority::Foreground => &self.foreground,
            Priority::Large => &self.large,
            Priority::Bulk => &self.bulk,
        }
    }

    /// Returns the peer's boot id if it is connected.
    pub(crate) fn connected(&self) -> Option<u64> {
        self.links.borrow().get(&self.node).copied()
    }

    /// Returns the round-trip time in microseconds while the peer is connected.
    pub(crate) fn round_trip_us(&self) -> Option<u64> {
        self.established().map(|shared| shared.connection.rtt().as_micros() as u64)
    }

    /// Returns the shared connection while the peer is connected.
    pub(super) fn established(&self) -> Option<Established> {
        self.established.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Closes the shared connection, which also ends the shard connections.
    pub(super) fn disconnect(&self, reason: Close) {
        if let Some(shared) = self.established.lock().unwrap_or_else(PoisonError::into_inner).take() {
            reason.close(&shared.connection);
        }
        self.links.send_modify(|links| {
            links.remove(&self.node);
        });
    }

    /// Sets the address and ends any backoff delay. Reconnects if the address has changed.
    pub(crate) fn set_address(&self, address: String) {
        self.address.send_if_modified(|current| {
            let changed_address = *current != address;
            *current = address;
            changed_address
        });
        self.wake.notify_one();
    }

    /// Drops the current connection and dials again.
    fn redial(&self) {
        self.address.send_modify(|_| {});
    }

    /// Handles an incoming stream from the peer. A new boot id means that the peer restarted and the outgoing connection
    /// is dead.
    pub(crate) fn on_incoming(&self, boot_id: u64) {
        match self.connected() {
            Some(connected) if connected == boot_id => {}
            Some(_) => self.redial(),
            None => self.wake.notify_one(),
        }
    }

    /// Connects and writes frames until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>, dialler: Dialler) {
        let mut back_off = BackOff(INITIAL_BACKOFF);
        let mut changes = self.address.subscribe();
        let mut warnings = LogThrottle::default();
        loop {
            let address = changes.borrow_and_update().clone();
            self.clear_wake().await;
            tokio::select! {
                dialled = dialler.connect(&address) => match dialled {
                    Ok(shared) => {
                        let since = Instant::now();
                        self.stay_connected(&dialler, &shared, &mut changes).await;
                        if since.elapsed() >= STABLE_CONNECTION_AGE {
                            back_off = BackOff(INITIAL_BACKOFF);
                        }
                    }
                    Err(error) => self.on_dial_failed(&dialler, &address, &error, &mut warnings),
                },
                _ = changes.changed() => changes.mark_changed(),
                () = self.stale_dial(Instant::now() + STALE_DIAL) => {
                    dialler.counters.abandoned_dials.add(1);
                    continue;
                }
            }
            tokio::select! {
                () = tokio::time::sleep(back_off.next()) => {}
                () = self.wake.notified() => {}
                _ = changes.changed() => changes.mark_changed(),
            }
        }
    }

    /// Discards a wake-up from before the dial, which would otherwise make the dial look stale.
    async fn clear_wake(&self) {
        tokio::select! {
            biased;
            () = self.wake.notified() => {}
            () = std::future::ready(()) => {}
        }
    }

    /// Completes once the peer has shown signs of life and `stale` has passed. The dial may have started while the peer
    /// was down, and restarting it is faster than waiting for QUIC's retransmission backoff.
    async fn stale_dial(&self, stale: Instant) {
        self.wake.notified().await;
        tokio::time::sleep_until(stale.into()).await;
    }

    /// Drops the queued frames, which would be outdated by the time the peer is reachable.
    fn on_dial_failed(&self, dialler: &Dialler, address: &str, error: &DialError, warnings: &mut LogThrottle) {
        let name = dialler.names.get(self.node);
        let is_explained = match error {
            DialError::Connection(error) => record_refusal(&dialler.admission, address, error),
            _ => false,
        };
        if !is_explained && warnings.allows(Instant::now()) {
            tracing::warn!(peer = %self.node, name, address, "cannot connect to a peer, retrying: {error}");
        } else {
            tracing::debug!(peer = %self.node, name, address, %error, "dial failed");
        }
        dialler.counters.failed_dials.add(1);
        if matches!(error, DialError::Connection(error) if Close::Duplicate.is_cause_of(error)) {
            dialler.report_duplicate(Duplicate::ConnectedToPeer(address.to_owned()));
        }
        dialler.counters.dropped_unreachable.add(self.foreground.clear() + self.large.clear() + self.bulk.clear());
    }

    async fn stay_connected(&self, dialler: &Dialler, shared: &Established, changes: &mut watch::Receiver<String>) {
        let connection = &shared.connection;
        *self.established.lock().unwrap_or_else(PoisonError::into_inner) = Some(shared.clone());
        dialler.counters.connected.add(1);
        self.links.send_modify(|links| {
            links.insert(self.node, shared.boot_id);
        });
        tracing::info!(peer = %self.node, name = dialler.names.get(self.node), address = %connection.remote_address(), "connected");
        let in_use = async {
            tokio::select! {
                _ = dialler.write(connection, &self.foreground, Priority::Foreground) => {}
                _ = dialler.write(connection, &self.large, Priority::Large) => {}
                _ = dialler.write(connection, &self.bulk, Priority::Bulk) => {}
                _ = changes.changed() => changes.mark_changed(),
                _ = connection.closed() => {}
            }
        };
        tokio::select! {
            biased;
            () = process_stalled() => self.wake.notify_one(),
            _ = while_admitted(&dialler.admission, connection, in_use) => {}
        }
        let reason = connection.close_reason();
        if reason == Some(ConnectionError::Reset) {
            dialler.counters.resets.add(1);
            // A reset comes from a running process, so redial immediately.
            self.wake.notify_one();
        }
        let reason = reason.map(tracing::field::display);
        tracing::info!(peer = %self.node, name = dialler.names.get(self.node), reason, "disconnected");
        self.disconnect(Close::Redialling);
    }
}

impl Dialler {
    /// Dials an address of this node, and reports a duplicate if another process responds under its identity.
    /// `is_own_endpoint` returns whether the connection has arrived at this process instead.
    ///
    /// An address that does not respond is dialed for [`DUPLICATE_SEARCH_TIME`], because its process may be paused.
    pub(crate) async fn look_for_duplicate(self, address: String, is_own_endpoint: impl Fn() -> bool) {
        let started = Instant::now();
        let mut dialled = self.connect(&address).await;
        while matches!(dialled, Err(DialError::Timeout(_))) && started.elapsed() < DUPLICATE_SEARCH_TIME {
            dialled = self.connect(&address).await;
        }
        if matches!(&dialled, Err(DialError::Connection(error)) if Close::OwnIdentity.is_cause_of(error))
            && !is_own_endpoint()
        {
            self.report_duplicate(Duplicate::AtOwnAddress(address));
        }
    }

    /// Publishes the first evidence of each kind. A process at this node's own address is the stronger one.
    fn report_duplicate(&self, evidence: Duplicate) {
        if self.duplicate.borrow().is_none() || matches!(evidence, Duplicate::AtOwnAddress(_)) {
            self.duplicate.send_replace(Some(evidence));
        }
    }

    /// Dials and waits for the hello stream, because in TLS 1.3 a rejected client certificate is reported only after
    /// the handshake.
    pub(super) async fn connect(&self, address: &str) -> Result<Established, DialError> {
        let client = self.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let found = resolve(&self.endpoint, address).await?;
        self.admission.refusals().record_lookup(address, &found);
        let connection = dial_any(found, |remote| dial_at(&self.endpoint, &client, remote, &self.name)).await?;
        let hello = timeout(HANDSHAKE_TIMEOUT, read_hello(&connection));
        let hello = while_admitted(&self.admission, &connection, hello).await.ok_or(DialError::RejectedPeer)?;
        let (hello, sockets) = hello.map_err(|_| DialError::Timeout(connection.remote_address()))??;
        if !self.versions.accept(hello.versions) {
            Close::Incompatible.close(&connection);
            return Err(DialError::Incompatible { own: self.versions.get(), peer: hello.versions });
        }
        Ok(Established { connection, boot_id: hello.boot_id, sockets })
    }

    /// Writes queued frames in batches until the stream fails.
    pub(super) async fn write(
        &self,
        connection: &Connection,
        queue: &Queue,
        class: Priority,
    ) -> Result<(), WriteError> {
        let mut stream = self.open(connection, class).await?;
        let mut writes = 0;
        loop {
            let frames = queue.take(WRITE_BYTES).await;
            self.counters.sent.add(frames.iter().map(|part| u64::from(part.count)).sum());
            if class == Priority::Large {
                writes = (writes + 1) % WRITES_PER_SHARED_WRITE;
                stream.set_priority(if writes == 0 { Priority::Bulk } else { class } as i32)?;
            }
            stream.write_chunk(joined(frames)).await?;
        }
    }

    async fn open(&self, connection: &Connection, class: Priority) -> Result<SendStream, WriteError> {
        let mut stream = connection.open_uni().await?;
        let kind = match class {
            Priority::Foreground => StreamKind::Foreground,
            Priority::Large => StreamKind::Large,
            Priority::Bulk => StreamKind::Bulk,
        };
        stream.set_priority(class as i32)?;
        stream.write_all(&Preamble { kind, boot_id: self.boot_id, versions: self.versions.get() }.encode()).await?;
        Ok(stream)
    }
}

impl BackOff {
    /// Returns the next delay with up to 50% jitter, so that nodes do not dial in lockstep.
    fn next(&mut self) -> Duration {
        let full = self.0;
        self.0 = (full * 2).min(MAX_BACKOFF);
        full.mul_f64(rand::random_range(0.5..=1.0))
    }
}

/// Completes if this thread was suspended for longer than the idle timeout, so peers have closed its connections. QUIC
/// would not notice, because it treats packets buffered before the suspension as new.
pub(super) async fn process_stalled() {
    loop {
        let awake = Instant::now();
        let is_late = || awake.elapsed() >= IDLE_TIMEOUT;
        let mut tick = pin!(next_tick(KEEP_ALIVE));
        // A queued frame can wake the task before the timer does.
        poll_fn(|context| if is_late() { Poll::Ready(()) } else { tick.as_mut().poll(context) }).await;
        if is_late() {
            return;
        }
    }
}

/// Returns the preamble of the hello stream and the number of the peer's sockets.
async fn read_hello(connection: &Connection) -> Result<(Preamble, u8), DialError> {
    let mut stream = connection.accept_uni().await?;
    let mut bytes = [0; PREAMBLE_BYTES];
    stream.read_exact(&mut bytes).await.map_err(|error| DialError::Hello(error.to_string()))?;
    let hello = Preamble::decode(bytes).map_err(|error| DialError::Hello(error.to_string()))?;
    match hello.kind {
        StreamKind::Hello => Ok((hello, stream.read_u8().await.map_err(|error| DialError::Hello(error.to_string()))?)),
        _ => Err(DialError::Hello(FrameError::BadPreamble.to_string())),
    }
}

/// Concatenates frames, because quinn is slow to send a stream made of many small chunks.
fn joined(mut frames: Vec<Frames>) -> Bytes {
    if frames.len() == 1 {
        return frames.pop().map(|part| part.bytes).unwrap_or_default();
    }
    let mut whole = BytesMut::with_capacity(frames.iter().map(|part| part.bytes.len()).sum());
    frames.iter().for_each(|part| whole.extend_from_slice(&part.bytes));
    whole.freeze()
}
