//! Starts and ends the anti-entropy sessions in which this node pulls from peers.

use super::bootstrap::{Bootstrap, RestartCause, is_bootstrap_paused};
use super::divergence::AbsentKeys;
use super::progress::BootstrapProgress;
use super::pull_queue::PullQueue;
use super::session::{Session, SessionStep, SyncKind};
use super::session_slots::{MIN_SESSIONS, SessionSlots};
use super::transfer::{TransferError, TransferProgress};
use crate::node::context::{AntiEntropyTimer, Context, NodeEvent, PullId, SessionId, Timer, transfer_cost};
use crate::node::local::{Base, LocalStore, Merge, UpdateError};
use crate::node::rebalance::Rebalance;
use crate::replication::{ClockReport, PullResponse, PulledObject};
use dunlin_model::base::{Key, NodeId, Time};
use dunlin_model::causal::{Actor, bytes_of_all};
use dunlin_model::ring::PartitionId;
use dunlin_store::DiskSpace;
use std::collections::BTreeMap;
use std::time::Duration;

/// Delay between the end of a session and the start of the next ones, so that they start in batches.
const BATCH_DELAY: Duration = Duration::from_millis(2);

/// How long anti-entropy is throttled after a hint arrives. Hinted handoff sends only the missed writes, whereas
/// anti-entropy may have to copy whole partitions.
const YIELD_TO_HINTS: Duration = Duration::from_secs(1);

/// Time between two sessions of a partition whose values do not fit. They only serve to fetch deletes.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(15);

/// One shard's running sessions, at most one per partition, and the bootstrap state that they advance.
#[derive(Debug)]
pub(crate) struct SyncSessions {
    sessions: BTreeMap<SessionId, Session>,
    pulls: PullQueue,
    bootstrap: Bootstrap,
    bootstrap_slots: SessionSlots,
    repair_slots: SessionSlots,
    /// Complete partitions that lack data but found no free slot, each with a peer that has the data.
    backlog: BTreeMap<PartitionId, NodeId>,
    yields_to_hints_until: Time,
    /// The partitions whose values did not fit, each with the time of its next session if the disk is still full.
    paused_until: BTreeMap<PartitionId, Time>,
    absent_keys: BTreeMap<PartitionId, AbsentKeys>,
}

impl SyncSessions {
    pub(crate) fn new(cx: &Context) -> Self {
        let pulls = PullQueue::new(cx);
        Self {
            sessions: BTreeMap::new(),
            bootstrap: Bootstrap::default(),
            bootstrap_slots: SessionSlots::new(pulls.max_in_flight()),
            repair_slots: SessionSlots::new(pulls.max_in_flight()),
            pulls,
            backlog: BTreeMap::new(),
            paused_until: BTreeMap::new(),
            absent_keys: BTreeMap::new(),
            yields_to_hints_until: Time::default(),
        }
    }

    pub(super) fn bootstrap(&self) -> &Bootstrap {
        &self.bootstrap
    }

    pub(crate) fn transfers(&self) -> &TransferProgress {
        self.bootstrap.progress()
    }

    /// Estimates the data that bootstrap has copied and has left. `bootstrapping` must be sorted.
    pub(crate) fn bootstrap_progress(&mut self, bootstrapping: &[PartitionId]) -> BootstrapProgress {
        self.bootstrap.estimate_progress(bootstrapping)
    }

    /// Marks every owned partition complete that has synchronized with enough sources.
    pub(crate) fn complete_bootstraps(&self, cx: &mut Context, store: &mut LocalStore, rebalance: &Rebalance) {
        for partition in cx.owned_partitions() {
            self.bootstrap.complete_if_synced(cx, store, rebalance, partition);
        }
    }

    /// Updates how long bootstrap has been stalled.
    pub(crate) fn track_stall(&mut self, cx: &Context, store: &LocalStore, rebalance: &Rebalance) {
        self.bootstrap.track_stall(cx, store, rebalance);
    }

