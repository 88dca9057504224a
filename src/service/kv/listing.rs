//! Drives the listings of [`dunlin_core::listing`], and limits their concurrency and their time.

use super::config::ServiceConfig;
use super::error::{ServiceError, failed};
use super::mode::expiry_time;
use super::uuids::{UuidGenerator, latest_predecessor, successor};
use crate::auth::{Authenticator, TokenSecrets};
use bytes::Bytes;
use dunlin_api::{prefix_argument, shell_word};
use dunlin_core::listing::{ListItem, ListPage, ListingError, ListingIo, Pager, RegisterScan, last_keys};
use dunlin_core::replication::{Command, Failure, KeyView, ListCommand, Options, Outcome, StrongCommand};
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{Filled, TokenSecret};
use dunlin_model::filter::{Filter, Pointer};
use dunlin_model::policy::{Namespace, Namespaces};
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::fairness::{FairSemaphore, Permit};
use dunlin_runtime::handle::CoreHandle;
use dunlin_store::{KeyQuery, indexes_of};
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
    core: CoreHandle,
    clock: ClusterClock,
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

/// Performs the requests of one page.
struct PageIo<'a> {
    node: &'a ListingNode,
    /// The source of `permit`.
    pages: &'a FairSemaphore,
    permit: Arc<Permit>,
    started: Instant,
    /// The cluster time at which the page evaluates the expiry of eventual keys.
    now: WallTime,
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
        node.check_order(pager.query())?;
        Ok(Listing { pager, node, timeout: Duration::from_millis(timeout_ms) })
    }

    /// Returns the plan for the listing's filter and order under the current namespaces.
    pub fn plan(&self) -> Plan {
        self.node.plan(self.pager.query())
    }

    /// Returns up to `limit` more items, as [`Pager::next_page`] does. Also fails if the node is busy with other listings
    /// until the timeout.
    pub async fn next_page(&mut self, limit: usize) -> Result<ListPage, ServiceError> {
        let io = self.node.begin_page(self.pager.query(), self.timeout).await?;
        self.pager.next_page(&io, limit).await.map_err(|error| self.node.error_of(error))
    }

    /// Like [`Self::next_page`], for [`Pager::count`].
    pub async fn count(&mut self, limit: usize) -> Result<(usize, ListPage), ServiceError> {
        let io = self.node.begin_page(self.pager.query(), self.timeout).await?;
        self.pager.count(&io, limit).await.map_err(|error| self.node.error_of(error))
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
        let view = self.node.view_of(&key, state, self.node.clock.now());
        ListItem::new(
            key,
            view,
            self.pager.detail(),
            &self.node.secrets.signing(),
            &self.node.core.consistency().strong_prefixes(),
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
    pub(super) fn new(config: &ServiceConfig, permits: &ListingPermits) -> ListingNode {
        ListingNode {
            core: config.core.clone(),
            clock: config.clock.clone(),
            secrets: config.secrets.clone(),
            authenticator: Arc::clone(&config.authenticator),
            permits: permits.clone(),
        }
    }

    /// Returns `prefix` and a new UUID. Within a partition key, it follows the UUIDs that the read quorum has under `prefix`.
    pub(super) async fn generate_key(&self, uuids: &UuidGenerator, prefix: Bytes, mut options: Options) -> Bytes {
        let key_of = |uuid: Uuid| Bytes::from([&*prefix, uuid.to_string().as_bytes()].concat());
        let mut uuid = uuids.generate(&self.clock);
        if self.core.consistency().partition_of_prefix(&prefix).is_none() {
            return key_of(uuid);
        }
        let end = key_of(latest_predecessor(uuid));
        let range = KeyQuery { prefix: prefix.clone(), from: key_of(uuid), end, ..KeyQuery::default() };
        options.timeout_ms = options.timeout_ms.div_ceil(PREDECESSOR_TIMEOUT_DIVISOR);
        let timeout = Duration::from_millis(options.timeout_ms);
        let search =
            async { last_keys(&self.begin_page(&range, timeout).await.ok()?, range.clone(), options).await.ok() };
        // Like a plain write without a read quorum, the write continues after a failure, and the clocks decide its order.
        for key in tokio::time::timeout(timeout, search).await.ok().flatten().unwrap_or_default() {
            let text = key.as_bytes().get(prefix.len()..prefix.len() + Hyphenated::LENGTH).unwrap_or_default();
            if let Ok(predecessor) = Uuid::try_parse_ascii(text) {
                uuid = uuid.max(successor(predecessor));
            }
        }
        key_of(uuid)
    }

    fn check_order(&self, query: &KeyQuery) -> Result<(), ServiceError> {
        if let Some(order) = &query.order
            && self.plan(query) == Plan::Scan
        {
            let command = index_command(&self.authenticator.rules().namespaces, &query.prefix, &order.field);
            return Err(ServiceError::IndexRequired { command });
        }
        Ok(())
    }

    fn plan(&self, query: &KeyQuery) -> Plan {
        let indexes = indexes_of(self.authenticator.rules().namespaces.matches(&query.prefix));
        if query.lookup(&indexes).is_some() { Plan::Index } else { Plan::Scan }
    }

    async fn begin_page(&self, query: &KeyQuery, timeout: Duration) -> Result<PageIo<'_>, ServiceError> {
        let pages = self.permits.of_prefix(&self.core, &query.shared_prefix());
        let permit = tokio::time::timeout(timeout, pages.acquire(1)).await;
        Ok(PageIo {
            node: self,
            pages,
            permit: Arc::new(permit.map_err(|_| ServiceError::TooManyListings)?),
            started: Instant::now(),
            now: self.clock.now(),
            timeout,
            has_pattern: query.filter.as_deref().is_some_and(Filter::has_pattern),
        })
    }

    fn error_of(&self, error: ListingError) -> ServiceError {
        match error {
            ListingError::Failed(failure) => failed(failure, &self.core, None),
            ListingError::InvalidPattern(error) => ServiceError::InvalidPattern(error),
            ListingError::FilterTimeout => ServiceError::FilterTimeout,
            ListingError::ShuttingDown => ServiceError::ShuttingDown,
            ListingError::UnexpectedOutcome => ServiceError::UnexpectedOutcome { in_doubt: false },
        }
    }

    fn view_of(&self, key: &Key, state: Filled, now: WallTime) -> KeyView {
        // The item of a single value without an expiry time depends on neither the conflict policy nor the time.
        if matches!(&*state.versions, [only] if only.content.expires_at.is_none()) {
            return KeyView::new(state, WallTime(0), &Namespace::default());
        }
        let namespace = self.authenticator.rules().namespaces.effective(key.as_bytes()).cloned();
        let now = expiry_time(self.core.consistency().of(key.as_bytes()), now);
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

    async fn await_switch(&self, prefixes: &[KeyPrefix], timeout_ms: u64) -> Result<u64, Failure> {
        let prefixes: Vec<&[u8]> = prefixes.iter().map(KeyPrefix::as_bytes).collect();
        self.node.core.consistency().await_switch(&prefixes, timeout_ms).await
    }

    async fn unstored_keys(&self, scan: RegisterScan, prefix: &Bytes, timeout_ms: u64) -> Result<Vec<Key>, Outcome> {
        self.node.core.unstored_keys(scan, prefix, timeout_ms).await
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
        self.node.view_of(key, state, self.now)
    }

    fn signing_secret(&self) -> TokenSecret {
        self.node.secrets.signing()
    }

    fn strong_prefixes(&self) -> Vec<KeyPrefix> {
        self.node.core.consistency().strong_prefixes()
    }

    fn counter_prefixes(&self) -> Vec<KeyPrefix> {
        self.node.core.consistency().counter_prefixes()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn is_misplaced(&self, key: &Key) -> bool {
        self.node.core.consistency().is_misplaced(key)
    }

    fn has_partition_key(&self, prefix: &[u8]) -> bool {
        self.node.core.consistency().partition_of_prefix(prefix).is_some()
    }

    fn replicas(&self) -> usize {
        self.node.core.status().replicas
    }

    fn is_page_due(&self) -> bool {
        let elapsed = self.started.elapsed();
        let is_contended = self.pages.shortfall(1) > 0;
        elapsed >= self.timeout || (is_contended && elapsed >= CONTENDED_PAGE_TIME)
    }
}
