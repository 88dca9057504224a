//! Drives the listings of [`dunlin_core::listing`], and limits their concurrency and their time.

use super::config::ServiceConfig;
use super::error::{ServiceError, failed};
use super::uuids::{UuidGenerator, latest_predecessor, successor};
use crate::auth::{Authenticator, TokenSecrets};
use crate::client::{LocalClient, Trace};
use bytes::Bytes;
use dunlin_api::{prefix_argument, shell_word};
use dunlin_core::client::NodeClient;
use dunlin_core::listing::{
    ListItem, ListPage, ListingError, PageBudget, PageContext, Pager, Work, last_keys, visible_values,
};
use dunlin_core::replication::Options;
use dunlin_model::base::Key;
use dunlin_model::causal::Filled;
use dunlin_model::filter::{Filter, Pointer};
use dunlin_model::policy::Namespaces;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::fairness::{FairSemaphore, Permit};
use dunlin_runtime::handle::CoreHandle;
use dunlin_store::{KeyQuery, indexes_of};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

/// While all permits are in use, a page ends after this long, so that long timeouts do not delay other listings.
const CONTENDED_PAGE_TIME: Duration = Duration::from_millis(500);

/// A node uses one thread per shard, but at least this many, for the regular expressions of the listings that it coordinates.
const MIN_PATTERN_THREADS: usize = 2;

/// `limits.max_listings` applies once for every this many shards.
const SHARDS_PER_LISTING_LIMIT: usize = 4;

/// Attempts per page of a streamed listing. Together with [`RETRY_DELAY`] this is long enough for a node to restart.
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The search for the predecessor of a generated key takes at most the timeout of its write divided by this.
const PREDECESSOR_TIMEOUT_DIVISOR: u64 = 2;

/// A listing in progress.
#[derive(Debug)]
pub struct Listing {
    pager: Pager,
    node: ListingNode,
    timeout: Duration,
}

/// The parts of a node that a listing uses.
#[derive(Debug)]
pub(super) struct ListingNode {
    client: LocalClient,
    secrets: TokenSecrets,
    /// Provides the namespaces.
    authenticator: Arc<Authenticator>,
    /// Shared by all listings. A permit is never held while waiting for a client.
    permits: ListingPermits,
}

/// How the replicas find the keys that match a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plan {
    /// They read one index, and scan only data that is not indexed yet.
    Index,
    /// They read all values in the range.
    Scan,
}

/// The limits that all listings of a node share.
#[derive(Debug, Clone)]
pub(super) struct ListingPermits {
    pages: FairSemaphore,
    /// For pages within one partition key, which must not wait behind listings that need other nodes.
    partition_pages: FairSemaphore,
    patterns: FairSemaphore,
}

impl ListingPermits {
    pub(super) fn new(max_listings: usize, shards: usize) -> Self {
        let max_listings = max_listings * shards.div_ceil(SHARDS_PER_LISTING_LIMIT);
        Self {
            pages: FairSemaphore::new(max_listings),
            partition_pages: FairSemaphore::new(max_listings),
            patterns: FairSemaphore::new(shards.max(MIN_PATTERN_THREADS)),
        }
    }

    /// Returns the permits for the pages of the keys with `prefix`.
    pub(super) fn of_prefix(&self, core: &CoreHandle, prefix: &[u8]) -> &FairSemaphore {
        match core.consistency().partition_of_prefix(prefix) {
            Some(_) => &self.partition_pages,
            None => &self.pages,
        }
    }
}

/// The right to build one page.
struct PagePermit<'a> {
    patterns: &'a FairSemaphore,
    /// The source of `permit`.
    pages: &'a FairSemaphore,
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
    /// Fails if the order of the listing needs a higher cluster version or an index.
    pub(super) fn new(pager: Pager, timeout_ms: u64, node: ListingNode) -> Result<Listing, ServiceError> {
        let listing = Listing { pager, node, timeout: Duration::from_millis(timeout_ms) };
        let query = listing.pager.query();
        if let Some(order) = &query.order
            && listing.plan() == Plan::Scan
        {
            let command = index_command(&listing.node.authenticator.rules().namespaces, &query.prefix, &order.field);
            return Err(ServiceError::IndexRequired { command });
        }
        Ok(listing)
    }

    /// Returns the plan for the listing's filter and order under the current namespaces.
    pub fn plan(&self) -> Plan {
        let query = self.pager.query();
        let indexes = indexes_of(self.node.authenticator.rules().namespaces.matches(&query.prefix));
        if query.lookup(&indexes).is_some() { Plan::Index } else { Plan::Scan }
    }

    /// Returns the trace of the listing's calls.
    pub fn trace(&self) -> Trace {
        self.node.client.trace().clone()
    }

    /// Returns up to `limit` more items, as [`Pager::next_page`] does. Also fails if the node is busy with other listings
    /// until the timeout.
    pub async fn next_page(&mut self, limit: usize) -> Result<ListPage, ServiceError> {
        let permit = self.node.begin_page(self.pager.query(), self.timeout).await?;
        let rules = Arc::clone(&self.node.authenticator.rules());
        let context = PageContext::new(&self.node.client, &permit, self.node.secrets.signing(), &rules.namespaces);
        self.pager.next_page(&context, limit).await.map_err(|error| listing_error(error, self.node.client.core()))
    }

    /// Like [`Self::next_page`], for [`Pager::count`].
    pub async fn count(&mut self, limit: usize) -> Result<(usize, ListPage), ServiceError> {
        let permit = self.node.begin_page(self.pager.query(), self.timeout).await?;
        let rules = Arc::clone(&self.node.authenticator.rules());
        let context = PageContext::new(&self.node.client, &permit, self.node.secrets.signing(), &rules.namespaces);
        self.pager.count(&context, limit).await.map_err(|error| listing_error(error, self.node.client.core()))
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
        let ListingNode { client, secrets, authenticator, .. } = &self.node;
        let view = visible_values(client, &authenticator.rules().namespaces, client.now().wall, &key, state);
        ListItem::new(
            key,
            view,
            self.pager.detail(),
            &secrets.signing(),
            &client.view().layouts.newest().strong.prefixes,
        )
    }
}

