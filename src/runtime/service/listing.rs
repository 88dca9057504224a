//! Drives the listings of [`dunlin_core::listing`], and limits their concurrency and their time.

use super::consistency::expiry_time;
use super::core_handle::CoreHandle;
use super::error::{ServiceError, failed};
use crate::auth::Authenticator;
use crate::cluster::clock::ClusterClock;
use crate::fairness::{FairSemaphore, Permit};
use bytes::Bytes;
use dunlin_api::Consistency;
use dunlin_core::listing::{ListItem, ListPage, ListingError, ListingIo, Pager};
use dunlin_core::replication::{Command, Failure, KeyView, ListCommand, Options, Outcome, StrongCommand};
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_model::causal::Filled;
use dunlin_model::filter::{Filter, IndexDefinition};
use dunlin_store::indexes_of;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// While all permits are in use, a page ends after this long, so that long timeouts do not delay other listings.
const CONTENDED_PAGE_TIME: Duration = Duration::from_millis(500);

/// Maximum number of threads that compile or evaluate regular expressions for the listings that a node coordinates.
const MAX_PATTERN_THREADS: usize = 2;

/// Attempts per page of a streamed listing. Together with [`RETRY_DELAY`] this is long enough for a node to restart.
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A listing in progress. It is not a snapshot: each key is read when the listing reaches it.
#[derive(Debug)]
pub struct Listing {
    pager: Pager,
    node: ListingNode,
    timeout: Duration,
}

/// The parts of a node that a listing uses.
#[derive(Debug)]
struct ListingNode {
    core: CoreHandle,
    clock: ClusterClock,
    /// Provides the namespaces.
    authenticator: Arc<Authenticator>,
    /// Shared by all listings. A permit is never held while waiting for a client.
    permits: ListingPermits,
}

/// How the replicas find the keys that match a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plan {
    /// They look up one condition in an index, and scan only data that is not indexed yet.
    Index,
    /// They read all values in the range.
    Scan,
}

/// The limits that all listings of a node share.
#[derive(Debug, Clone)]
pub(super) struct ListingPermits {
    pages: FairSemaphore,
    patterns: FairSemaphore,
}

impl ListingPermits {
    pub(super) fn new(max_listings: usize) -> Self {
        Self { pages: FairSemaphore::new(max_listings), patterns: FairSemaphore::new(MAX_PATTERN_THREADS) }
    }
}

/// Performs the requests of one page.
struct PageIo<'a> {
    node: &'a ListingNode,
    permit: Arc<Permit>,
    started: Instant,
    timeout: Duration,
    has_pattern: bool,
}

impl Plan {
    /// Returns the name of the plan in responses and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Plan::Index => "index",
            Plan::Scan => "scan",
        }
    }
}

impl Listing {
    pub(super) fn new(
        pager: Pager,
        timeout_ms: u64,
        core: CoreHandle,
        clock: ClusterClock,
        authenticator: Arc<Authenticator>,
        permits: ListingPermits,
    ) -> Listing {
        let node = ListingNode { core, clock, authenticator, permits };
        Listing { pager, node, timeout: Duration::from_millis(timeout_ms) }
    }

    /// Returns the plan for the listing's filter under the current namespaces.
    pub fn plan(&self) -> Plan {
        let Some(filter) = self.pager.filter() else { return Plan::Scan };
        let indexes = indexes_of(&self.node.authenticator.rules().namespaces);
        let lookup = IndexDefinition::choose(&indexes, self.pager.range().prefix(), filter);
        if lookup.is_some() { Plan::Index } else { Plan::Scan }
    }

    /// Returns up to `limit` more items, as [`Pager::next_page`] does. Also fails if the node is busy with other listings
    /// until the timeout.
    pub async fn next_page(&mut self, limit: usize) -> Result<ListPage, ServiceError> {
        let permit = tokio::time::timeout(self.timeout, self.node.permits.pages.acquire(1)).await;
        let io = PageIo {
            node: &self.node,
            permit: Arc::new(permit.map_err(|_| ServiceError::TooManyListings)?),
            started: Instant::now(),
            timeout: self.timeout,
            has_pattern: self.pager.filter().is_some_and(Filter::has_pattern),
        };
        self.pager.next_page(&io, limit).await.map_err(|error| match error {
            ListingError::Failed(failure) => failed(failure, &self.node.core, None),
            ListingError::InvalidPattern(error) => ServiceError::InvalidPattern(error),
            ListingError::FilterTimeout => ServiceError::FilterTimeout,
            ListingError::ShuttingDown => ServiceError::ShuttingDown,
            ListingError::UnexpectedOutcome => ServiceError::UnexpectedOutcome { in_doubt: false },
        })
    }

