//! Starts, rate-limits and ends the anti-entropy sessions in which this node pulls from peers.

use super::session::{Session, SessionStep, SyncKind};
use crate::base::{Key, NodeId};
use crate::causal::{Actor, bytes_of_all};
use crate::node::context::{AntiEntropyTimer, Context, NodeEvent, PullId, RateLimiter, SessionId, transfer_cost};
use crate::node::local::{Base, LocalStore, Merge, UpdateError};
use crate::node::rebalance::{Bootstrap, BootstrapStep, Rebalance, TransferError, is_bootstrap_paused};
use crate::replication::{ClockReport, PullResponse};
use crate::ring::PartitionId;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of sessions per shard. Partitions that get no session are compared again in a later round.
const MAX_SESSIONS: usize = 32;

/// Maximum number of those sessions that bootstrap. It is enough to keep pages flowing while some sessions join.
const MAX_BOOTSTRAP_SESSIONS: usize = 8;

/// Maximum number of bootstrap pages in flight: one is applied while the source reads the next. Eight pages that
/// arrived together stalled the shard's clients for 40 ms.
const MAX_BOOTSTRAP_PAGES: usize = 2;

/// A page stops counting against [`MAX_BOOTSTRAP_PAGES`] after this long, because its source may be dead.
const SLOW_PAGE: Duration = Duration::from_millis(500);

/// Delay between the end of a bootstrap session and the start of the next ones, so that they start in batches.
const BOOTSTRAP_BATCH_DELAY: Duration = Duration::from_millis(10);

/// One shard's running sessions. There is at most one per partition.
#[derive(Debug)]
pub(crate) struct SyncSessions {
    sessions: BTreeMap<SessionId, Session>,
    /// Page requests in flight.
    pulls: BTreeMap<PullId, SessionId>,
    /// Bootstrap sessions that are waiting for permission to request their next page.
    queued: VecDeque<SessionId>,
    bootstrap: Bootstrap,
    /// Limits the sessions of complete replicas. It only delays new sessions; running ones continue.
    repair_limiter: RateLimiter,
}

impl SyncSessions {
    pub(crate) fn new(cx: &Context) -> Self {
        // Repair gets twice the rate: all nodes bootstrap during a layout change, but few need repair at once.
        Self {
            sessions: BTreeMap::new(),
            pulls: BTreeMap::new(),
            queued: VecDeque::new(),
            bootstrap: Bootstrap::new(cx.rate_limiter(1)),
            repair_limiter: cx.rate_limiter(2),
        }
    }

    pub(crate) fn bootstrap(&self) -> &Bootstrap {
        &self.bootstrap
    }

    pub(crate) fn bootstrap_mut(&mut self) -> &mut Bootstrap {
        &mut self.bootstrap
    }

