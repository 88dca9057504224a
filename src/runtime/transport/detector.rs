//! The failure detector's QUIC endpoint. It has its own socket, so that data traffic cannot delay probes.
//!
//! Two nodes share one connection, regardless of which of them dialed. There are no keep-alives, so unused connections
//! time out.

use super::quic::admission::{admit_or_close, while_admitted};
use super::quic::dual_stack::canonical;
use super::quic::refusal::record_refusal;
use super::{
    Acceptor, Close, Counters, DialError, DualStackEndpoint, EndpointKeys, Purpose, TransportCounters, TransportError,
    configs, dial_any, dial_at, limits, open, peer_of, resolve,
};
use crate::fairness::lock;
use bytes::Bytes;
use dunlin_core::membership::{DetectorInput, MAX_DATAGRAM_BYTES, MAX_FULL_SYNC_BYTES};
use dunlin_host::process::log_throttle::LogThrottle;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::certificates::{CertificateError, TlsFiles, cluster_name};
use dunlin_model::base::{ClusterId, NodeId};
use quinn::{ClientConfig, Connection};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

/// Maximum number of addresses tracked. The least recently used one is evicted. A node regularly probes about ten
/// neighbors, and contacts other nodes only while they are down.
const MAX_CONTACTS: usize = 256;

/// Datagrams queued per address during a dial. The oldest is dropped first, because a stale ping has little value.
const PENDING_DATAGRAMS: usize = 16;

/// Full syncs queued per address during a dial. A newer one supersedes an older one.
const PENDING_FULL_SYNCS: usize = 1;

/// A host name is resolved again after this long, even while connected, because it may now refer to another node. A
/// name that resolves to the whole cluster leads to a different node each time, which lets isolated groups of nodes
/// find each other.
const DNS_TTL: Duration = Duration::from_secs(60);

/// Capacity of the receive queue. Further packets are dropped.
const RECEIVE_QUEUE: usize = 1024;

/// Timeout for sending or receiving one full sync.
const FULL_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The failure detector's endpoint. Sending is best effort and never blocks.
pub struct DetectorEndpoint {
    network: Arc<Network>,
    packets: mpsc::Receiver<DetectorInput>,
    accepting: AbortHandle,
}

/// A handle for replacing the certificates of a [`DetectorEndpoint`].
pub struct DetectorCertificates(Arc<Network>);

impl DetectorCertificates {
    /// Uses `tls` for new connections. Existing connections stay open.
    pub fn replace(&self, tls: &TlsFiles) -> Result<(), CertificateError> {
        let Self(network) = self;
        tls.check(network.node, network.cluster)?;
        let (server, client) = configs(tls, Purpose::Detection)?;
        network.endpoint.listening().set_server_config(Some(server));
        *lock(&network.client) = client;
        Ok(())
    }
}

/// The bytes of one packet.
#[derive(Debug)]
pub enum Payload {
    /// At most [`MAX_DATAGRAM_BYTES`], sent as a QUIC datagram.
    Datagram(Bytes),
    /// A full membership state of at most [`MAX_FULL_SYNC_BYTES`], sent on its own stream.
    FullSync(Bytes),
}

/// State shared by the endpoint's tasks.
struct Network {
    endpoint: DualStackEndpoint,
    client: Mutex<ClientConfig>,
    name: String,
    node: NodeId,
    cluster: ClusterId,
    admission: PeerAdmission,
    counters: Arc<Counters>,
    contacts: Mutex<Contacts>,
    /// Weak, so that the receive channel closes when the accept and listen tasks end.
    packets: mpsc::WeakSender<DetectorInput>,
}

/// The recently contacted addresses.
#[derive(Default)]
struct Contacts {
    by_address: BTreeMap<String, Contact>,
    /// Logical clock for LRU eviction.
    clock: u64,
}

#[derive(Default)]
struct Contact {
    connection: Option<Connection>,
    /// When the address was last resolved, if it is a host name.
    looked_up: Option<Instant>,
    dialling: Option<AbortHandle>,
    full_sync: Option<AbortHandle>,
    waiting: PendingPayloads,
    warnings: LogThrottle,
    last_used: u64,
}

