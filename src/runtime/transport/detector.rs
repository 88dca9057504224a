//! The failure detector's own socket: small datagrams that data traffic cannot hold up.
//!
//! Two nodes share one connection, whoever dialled it: an answer goes back the way the question came. Nothing keeps
//! it open but use.

use super::{
    Acceptor, Close, Counters, DialError, EndpointKeys, Purpose, TransportCounters, TransportError, advice, configs,
    dial_at, limits, open, peer_of, resolve,
};
use crate::base::{ClusterId, NodeId};
use crate::membership::{MAX_DATAGRAM_BYTES, MAX_FULL_SYNC_BYTES};
use crate::runtime::tls::certificates::{CertificateError, TlsFiles, cluster_name};
use bytes::Bytes;
use quinn::{ClientConfig, Connection, Endpoint};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

/// Addresses with a connection or a dial under way. Beyond, the one unused for longest makes room: a node has some ten
/// neighbours, and calls on others only while they are down.
const MAX_CONTACTS: usize = 256;

/// Datagrams that wait for a dial to end. The oldest goes first: a ping is worth less with every second.
const PENDING_DATAGRAMS: usize = 16;

/// Full syncs that wait for a dial to end: a newer one says all that an older one did.
const PENDING_FULL_SYNCS: usize = 1;

/// After so long a name is looked up again, whether or not somebody is there: it may mean another node by now. One that
/// means the whole cluster leads to others each time, so that parts which know nothing else of each other meet.
const DNS_TTL: Duration = Duration::from_secs(60);

/// What may wait for the detector; further datagrams are dropped, as any network might.
const RECEIVE_QUEUE: usize = 1024;

/// Sending or receiving one full sync.
const FULL_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The detector's endpoint. Sending never waits; everything is best effort.
pub struct DetectorEndpoint {
    network: Arc<Network>,
    heard: mpsc::Receiver<DetectorPacket>,
    accepting: AbortHandle,
}

/// How an endpoint proves who it is.
pub struct DetectorCertificates(Arc<Network>);

impl DetectorCertificates {
    /// New certificates, for connections from now on; those that are up stay up.
    pub fn replace(&self, tls: &TlsFiles) -> Result<(), CertificateError> {
        let Self(network) = self;
        tls.check(network.node, network.cluster)?;
        let (server, client) = configs(tls, Purpose::Detection)?;
        network.endpoint.set_server_config(Some(server));
        *lock(&network.client) = client;
        Ok(())
    }
}

/// Something another node of the cluster said. `from` is where an answer reaches it: its endpoint dials
/// from the socket it listens on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DetectorPacket {
    /// In a datagram.
    Datagram {
        /// Who sent it, by its certificate.
        sender: NodeId,
        /// The sender's `host:port`.
        from: String,
        /// At most [`MAX_DATAGRAM_BYTES`], anything at all.
        bytes: Bytes,
    },
    /// Over a stream of its own.
    FullSync {
        /// Who sent it, by its certificate.
        sender: NodeId,
        /// The sender's `host:port`.
        from: String,
        /// At most [`MAX_FULL_SYNC_BYTES`], anything at all.
        bytes: Bytes,
    },
}

/// What is to be said.
enum Payload {
    Datagram(Bytes),
    FullSync(Bytes),
}

/// What those who dial, speak and listen share.
struct Network {
    endpoint: Endpoint,
    client: Mutex<ClientConfig>,
    name: String,
    node: NodeId,
    cluster: ClusterId,
    banned: Arc<BTreeSet<NodeId>>,
    counters: Arc<Counters>,
    contacts: Mutex<Contacts>,
    /// Held by those who accept: what is heard ends with them.
    heard: mpsc::WeakSender<DetectorPacket>,
}

/// The addresses spoken to of late.
#[derive(Default)]
struct Contacts {
    by_address: BTreeMap<String, Contact>,
    /// Counts the sends.
    clock: u64,
}

#[derive(Default)]
struct Contact {
    connection: Option<Connection>,
    /// When that was found by a name.
    looked_up: Option<Instant>,
    dialling: Option<AbortHandle>,
    full_sync: Option<AbortHandle>,
    waiting: PendingPayloads,
    /// What its operator was last told of why it is refused.
    logged_advice: Option<&'static str>,
    last_used: u64,
}

/// What waits for a dial.
#[derive(Default)]
struct PendingPayloads {
    datagrams: VecDeque<Bytes>,
    full_syncs: VecDeque<Bytes>,
}

