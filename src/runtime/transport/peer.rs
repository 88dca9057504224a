//! The dialling side: one task per peer dials it, for ever, and writes what waits for it.

use super::frame::{FrameError, PREAMBLE_BYTES, Preamble, StreamKind};
use super::peer_names::PeerNames;
use super::queue::{Pushed, Queue};
use super::quic::close::Close;
use super::quic::counters::Counters;
use super::quic::endpoint::{DialError, dial};
use super::quic::limits::{
    BULK_FROM_BYTES, BULK_QUEUE_BYTES, FOREGROUND_QUEUE_BYTES, HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, INITIAL_BACKOFF,
    KEEP_ALIVE, MAX_BACKOFF, STABLE_CONNECTION_AGE, STALE_DIAL, WRITE_BYTES,
};
use crate::base::NodeId;
use crate::runtime::process::aligned_timer::next_tick;
use bytes::{Bytes, BytesMut};
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, SendStream, WriteError};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// A peer as the sender sees it: where it is, what waits for it.
pub(crate) struct Peer {
    node: NodeId,
    foreground: Queue,
    bulk: Queue,
    links: Arc<watch::Sender<Links>>,
    /// The address. Every change, even to the same one, ends the connection and dials.
    address: watch::Sender<String>,
    /// Ends a wait between dials, and a dial that leads nowhere.
    wake: Notify,
}

/// The peers that have let us in, each with the epoch of its process.
pub(crate) type Links = BTreeMap<NodeId, u64>;

/// What a peer's task needs of its endpoint.
pub(crate) struct Dialler {
    pub(crate) endpoint: Endpoint,
    pub(crate) client: Arc<Mutex<ClientConfig>>,
    /// The TLS server name of the peer.
    pub(crate) name: String,
    pub(crate) names: PeerNames,
    pub(crate) epoch: u64,
    pub(crate) counters: Arc<Counters>,
}

/// How urgent a frame is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Somebody waits.
    Foreground,
    /// Long, or part of an exchange.
    Bulk,
}

/// Waits between dials, longer and longer.
struct BackOff(Duration);

impl Priority {
    /// By length and kind: a long frame must not stand in the way of short ones.
    pub(crate) fn of(frame: &Bytes, kind: Priority) -> Self {
        if frame.len() > BULK_FROM_BYTES { Priority::Bulk } else { kind }
    }
}

impl Peer {
    pub(crate) fn new(node: NodeId, address: String, links: Arc<watch::Sender<Links>>) -> Arc<Self> {
        Arc::new(Self {
            node,
            foreground: Queue::new(FOREGROUND_QUEUE_BYTES),
            bulk: Queue::new(BULK_QUEUE_BYTES),
            links,
            address: watch::Sender::new(address),
            wake: Notify::new(),
        })
    }

    pub(crate) fn push(&self, frame: Bytes, urgency: Priority) -> Pushed {
        match urgency {
            Priority::Foreground => self.foreground.push(frame),
            Priority::Bulk => self.bulk.push(frame),
        }
    }

    /// The epoch of the process that has let us in; none while there is none.
    pub(crate) fn connected(&self) -> Option<u64> {
        self.links.borrow().get(&self.node).copied()
    }

    /// It lives there now. Dials at once if that is news.
    pub(crate) fn set_address(&self, address: String) {
        self.address.send_if_modified(|held| {
            let news = *held != address;
            *held = address;
            news
        });
        self.wake.notify_one();
    }

    /// It restarted: what is connected is dead.
    pub(crate) fn redial(&self) {
        self.address.send_modify(|_| {});
    }

    /// It has dialled us, as the process of this epoch.
    pub(crate) fn on_incoming(&self, epoch: u64) {
        match self.connected() {
            Some(connected) if connected == epoch => {}
            Some(_) => self.redial(),
            None => self.wake.notify_one(),
        }
    }

