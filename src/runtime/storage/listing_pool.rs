//! A thread pool that builds pages of keys for listing requests.
//!
//! Each page is built from a snapshot that the flusher takes between two batches, so it includes every acknowledged
//! append.
//!
//! Scans of values, filters with regular expressions and reads of index ranges each have threads of their own, so that
//! listings and lookups of a term never queue behind them. The number of threads follows the number of shards.

use super::backend::NodeDisk;
use super::flusher::{FlushRequest, SharedSnapshot};
use crate::fairness::lock;
use dunlin_core::usage::UsageCache;
use dunlin_host::process::allocator::{RELEASE_INTERVAL, release_unused};
use dunlin_model::base::Tenant;
use dunlin_model::filter::{IndexDefinition, Lookup};
use dunlin_model::policy::Namespaces;
use dunlin_model::ring::PartitionId;
use dunlin_store::{KeyFinder, KeyPage, KeyQuery, KeySnapshot, ListError, Search, indexes_of};
use std::cell::OnceCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{Sender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// With two threads, one can merge keys while the other waits for the disk or the flusher.
const MIN_LISTING_THREADS: usize = 2;

/// Maximum attempts per page. A page is retried when compaction removes one of its segments, which is rare because a
/// page takes only milliseconds.
const MAX_ATTEMPTS: usize = 4;

/// A filtered page ends after this long, so that concurrent scans take turns.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// A page that has waited this long fails. Its coordinator has given up, or has asked another replica.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(10);

/// The store's [`KeyFinder`], and the source of its index definitions.
pub(crate) struct NodeFinder {
    keys: KeyFinder<NodeDisk>,
    usage: Arc<UsageCache>,
    namespaces: Box<dyn Fn() -> Arc<Namespaces> + Send + Sync>,
}

/// A finished listing: the request id and the page, or `None` on failure.
pub(crate) type CompletedPage = (u64, Option<KeyPage>);

/// A request for one page. The core limits how many are pending.
#[derive(Debug)]
struct Request {
    queued_at: Instant,
    id: u64,
    query: KeyQuery,
    /// Sorted.
    partitions: Vec<PartitionId>,
    indexes: Vec<IndexDefinition>,
    response: UnboundedSender<CompletedPage>,
}

/// One shard's connection to the listing threads.
pub(crate) struct ListingPool {
    finder: Arc<NodeFinder>,
    threads: Arc<ListingThreads>,
    sender: UnboundedSender<CompletedPage>,
    responses: UnboundedReceiver<CompletedPage>,
}

/// A handle to the listing threads of a node. They exit when it is dropped.
pub(super) struct ListingThreads {
    listings: Arc<Queue>,
    /// Reads of a range of an index, which cannot always end within a time slice.
    ranges: Arc<Queue>,
    scans: Arc<Queue>,
    pattern_scans: Arc<Queue>,
}

#[derive(Clone)]
struct Worker {
    finder: Arc<NodeFinder>,
    flusher: Sender<FlushRequest>,
    queue: Arc<Queue>,
    shared_snapshot: SharedSnapshot,
    /// The last snapshot, and when it was requested. It also serves the requests that were queued before then.
    snapshot: Option<(Instant, Arc<KeySnapshot>)>,
}

/// Serves the tenants in rotation. It has one thread more than a tenant may use, because some work cannot be interrupted.
#[derive(Debug, Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
    threads_per_tenant: usize,
}

#[derive(Debug, Default)]
struct QueueState {
    waiting: BTreeMap<Tenant, VecDeque<Request>>,
    running: Vec<Tenant>,
    last_served: Tenant,
    is_closed: bool,
}

impl Queue {
    fn push(&self, request: Request) {
        lock(&self.state).waiting.entry(request.query.tenant.user()).or_default().push_back(request);
        self.changed.notify_one();
    }

    /// Waits for a request. Returns `None` once the queue is closed.
    fn pop(&self) -> Option<Request> {
        let is_idle = |state: &mut QueueState| !state.is_closed && self.next_tenant(state).is_none();
        release_unused();
        let woken = self.changed.wait_timeout_while(lock(&self.state), RELEASE_INTERVAL, is_idle);
        let (mut state, wait) = woken.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            drop(state);
            release_unused();
            state = self.changed.wait_while(lock(&self.state), is_idle).unwrap_or_else(PoisonError::into_inner);
        }
        if state.is_closed {
            return None;
        }
        let tenant = self.next_tenant(&state)?;
        state.last_served = tenant;
        state.running.push(tenant);
        let request = state.waiting.get_mut(&tenant)?.pop_front();
        state.waiting.retain(|_, requests| !requests.is_empty());
        request
    }

    fn finish(&self, tenant: Tenant) {
        let running = &mut lock(&self.state).running;
        if let Some(index) = running.iter().position(|other| *other == tenant) {
            running.swap_remove(index);
        }
    }

    fn next_tenant(&self, state: &QueueState) -> Option<Tenant> {
        let may_run =
            |tenant: &Tenant| state.running.iter().filter(|other| *other == tenant).count() < self.threads_per_tenant;
        state.waiting.keys().copied().filter(may_run).min_by_key(|tenant| *tenant <= state.last_served)
    }
}

impl Drop for ListingThreads {
    fn drop(&mut self) {
        for queue in [&self.listings, &self.ranges, &self.scans, &self.pattern_scans] {
            lock(&queue.state).is_closed = true;
            queue.changed.notify_all();
        }
    }
}