/// Payloads queued until a dial completes.
#[derive(Default)]
struct PendingPayloads {
    datagrams: VecDeque<Bytes>,
    full_syncs: VecDeque<Bytes>,
}

impl DetectorEndpoint {
    /// Binds the socket and starts accepting connections. Must be called within a tokio runtime.
    ///
    /// `tls` identifies this node. The two keys are random and must stay the same across restarts.
    pub fn bind(
        cluster: ClusterId,
        address: SocketAddr,
        tls: &TlsFiles,
        reset_key: [u8; 64],
        connection_key: u64,
    ) -> Result<Self, TransportError> {
        let node = tls.node()?;
        tls.check(node, cluster)?;
        let opened = open(address, tls, &EndpointKeys { reset_key, connection_key }, Purpose::Detection)?;
        let (sender, packets) = mpsc::channel(RECEIVE_QUEUE);
        let network = Arc::new(Network {
            endpoint: opened.endpoint,
            client: Mutex::new(opened.client),
            name: cluster_name(cluster),
            node,
            cluster,
            admission: tls.admission().clone(),
            counters: Arc::default(),
            contacts: Mutex::default(),
            packets: sender.downgrade(),
        });
        let listener = Arc::clone(&network);
        let serve = move |peer, connection| Arc::clone(&listener).listen(peer, connection, sender.clone());
        let acceptor = Acceptor::new(node, cluster, Purpose::Detection, Arc::clone(&network.counters), tls.admission());
        let accepting = tokio::spawn(acceptor.run(network.endpoint.listening().clone(), serve)).abort_handle();
        Ok(Self { network, packets, accepting })
    }

    /// Waits for the next datagram or full sync. Returns `None` once the endpoint is closed. Cancel-safe.
    ///
    /// Responses can be sent to its `from`, because they use the connection on which the packet arrived.
    pub async fn recv(&mut self) -> Option<DetectorInput> {
        self.packets.recv().await
    }

    /// Returns the address that the socket is bound to.
    pub fn local_address(&self) -> std::io::Result<SocketAddr> {
        self.network.endpoint.listening().local_addr()
    }

    /// Returns a handle for replacing the certificates from any thread.
    pub fn certificates(&self) -> DetectorCertificates {
        DetectorCertificates(Arc::clone(&self.network))
    }

    /// Sends a packet to `host:port`, dialing first if necessary.
    pub fn send(&self, address: String, payload: Payload) {
        self.network.send(address, payload);
    }

    /// Returns a snapshot of the endpoint's counters.
    pub fn counters(&self) -> TransportCounters {
        self.network.counters.snapshot()
    }

    /// Closes all connections and waits briefly for the peers to be notified.
    pub async fn close(self) {
        self.stop();
        // A peer that misses the notification will time out.
        let _ = timeout(limits::CLOSE_TIMEOUT, self.network.endpoint.wait_idle()).await;
    }

    fn stop(&self) {
        self.network.endpoint.close(Close::Stopping.code(), Close::Stopping.reason());
        self.accepting.abort();
        std::mem::take(&mut *lock(&self.network.contacts)).by_address.values().for_each(Contact::abort_tasks);
    }
}

impl Drop for DetectorEndpoint {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Payload {
    fn is_too_long(&self) -> bool {
        match self {
            Payload::Datagram(bytes) => bytes.len() > MAX_DATAGRAM_BYTES,
            Payload::FullSync(bytes) => bytes.len() > MAX_FULL_SYNC_BYTES,
        }
    }
}

impl Contacts {
    /// Returns the contact for `address`, creating it if necessary and evicting the least recently used one.
    fn at(&mut self, address: &str) -> &mut Contact {
        self.clock += 1;
        let now = self.clock;
        if !self.by_address.contains_key(address) && self.by_address.len() >= MAX_CONTACTS {
            let oldest = self.by_address.iter().min_by_key(|(_, contact)| contact.last_used);
            let oldest = oldest.map(|(address, _)| address.clone());
            if let Some(contact) = oldest.and_then(|oldest| self.by_address.remove(&oldest)) {
                if let Some(connection) = &contact.connection {
                    Close::Idle.close(connection);
                }
                contact.abort_tasks();
            }
        }
        let contact = self.by_address.entry(address.into()).or_default();
        contact.last_used = now;
        contact
    }
}

impl Contact {
    /// Returns the connection if it is open.
    fn connection(&self) -> Option<&Connection> {
        self.connection.as_ref().filter(|connection| connection.close_reason().is_none())
    }