    /// Dials and writes, for ever.
    pub(crate) async fn run(self: Arc<Self>, dialler: Dialler) {
        let mut back_off = BackOff(INITIAL_BACKOFF);
        let mut changes = self.address.subscribe();
        loop {
            let address = changes.borrow_and_update().clone();
            self.clear_wake().await;
            tokio::select! {
                dialled = dialler.connect(&address) => match dialled {
                    Ok((connection, epoch)) => {
                        let since = Instant::now();
                        self.stay_connected(&dialler, &connection, epoch, &mut changes).await;
                        if since.elapsed() >= STABLE_CONNECTION_AGE {
                            back_off = BackOff(INITIAL_BACKOFF);
                        }
                    }
                    Err(error) => self.on_dial_failed(&dialler, &address, &error),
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

    /// What was heard before a dial begins says nothing against it.
    async fn clear_wake(&self) {
        tokio::select! {
            biased;
            () = self.wake.notified() => {}
            () = std::future::ready(()) => {}
        }
    }

    /// The peer lives, and a dial begun before `stale` may have spoken to nobody: its first packet is repeated
    /// only after a while that doubles each time, and what the peer waits for would be as late.
    async fn stale_dial(&self, stale: Instant) {
        self.wake.notified().await;
        tokio::time::sleep_until(stale.into()).await;
    }

    /// What waited for a peer that cannot be reached is old by the time it can be.
    fn on_dial_failed(&self, dialler: &Dialler, address: &str, error: &DialError) {
        tracing::debug!(peer = %self.node, name = dialler.names.get(self.node), address, %error, "dial failed");
        dialler.counters.failed_dials.add(1);
        dialler.counters.dropped_unreachable.add(self.foreground.clear() + self.bulk.clear());
    }

    async fn stay_connected(
        &self,
        dialler: &Dialler,
        connection: &Connection,
        epoch: u64,
        changes: &mut watch::Receiver<String>,
    ) {
        dialler.counters.connected.add(1);
        self.links.send_modify(|links| {
            links.insert(self.node, epoch);
        });
        tracing::info!(peer = %self.node, name = dialler.names.get(self.node), address = %connection.remote_address(), "connected");
        let in_use = async {
            tokio::select! {
                _ = dialler.write(connection, &self.foreground, Priority::Foreground) => {}
                _ = dialler.write(connection, &self.bulk, Priority::Bulk) => {}
                _ = changes.changed() => changes.mark_changed(),
                _ = connection.closed() => {}
            }
        };
        tokio::select! {
            biased;
            () = process_stalled() => self.wake.notify_one(),
            () = in_use => {}
        }
        let reason = connection.close_reason();
        if reason == Some(ConnectionError::Reset) {
            dialler.counters.resets.add(1);
            // Only a living process can say that it has forgotten us: no reason to wait.
            self.wake.notify_one();
        }
        tracing::info!(peer = %self.node, name = dialler.names.get(self.node), ?reason, "disconnected");
        Close::Redialling.close(connection);
        self.links.send_modify(|links| {
            links.remove(&self.node);
        });
    }
}

impl Dialler {
    /// Dials and waits for the hello: in TLS 1.3 a refused certificate shows only after the handshake.
    async fn connect(&self, address: &str) -> Result<(Connection, u64), DialError> {
        let client = self.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let connection = dial(&self.endpoint, &client, address, &self.name).await?;
        let hello = timeout(HANDSHAKE_TIMEOUT, read_hello(&connection)).await.map_err(|_| DialError::Timeout)??;
        Ok((connection, hello.epoch))
    }

    /// Writes what waits, as much as there is in one write, until the stream fails.
    async fn write(&self, connection: &Connection, queue: &Queue, urgency: Priority) -> Result<(), WriteError> {
        let mut stream = self.open(connection, urgency).await?;
        loop {
            let frames = queue.take(WRITE_BYTES).await;
            self.counters.sent.add(frames.len() as u64);
            stream.write_chunk(joined(frames)).await?;
        }
    }

    async fn open(&self, connection: &Connection, urgency: Priority) -> Result<SendStream, WriteError> {
        let mut stream = connection.open_uni().await?;
        let (kind, priority) = match urgency {
            Priority::Foreground => (StreamKind::Foreground, 1),
            Priority::Bulk => (StreamKind::Bulk, 0),
        };
        // Fails only for a stream that is closed, which the write below finds out.
        let _ = stream.set_priority(priority);
        stream.write_all(&Preamble { kind, epoch: self.epoch }.encode()).await?;
        Ok(stream)
    }
}

impl BackOff {
    /// The next wait: at least half of it, the rest by chance, so that nodes do not dial in step.
    fn next(&mut self) -> Duration {
        let full = self.0;
        self.0 = (full * 2).min(MAX_BACKOFF);
        full.mul_f64(rand::random_range(0.5..=1.0))
    }
}

/// Returns when this thread has not run for so long that peers have given its connections up. QUIC would go on writing to them,
/// for what came before the standstill is read after it, as if it were new.
async fn process_stalled() {
    loop {
        let awake = Instant::now();
        let is_late = || awake.elapsed() >= IDLE_TIMEOUT;
        let mut tick = pin!(next_tick(KEEP_ALIVE));
        // A frame may wake the task before the timer does.
        poll_fn(|context| if is_late() { Poll::Ready(()) } else { tick.as_mut().poll(context) }).await;
        if is_late() {
            return;
        }
    }
}

async fn read_hello(connection: &Connection) -> Result<Preamble, DialError> {
    let mut stream = connection.accept_uni().await?;
    let mut bytes = [0; PREAMBLE_BYTES];
    stream.read_exact(&mut bytes).await.map_err(|error| DialError::Hello(error.to_string()))?;
    let hello = Preamble::decode(bytes).map_err(|error| DialError::Hello(error.to_string()))?;
    match hello.kind {
        StreamKind::Hello => Ok(hello),
        _ => Err(DialError::Hello(FrameError::BadPreamble.to_string())),
    }
}

/// One piece for one write: a stream that consists of many small pieces is slow to send.
fn joined(mut frames: Vec<Bytes>) -> Bytes {
    if frames.len() == 1 {
        return frames.pop().unwrap_or_default();
    }
    let mut whole = BytesMut::with_capacity(frames.iter().map(Bytes::len).sum());
    frames.iter().for_each(|frame| whole.extend_from_slice(frame));
    whole.freeze()
}
