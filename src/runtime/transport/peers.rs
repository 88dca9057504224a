//! The data endpoint and its set of peers.

use super::frame::Encoder;
use super::inboxes::Inboxes;
use super::peer::{Dialler, Duplicate, Links, Peer};
use super::peer_names::PeerNames;
use super::priority::Priority;
use super::queue::{Frames, Pushed, Queue};
use super::quic::accept::{Acceptor, JoinHandler};
use super::quic::close::Close;
use super::quic::counters::{Counters, TransportCounters};
use super::quic::dual_stack::DualStackEndpoint;
use super::quic::endpoint::{EndpointKeys, Purpose, TransportError, configs, open};
use super::quic::limits::{CLOSE_TIMEOUT, LARGE_QUEUE_BYTES, RECEIVED_BATCHES, WRITE_BYTES};
use super::reader::StreamReader;
use super::received::Received;
use super::shard_endpoints::ShardEndpoints;
use super::versions::Versions;
use crate::fairness::lock;
use dunlin_core::node::Sharding;
use dunlin_core::replication::{Message, ReadReply};
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::certificates::{CertificateError, TlsFiles, node_name};
use dunlin_model::base::limits::{MAX_INLINE_VALUE_BYTES, MAX_VERSION_OVERHEAD_BYTES};
use dunlin_model::base::{ClusterId, NodeId, NodeVersions};
use dunlin_model::causal::bytes_of_all;
use quinn::ClientConfig;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// The configuration of a [`Transport`].
pub struct TransportConfig {
    /// This node's id.
    pub node: NodeId,
    /// This node's cluster. Nodes of other clusters are refused.
    pub cluster: ClusterId,
    /// The listen address. With port 0 the kernel chooses a port.
    pub address: SocketAddr,
    /// The certificates, which must name `node` and `cluster`.
    pub tls: TlsFiles,
    /// A random key for stateless resets. It must stay the same across restarts.
    pub reset_key: [u8; 64],
    /// A random key for connection ids. It must stay the same across restarts.
    pub connection_key: u64,
    /// The boot id, a random number that must change at every start.
    pub boot_id: u64,
    /// The node's cluster versions at startup.
    pub versions: NodeVersions,
    /// The maximum encoded size of a message (see [`super::limits::max_frame_bytes`]). It must be the same on all
    /// nodes, or the largest objects will not reach every replica.
    pub max_frame_bytes: usize,
}

/// A node's data endpoint. Sending is best effort and never blocks.
pub struct Transport {
    endpoint: DualStackEndpoint,
    shard_endpoints: Mutex<ShardEndpoints>,
    reader: Arc<StreamReader>,
    node: NodeId,
    cluster: ClusterId,
    boot_id: u64,
    max_frame_bytes: usize,
    counters: Arc<Counters>,
    client: Arc<Mutex<ClientConfig>>,
    encoder: Mutex<Encoder>,
    versions: Arc<Versions>,
    peers: Peers,
    names: PeerNames,
    links: Arc<watch::Sender<Links>>,
    admission: PeerAdmission,
    acceptor: Arc<Acceptor>,
    duplicate: watch::Sender<Option<Duplicate>>,
    accepting: AbortHandle,
}

/// The peers with a known address. Their number is bounded by the membership limit.
type Peers = Arc<Mutex<BTreeMap<NodeId, PeerTask>>>;

struct PeerTask {
    peer: Arc<Peer>,
    task: AbortHandle,
}

impl Transport {
    /// Binds the socket and starts accepting connections. Must be called within the tokio runtime that will run the
    /// transport.
    ///
    /// Messages arrive on the returned receivers, one per shard. If one is not read, flow control blocks the peers, and
    /// they drop messages once their send queues are full. Each of several shards must start a [`super::ShardSender`].
    pub fn bind(
        config: TransportConfig,
        sharding: Sharding,
    ) -> Result<(Self, Vec<mpsc::Receiver<Received>>), TransportError> {
        let (inboxes, received) = Inboxes::new(sharding, RECEIVED_BATCHES);
        let TransportConfig { node, cluster, tls, boot_id, max_frame_bytes, .. } = config;
        tls.check(node, cluster)?;
        let keys = EndpointKeys { reset_key: config.reset_key, connection_key: config.connection_key };
        let opened = open(config.address, &tls, &keys, Purpose::Data)?;
        let shard_endpoints = ShardEndpoints::bind(&opened.socket, sharding.shards(), &tls)?;
        let counters = Arc::new(Counters::default());
        let peers = Peers::default();
        let names = PeerNames::default();
        let known = Arc::clone(&peers);
        let find_peer = move |node| lock(&known).get(&node).map(|known| Arc::clone(&known.peer));
        let versions = Arc::new(Versions::new(config.versions));
        let stream_reader = StreamReader::new(
            boot_id,
            Arc::clone(&versions),
            max_frame_bytes,
            Arc::clone(&counters),
            inboxes,
            names.clone(),
            Box::new(find_peer),
        );
        let reader = Arc::new(stream_reader.with_sockets(shard_endpoints.socket_count()));
        let acceptor = Acceptor::new(node, cluster, Purpose::Data, Arc::clone(&counters), tls.admission());
        let accepting = start_accepting(&opened.endpoint, &acceptor, &reader);
        let transport = Self {
            endpoint: opened.endpoint,
            shard_endpoints: Mutex::new(shard_endpoints),
            reader,
            node,
            cluster,
            boot_id,
            max_frame_bytes,
            counters,
            client: Arc::new(Mutex::new(opened.client)),
            encoder: Mutex::default(),
            versions,
            peers,
            names,
            links: Arc::new(watch::Sender::default()),
            admission: tls.admission().clone(),
            acceptor,
            duplicate: watch::Sender::new(None),
            accepting,
        };
        Ok((transport, received))
    }