/// Returns the command that adds an index on `field` to the namespace of `prefix`, or to a new namespace.
fn index_command(namespaces: &Namespaces, prefix: &[u8], field: &Pointer) -> String {
    let name = namespaces.matches(prefix).next().map_or(prefix, |(name, _)| name.as_bytes());
    let name = shell_word(prefix_argument(name));
    format!("dunlin namespace set {name} --index {}", shell_word(field.as_str()))
}

impl ListingNode {
    pub(super) fn new(config: &ServiceConfig, client: &LocalClient, permits: &ListingPermits) -> ListingNode {
        ListingNode {
            client: client.clone(),
            secrets: config.secrets.clone(),
            authenticator: Arc::clone(&config.authenticator),
            permits: permits.clone(),
        }
    }

    /// Returns `prefix` and a new UUID. Within a partition key, it follows the UUIDs that the read quorum has under `prefix`.
    pub(super) async fn generate_key(
        &self,
        uuids: &UuidGenerator,
        clock: &ClusterClock,
        prefix: Bytes,
        mut options: Options,
    ) -> Bytes {
        let key_of = |uuid: Uuid| Bytes::from([&*prefix, uuid.to_string().as_bytes()].concat());
        let mut uuid = uuids.generate(clock);
        if self.client.core().consistency().partition_of_prefix(&prefix).is_none() {
            return key_of(uuid);
        }
        let end = key_of(latest_predecessor(uuid));
        let range = KeyQuery { prefix: prefix.clone(), from: key_of(uuid), end, ..KeyQuery::default() };
        options.timeout_ms = options.timeout_ms.div_ceil(PREDECESSOR_TIMEOUT_DIVISOR);
        let timeout = Duration::from_millis(options.timeout_ms);
        let search = async {
            let _permit = self.begin_page(&range, timeout).await.ok()?;
            last_keys(&self.client, range.clone(), options).await.ok()
        };
        // Like a plain write without a read quorum, the write continues after a failure, and the clocks decide its order.
        for key in tokio::time::timeout(timeout, search).await.ok().flatten().unwrap_or_default() {
            let text = key.as_bytes().get(prefix.len()..prefix.len() + Hyphenated::LENGTH).unwrap_or_default();
            if let Ok(predecessor) = Uuid::try_parse_ascii(text) {
                uuid = uuid.max(successor(predecessor));
            }
        }
        key_of(uuid)
    }

    async fn begin_page(&self, query: &KeyQuery, timeout: Duration) -> Result<PagePermit<'_>, ServiceError> {
        let pages = self.permits.of_prefix(self.client.core(), &query.shared_prefix());
        let permit = tokio::time::timeout(timeout, pages.acquire(1)).await;
        Ok(PagePermit {
            patterns: &self.permits.patterns,
            pages,
            permit: Arc::new(permit.map_err(|_| ServiceError::TooManyListings)?),
            started: Instant::now(),
            timeout,
            has_pattern: query.filter.as_deref().is_some_and(Filter::has_pattern),
        })
    }
}

pub(crate) fn listing_error(error: ListingError, core: &CoreHandle) -> ServiceError {
    match error {
        ListingError::Failed(failure) => failed(failure, core, None),
        ListingError::InvalidPattern(error) => ServiceError::InvalidPattern(error),
        ListingError::FilterTimeout => ServiceError::FilterTimeout,
        ListingError::ShuttingDown => ServiceError::ShuttingDown,
        ListingError::UnexpectedOutcome => ServiceError::UnexpectedOutcome { in_doubt: false },
    }
}

impl PageBudget for PagePermit<'_> {
    /// Runs `work` outside the threads that serve requests, within the timeout. The permits are held until it ends.
    fn run(&self, work: Work) -> BoxFuture<'_, Result<(), ListingError>> {
        let run = async {
            let page_permit = Arc::clone(&self.permit);
            let pattern_permit = if self.has_pattern { Some(self.patterns.acquire(1).await) } else { None };
            let (sender, ended) = oneshot::channel();
            tokio::task::spawn_blocking(move || {
                work(&|| sender.is_closed());
                // The listing may have timed out.
                let _ = sender.send(());
                drop((page_permit, pattern_permit));
            });
            ended.await.map_err(|_| ListingError::ShuttingDown)
        };
        Box::pin(async { tokio::time::timeout(self.timeout, run).await.map_err(|_| ListingError::FilterTimeout)? })
    }

    fn is_due(&self) -> bool {
        let elapsed = self.started.elapsed();
        let is_contended = self.pages.shortfall(1) > 0;
        elapsed >= self.timeout || (is_contended && elapsed >= CONTENDED_PAGE_TIME)
    }
}