    /// Returns the id of the oldest session.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.sessions.keys().next().map(|id| id.0)
    }

    pub(super) fn is_syncing(&self, partition: PartitionId) -> bool {
        self.sessions.values().any(|session| session.partition() == partition)
    }

    /// Orders a peer's reports for starting sessions: partly bootstrapped partitions that need this peer first, and
    /// otherwise randomly. Under load all clocks differ, so a fixed order would starve the last partitions.
    pub(crate) fn prioritize(&self, cx: &mut Context, store: &LocalStore, peer: NodeId, reports: &mut [ClockReport]) {
        cx.random.shuffle(reports);
        reports.sort_by_cached_key(|report| {
            !(self.bootstrap.is_partial(store, report.partition)
                && self.bootstrap.source_state(report.partition, peer).is_none())
        });
    }

    /// Starts a session if the peer's report shows data to pull and the limits allow it. `source` is the peer with its
    /// actor and boot id. `kind` applies if the local replica is complete.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        rebalance: &Rebalance,
        source: (NodeId, (Actor, u64)),
        report: ClockReport,
        kind: SyncKind,
    ) {
        let (peer, partition) = (source.0, report.partition);
        if self.sessions.len() >= MAX_SESSIONS || self.is_syncing(partition) || !cx.is_replica(partition) {
            return;
        }
        let replica = store.replica(partition);
        if replica.is_corrupt() {
            // Anything joined now would be cleared by the pending clock reset.
            return;
        }
        // The GC watermark belongs to no key, so it cannot be pulled.
        let missing = report.clock.difference(replica.pending_clock()).cap_gc_watermark(0);
        let kind = if replica.is_complete() {
            // An incomplete source may hold versions without their full contexts (clock-reset rule). Their dots would
            // enter this clock without their full effect, and no later session would fix that.
            let has_work = report.complete && (kind == SyncKind::Diverged || !missing.is_empty());
            let is_allowed = self.repair_limiter.busy_until(cx.now.time + cx.config.anti_entropy_interval).is_none();
            (has_work && is_allowed).then_some(kind)
        } else if rebalance.may_bootstrap(cx, partition)
            && cx.primaries(partition).contains(&peer)
            && self.bootstrap_room(cx, store) > 0
        {
            self.bootstrap.next_step(store.replica(partition), peer, &report, &missing).map(|step| match step {
                BootstrapStep::FullSync => SyncKind::Bootstrap,
                BootstrapStep::Remainder => SyncKind::BootstrapRemainder,
                BootstrapStep::CatchUp => SyncKind::Dots,
            })
        } else {
            None
        };
        let Some(kind) = kind else { return };
        let session = Session::start(cx, store, source, report, kind, missing);
        let id = session.id();
        self.sessions.insert(id, session);
        self.request_page(cx, store, id, partition);
    }

    /// Returns how many more bootstrap sessions may start.
    fn bootstrap_room(&self, cx: &Context, store: &LocalStore) -> usize {
        let running = self.sessions.values().filter(|session| store.is_bootstrapping(session.partition())).count();
        if is_bootstrap_paused(cx) { 0 } else { MAX_BOOTSTRAP_SESSIONS.saturating_sub(running) }
    }

    /// Requests a session's next page: immediately for a complete replica, and through the queue for a bootstrapping
    /// one.
    fn request_page(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId, partition: PartitionId) {
        if !store.is_bootstrapping(partition) {
            self.pull(cx, store, id);
        } else if is_bootstrap_paused(cx) {
            // A session that waited for the operator would block the repair of other partitions.
            self.abort(cx, store, id);
        } else {
            self.queued.push_back(id);
            self.pull_queued(cx, store);
        }
    }

    /// Requests pages for queued bootstrap sessions, as far as the page and rate limits allow.
    pub(crate) fn pull_queued(&mut self, cx: &mut Context, store: &LocalStore) {
        while let Some(&id) = self.queued.front()
            && !is_bootstrap_paused(cx)
            && self.bootstrap_pages(cx, store) < MAX_BOOTSTRAP_PAGES
        {
            if let Some(free_at) = self.bootstrap.busy_until(cx.now.time) {
                return cx.timers.set(free_at, AntiEntropyTimer::Bootstrap);
            }
            self.queued.pop_front();
            self.pull(cx, store, id);
        }
    }

    fn bootstrap_pages(&self, cx: &Context, store: &LocalStore) -> usize {
        let pulling = self.pulls.values().filter_map(|id| self.sessions.get(id));
        pulling
            .filter(|session| {
                store.is_bootstrapping(session.partition()) && cx.now.time.since(session.progress_at()) < SLOW_PAGE
            })
            .count()
    }

    /// Continues the queued bootstrap sessions, or aborts them if bootstrap is paused. Returns how many new ones may
    /// start now.
    pub(super) fn resume_bootstrap(&mut self, cx: &mut Context, store: &mut LocalStore) -> usize {
        if is_bootstrap_paused(cx) {
            std::mem::take(&mut self.queued).into_iter().for_each(|id| self.abort(cx, store, id));
            return 0;
        }
        self.pull_queued(cx, store);
        if self.queued.len() >= MAX_BOOTSTRAP_PAGES {
            // More sessions would only wait in the queue while their clocks become stale.
            return 0;
        }
        if let Some(free_at) = self.bootstrap.busy_until(cx.now.time) {
            cx.timers.set(free_at, AntiEntropyTimer::Bootstrap);
            return 0;
        }
        self.bootstrap_room(cx, store)
    }

    fn pull(&mut self, cx: &mut Context, store: &LocalStore, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if !store.is_bootstrapping(session.partition()) {
            // The per-object cost is charged up front, and the bytes when the page arrives.
            self.repair_limiter
                .spend(cx.now.time, transfer_cost(session.expected_objects(cx.config.page_objects as u64), 0));
        }
        self.pulls.insert(session.pull(cx, store), id);
    }

    pub(crate) fn on_pull_response(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        response: PullResponse,
    ) {
        let now = cx.now.time;
        let Some(id) = self.pulls.remove(&PullId(response.session)) else { return };
        let Some(session) = self.sessions.get_mut(&id).filter(|session| session.peer() == from) else { return };
        if let Err(error) = session.validate(now, &response) {
            return self.fail(cx, store, id, error);
        }
        if store.is_bootstrapping(session.partition()) {
            self.bootstrap.on_page(
                now,
                from,
                session.partition(),
                session.full_sync_from(),
                &response.objects,
                response.clients,
            );
        } else {
            let bytes: usize = response.objects.iter().map(|object| bytes_of_all(&object.state.versions)).sum();
            self.repair_limiter.record_source(now, response.clients);
            self.repair_limiter.spend(now, bytes as u64);
        }
        self.pull_queued(cx, store);
        match self.sessions.get_mut(&id).map(|session| session.advance(cx, response)) {
            Some(Ok(merges)) => {
                merges.into_iter().for_each(|merge| self.merge(cx, store, id, merge));
                self.finish_one(cx, store, id);
            }
            Some(Err(error)) => self.fail(cx, store, id, error),
            None => {}
        }
    }

    fn merge(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId, merge: Merge) {
        if let Some((merge, base)) = store.prepare_merge(cx, merge) {
            self.apply(cx, store, id, merge, base);
        }
    }

    /// Applies one of a session's merges. It is discarded if the session has ended, because the clock may have been
    /// reset since.
    pub(crate) fn apply(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        id: SessionId,
        merge: Merge,
        base: Result<Base, UpdateError>,
    ) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        match session.apply(cx, store, merge, base) {
            Ok(()) => self.finish_one(cx, store, id),
            Err(error) => self.fail(cx, store, id, error),
        }
    }

    /// Checks whether a full sync omitted a local key. `key` is `None` if its record could not be read.
    pub(crate) fn on_local_key(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId, key: Option<Key>) {
        let Some(session) = self.sessions.get(&id) else { return };
        let Some(key) = key else { return self.fail(cx, store, id, TransferError::LocalStore) };
        match session.delete_if_absent(key) {
            Some(delete) => self.merge(cx, store, id, delete),
            None => self.finish_one(cx, store, id),
        }
    }

    fn finish_one(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let partition = session.partition();
        match session.finish_one(cx, store) {
            SessionStep::Wait => {}
            SessionStep::CheckKeys(keys) => {
                keys.into_iter().for_each(|key| self.on_local_key(cx, store, id, Some(key)));
                self.finish_one(cx, store, id);
            }
            SessionStep::PullNextPage => self.request_page(cx, store, id, partition),
            SessionStep::Abort => self.abort(cx, store, id),
        }
    }

    /// Ends a session whose join record has become durable.
    pub(crate) fn on_joined(&mut self, cx: &mut Context, store: &mut LocalStore, rebalance: &Rebalance, id: SessionId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        store.full_syncs_mut().remove(id);
        cx.emit(NodeEvent::AntiEntropyCompleted);
        let partition = session.partition();
        if let Some(state) = session.synced_source()
            && store.is_bootstrapping(partition)
        {
            self.bootstrap.on_source_synced(cx.now.time, partition, session.peer(), state);
            self.bootstrap.complete_if_synced(cx, store, rebalance, partition);
            cx.timers.set(cx.now.time + BOOTSTRAP_BATCH_DELAY, AntiEntropyTimer::Bootstrap);
        }
    }

    /// Fails a session that has made no progress within the timeout. Time spent queued or joining does not count.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId) {
        let Some(session) = self.sessions.get(&id) else { return };
        let now = cx.now.time;
        let due = if self.queued.contains(&id) { now } else { session.progress_at() } + cx.config.session_timeout;
        if due <= now && !session.is_joining() {
            return self.fail(cx, store, id, TransferError::Timeout);
        }
        cx.timers.set(due.max(now + cx.config.anti_entropy_interval), AntiEntropyTimer::Session(id));
    }

    pub(crate) fn on_peer_down(&mut self, cx: &mut Context, store: &mut LocalStore, peer: NodeId) {
        self.select(|session| session.peer() == peer)
            .into_iter()
            .for_each(|id| self.fail(cx, store, id, TransferError::Down));
    }

    /// Discards a partition's bootstrap progress and aborts its session.
    pub(crate) fn restart_bootstrap(&mut self, cx: &mut Context, store: &mut LocalStore, partition: PartitionId) {
        self.bootstrap.forget(partition);
        self.abort_partition(cx, store, partition);
    }

    pub(crate) fn abort_partition(&mut self, cx: &mut Context, store: &mut LocalStore, partition: PartitionId) {
        self.select(|session| session.partition() == partition).into_iter().for_each(|id| self.abort(cx, store, id));
    }

    pub(crate) fn abort_all(&mut self, cx: &mut Context, store: &mut LocalStore) {
        self.select(|_| true).into_iter().for_each(|id| self.abort(cx, store, id));
    }

    fn select(&self, predicate: impl Fn(&Session) -> bool) -> Vec<SessionId> {
        self.sessions.values().filter(|session| predicate(session)).map(Session::id).collect()
    }

    /// Aborts a session, and records the error in the bootstrap statistics if it applies.
    fn fail(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId, error: TransferError) {
        if let Some(session) = self.sessions.get(&id).filter(|session| store.is_bootstrapping(session.partition())) {
            self.bootstrap.on_failure(session.peer(), error);
        }
        self.abort(cx, store, id);
    }

    /// Ends a session without a join. The objects that it has applied are kept.
    fn abort(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId) {
        if self.sessions.remove(&id).is_none() {
            return;
        }
        store.full_syncs_mut().remove(id);
        self.pulls.retain(|_, session| *session != id);
        self.queued.retain(|session| *session != id);
        cx.emit(NodeEvent::AntiEntropyAborted);
        // Its page may have been blocking the queue.
        self.pull_queued(cx, store);
    }
}