    /// Sets the handler for join connections. Only the first call has an effect.
    pub fn set_join_handler(&self, join_handler: JoinHandler) {
        let _ = self.acceptor.join_handler().set(join_handler);
    }

    /// Returns the address that the socket is bound to.
    pub fn local_address(&self) -> std::io::Result<SocketAddr> {
        self.endpoint.listening().local_addr()
    }

    /// Sets the name that log lines show for a peer.
    pub fn set_name(&self, node: NodeId, name: &str) {
        self.names.set(node, name);
    }

    /// Sets a peer's `host:port` and keeps a connection to it until the peer is removed. The host is resolved on every
    /// dial.
    ///
    /// Setting an unchanged address only ends the backoff delay. This node itself is ignored.
    pub fn set_address(&self, node: NodeId, address: String) {
        if node == self.node {
            return;
        }
        let mut peers = lock(&self.peers);
        if let Some(known) = peers.get(&node) {
            return known.peer.set_address(address);
        }
        let peer = Peer::new(node, address, Arc::clone(&self.links));
        let task = tokio::spawn(Arc::clone(&peer).run(self.dialler(node))).abort_handle();
        peers.insert(node, PeerTask { peer, task });
    }

    /// Stops dialing a peer and drops its queued messages.
    pub fn remove_peer(&self, node: NodeId) {
        if let Some(known) = lock(&self.peers).remove(&node) {
            known.task.abort();
            known.peer.disconnect(Close::Idle);
        }
    }

    /// Encodes `message` once and queues it on the shared connection to each node in `to`. Messages that cannot be queued
    /// are dropped and counted.
    pub fn send(&self, to: &[NodeId], message: &Message) {
        let mut encoder = lock(&self.encoder);
        let Some(priority) = self.encode(&mut encoder, to, message) else { return };
        let frame = Frames::one(encoder.take_frame());
        drop(encoder);
        self.push_shared(to, frame, priority);
    }

    /// Writes a message to `encoder` and returns its priority, or counts the message as dropped.
    pub(super) fn encode(&self, encoder: &mut Encoder, to: &[NodeId], message: &Message) -> Option<Priority> {
        if self.is_excess_read(to, message) {
            self.counters.dropped_full.add(1);
            return None;
        }
        match encoder.write(message, self.max_frame_bytes) {
            Ok(()) => Some(Priority::of(message, encoder.frame().len())),
            Err(error) => {
                tracing::error!(%error, "cannot encode a message; dropping it");
                self.counters.dropped_too_long.add(to.len() as u64);
                None
            }
        }
    }

    /// Queues frames on the shared connection to each node in `to`.
    pub(super) fn push_shared(&self, to: &[NodeId], frames: Frames, priority: Priority) {
        let peers = lock(&self.peers);
        // `repeat_n` moves the frames into the last item, which avoids an allocation when there is one recipient.
        for (node, frames) in to.iter().zip(std::iter::repeat_n(frames, to.len())) {
            match peers.get(node) {
                Some(known) => self.push(known.peer.queue(priority), frames),
                None => self.counters.dropped_unknown.add(u64::from(frames.count)),
            }
        }
    }

    /// Queues frames, or counts them as dropped.
    pub(super) fn push(&self, queue: &Queue, frames: Frames) {
        let count = u64::from(frames.count);
        if queue.push(frames) == Pushed::Dropped {
            self.counters.dropped_full.add(count);
        }
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        lock(&self.peers).get(&node).map(|known| Arc::clone(&known.peer))
    }

    /// Starts a shard's endpoint on the current runtime. Returns `None` if the shard has none.
    pub(super) fn start_shard(&self, shard: u8) -> std::io::Result<Option<DualStackEndpoint>> {
        let endpoint = lock(&self.shard_endpoints).start(shard)?;
        if let Some(endpoint) = &endpoint {
            start_accepting(endpoint, &self.acceptor, &self.reader);
        }
        Ok(endpoint)
    }