    /// Sends without blocking. Datagrams go to QUIC's bounded buffer. A full sync is sent by a task, one at a time.
    fn send(&mut self, payload: Payload, counters: &Counters) {
        let Some(connection) = self.connection() else { return counters.dropped_unreachable.add(1) };
        match payload {
            Payload::Datagram(bytes) => match connection.send_datagram(bytes) {
                Ok(()) => counters.sent.add(1),
                Err(_) => counters.dropped_unreachable.add(1),
            },
            Payload::FullSync(_) if self.full_sync.as_ref().is_some_and(|sync| !sync.is_finished()) => {
                counters.dropped_full.add(1);
            }
            Payload::FullSync(bytes) => {
                counters.sent.add(1);
                self.full_sync = Some(tokio::spawn(send_full_sync(connection.clone(), bytes)).abort_handle());
            }
        }
    }

    /// Switches to `connection` and sends the queued payloads.
    fn connect(&mut self, connection: &Connection, counters: &Counters) {
        self.connection = Some(connection.clone());
        let waiting = std::mem::take(&mut self.waiting);
        for bytes in waiting.datagrams {
            self.send(Payload::Datagram(bytes), counters);
        }
        for bytes in waiting.full_syncs {
            self.send(Payload::FullSync(bytes), counters);
        }
    }

    fn abort_tasks(&self) {
        self.dialling.iter().chain(&self.full_sync).for_each(AbortHandle::abort);
    }
}

impl PendingPayloads {
    /// Queues a payload. Returns how many older payloads were dropped to make room.
    fn push(&mut self, payload: Payload) -> u64 {
        let (queue, bytes, limit) = match payload {
            Payload::Datagram(bytes) => (&mut self.datagrams, bytes, PENDING_DATAGRAMS),
            Payload::FullSync(bytes) => (&mut self.full_syncs, bytes, PENDING_FULL_SYNCS),
        };
        queue.push_back(bytes);
        let dropped = queue.len().saturating_sub(limit);
        queue.drain(..dropped);
        dropped as u64
    }
}

impl Network {
    fn send(self: &Arc<Self>, address: String, payload: Payload) {
        if payload.is_too_long() {
            return self.counters.dropped_too_long.add(1);
        }
        let mut contacts = lock(&self.contacts);
        let contact = contacts.at(&address);
        let is_connected = contact.connection().is_some();
        if is_connected {
            contact.send(payload, &self.counters);
        } else {
            self.counters.dropped_full.add(contact.waiting.push(payload));
        }
        let is_fresh = is_connected && contact.looked_up.is_none_or(|at| at.elapsed() < DNS_TTL);
        if !is_fresh && contact.dialling.as_ref().is_none_or(AbortHandle::is_finished) {
            contact.dialling = Some(tokio::spawn(Arc::clone(self).connect(address)).abort_handle());
        }
    }

    /// Resolves `address`, connects to it and sends its queued payloads.
    async fn connect(self: Arc<Self>, address: String) {
        let found = match resolve(&self.endpoint, &address).await {
            Ok(found) => self.connect_to_any(&address, found).await,
            Err(error) => Err(error),
        };
        let error = match found {
            Ok(connection) => return self.on_connected(&address, &connection),
            Err(error) => error,
        };
        match self.connection_to(&address) {
            // A DNS failure must not break a working connection.
            Some(existing) => {
                tracing::debug!(address, %error, "lookup failed; keeping the existing connection");
                self.on_connected(&address, &existing);
            }
            None => self.on_dial_failed(&address, &error),
        }
    }

    fn on_connected(&self, address: &str, connection: &Connection) {
        let mut contacts = lock(&self.contacts);
        let contact = contacts.at(address);
        contact.looked_up = if address.parse::<SocketAddr>().is_err() { Some(Instant::now()) } else { None };
        contact.connect(connection, &self.counters);
    }

    fn connection_to(&self, address: &str) -> Option<Connection> {
        lock(&self.contacts).by_address.get(address)?.connection().cloned()
    }