impl DetectorEndpoint {
    /// Opens the socket and listens. `tls` names this node; the keys are random and come from the data
    /// directory, the same at every start. Must be called within a tokio runtime.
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
        let (sender, heard) = mpsc::channel(RECEIVE_QUEUE);
        let network = Arc::new(Network {
            endpoint: opened.endpoint,
            client: Mutex::new(opened.client),
            name: cluster_name(cluster),
            node,
            cluster,
            banned: Arc::clone(tls.banned()),
            counters: Arc::default(),
            contacts: Mutex::default(),
            heard: sender.downgrade(),
        });
        let listener = Arc::clone(&network);
        let serve = move |peer, connection| Arc::clone(&listener).listen(peer, connection, sender.clone());
        let acceptor = Acceptor::new(node, cluster, Arc::clone(&network.counters), tls.banned());
        let accepting = tokio::spawn(acceptor.run(network.endpoint.clone(), serve)).abort_handle();
        Ok(Self { network, heard, accepting })
    }

    /// What comes next; none once the endpoint is closed. Cancel-safe.
    pub async fn heard(&mut self) -> Option<DetectorPacket> {
        self.heard.recv().await
    }

    /// Where it listens.
    pub fn local_address(&self) -> std::io::Result<SocketAddr> {
        self.network.endpoint.local_addr()
    }

    /// By which it is given new certificates, from any thread.
    pub fn certificates(&self) -> DetectorCertificates {
        DetectorCertificates(Arc::clone(&self.network))
    }

    /// Sends a datagram of at most [`MAX_DATAGRAM_BYTES`] to `host:port`; dials first if it must.
    pub fn send(&self, address: String, bytes: Bytes) {
        self.network.send(address, Payload::Datagram(bytes));
    }

    /// Sends one message of at most [`MAX_FULL_SYNC_BYTES`] over a stream of its own.
    pub fn send_full_sync(&self, address: String, bytes: Bytes) {
        self.network.send(address, Payload::FullSync(bytes));
    }

    /// What it has counted.
    pub fn counters(&self) -> TransportCounters {
        self.network.counters.snapshot()
    }

    /// Tells the peers and closes.
    pub async fn close(self) {
        self.stop();
        // A peer that does not hear of it finds out by itself.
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
    /// The contact at an address; the one unused for longest makes room for a new one.
    fn at(&mut self, address: &str) -> &mut Contact {
        self.clock += 1;
        let now = self.clock;
        if !self.by_address.contains_key(address) && self.by_address.len() >= MAX_CONTACTS {
            let oldest = self.by_address.iter().min_by_key(|(_, contact)| contact.last_used);
            let oldest = oldest.map(|(address, _)| address.clone());
            if let Some(contact) = oldest.and_then(|oldest| self.by_address.remove(&oldest)) {
                contact.connection.iter().for_each(|connection| Close::Idle.close(connection));
                contact.abort_tasks();
            }
        }
        let contact = self.by_address.entry(address.into()).or_default();
        contact.last_used = now;
        contact
    }
}

impl Contact {
    /// The connection, if it stands.
    fn connection(&self) -> Option<&Connection> {
        self.connection.as_ref().filter(|connection| connection.close_reason().is_none())
    }

