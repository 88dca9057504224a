//! Accepts incoming connections and authenticates each peer as a node of this cluster.

use super::admission::{admit_or_close, certificate_of, while_admitted};
use super::close::Close;
use super::counters::Counters;
use super::dual_stack::canonical;
use super::endpoint::{JOIN_PROTOCOL, Purpose};
use super::limits::{
    DUPLICATE_CHECK_INTERVAL, DUPLICATE_CHECK_TIME, HANDSHAKE_TIMEOUT, MAX_HANDSHAKES, RETRY_FROM_HANDSHAKES,
};
use super::refusal::record_refusal;
use super::slots::Slots;
use super::steering::shard_of;
use crate::fairness::lock;
use dunlin_core::membership::MAX_MEMBERS;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::inspect::identity_of;
use dunlin_model::base::{ClusterId, NodeId};
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, Endpoint, Incoming};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The accept loop of one port.
pub(crate) struct Acceptor {
    node: NodeId,
    cluster: ClusterId,
    purpose: Purpose,
    /// Set while this process dials its own address and the connection has not arrived.
    awaits_own_dial: AtomicBool,
    counters: Arc<Counters>,
    handshakes: Slots,
    /// The current connections of each peer, for at most [`MAX_MEMBERS`] peers. A new connection from a peer replaces
    /// its old one, unless it comes from a duplicate of a running process.
    newest: Mutex<BTreeMap<NodeId, PeerConnections>>,
    admission: PeerAdmission,
    /// The handler for join connections. Without one they are refused.
    join_handler: Arc<OnceLock<JoinHandler>>,
}

/// The incoming connections of one peer.
struct PeerConnections {
    shared: Connection,
    /// The shard connections, by the number of the peer's shard. They end with the shared connection.
    shards: BTreeMap<u8, Connection>,
}

impl PeerConnections {
    fn close(self, reason: Close) {
        for connection in self.shards.values().chain([&self.shared]) {
            reason.close(connection);
        }
    }
}

/// Serves a connection from a node that wants to join and has no certificate yet.
pub type JoinHandler = Box<dyn Fn(Connection) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// An accepted connection.
enum Admitted {
    Peer(NodeId, Connection),
    Joining(Connection),
    /// A host name or seed list can resolve to the node itself.
    OwnIdentity(Connection),
}

impl Acceptor {
    pub(crate) fn new(
        node: NodeId,
        cluster: ClusterId,
        purpose: Purpose,
        counters: Arc<Counters>,
        admission: &PeerAdmission,
    ) -> Arc<Self> {
        let handshakes = Slots::new(MAX_HANDSHAKES);
        let admission = admission.clone();
        Arc::new(Self {
            node,
            cluster,
            purpose,
            awaits_own_dial: AtomicBool::new(false),
            counters,
            handshakes,
            newest: Mutex::default(),
            admission,
            join_handler: Arc::default(),
        })
    }

    /// Announces that this process is about to dial its own address.
    pub(crate) fn expect_own_dial(&self) {
        self.awaits_own_dial.store(true, Ordering::SeqCst);
    }

    /// Returns whether the connection announced by [`Self::expect_own_dial`] has not arrived.
    pub(crate) fn awaits_own_dial(&self) -> bool {
        self.awaits_own_dial.load(Ordering::SeqCst)
    }

    /// Returns the slot for the join handler.
    pub(crate) fn join_handler(&self) -> &Arc<OnceLock<JoinHandler>> {
        &self.join_handler
    }

