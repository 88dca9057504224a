//! Bounds the concurrent requests of a client.

use super::request_error::RequestError;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Each request needs a connection, and so a file descriptor.
const MAX_REQUESTS: usize = 64;

/// Maximum number of further requests that wait at a node for a lock.
const MAX_WAITING_REQUESTS: usize = 64;

/// Admits requests in the order of their arrival.
#[derive(Debug)]
pub(super) struct RequestLimit {
    permits: Semaphore,
    waiting: Semaphore,
    responses: AtomicU64,
}

impl RequestLimit {
    pub(super) fn new() -> RequestLimit {
        RequestLimit {
            permits: Semaphore::new(MAX_REQUESTS),
            waiting: Semaphore::new(MAX_WAITING_REQUESTS),
            responses: AtomicU64::new(0),
        }
    }

    /// Waits for as long as the cluster serves the earlier requests. Fails if it serves none for `patience`.
    pub(super) async fn admit(&self, patience: Duration) -> Result<SemaphorePermit<'_>, RequestError> {
        let mut permit = std::pin::pin!(self.permits.acquire());
        loop {
            let responses = self.responses.load(Ordering::Relaxed);
            match timeout(patience, &mut permit).await {
                Ok(Ok(permit)) => return Ok(permit),
                Err(_) if self.responses.load(Ordering::Relaxed) != responses => {}
                _ => return Err(RequestError::Unavailable("no node has served the calls before this one".into())),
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

    pub(super) fn record_response(&self) {
        self.responses.fetch_add(1, Ordering::Relaxed);
    }
}