    /// Never waits: datagrams go to QUIC's own bounded buffer, a full sync to a task, one at a time.
    fn send(&mut self, said: Payload, counters: &Counters) {
        let Some(connection) = self.connection() else { return counters.dropped_unreachable.add(1) };
        match said {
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

    /// From now on it is spoken to over this connection.
    fn connect(&mut self, connection: &Connection, counters: &Counters) {
        self.connection = Some(connection.clone());
        let waiting = std::mem::take(&mut self.waiting);
        waiting.datagrams.into_iter().for_each(|bytes| self.send(Payload::Datagram(bytes), counters));
        waiting.full_syncs.into_iter().for_each(|bytes| self.send(Payload::FullSync(bytes), counters));
    }

    fn abort_tasks(&self) {
        self.dialling.iter().chain(&self.full_sync).for_each(AbortHandle::abort);
    }
}

impl PendingPayloads {
    /// Keeps the newest; returns how many older ones made room.
    fn push(&mut self, said: Payload) -> u64 {
        let (queue, bytes, limit) = match said {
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
    fn send(self: &Arc<Self>, address: String, said: Payload) {
        if said.is_too_long() {
            return self.counters.dropped_too_long.add(1);
        }
        let mut contacts = lock(&self.contacts);
        let contact = contacts.at(&address);
        let stands = contact.connection().is_some();
        if stands {
            contact.send(said, &self.counters);
        } else {
            self.counters.dropped_full.add(contact.waiting.push(said));
        }
        let holds = stands && contact.looked_up.is_none_or(|at| at.elapsed() < DNS_TTL);
        if !holds && contact.dialling.as_ref().is_none_or(AbortHandle::is_finished) {
            contact.dialling = Some(tokio::spawn(Arc::clone(self).connect(address)).abort_handle());
        }
    }

    /// Finds a connection for what is to be said to an address.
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
            // Name servers fail, too.
            Some(held) => {
                tracing::debug!(address, %error, "looked up in vain; the connection there is kept");
                self.on_connected(&address, &held);
            }
            None => self.on_dial_failed(&address, &error),
        }
    }

    fn on_connected(&self, address: &str, connection: &Connection) {
        let mut contacts = lock(&self.contacts);
        let contact = contacts.at(address);
        contact.looked_up = address.parse::<SocketAddr>().is_err().then(Instant::now);
        contact.connect(connection, &self.counters);
    }

    fn connection_to(&self, address: &str) -> Option<Connection> {
        lock(&self.contacts).by_address.get(address)?.connection().cloned()
    }

    /// A connection to one of these that is there and not this node itself. Whoever is spoken to already costs no
    /// handshake, and while something waits it is sent there.
    async fn connect_to_any(self: &Arc<Self>, name: &str, found: Vec<SocketAddr>) -> Result<Connection, DialError> {
        let known = |remote: &SocketAddr| self.connection_to(&canonical(*remote));
        if self.connection_to(name).is_none()
            && let Some(known) = found.iter().find_map(known)
        {
            return Ok(known);
        }
        let mut last = DialError::NoAddress;
        for remote in shuffled(found).into_iter().take(limits::MAX_ADDRESSES_PER_DIAL) {
            if let Some(known) = known(&remote) {
                return Ok(known);
            }
            match self.dial(name, remote).await {
                Ok(connection) => return Ok(connection),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Dials a node and listens to it.
    async fn dial(self: &Arc<Self>, name: &str, remote: SocketAddr) -> Result<Connection, DialError> {
        let client = lock(&self.client).clone();
        let connection = dial_at(&self.endpoint, &client, remote, &self.name).await?;
        self.counters.connected.add(1);
        let (close, error) = match peer_of(&connection, self.cluster) {
            Some(peer) if peer == self.node => (Close::Refused, DialError::OwnAddress),
            Some(peer) if self.banned.contains(&peer) => (Close::Banned, DialError::RejectedPeer),
            Some(peer) => return Ok(self.register(name, peer, connection)),
            None => (Close::Refused, DialError::RejectedPeer),
        };
        close.close(&connection);
        Err(error)
    }

    fn register(self: &Arc<Self>, name: &str, peer: NodeId, connection: Connection) -> Connection {
        // An answer goes to where the peer is seen, whatever name led there.
        let seen = canonical(connection.remote_address());
        lock(&self.contacts).at(&seen).connect(&connection, &self.counters);
        tokio::spawn(Arc::clone(self).listen_to_dialled(name.into(), peer, connection.clone()));
        connection
    }

    fn on_dial_failed(&self, address: &str, error: &DialError) {
        tracing::debug!(address, %error, "detector dial failed");
        if !matches!(error, DialError::OwnAddress) {
            self.counters.failed_dials.add(1);
        }
        let mut contacts = lock(&self.contacts);
        // Made anew, it would drive another one out.
        let Some(contact) = contacts.by_address.get_mut(address) else { return };
        let old = std::mem::take(&mut contact.waiting);
        self.counters.dropped_unreachable.add((old.datagrams.len() + old.full_syncs.len()) as u64);
        if let DialError::Connection(error) = error {
            log_refusal_once(&mut contact.logged_advice, address, Some(error));
        }
    }

    async fn listen_to_dialled(self: Arc<Self>, address: String, peer: NodeId, connection: Connection) {
        let Some(heard) = self.heard.upgrade() else { return };
        Arc::clone(&self).listen(peer, connection.clone(), heard).await;
        if let Some(contact) = lock(&self.contacts).by_address.get_mut(&address) {
            log_refusal_once(&mut contact.logged_advice, &address, connection.close_reason().as_ref());
        }
    }

    /// Passes on what a peer says, until the connection ends.
    async fn listen(self: Arc<Self>, sender: NodeId, connection: Connection, heard: mpsc::Sender<DetectorPacket>) {
        let mut syncs = JoinSet::new();
        loop {
            let said = tokio::select! {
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
            let Ok(said) = said else { return };
            if said.is_too_long() {
                self.counters.malformed.add(1);
                return Close::Malformed.close(&connection);
            }
            let from = canonical(connection.remote_address());
            self.prefer_connection(&connection, &from);
            let passed = heard.try_send(match said {
                Payload::Datagram(bytes) => DetectorPacket::Datagram { sender, from, bytes },
                Payload::FullSync(bytes) => DetectorPacket::FullSync { sender, from, bytes },
            });
            match passed {
                Ok(()) => self.counters.received.add(1),
                Err(_) => self.counters.dropped_unread.add(1),
            }
        }
    }

    /// Two that dialled each other at once have two connections; whoever is spoken to over one of them stays
    /// with it, and the other one ends unused.
    fn prefer_connection(&self, connection: &Connection, from: &str) {
        let mut contacts = lock(&self.contacts);
        let contact = contacts.at(from);
        if contact.connection.as_ref().is_none_or(|held| held.stable_id() != connection.stable_id()) {
            contact.connect(connection, &self.counters);
        }
    }
}

/// Whoever is refused for good hears so once for each address and reason, with what to do.
fn log_refusal_once(told: &mut Option<&'static str>, address: &str, ended: Option<&quinn::ConnectionError>) {
    let Some(advice) = ended.and_then(advice) else { return };
    if told.replace(advice) != Some(advice) {
        tracing::warn!(address, "refused: {advice}");
    }
}

async fn send_full_sync(connection: Connection, bytes: Bytes) {
    let sending = async {
        let mut stream = connection.open_uni().await?;
        stream.write_chunk(bytes).await?;
        // Fails only if the peer has stopped the stream: it wants no more of it.
        let _ = stream.finish();
        let _ = stream.stopped().await;
        Ok::<(), quinn::WriteError>(())
    };
    match timeout(FULL_SYNC_TIMEOUT, sending).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "full sync not sent"),
        Err(_) => tracing::debug!("full sync not sent in time"),
    }
}

/// By chance, those of the first one's family first. Resolvers put the nearest first, which is the asker itself when a name
/// means the whole cluster; but they know which family has a route.
fn shuffled(mut found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let of_first_family = found.first().map(SocketAddr::is_ipv4);
    found.sort_by_cached_key(|remote| (Some(remote.is_ipv4()) != of_first_family, rand::random::<u32>()));
    found
}

/// As the others write it: an IPv4 address seen by an IPv6 socket is still that IPv4 address.
fn canonical(address: SocketAddr) -> String {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

/// The whole message; none if it is too long, too slow or cut off.
async fn read_full_sync(mut stream: quinn::RecvStream) -> Option<Bytes> {
    let whole = timeout(FULL_SYNC_TIMEOUT, stream.read_to_end(MAX_FULL_SYNC_BYTES)).await.ok()?;
    whole.ok().map(Bytes::from)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::tls::certificates::Authority;

    const CLUSTER: ClusterId = ClusterId(7);

    fn endpoint(authority: &Authority, node: u64) -> DetectorEndpoint {
        let issued = authority.issue(NodeId(node)).unwrap();
        let tls = TlsFiles::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap();
        DetectorEndpoint::bind(CLUSTER, "127.0.0.1:0".parse().unwrap(), &tls, [1; 64], node).unwrap()
    }

    #[tokio::test]
    async fn of_those_that_share_a_name_another_one_is_met() {
        let authority = Authority::generate(CLUSTER).unwrap();
        let [one, other] = [1, 2].map(|node| endpoint(&authority, node));
        let [itself, there] = [&one, &other].map(|endpoint| endpoint.local_address().unwrap());
        let met = one.network.connect_to_any("seeds", vec![itself, there]).await.unwrap();
        assert_eq!(peer_of(&met, CLUSTER), Some(NodeId(2)));
        let again = one.network.connect_to_any("seeds", vec![there, itself]).await.unwrap();
        assert_eq!(again.stable_id(), met.stable_id(), "without another handshake");
        let alone = one.network.connect_to_any("seeds", vec![itself]).await;
        assert!(matches!(alone, Err(DialError::OwnAddress)), "{alone:?}");
    }

    #[tokio::test]
    async fn a_name_is_looked_up_again_and_whoever_is_known_there_is_not_dialled() {
        let authority = Authority::generate(CLUSTER).unwrap();
        let [one, mut other] = [1, 2].map(|node| endpoint(&authority, node));
        let name = format!("localhost:{}", other.local_address().unwrap().port());
        for _ in 0..2 {
            one.send(name.clone(), Bytes::from_static(b"hello"));
            assert!(matches!(other.heard().await, Some(DetectorPacket::Datagram { sender: NodeId(1), .. })));
            let mut contacts = lock(&one.network.contacts);
            let looked_up = &mut contacts.by_address.get_mut(&name).unwrap().looked_up;
            *looked_up = looked_up.unwrap().checked_sub(DNS_TTL);
            assert!(looked_up.is_some());
        }
        assert_eq!(one.counters().connected, 1);
    }
}
