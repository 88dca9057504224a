//! Key listings. The core supplies pages of candidate keys, and a quorum read of each key decides whether it is listed.

use super::consistency::{StrongCandidates, expiry_time, unexpected};
use super::core_handle::CoreHandle;
use super::error::ServiceError;
use super::request::{ListDetail, ListRequest};
use crate::auth::Authenticator;
use crate::cluster::clock::ClusterClock;
use crate::fairness::{FairSemaphore, Permit, current_tenant};
use bytes::Bytes;
use dunlin_api::Consistency;
use dunlin_core::replication::{
    Command, KeyView, ListCommand, MAX_PAGE_KEYS, Operation, Options, Outcome, Quorum, ReadRepair, Sibling,
};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::{Filled, TokenSecret, entry_hash};
use dunlin_model::filter::{Filter, IndexDefinition, Matcher};
use dunlin_store::{KeyPage, KeyQuery, PageEnd, indexes_of};
use futures_util::future::join_all;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Concurrent reads per listing. Bounds the memory for values in flight and leaves capacity for single-key requests.
const READ_CONCURRENCY: usize = 32;

/// A page ends once its values reach this size in bytes, because it is built in memory.
const MAX_PAGE_BYTES: usize = 8 << 20;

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
    core: CoreHandle,
    secret: TokenSecret,
    clock: ClusterClock,
    /// Provides the namespaces.
    authenticator: Arc<Authenticator>,
    prefix: Bytes,
    strong: StrongCandidates,
    /// Inclusive lower bound of the remaining keys.
    from: Bytes,
    options: Options,
    detail: ListDetail,
    filter: Option<Arc<Filter>>,
    /// The compiled filter. Set by the first page.
    matcher: Option<Arc<Matcher>>,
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

/// One page of a listing.
#[derive(Debug)]
pub struct ListPage {
    /// The items in key order.
    pub items: Vec<ListItem>,
    /// The last key that was examined, which need not be among the items. `None` if the listing is complete.
    pub continue_after: Option<Key>,
}

/// A key that has at least one value.
#[derive(Debug)]
pub struct ListItem {
    /// The key.
    pub key: Key,
    /// The size of the newest value in bytes.
    pub size: u64,
    /// The content type of the newest value.
    pub content_type: String,
    /// The write time of the newest value.
    pub modified: WallTime,
    /// The expiry time of the newest value.
    pub expires_at: Option<WallTime>,
    /// The number of siblings.
    pub sibling_count: usize,
    /// The revision of a strong key, unless its value is not committed.
    pub revision: Option<u64>,
    /// The values, if the request has [`ListDetail::Values`].
    pub values: Option<ListedValues>,
}

/// The values of a listed key.
#[derive(Debug)]
pub struct ListedValues {
    /// All siblings, newest first.
    pub siblings: Vec<Sibling>,
    /// A context token that covers all of them.
    pub context: String,
    /// Whether a read returns the newest sibling instead of a conflict.
    pub newest_wins: bool,
}

/// Returns the smallest byte string that sorts after `key`.
pub fn successor(key: &Key) -> Bytes {
    [key.as_bytes(), &[0]].concat().into()
}