    /// Returns the id of the oldest session.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.sessions.keys().next().map(|id| id.0)
    }

    pub(super) fn is_syncing(&self, partition: PartitionId) -> bool {
        self.bootstrap_slots.contains(partition) || self.repair_slots.contains(partition)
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
        let peer = source.0;
        let partition = report.partition;
        let is_paused =
            store.space() == DiskSpace::ReserveOnly && self.paused_until.get(&partition) > Some(&cx.now.time);
        if is_paused || self.is_syncing(partition) || !cx.is_replica(partition) || cx.disk.is_stalled() {
            return;
        }
        let replica = store.replica(partition);
        if replica.is_corrupt() {
            // Anything joined now would be cleared by the pending clock reset.
            return;
        }
        // The GC watermark belongs to no key, so it cannot be pulled.
        let missing = report.clock.difference(replica.pending_clock()).cap_gc_watermark(0);
        let is_repair = replica.is_complete();
        let is_precopy = !is_repair && rebalance.should_precopy(cx, partition);
        let kind = if is_repair {
            // An incomplete source may hold versions without their full contexts (clock-reset rule). Their dots would
            // enter this clock without their full effect, and no later session would fix that.
            let has_work = report.complete && (kind == SyncKind::Diverged || !missing.is_empty());
            if has_work && self.request_repair_slot(cx, partition, peer) { Some(kind) } else { None }
        } else if (is_precopy || rebalance.may_bootstrap(cx, partition)) && cx.primaries(partition).contains(&peer) {
            self.bootstrap.on_report(&report);
            // Listings fail until a partition without a surviving owner is complete, so it must not wait for larger ones.
            let is_urgent =
                cx.view.owners(partition).layout().version > cx.view.layout().version && !is_bootstrap_paused(cx);
            if self.free_bootstrap_slots(cx) == 0 && !(is_urgent && self.bootstrap_slots.has_urgent_slot()) {
                return;
            }
            if is_precopy {
                self.bootstrap.next_precopy_step(replica, &report, &missing)
            } else {
                self.bootstrap.next_step(replica, peer, &report, &missing)
            }
        } else {
            None
        };
        let Some(kind) = kind else { return };
        let session = Session::start(cx, source, report, kind, missing);
        let slots = if is_repair { &mut self.repair_slots } else { &mut self.bootstrap_slots };
        slots.insert(partition);
        // The short sessions with further sources say nothing about the size of the partitions.
        if is_repair || matches!(kind, SyncKind::Bootstrap | SyncKind::Precopy) {
            slots.record_first_page(session.next_page_cost(cx));
        }
        let id = session.id();
        self.sessions.insert(id, session);
        self.request_page(cx, store, id);
    }

    /// Returns whether a repair session may start. Adds the partition to the backlog if all slots are taken.
    fn request_repair_slot(&mut self, cx: &Context, partition: PartitionId, peer: NodeId) -> bool {
        self.backlog.remove(&partition);
        if cx.now.time < self.yields_to_hints_until {
            return self.repair_slots.len() < MIN_SESSIONS;
        }
        let has_free_slot = self.repair_slots.free(cx) > 0;
        if !has_free_slot {
            self.backlog.insert(partition, peer);
        }
        has_free_slot
    }

    pub(crate) fn on_hint_received(&mut self, now: Time) {
        self.yields_to_hints_until = now + YIELD_TO_HINTS;
    }

    /// Sets the timer that continues with the backlog, if enough slots are free.
    pub(crate) fn schedule_repair(&self, cx: &mut Context) {
        if !self.backlog.is_empty() && self.repair_slots.can_start_batch(cx) {
            cx.timers.set_if_unset(cx.now.time + BATCH_DELAY, AntiEntropyTimer::Repair);
        }
    }

    /// Removes as many partitions from the backlog as there are free slots, and returns them by peer. If their query is
    /// lost, a later round finds them again.
    pub(super) fn take_backlog(&mut self, cx: &Context) -> BTreeMap<NodeId, Vec<PartitionId>> {
        self.backlog.retain(|partition, peer| cx.is_replica(*partition) && cx.view.is_up(*peer));
        let free = self.repair_slots.free(cx);
        let mut by_peer: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for (partition, peer) in std::iter::from_fn(|| self.backlog.pop_first()).take(free) {
            by_peer.entry(peer).or_default().push(partition);
        }
        by_peer
    }

    /// Returns how many more bootstrap sessions may start.
    fn free_bootstrap_slots(&self, cx: &Context) -> usize {
        if is_bootstrap_paused(cx) { 0 } else { self.bootstrap_slots.free(cx) }
    }

    /// Returns how many new bootstrap sessions may start. Aborts the queued ones if bootstrap is paused.
    pub(super) fn resume_bootstrap(&mut self, cx: &mut Context, store: &mut LocalStore) -> usize {
        if is_bootstrap_paused(cx) {
            let waiting = self
                .select(|session| store.is_bootstrapping(session.partition()) && self.pulls.is_waiting(session.id()));
            for id in waiting {
                self.abort(cx, store, id);
            }
        }
        self.free_bootstrap_slots(cx)
    }

    /// Queues the request for a session's next page.
    fn request_page(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId) {
        if let Some(session) = self.sessions.get(&id) {
            self.pulls.push(id, session.peer());
            self.pull_queued(cx, store);
        }
    }

    /// Requests pages for queued sessions, as far as the limits allow.
    pub(crate) fn pull_queued(&mut self, cx: &mut Context, store: &mut LocalStore) {
        while let Some(id) = self.pulls.pop(cx, store) {
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            if is_bootstrap_paused(cx) && store.is_bootstrapping(session.partition()) {
                // The session's clock would become stale while it waits for the operator.
                self.abort(cx, store, id);
                continue;
            }
            let cost = session.next_page_cost(cx);
            let pull = session.pull(cx, store);
            self.pulls.on_request(cx, pull, id, session.peer(), cost);
        }
    }

    /// Continues the sessions that have waited for earlier pages to become durable.
    pub(crate) fn on_commit(&mut self, cx: &mut Context, store: &mut LocalStore) {
        if self.pulls.has_synced_page(store) {
            self.pull_queued(cx, store);
        }
    }

    pub(crate) fn on_pull_response(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        response: PullResponse,
    ) {
        let now = cx.now.time;
        let pull = PullId(response.session);
        let Some(id) = self.pulls.session_of(pull) else { return };
        let Some(session) = self.sessions.get_mut(&id).filter(|session| session.peer() == from) else { return };
        let bytes_of = |object: &PulledObject| object.key.as_bytes().len() + bytes_of_all(&object.state.versions);
        let size = (response.objects.len() as u64, response.objects.iter().map(bytes_of).sum::<usize>() as u64);
        let cost = transfer_cost(size.0 + 1, size.1);
        self.pulls.on_response(cx, pull, cost);
        if let Err(error) = session.validate(now, &response) {
            return self.fail(cx, store, id, error);
        }
        if store.is_bootstrapping(session.partition()) {
            let resume_at = cx.limiter.busy_until(now).unwrap_or(now);
            self.bootstrap.on_page(from, session.partition(), session.full_sync_from(), size, resume_at);
        }
        // Let the source read the next page while this one is applied.
        self.pull_queued(cx, store);
        match self.sessions.get_mut(&id).map(|session| session.advance(cx, response)) {
            Some(Ok(merges)) => {
                for merge in merges {
                    self.merge(cx, store, id, merge);
                }
                self.pulls.on_appended(cx, cost);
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
        let Some(delete) = session.delete_if_absent(key) else { return self.finish_one(cx, store, id) };
        if let Some(clock_hash) = session.diverged_clock_hash() {
            let absent = self.absent_keys.entry(delete.partition).or_default();
            if !absent.confirm(clock_hash, &delete.key, session.peer(), cx.primaries(delete.partition)) {
                return self.finish_one(cx, store, id);
            }
        }
        self.merge(cx, store, id, delete);
    }

    fn finish_one(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        match session.finish_one(cx, store) {
            SessionStep::Wait => {}
            SessionStep::CheckKeys(keys) => {
                for key in keys {
                    self.on_local_key(cx, store, id, Some(key));
                }
                self.finish_one(cx, store, id);
            }
            SessionStep::PullNextPage => self.request_page(cx, store, id),
            SessionStep::NoSpace => {
                self.paused_until.insert(session.partition(), cx.now.time + NO_SPACE_PAUSE);
                self.fail(cx, store, id, TransferError::NoSpace);
            }
            SessionStep::Abort => self.abort(cx, store, id),
        }
    }

    /// Ends a session whose join record has become durable.
    pub(crate) fn on_joined(&mut self, cx: &mut Context, store: &mut LocalStore, rebalance: &Rebalance, id: SessionId) {
        let Some(session) = self.remove(store, id) else { return };
        cx.emit(NodeEvent::AntiEntropyCompleted);
        let partition = session.partition();
        if let Some(state) = session.synced_source()
            && store.is_bootstrapping(partition)
        {
            if session.is_precopy() {
                cx.emit(NodeEvent::PartitionPrecopied);
                self.bootstrap.on_precopied(cx.now.time, partition, session.peer());
            } else {
                self.bootstrap.on_source_synced(cx.now.time, partition, session.peer(), state);
                self.bootstrap.complete_if_synced(cx, store, rebalance, partition);
            }
        }
        if store.is_bootstrapping(partition) && self.bootstrap_slots.can_start_batch(cx) {
            cx.timers.set_if_unset(cx.now.time + BATCH_DELAY, AntiEntropyTimer::Bootstrap);
        }
        self.schedule_repair(cx);
    }

    /// Fails a session that has made no progress within the timeout. Time spent queued or joining does not count.
    pub(crate) fn on_timeout(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let now = cx.now.time;
        let peer = session.peer();
        let progress_at = cx.peers.bulk_progress_at(peer, session.progress_at());
        let due = if self.pulls.is_waiting(id) { now } else { progress_at } + cx.config.session_timeout;
        if due > now || session.is_joining() {
            return cx.timers.set(due.max(now + cx.config.anti_entropy_interval), AntiEntropyTimer::Session(id));
        }
        if session.take_retry() {
            self.pulls.remove(id);
            cx.timers.set(now + cx.config.session_timeout, AntiEntropyTimer::Session(id));
            return self.request_page(cx, store, id);
        }
        // The sessions that are queued for the same source would otherwise time out one after another.
        let queued = self.select(|session| session.peer() == peer && self.pulls.is_waiting(session.id()));
        for queued in queued {
            self.abort(cx, store, queued);
        }
        self.fail(cx, store, id, TransferError::Timeout);
    }

    pub(crate) fn on_peer_down(&mut self, cx: &mut Context, store: &mut LocalStore, peer: NodeId) {
        for id in self.select(|session| session.peer() == peer) {
            self.fail(cx, store, id, TransferError::Down);
        }
    }

    /// Discards a partition's bootstrap progress and aborts its session.
    pub(crate) fn restart_bootstrap(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        partition: PartitionId,
        cause: RestartCause,
    ) {
        self.bootstrap.restart(store, partition, cause);
        // Corruption aborts all sessions when the actor is rotated or the append fails.
        if cause != RestartCause::Corruption {
            self.abort_partition(cx, store, partition);
        }
    }

    pub(crate) fn abort_partition(&mut self, cx: &mut Context, store: &mut LocalStore, partition: PartitionId) {
        for id in self.select(|session| session.partition() == partition) {
            self.abort(cx, store, id);
        }
    }

    pub(crate) fn abort_all(&mut self, cx: &mut Context, store: &mut LocalStore) {
        for id in self.select(|_| true) {
            self.abort(cx, store, id);
        }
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
        if self.remove(store, id).is_none() {
            return;
        }
        self.pulls.remove(id);
        cx.emit(NodeEvent::AntiEntropyAborted);
        // Its page may have been blocking the queue.
        cx.timers.set_if_unset(cx.now.time, Timer::Transfers);
    }

    fn remove(&mut self, store: &mut LocalStore, id: SessionId) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        store.full_syncs_mut().remove(session.partition());
        self.bootstrap_slots.remove(session.partition());
        self.repair_slots.remove(session.partition());
        Some(session)
    }
}
