//! Bounds the concurrent calls of a client.

use super::key_order::Turn;
use super::request_error::RequestError;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Each request needs a connection, and so a file descriptor.
const MAX_REQUESTS: usize = 64;

/// Maximum number of further requests that wait at a node for a lock.
const MAX_WAITING_REQUESTS: usize = 64;

/// Admits calls in the order of their arrival.
#[derive(Debug)]
pub(super) struct RequestLimit {
    permits: Arc<Semaphore>,
    waiting: Semaphore,
    responses: AtomicU64,
}

/// How a call counts toward the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    Limited,
    /// Does not count, because it lasts for as long as its caller wants.
    Stream,
    /// A long poll or a request of a lock. No call waits for it, because that call may be the one that ends its wait. It
    /// needs no permit, because a late renewal would lose a lock.
    Waiter,
}

/// What a running call keeps from the calls that wait.
#[derive(Debug)]
pub(super) struct Admission {
    _turn: Option<Turn>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl RequestLimit {
    pub(super) fn new() -> RequestLimit {
        RequestLimit {
            permits: Arc::new(Semaphore::new(MAX_REQUESTS)),
            waiting: Semaphore::new(MAX_WAITING_REQUESTS),
            responses: AtomicU64::new(0),
        }
    }

    /// Waits for `turn`, and then for a permit. The wait may have any length, because it says nothing about the cluster.
    /// It fails only if no call has been served for `patience`, and `have_all_nodes_failed`.
    pub(super) async fn admit(
        &self,
        mut turn: Option<Turn>,
        kind: CallKind,
        patience: Duration,
        have_all_nodes_failed: impl Fn() -> bool,
    ) -> Result<Admission, RequestError> {
        let mut admission = std::pin::pin!(async {
            if let Some(turn) = &mut turn {
                turn.wait().await;
            }
            match kind {
                CallKind::Limited => {
                    Admission { _turn: turn, _permit: Arc::clone(&self.permits).acquire_owned().await.ok() }
                }
                CallKind::Stream => Admission { _turn: turn, _permit: None },
                CallKind::Waiter => Admission { _turn: None, _permit: None },
            }
        });
        loop {
            let responses = self.responses.load(Ordering::Relaxed);
            if let Ok(admission) = timeout(patience, &mut admission).await {
                return Ok(admission);
            }
            if self.responses.load(Ordering::Relaxed) == responses && have_all_nodes_failed() {
                return Err(RequestError::Unavailable("the calls before this one have failed at every node".into()));
            }
        }
    }

    /// Never blocks, because all permits may belong to waiters for a lock that the caller holds.
    pub(super) fn try_wait(&self) -> Option<SemaphorePermit<'_>> {
        self.waiting.try_acquire().ok()
    }

    /// Returns whether several calls are in progress.
    pub(super) fn is_shared(&self) -> bool {
        self.permits.available_permits() + 1 < MAX_REQUESTS
    }

    /// Records that a node has served a call, even if it has refused it.
    pub(super) fn record_response(&self) {
        self.responses.fetch_add(1, Ordering::Relaxed);
    }
}