    /// Returns a connection to any reachable address in `found` other than this node. If `name` has no connection yet,
    /// an address that is already connected is preferred, which saves a handshake.
    async fn connect_to_any(self: &Arc<Self>, name: &str, found: Vec<SocketAddr>) -> Result<Connection, DialError> {
        self.admission.refusals().record_lookup(name, &found);
        let known = |remote: &SocketAddr| self.connection_to(&canonical(*remote));
        if self.connection_to(name).is_none()
            && let Some(known) = found.iter().find_map(known)
        {
            return Ok(known);
        }
        dial_any(shuffled(found), |remote| self.dial(remote)).await
    }

    /// Dials `remote`, checks its identity and starts listening on the connection. Reuses an open connection.
    async fn dial(self: &Arc<Self>, remote: SocketAddr) -> Result<Connection, DialError> {
        if let Some(known) = self.connection_to(&canonical(remote)) {
            return Ok(known);
        }
        let client = lock(&self.client).clone();
        let connection = dial_at(&self.endpoint, &client, remote, &self.name).await?;
        self.counters.connected.add(1);
        let (close, error) = match peer_of(&connection, self.cluster) {
            Some(peer) if peer == self.node => (Close::Refused, DialError::OwnAddress),
            Some(_) if !admit_or_close(&self.admission, &connection) => return Err(DialError::RejectedPeer),
            Some(peer) => return Ok(self.register(peer, connection)),
            None => (Close::Refused, DialError::RejectedPeer),
        };
        close.close(&connection);
        Err(error)
    }

    fn register(self: &Arc<Self>, peer: NodeId, connection: Connection) -> Connection {
        // Responses go to the peer's socket address, so register the connection under that address too.
        let seen = canonical(connection.remote_address());
        lock(&self.contacts).at(&seen).connect(&connection, &self.counters);
        tokio::spawn(Arc::clone(self).listen_to_dialled(peer, connection.clone()));
        connection
    }

    fn on_dial_failed(&self, address: &str, error: &DialError) {
        tracing::debug!(address, %error, "detector dial failed");
        if !matches!(error, DialError::OwnAddress) {
            self.counters.failed_dials.add(1);
        }
        let mut contacts = lock(&self.contacts);
        // Do not recreate an evicted contact, which would evict another one.
        let Some(contact) = contacts.by_address.get_mut(address) else { return };
        let old = std::mem::take(&mut contact.waiting);
        self.counters.dropped_unreachable.add((old.datagrams.len() + old.full_syncs.len()) as u64);
        match error {
            DialError::OwnAddress => {}
            DialError::Connection(error) if record_refusal(&self.admission, address, error) => {}
            _ if contact.warnings.allows(Instant::now()) => {
                tracing::warn!(address, "cannot connect to a membership address, retrying: {error}");
            }
            _ => {}
        }
    }

    async fn listen_to_dialled(self: Arc<Self>, peer: NodeId, connection: Connection) {
        let Some(packets) = self.packets.upgrade() else { return };
        while_admitted(&self.admission, &connection, Arc::clone(&self).listen(peer, connection.clone(), packets)).await;
    }

    /// Forwards a peer's packets to the receive queue until the connection closes.
    async fn listen(self: Arc<Self>, sender: NodeId, connection: Connection, packets: mpsc::Sender<DetectorInput>) {
        let mut syncs = JoinSet::new();
        loop {
            let payload = tokio::select! {
                datagram = connection.read_datagram() => datagram.map(Payload::Datagram),
                stream = connection.accept_uni() => match stream {
                    Ok(stream) => {
                        syncs.spawn(read_full_sync(stream));
                        continue;
                    }
                    Err(error) => Err(error),
                },
                Some(sync) = syncs.join_next() => match sync {
                    Ok(Some(bytes)) => Ok(Payload::FullSync(bytes)),
                    _ => {
                        self.counters.malformed.add(1);
                        return Close::Malformed.close(&connection);
                    }
                },
            };
            let Ok(payload) = payload else { return };
            if payload.is_too_long() {
                self.counters.malformed.add(1);
                return Close::Malformed.close(&connection);
            }
            let from = canonical(connection.remote_address());
            self.prefer_connection(&connection, &from);
            let passed = packets.try_send(match payload {
                Payload::Datagram(bytes) => DetectorInput::Datagram { sender, from, bytes },
                Payload::FullSync(bytes) => DetectorInput::FullSync { sender, from, bytes },
            });
            if passed.is_ok() {
                self.counters.received.add(1);
            }
        }
    }

