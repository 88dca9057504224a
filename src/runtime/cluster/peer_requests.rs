//! Tracks the requests that a shard executes for peers, so that a stopping node can finish them.
//!
//! A peer cannot repeat such a request elsewhere. If the shutdown cut it off, its client would get an unknown outcome.

use crate::fairness::lock;
use dunlin_core::replication::{Message, StrongMessage, StrongRequest};
use dunlin_model::base::NodeId;
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Delay between two checks for open requests.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A request with its sender. The two kinds have separate ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RequestId {
    Forward(NodeId, u64),
    Strong(NodeId, u64),
}

/// The deadlines of the requests that have no response yet. The core limits their number. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct PeerRequests(Arc<Mutex<BTreeMap<RequestId, Instant>>>);

impl PeerRequests {
    /// Waits until every request has a response or has timed out.
    pub async fn finished(&self) {
        loop {
            self.remove_expired();
            if lock(&self.0).is_empty() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Must be called for each message that the core gets from a peer.
    pub(crate) fn on_received(&self, from: NodeId, message: &Message) {
        let (id, timeout_ms) = match message {
            Message::Forward { request, command, .. } => {
                (RequestId::Forward(from, *request), command.options.timeout_ms)
            }
            Message::Strong(StrongMessage::Request(
                id,
                StrongRequest::Propose { timeout_ms, .. }
                | StrongRequest::ProposeOnce { timeout_ms, .. }
                | StrongRequest::Continue { timeout_ms, .. }
                | StrongRequest::Enqueue { timeout_ms, .. },
            )) => (RequestId::Strong(from, *id), *timeout_ms),
            _ => return,
        };
        lock(&self.0).insert(id, Instant::now() + Duration::from_millis(timeout_ms.min(MAX_TIMEOUT_MS)));
    }

    /// Must be called for each message that the core sends to peers.
    pub(crate) fn on_sent(&self, to: &[NodeId], message: &Message) {
        let id = match (to, message) {
            ([peer], Message::ForwardResponse { request, .. }) => RequestId::Forward(*peer, *request),
            ([peer], Message::Strong(StrongMessage::Response(id, _))) => RequestId::Strong(*peer, *id),
            _ => return,
        };
        lock(&self.0).remove(&id);
    }

    /// Forgets the requests whose senders have stopped waiting.
    pub(crate) fn remove_expired(&self) {
        let now = Instant::now();
        lock(&self.0).retain(|_, deadline| *deadline > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::replication::{Explain, StrongResponse, Transaction};
    use futures_util::FutureExt;

    fn with_transaction(timeout_ms: u64) -> PeerRequests {
        let request = StrongRequest::Enqueue {
            root: 0,
            may_move: false,
            transaction: Transaction::default(),
            timeout_ms,
            explain: Explain::No,
        };
        let requests = PeerRequests::default();
        requests.on_received(NodeId(1), &Message::Strong(StrongMessage::Request(7, request)));
        requests
    }

    #[tokio::test]
    async fn request_is_awaited_until_its_sender_gets_the_response() {
        let requests = with_transaction(MAX_TIMEOUT_MS);
        for (peer, id, is_finished) in [(2, 7, false), (1, 8, false), (1, 7, true)] {
            requests
                .on_sent(&[NodeId(peer)], &Message::Strong(StrongMessage::Response(id, StrongResponse::Unavailable)));
            assert_eq!(requests.finished().now_or_never().is_some(), is_finished);
        }
    }

    #[tokio::test]
    async fn expired_request_is_not_awaited() {
        assert!(with_transaction(0).finished().now_or_never().is_some());
    }
}