    /// Returns a watch of the connected peers and their boot ids.
    pub fn connected(&self) -> watch::Receiver<BTreeMap<NodeId, u64>> {
        self.links.subscribe()
    }

    /// Returns the smoothed round-trip time to each connected peer, in microseconds.
    pub(crate) fn round_trips_us(&self) -> BTreeMap<NodeId, u64> {
        lock(&self.peers).iter().filter_map(|(node, known)| Some((*node, known.peer.round_trip_us()?))).collect()
    }

    /// Returns a watch of the evidence that another process has this node's identity.
    pub fn duplicate(&self) -> watch::Receiver<Option<Duplicate>> {
        self.duplicate.subscribe()
    }

    /// Returns this node's cluster versions.
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Checks in the background whether another process has this node's identity and listens on `address`. This finds
    /// a duplicate even while no peer is running.
    pub fn look_for_duplicate(&self, address: String) {
        let acceptor = Arc::clone(&self.acceptor);
        acceptor.expect_own_dial();
        tokio::spawn(self.dialler(self.node).look_for_duplicate(address, move || !acceptor.awaits_own_dial()));
    }

    /// Returns a snapshot of the endpoint's counters.
    pub fn counters(&self) -> TransportCounters {
        self.counters.snapshot()
    }

    /// Uses `tls` for new connections. Existing connections stay open.
    pub fn replace_tls(&self, tls: &TlsFiles) -> Result<(), CertificateError> {
        tls.check(self.node, self.cluster)?;
        let (server, client) = configs(tls, Purpose::Data)?;
        self.endpoint.listening().set_server_config(Some(server));
        *lock(&self.client) = client;
        lock(&self.shard_endpoints).replace_tls(tls)
    }

    /// Closes all connections and waits briefly for the peers to be notified. Queued messages are dropped.
    /// Nothing is sent or received afterwards.
    pub async fn shutdown(&self) {
        self.stop();
        let shard_endpoints = lock(&self.shard_endpoints).started();
        let notified = async {
            self.endpoint.wait_idle().await;
            for endpoint in shard_endpoints {
                endpoint.wait_idle().await;
            }
        };
        // A peer that misses the notification will time out.
        let _ = timeout(CLOSE_TIMEOUT, notified).await;
    }

    /// Returns whether a large read response finds no space. Small requests can cause thousands of these at once, and
    /// encoding them only to drop them would block the shard. Those with several large siblings leave space for others.
    fn is_excess_read(&self, to: &[NodeId], message: &Message) -> bool {
        let ([node], Message::ReadResponse { reply: ReadReply::State(state), .. }) = (to, message) else {
            return false;
        };
        let bytes = bytes_of_all(&state.versions);
        let spare = if bytes > MAX_INLINE_VALUE_BYTES + MAX_VERSION_OVERHEAD_BYTES { LARGE_QUEUE_BYTES / 4 } else { 0 };
        bytes > WRITE_BYTES
            && lock(&self.peers)
                .get(node)
                .is_some_and(|known| !known.peer.queue(Priority::of(message, bytes)).has_space(bytes + spare))
    }

    /// Returns the state for one dial from a shard's endpoint.
    pub(super) fn shard_dialler(&self, node: NodeId, shard: u8, endpoint: DualStackEndpoint) -> Dialler {
        let client = lock(&self.shard_endpoints).client(shard);
        Dialler { endpoint, client: Arc::new(Mutex::new(client)), ..self.dialler(node) }
    }

    fn dialler(&self, node: NodeId) -> Dialler {
        Dialler {
            endpoint: self.endpoint.clone(),
            client: Arc::clone(&self.client),
            name: node_name(node, self.cluster),
            names: self.names.clone(),
            boot_id: self.boot_id,
            versions: Arc::clone(&self.versions),
            counters: Arc::clone(&self.counters),
            duplicate: self.duplicate.clone(),
            admission: self.admission.clone(),
        }
    }

    fn stop(&self) {
        self.endpoint.close(Close::Stopping.code(), Close::Stopping.reason());
        lock(&self.shard_endpoints).close();
        self.accepting.abort();
        for known in std::mem::take(&mut *lock(&self.peers)).values() {
            known.task.abort();
        }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Accepts and reads connections on the current runtime until `endpoint` is closed.
fn start_accepting(endpoint: &DualStackEndpoint, acceptor: &Arc<Acceptor>, reader: &Arc<StreamReader>) -> AbortHandle {
    let reader = Arc::clone(reader);
    let serve = move |peer, connection| Arc::clone(&reader).serve(peer, connection);
    tokio::spawn(Arc::clone(acceptor).run(endpoint.listening().clone(), serve)).abort_handle()
}