impl NodeFinder {
    /// Creates the finder of a store. `namespaces` returns the current namespaces.
    pub(crate) fn new(
        keys: KeyFinder<NodeDisk>,
        namespaces: impl Fn() -> Arc<Namespaces> + Send + Sync + 'static,
    ) -> Self {
        NodeFinder { keys, usage: Arc::default(), namespaces: Box::new(namespaces) }
    }

    pub(crate) fn keys(&self) -> &KeyFinder<NodeDisk> {
        &self.keys
    }

    pub(crate) fn usage(&self) -> &Arc<UsageCache> {
        &self.usage
    }

    /// Returns the current namespaces.
    pub(crate) fn namespaces(&self) -> Arc<Namespaces> {
        (self.namespaces)()
    }
}

impl ListingThreads {
    /// Starts the threads for a node with `shards` shards.
    pub(super) fn start(
        finder: &Arc<NodeFinder>,
        flusher: &Sender<FlushRequest>,
        snapshot: &SharedSnapshot,
        shards: usize,
    ) -> std::io::Result<Self> {
        let start_queue = |name: &str, threads: usize| {
            let queue = Arc::new(Queue { threads_per_tenant: threads, ..Queue::default() });
            let worker = Worker {
                finder: Arc::clone(finder),
                flusher: flusher.clone(),
                queue: Arc::clone(&queue),
                shared_snapshot: snapshot.clone(),
                snapshot: None,
            };
            for (number, worker) in std::iter::repeat_n(worker, threads + 1).enumerate() {
                std::thread::Builder::new().name(format!("{name}-{number}")).spawn(move || worker.run())?;
            }
            std::io::Result::Ok(queue)
        };
        let scan_threads = shards.saturating_sub(1).max(1);
        Ok(ListingThreads {
            listings: start_queue("listings", shards.max(MIN_LISTING_THREADS))?,
            ranges: start_queue("ranges", scan_threads)?,
            scans: start_queue("scans", scan_threads)?,
            pattern_scans: start_queue("patterns", scan_threads)?,
        })
    }
}

impl ListingPool {
    pub(super) fn new(finder: Arc<NodeFinder>, threads: Arc<ListingThreads>) -> Self {
        let (sender, responses) = unbounded_channel();
        ListingPool { finder, threads, sender, responses }
    }

    /// Starts building a page. [`Self::recv`] returns the result.
    pub(crate) fn begin(&self, id: u64, query: KeyQuery, mut partitions: Vec<PartitionId>) {
        partitions.sort_unstable();
        let indexes = if query.examines_values() {
            indexes_of(self.finder.namespaces().matches(&query.prefix))
        } else {
            Vec::new()
        };
        let queue = if query.filter.as_ref().is_some_and(|filter| filter.has_pattern()) {
            &self.threads.pattern_scans
        } else if !query.examines_values() {
            &self.threads.listings
        } else {
            match query.lookup(&indexes) {
                Some((_, Lookup::Term(_))) => &self.threads.listings,
                Some((_, Lookup::Range(_))) => &self.threads.ranges,
                None => &self.threads.scans,
            }
        };
        queue.push(Request {
            queued_at: Instant::now(),
            id,
            query,
            partitions,
            indexes,
            response: self.sender.clone(),
        });
    }

    /// Waits for the next finished page, forever if none is pending. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> CompletedPage {
        match self.responses.recv().await {
            Some(response) => response,
            None => std::future::pending().await,
        }
    }

    /// Returns the next finished page without waiting.
    pub(crate) fn try_recv(&mut self) -> Option<CompletedPage> {
        self.responses.try_recv().ok()
    }
}

impl Worker {
    fn run(mut self) {
        while let Some(request) = self.queue.pop() {
            let page = if request.queued_at.elapsed() < MAX_QUEUE_TIME { self.page(&request) } else { None };
            self.queue.finish(request.query.tenant.user());
            if lock(&self.queue.state).waiting.is_empty() {
                self.snapshot = None;
            }
            // The shard may already have exited.
            let _ = request.response.send((request.id, page));
        }
    }

    /// Returns a snapshot with every acknowledged append, or `None` if the flusher has exited.
    fn current_snapshot(&self) -> Option<Arc<KeySnapshot>> {
        if let Some(snapshot) = self.shared_snapshot.get() {
            return Some(snapshot);
        }
        let (response, responses) = sync_channel(1);
        self.flusher.send(FlushRequest::Snapshot(response)).ok()?;
        responses.recv().ok()
    }

    fn page(&mut self, Request { queued_at, query, partitions, indexes, .. }: &Request) -> Option<KeyPage> {
        let wanted = |partition| partitions.binary_search(&partition).is_ok();
        for _ in 0..MAX_ATTEMPTS {
            if self.snapshot.as_ref().is_none_or(|(requested_at, _)| requested_at <= queued_at) {
                let requested_at = Instant::now();
                self.snapshot = Some((requested_at, self.current_snapshot()?));
            }
            let (_, snapshot) = self.snapshot.as_ref()?;
            // The slice starts at the first key, so that a slow start does not reduce the page to one key.
            let started = OnceCell::new();
            let is_due = || started.get_or_init(Instant::now).elapsed() >= TIME_SLICE;
            match self.finder.keys.page(snapshot, Search { query, wanted: &wanted, indexes, is_due: &is_due }) {
                Ok(page) => return Some(page),
                Err(ListError::Stale) => {
                    self.snapshot = None;
                    self.shared_snapshot.clear();
                }
                Err(error) => {
                    tracing::error!(%error, "cannot list keys");
                    return None;
                }
            }
        }
        tracing::warn!("listing failed because compaction removed its segments on every attempt");
        None
    }
}