    /// Makes `connection` the one used for sending to `from`. After a simultaneous dial two nodes have two connections.
    /// Both settle on one of them, and the other times out.
    fn prefer_connection(&self, connection: &Connection, from: &str) {
        let mut contacts = lock(&self.contacts);
        let contact = contacts.at(from);
        if contact.connection.as_ref().is_none_or(|existing| existing.stable_id() != connection.stable_id()) {
            contact.connect(connection, &self.counters);
        }
    }
}

async fn send_full_sync(connection: Connection, bytes: Bytes) {
    let sending = async {
        let mut stream = connection.open_uni().await?;
        stream.write_chunk(bytes).await?;
        // These fail only if the peer has stopped the stream.
        let _ = stream.finish();
        let _ = stream.stopped().await;
        Ok::<(), quinn::WriteError>(())
    };
    match timeout(FULL_SYNC_TIMEOUT, sending).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "cannot send a full sync"),
        Err(_) => tracing::debug!("timed out sending a full sync"),
    }
}

/// Shuffles the addresses, keeping the IP family of the first address in front. Resolvers list the nearest address
/// first, which is this node when the name resolves to the whole cluster. Their choice of family is kept because it is
/// known to be routable.
fn shuffled(mut found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let of_first_family = found.first().map(SocketAddr::is_ipv4);
    found.sort_by_cached_key(|remote| (Some(remote.is_ipv4()) != of_first_family, rand::random::<u32>()));
    found
}

/// Reads a whole stream. Returns `None` if it is too long, too slow or truncated.
async fn read_full_sync(mut stream: quinn::RecvStream) -> Option<Bytes> {
    let whole = timeout(FULL_SYNC_TIMEOUT, stream.read_to_end(MAX_FULL_SYNC_BYTES)).await.ok()?;
    whole.ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_host::tls::certificates::Authority;

    const CLUSTER: ClusterId = ClusterId(7);

    fn endpoint(authority: &Authority, node: u64) -> DetectorEndpoint {
        let issued = authority.issue(NodeId(node)).unwrap();
        let tls = TlsFiles::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
        DetectorEndpoint::bind(CLUSTER, "127.0.0.1:0".parse().unwrap(), &tls, [1; 64], node).unwrap()
    }

    #[tokio::test]
    async fn shared_name_connects_to_a_node_other_than_self() {
        let authority = Authority::generate(CLUSTER).unwrap();
        let [one, other] = [1, 2].map(|node| endpoint(&authority, node));
        let [itself, there] = [&one, &other].map(|endpoint| endpoint.local_address().unwrap());
        let first = one.network.connect_to_any("seeds", vec![itself, there]).await.unwrap();
        assert_eq!(peer_of(&first, CLUSTER), Some(NodeId(2)));
        let again = one.network.connect_to_any("seeds", vec![there, itself]).await.unwrap();
        assert_eq!(again.stable_id(), first.stable_id(), "the connection is reused");
        let alone = one.network.connect_to_any("seeds", vec![itself]).await;
        assert!(matches!(alone, Err(DialError::OwnAddress)), "{alone:?}");
    }

    #[tokio::test]
    async fn name_is_resolved_again_and_the_connection_is_reused() {
        let authority = Authority::generate(CLUSTER).unwrap();
        let [one, mut other] = [1, 2].map(|node| endpoint(&authority, node));
        let name = format!("localhost:{}", other.local_address().unwrap().port());
        for _ in 0..2 {
            one.send(name.clone(), Payload::Datagram(Bytes::from_static(b"hello")));
            assert!(matches!(other.recv().await, Some(DetectorInput::Datagram { sender: NodeId(1), .. })));
            let mut contacts = lock(&one.network.contacts);
            let looked_up = &mut contacts.by_address.get_mut(&name).unwrap().looked_up;
            *looked_up = looked_up.unwrap().checked_sub(DNS_TTL);
            assert!(looked_up.is_some());
        }
        assert_eq!(one.counters().connected, 1);
    }
}
