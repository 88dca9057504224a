//! Makes a node that believes that it is alone wait for former peers before it serves.
//!
//! Its directory may be a backup or a snapshot from before other nodes joined, and nothing in a snapshot shows that. Such
//! nodes keep dialing it. Only authenticated peers can prolong the wait.

use dunlin_core::control::View;
use dunlin_host::data_dir::identity::NodeIdentity;
use dunlin_runtime::transport::Transport;
use dunlin_runtime::transport::limits::{
    DETECTOR_IDLE_TIMEOUT, HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, KEEP_ALIVE, MAX_BACKOFF,
};
use dunlin_service::auth::Authenticator;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The longest interval at which a node dials a peer that is down.
const DIAL_TIME: Duration = HANDSHAKE_TIMEOUT.saturating_add(MAX_BACKOFF);

/// If a node cannot reset the connections of its last process, peers dial it only once those have timed out.
const TIMEOUT_AND_DIAL_TIME: Duration = IDLE_TIMEOUT.saturating_add(KEEP_ALIVE).saturating_add(MAX_BACKOFF);

/// The failure detector of a peer that has dialed takes longer, and only its gossip leads to the current layouts.
const GOSSIP_TIME: Duration = DETECTOR_IDLE_TIMEOUT.saturating_add(TIMEOUT_AND_DIAL_TIME);

/// A younger cluster has had no time to start, grow and be reverted.
const MIN_CLUSTER_AGE: Duration = Duration::from_secs(1);

pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A wait in progress.
pub(crate) struct FormerPeerWait {
    /// How long the wait lasts if no peer dials.
    dial_time: Duration,
    /// When the node began to handle the messages of peers. The rest of its start can take longer than the wait.
    listens_since: Arc<OnceLock<Instant>>,
    /// Whether a peer has shown that the directory is outdated.
    is_rolled_back: bool,
    /// Dropping the sender signals the end of the wait.
    _ended: oneshot::Sender<()>,
}

impl FormerPeerWait {
    /// Returns the wait of a starting node, if it needs one, and a future that completes when the node may serve. The
    /// wait lasts from the first poll of that future.
    pub(crate) fn begin(
        identity: &NodeIdentity,
        authenticator: &Authenticator,
    ) -> (Option<Self>, impl Future<Output = ()> + use<>) {
        let (sender, receiver) = oneshot::channel();
        let listens_since = Arc::new(OnceLock::new());
        let start = Arc::clone(&listens_since);
        let ended = async move {
            start.get_or_init(Instant::now);
            // The sender is only ever dropped.
            let _ = receiver.await;
        };
        let has_peers = identity.layout.nodes.iter().any(|node| node.id != identity.node);
        if has_peers || identity.age_of_new_cluster.is_some_and(|age| age < MIN_CLUSTER_AGE) {
            return (None, ended);
        }
        // This keeps the node from reporting that it is ready, and from accepting tickets.
        authenticator.mark_unsynchronized();
        let dial_time = if identity.has_earlier_keys { DIAL_TIME } else { TIMEOUT_AND_DIAL_TIME };
        tracing::info!("this node is alone in its layout; waiting {dial_time:?} for nodes that may have joined since");
        (Some(Self { dial_time, listens_since, is_rolled_back: false, _ended: sender }), ended)
    }

    pub(super) fn on_rollback(&mut self) {
        self.is_rolled_back = true;
    }

    /// Returns whether the node must still expect other nodes to have newer data.
    pub(super) fn continues(&self, view: &View, transport: &Transport) -> bool {
        // A peer that finds the disk current is a gateway, or has joined and is not in the layout yet.
        let awaits_check = transport.counters().received > 0 && view.checked_by.is_empty();
        let limit = if awaits_check || self.is_rolled_back { GOSSIP_TIME } else { self.dial_time };
        let elapsed = self.listens_since.get().map_or(Duration::ZERO, Instant::elapsed);
        elapsed < limit && view.layouts.newest().nodes.iter().all(|node| node.id == view.me)
    }
}