    /// Like [`Self::next_page`], for a response that has already started and therefore cannot ask its client to retry.
    pub async fn next_page_with_retries(&mut self, limit: usize) -> Result<ListPage, ServiceError> {
        let mut attempts = 1;
        loop {
            match self.next_page(limit).await {
                // The stream has only been waiting for its turn.
                Err(ServiceError::TooManyListings) => continue,
                Err(_) if attempts < MAX_ATTEMPTS => attempts += 1,
                result => return result,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the item that this listing has for a key in `state`, or `None` if the key has no visible value.
    pub fn item_of(&self, key: Key, state: Filled) -> Option<ListItem> {
        let view = self.node.view_of(&key, state);
        ListItem::new(key, view, self.pager.format())
    }
}

impl ListingNode {
    fn view_of(&self, key: &Key, state: Filled) -> KeyView {
        let namespace = self.authenticator.rules().namespaces.longest_match(key.as_bytes()).cloned();
        let now = expiry_time(self.core.consistency().of(key.as_bytes()), self.clock.now());
        KeyView::new(state, now, &namespace.unwrap_or_default())
    }
}

impl ListingIo for PageIo<'_> {
    fn list(&self, command: ListCommand) -> impl Future<Output = Outcome> + Send {
        self.node.core.list(command)
    }

    fn execute(&self, command: Command) -> impl Future<Output = Outcome> + Send {
        self.node.core.execute(command)
    }

    fn execute_strong(&self, command: StrongCommand) -> impl Future<Output = Outcome> + Send {
        self.node.core.execute_strong(command)
    }

    async fn try_get_all(&self, keys: &[Key], options: Options) -> Vec<Option<Filled>> {
        self.node.core.try_get_all(keys, options).await
    }

    async fn await_switch(&self, prefixes: &[KeyPrefix], timeout_ms: u64) -> Result<u64, Failure> {
        let prefixes: Vec<&[u8]> = prefixes.iter().map(KeyPrefix::as_bytes).collect();
        self.node.core.consistency().await_switch(&prefixes, timeout_ms).await
    }

    async fn unstored_keys(&self, prefix: &Bytes, timeout_ms: u64) -> Result<Vec<Key>, Outcome> {
        self.node.core.unstored_keys(prefix, timeout_ms).await
    }

    /// Runs `work` outside the threads that serve requests, within the timeout. The permits are held until it ends.
    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, ListingError> {
        let run = async {
            let page_permit = Arc::clone(&self.permit);
            let pattern_permit =
                if self.has_pattern { Some(self.node.permits.patterns.acquire(1).await) } else { None };
            let (sender, result) = oneshot::channel();
            tokio::task::spawn_blocking(move || {
                let result = work(&|| sender.is_closed());
                // The listing may have timed out.
                let _ = sender.send(result);
                drop((page_permit, pattern_permit));
            });
            result.await.map_err(|_| ListingError::ShuttingDown)
        };
        tokio::time::timeout(self.timeout, run).await.map_err(|_| ListingError::FilterTimeout)?
    }

    fn view_of(&self, key: &Key, state: Filled) -> KeyView {
        self.node.view_of(key, state)
    }

    fn strong_prefixes(&self) -> Vec<KeyPrefix> {
        self.node.core.consistency().strong_prefixes()
    }

    fn is_strong(&self, key: &Key) -> bool {
        self.node.core.consistency().of(key.as_bytes()) == Consistency::Strong
    }

    fn replicas(&self) -> usize {
        self.node.core.status().replicas
    }

    fn is_page_due(&self) -> bool {
        let elapsed = self.started.elapsed();
        let is_contended = self.node.permits.pages.shortfall(1) > 0;
        elapsed >= self.timeout || (is_contended && elapsed >= CONTENDED_PAGE_TIME)
    }
}