/// Returns whether one of the values that a read of the key shows satisfies the filter.
fn shows_match(view: &KeyView, matcher: &Matcher, is_due: &dyn Fn() -> bool) -> bool {
    let shown = if view.newest_wins { 1 } else { view.values.len() };
    view.values
        .iter()
        .take(shown)
        .any(|sibling| sibling.content.inline_value().is_some_and(|value| matcher.matches(value, is_due) == Some(true)))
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
        core: CoreHandle,
        secret: TokenSecret,
        (clock, authenticator): (ClusterClock, Arc<Authenticator>),
        request: ListRequest,
        strong: StrongCandidates,
        defaults: Options,
        permits: ListingPermits,
    ) -> Listing {
        let ListRequest { prefix, start, options, detail, filter } = request;
        Listing {
            core,
            secret,
            clock,
            authenticator,
            prefix,
            strong,
            from: start,
            options: options.or(defaults),
            detail,
            filter,
            matcher: None,
            permits,
        }
    }

    /// Returns the plan for the listing's filter under the current namespaces.
    pub fn plan(&self) -> Plan {
        let indexes = indexes_of(&self.authenticator.rules().namespaces);
        let lookup = self.filter.as_ref().and_then(|filter| IndexDefinition::choose(&indexes, &self.prefix, filter));
        if lookup.is_some() { Plan::Index } else { Plan::Scan }
    }

    /// Returns up to `limit` more items.
    ///
    /// The page ends early on a timeout, on a failure, or when its values reach 8 MiB, so it may be empty without being the
    /// last. Returns an error only if the listing made no progress; the call can then be retried.
    pub async fn next_page(&mut self, limit: usize) -> Result<ListPage, ServiceError> {
        let permit = self.permits.pages.acquire(1);
        let permit = tokio::time::timeout(Duration::from_millis(self.options.timeout_ms), permit).await;
        let permit = Arc::new(permit.map_err(|_| ServiceError::TooManyListings)?);
        if let (Some(filter), None) = (self.filter.clone(), &self.matcher) {
            self.matcher = Some(Arc::new(self.offload(&permit, |_| Matcher::new(filter)).await??));
        }
        let mut page = ListPage { items: Vec::new(), continue_after: None };
        let from = self.from.clone();
        match self.fill(&mut page, limit, &permit).await {
            Err(error) if page.continue_after.is_none() => Err(error),
            _ => self.validate_expiry(&mut page.items).await.inspect_err(|_| self.from = from).map(|()| page),
        }
    }

    /// Adds the item that expires first to the read set of the listing's transaction, if it has one. The prefix lock
    /// does not stop expiry, so the commit must fail once a listed key is gone. Removes items that have just expired.
    async fn validate_expiry(&self, items: &mut Vec<ListItem>) -> Result<(), ServiceError> {
        let expiry = |(index, item): (usize, &ListItem)| Some((item.revision.and(item.expires_at)?, index));
        while let Some((_, index)) = items.iter().enumerate().filter_map(expiry).min()
            && let Some(item) = items.get(index)
            && self.strong.has_expired_in_transaction(&self.core, &item.key, self.options.timeout_ms).await?
        {
            items.remove(index);
        }
        Ok(())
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

    async fn fill(&mut self, page: &mut ListPage, limit: usize, permit: &Arc<Permit>) -> Result<(), ServiceError> {
        let started = Instant::now();
        let timeout = Duration::from_millis(self.options.timeout_ms);
        let mut bytes = 0;
        loop {
            let candidates = self.candidates(limit - page.items.len()).await?;
            let agreed: HashSet<u64> = candidates.entry_hashes.into_iter().collect();
            for keys in candidates.keys.chunks(READ_CONCURRENCY) {
                let mut views = self.read(keys, &agreed).await?;
                // A stale replica may have listed the key for a value that was overwritten since.
                if let Some(matcher) = self.matcher.clone() {
                    views = self
                        .offload(permit, move |is_due| {
                            views.into_iter().filter(|(_, view)| shows_match(view, &matcher, is_due)).collect()
                        })
                        .await?;
                }
                let items: Vec<ListItem> = views.into_iter().filter_map(|(key, view)| self.item(key, view)).collect();
                let siblings = items.iter().flat_map(|item| &item.values).flat_map(|values| &values.siblings);
                bytes += siblings.map(|sibling| sibling.content.value.len()).sum::<usize>();
                page.items.extend(items);
                self.advance(page, keys.last().cloned());
                if bytes >= MAX_PAGE_BYTES {
                    return Ok(());
                }
            }
            let PageEnd::Through(last) = candidates.reach else {
                page.continue_after = None;
                return Ok(());
            };
            self.advance(page, Some(last));
            let is_contended = self.permits.pages.shortfall(1) > 0 && started.elapsed() >= CONTENDED_PAGE_TIME;
            if page.items.len() >= limit || started.elapsed() >= timeout || is_contended {
                return Ok(());
            }
        }
    }

    /// Runs `work` outside the threads that serve requests, within the timeout. Its argument returns true once the result is
    /// no longer awaited. The permit is held until it ends.
    async fn offload<T: Send + 'static>(
        &self,
        permit: &Arc<Permit>,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let run = async {
            let has_pattern = self.filter.as_ref().is_some_and(|filter| filter.has_pattern());
            let permits =
                (Arc::clone(permit), if has_pattern { Some(self.permits.patterns.acquire(1).await) } else { None });
            let (sender, result) = oneshot::channel();
            tokio::task::spawn_blocking(move || {
                let result = work(&|| sender.is_closed());
                drop((permits, sender.send(result)));
            });
            result.await.map_err(|_| ServiceError::ShuttingDown)
        };
        tokio::time::timeout(Duration::from_millis(self.options.timeout_ms), run)
            .await
            .map_err(|_| ServiceError::FilterTimeout)?
    }

    fn advance(&mut self, page: &mut ListPage, last: Option<Key>) {
        self.from = last.as_ref().map(successor).unwrap_or_default();
        page.continue_after = last;
    }

    /// Returns the next keys that any replica has. Some of them may be deleted or expired.
    async fn candidates(&mut self, limit: usize) -> Result<KeyPage, ServiceError> {
        let prefix = self.prefix.clone();
        let from = self.from.clone();
        let filter = self.filter.clone();
        let query = KeyQuery { prefix, from, limit: limit.min(MAX_PAGE_KEYS), filter, tenant: current_tenant() };
        self.strong.list(&self.core, ListCommand { query, options: self.options }).await
    }

    /// Reads `keys` concurrently and returns their states in the same order.
    async fn read(&self, keys: &[Key], agreed: &HashSet<u64>) -> Result<Vec<(Key, KeyView)>, ServiceError> {
        let mut states = self.read_agreed(keys, agreed).await;
        let missing = keys.iter().zip(&mut states).filter(|(_, state)| state.is_none());
        let reads: Vec<_> = missing
            .map(|(key, state)| async move { self.read_key(key).await.map(|read| *state = Some(read)) })
            .collect();
        join_all(reads).await.into_iter().collect::<Result<(), _>>()?;
        Ok(keys.iter().zip(states).filter_map(|(key, state)| Some((key.clone(), self.view_of(key, state?)))).collect())
    }

    /// Reads eventual keys from one replica. Returns the state of each key whose entry hash is among those on which a
    /// quorum has `agreed`.
    async fn read_agreed(&self, keys: &[Key], agreed: &HashSet<u64>) -> Vec<Option<Filled>> {
        let is_strong = |key: &Key| self.core.consistency().of(key.as_bytes()) == Consistency::Strong;
        let one = Options { r: Quorum::Count(1), ..self.options };
        if agreed.is_empty() || one.read_repair == ReadRepair::Blocking || keys.iter().any(is_strong) {
            return vec![None; keys.len()];
        }
        let states = self.core.try_get_all(keys, one).await.into_iter().zip(keys);
        states.map(|(state, key)| state.filter(|state| agreed.contains(&entry_hash(key, &state.versions)))).collect()
    }

    async fn read_key(&self, key: &Key) -> Result<Filled, ServiceError> {
        let outcome = match self.strong.own_write(key) {
            Some(outcome) => outcome,
            None => {
                self.core.execute(Command { key: key.clone(), operation: Operation::Get, options: self.options }).await
            }
        };
        match outcome {
            Outcome::Read(result) => Ok(result.state),
            other => Err(unexpected(other, &self.core)),
        }
    }

    /// Returns the item that this listing has for a key in `state`, or `None` if the key has no visible value.
    pub fn item_of(&self, key: Key, state: Filled) -> Option<ListItem> {
        let view = self.view_of(&key, state);
        self.item(key, view)
    }

    fn view_of(&self, key: &Key, state: Filled) -> KeyView {
        let namespace = self.authenticator.rules().namespaces.longest_match(key.as_bytes()).cloned();
        let now = expiry_time(self.core.consistency().of(key.as_bytes()), self.clock.now());
        KeyView::new(state, now, &namespace.unwrap_or_default())
    }

    fn item(&self, key: Key, view: KeyView) -> Option<ListItem> {
        let newest = &view.values.first()?.content;
        // Conflicting values are covered only if the item includes them (write-context rule).
        let is_resolved = view.newest_wins || view.values.len() == 1;
        Some(ListItem {
            size: newest.size(),
            content_type: newest.content_type.clone(),
            modified: newest.written_at.wall(),
            expires_at: newest.expires_at,
            sibling_count: view.values.len(),
            revision: view.values.first().and_then(Sibling::revision),
            values: (self.detail == ListDetail::Values).then(|| ListedValues {
                context: view.token(
                    &self.secret,
                    &key,
                    view.values.iter().filter(|one| is_resolved || !one.content.is_chunked()),
                ),
                newest_wins: view.newest_wins,
                siblings: view.values,
            }),
            key,
        })
    }
}
