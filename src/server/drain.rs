//! The drain period, in which a stopping node reports that it is not ready but still serves all requests, and the wait for
//! the work that remains after it.

use dunlin_core::replication::{Outcome, StrongCommand, StrongOperation, StrongOutcome, TransactionId};
use dunlin_http::HttpState;
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use dunlin_runtime::cluster::peer_requests::PeerRequests;
use dunlin_service::kv::KeyValueService;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// Delay between two checks for open transactions.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for a shutdown request, and then drains the node. A second request, or closing the channel, ends the drain.
pub(crate) async fn drain_on_request(mut requests: mpsc::Receiver<()>, state: &HttpState) {
    requests.recv().await;
    if state.limits.drain_period.is_zero() {
        return;
    }
    tokio::select! {
        biased;
        _ = requests.recv() => {}
        () = drain(state) => {}
    }
}

/// Waits for the requests that the shards have accepted from peers, for at most `limit`.
pub(crate) async fn finish_peer_requests(shards: &[PeerRequests], limit: Duration) {
    let finished = async {
        for requests in shards {
            requests.finished().await;
        }
    };
    if timeout(limit, finished).await.is_err() {
        tracing::warn!(
            "requests from peers are still open after limits.shutdown_timeout, and will have an unknown outcome"
        );
    }
}

async fn drain(state: &HttpState) {
    let period = state.limits.drain_period;
    state.start_draining();
    tracing::info!(?period, "draining before the shutdown; send the signal again to skip this");
    sleep(period).await;
    if timeout(state.limits.shutdown_timeout, wait_for_transactions(&state.service)).await.is_err() {
        tracing::warn!("transactions are still open after limits.shutdown_timeout, and will be aborted");
    }
}

/// Waits for the interactive transactions that are open now, because they exist only in this node's memory. Later ones
/// do not count: clients that ignore `/readyz` may never stop beginning them.
async fn wait_for_transactions(service: &KeyValueService) {
    let awaited = open_transactions(service).await;
    if awaited.is_empty() {
        return;
    }
    tracing::info!(count = awaited.len(), "waiting for open transactions");
    while !awaited.is_disjoint(&open_transactions(service).await) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Retries while the core is overloaded, so the caller must limit the time.
async fn open_transactions(service: &KeyValueService) -> BTreeSet<TransactionId> {
    loop {
        let command = StrongCommand::new(StrongOperation::ListLocal, MAX_TIMEOUT_MS);
        if let Outcome::Strong(StrongOutcome::Open(open)) = service.core().execute_strong(command).await {
            return open.iter().map(|transaction| transaction.id).collect();
        }
        sleep(POLL_INTERVAL).await;
    }
}