    /// Accepts connections until the endpoint closes, and runs `serve` for each in its own task. Dropping the future
    /// aborts those tasks.
    pub(crate) async fn run<Serve, Served>(self: Arc<Self>, endpoint: Endpoint, serve: Serve)
    where
        Serve: Fn(NodeId, Connection) -> Served + Clone + Send + 'static,
        Served: Future<Output = ()> + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        while let Some(incoming) = endpoint.accept().await {
            while tasks.try_join_next().is_some() {}
            if self.handshakes.in_use() >= RETRY_FROM_HANDSHAKES && !incoming.remote_address_validated() {
                // If a retry is not allowed, dropping the attempt refuses it.
                let _ = incoming.retry();
                continue;
            }
            let admitting = Arc::clone(&self);
            let handshake = self.handshakes.run(async move { admitting.admit(incoming).await });
            let acceptor = Arc::clone(&self);
            let serve = serve.clone();
            tasks.spawn(async move {
                match handshake.await.flatten() {
                    Some(Admitted::Peer(peer, connection)) => {
                        while_admitted(&acceptor.admission, &connection, serve(peer, connection.clone())).await;
                        acceptor.forget(peer, &connection);
                    }
                    Some(Admitted::Joining(connection)) => acceptor.serve_join(connection).await,
                    Some(Admitted::OwnIdentity(connection)) => {
                        if !acceptor.awaits_own_dial.swap(false, Ordering::SeqCst) {
                            acceptor.counters.refused.add(1);
                        }
                        Close::OwnIdentity.close(&connection);
                    }
                    None => acceptor.counters.refused.add(1),
                }
            });
        }
    }

    async fn serve_join(&self, connection: Connection) {
        match self.join_handler.get() {
            Some(join_handler) => join_handler(connection).await,
            None => Close::Refused.close(&connection),
        }
    }

    async fn admit(&self, incoming: Incoming) -> Option<Admitted> {
        let from = incoming.remote_address();
        let shard = shard_of(&incoming.orig_dst_cid());
        let connection = match timeout(HANDSHAKE_TIMEOUT, incoming).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => {
                tracing::debug!(%from, %error, "handshake failed");
                record_refusal(&self.admission, &canonical(from), &error);
                return None;
            }
            Err(_) => return None,
        };
        if is_join_connection(&connection) {
            return Some(Admitted::Joining(connection));
        }
        let peer = peer_of(&connection, self.cluster);
        if peer == Some(self.node) {
            return Some(Admitted::OwnIdentity(connection));
        }
        let Some(peer) = peer else {
            tracing::warn!(%from, "refused a connection: the certificate does not name a node of this cluster");
            Close::Refused.close(&connection);
            return None;
        };
        if !admit_or_close(&self.admission, &connection) {
            return None;
        }
        if let Some(shard) = shard {
            return self.admit_shard(peer, shard, connection);
        }
        if self.is_connected_elsewhere(peer, &connection).await {
            tracing::warn!(%from, %peer, "refused a second process with the identity of a running node");
            Close::Duplicate.close(&connection);
            return None;
        }
        let mut newest = lock(&self.newest);
        if newest.len() >= MAX_MEMBERS && !newest.contains_key(&peer) {
            Close::Refused.close(&connection);
            return None;
        }
        let connections = PeerConnections { shared: connection.clone(), shards: BTreeMap::new() };
        if let Some(older) = newest.insert(peer, connections) {
            older.close(Close::Replaced);
        }
        drop(newest);
        Some(Admitted::Peer(peer, connection))
    }

    /// Admits a shard connection if the peer has a shared connection, which has passed the check for duplicates.
    fn admit_shard(&self, peer: NodeId, shard: u8, connection: Connection) -> Option<Admitted> {
        let mut newest = lock(&self.newest);
        let Some(connections) = newest.get_mut(&peer) else {
            Close::Refused.close(&connection);
            return None;
        };
        if let Some(older) = connections.shards.insert(shard, connection.clone()) {
            Close::Replaced.close(&older);
        }
        Some(Admitted::Peer(peer, connection))
    }

    /// Returns whether a process at another address has the identity `peer` and still responds. Only data connections
    /// have the keep-alives that show this.
    async fn is_connected_elsewhere(&self, peer: NodeId, new: &Connection) -> bool {
        let older = lock(&self.newest).get(&peer).map(|older| older.shared.clone());
        let Some(older) = older.filter(|older| older.remote_address() != new.remote_address()) else { return false };
        if self.purpose != Purpose::Data {
            return false;
        }
        let received = || {
            let frames = older.stats().frame_rx;
            frames.acks + frames.ping + frames.stream
        };
        let watch = async {
            // Skip the last packets of a process that has just stopped or closed the connection.
            tokio::time::sleep(DUPLICATE_CHECK_INTERVAL).await;
            let before = received();
            while older.close_reason().is_none() && received() == before {
                tokio::time::sleep(DUPLICATE_CHECK_INTERVAL).await;
            }
            older.close_reason().is_none()
        };
        timeout(DUPLICATE_CHECK_TIME, watch).await.unwrap_or(false)
    }

    fn forget(&self, peer: NodeId, connection: &Connection) {
        let mut newest = lock(&self.newest);
        let Some(connections) = newest.get_mut(&peer) else { return };
        if connections.shared.stable_id() != connection.stable_id() {
            connections.shards.retain(|_, other| other.stable_id() != connection.stable_id());
        } else if let Some(connections) = newest.remove(&peer) {
            connections.close(Close::Idle);
        }
    }
}

/// Returns whether the connection negotiated the join protocol. Such a connection is never treated as a peer, even with
/// a certificate.
fn is_join_connection(connection: &Connection) -> bool {
    let handshake = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    handshake.and_then(|data| data.protocol).as_deref() == Some(JOIN_PROTOCOL)
}

/// Returns the node named by the connection's verified certificate, if it belongs to `cluster`.
pub(crate) fn peer_of(connection: &Connection, cluster: ClusterId) -> Option<NodeId> {
    let (node, theirs) = identity_of(&certificate_of(connection)?)?;
    (theirs == cluster).then_some(node)
}
