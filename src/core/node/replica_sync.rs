//! Sequences the components that work on whole replicas: anti-entropy, bootstrap, layout changes and actor GC.

use super::actor_gc::ActorGc;
use super::anti_entropy::{AntiEntropy, ClockDigests, RestartCause, SyncKind, SyncSessions, SyncSource};
use super::context::{AntiEntropyTimer, Context, QueryId, SessionId};
use super::coordinator::Coordinator;
use super::local::{LocalStore, RestoredClock};
use super::rebalance::{Rebalance, Resync, Transition};
use crate::replication::{AntiEntropyMessage, ClockReport};
use dunlin_model::base::NodeId;
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;

/// Decides when a shard's replicas compare their clocks, bootstrap, or reset their clocks.
///
/// Methods that can reset a clock take the [`Coordinator`], because its writes in progress rely on that clock.
#[derive(Debug)]
pub(super) struct ReplicaSync {
    digests: ClockDigests,
    anti_entropy: AntiEntropy,
    sessions: SyncSessions,
    source: SyncSource,
    rebalance: Rebalance,
    resync: Resync,
    actor_gc: ActorGc,
}

impl ReplicaSync {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            digests: ClockDigests::default(),
            anti_entropy: AntiEntropy::default(),
            sessions: SyncSessions::new(cx),
            source: SyncSource::default(),
            rebalance: Rebalance::default(),
            resync: Resync::default(),
            actor_gc: ActorGc::default(),
        }
    }

    pub(super) fn sessions_mut(&mut self) -> &mut SyncSessions {
        &mut self.sessions
    }

    pub(super) fn source_mut(&mut self) -> &mut SyncSource {
        &mut self.source
    }

    pub(super) fn actor_gc_mut(&mut self) -> &mut ActorGc {
        &mut self.actor_gc
    }

    pub(super) fn knows_current_epoch(&self) -> bool {
        self.actor_gc.knows_current_epoch()
    }

    /// Must be called whenever the shard's data or view may have changed.
    pub(super) fn invalidate_digests(&mut self) {
        self.digests = ClockDigests::Changed;
    }

    /// Ends a session whose join record is durable.
    pub(super) fn on_joined(&mut self, cx: &mut Context, store: &mut LocalStore, id: SessionId) {
        self.sessions.on_joined(cx, store, &self.rebalance, id);
    }

    pub(super) fn complete_bootstraps(&mut self, cx: &mut Context, store: &mut LocalStore) {
        self.sessions.complete_bootstraps(cx, store, &self.rebalance);
    }

    pub(super) fn on_message(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        coordinator: &mut Coordinator,
        from: NodeId,
        message: AntiEntropyMessage,
    ) {
        match message {
            AntiEntropyMessage::ClockDigest { session, digest } if self.digests.matches(from, digest) => {
                self.source.serve_clocks(cx, store, from, session, &[])
            }
            AntiEntropyMessage::ClockDigest { session, .. } => {
                cx.send(&[from], AntiEntropyMessage::ClocksDiffer { session })
            }
            AntiEntropyMessage::ClocksDiffer { .. } => {
                if self.digests.take_pending(from) {
                    self.anti_entropy.query(cx, store, &self.sessions, &self.rebalance, from, &cx.owned_partitions());
                }
            }
            AntiEntropyMessage::ClockQuery { session, clocks } => {
                self.source.serve_clocks(cx, store, from, session, &clocks)
            }
            AntiEntropyMessage::ClockResponse { session, source, clocks } => {
                self.on_clocks(cx, store, coordinator, (from, source), QueryId(session), clocks)
            }
            AntiEntropyMessage::Pull(pull) => self.source.serve_pull(cx, store, from, &pull),
            AntiEntropyMessage::PullResponse(response) => self.sessions.on_pull_response(cx, store, from, response),
        }
    }

    /// Passes a peer's partition clocks to every component that uses them.
    fn on_clocks(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        coordinator: &mut Coordinator,
        (from, source): (NodeId, (Actor, u64)),
        query: QueryId,
        mut clocks: Vec<ClockReport>,
    ) {
        if !clocks.is_empty() {
            self.digests.skip_next_round();
        }
        if self.actor_gc.sent_query(query) {
            return self.actor_gc.on_clocks(cx, store, from, source, &clocks);
        }
        let Some(diverged) = self.anti_entropy.on_clocks(cx, from, query, &clocks) else { return };
        self.sessions.prioritize(cx, store, from, &mut clocks);
        for report in clocks {
            let partition = report.partition;
            self.actor_gc.on_peer_clock(cx, store, source.0, &report);
            if store.compare_restored(cx, from, &report) == RestoredClock::Stale {
                self.restart_bootstrap(cx, store, coordinator, partition, RestartCause::StaleClock);
            }
            self.rebalance.on_peer_clock(cx, from, &report);
            let kind = if diverged.contains(&partition) { SyncKind::Diverged } else { SyncKind::Dots };
            self.sessions.start(cx, store, &self.rebalance, (from, source), report, kind);
        }
        self.sessions.schedule_repair(cx);
    }

    pub(super) fn on_timer(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        coordinator: &mut Coordinator,
        timer: AntiEntropyTimer,
    ) {
        match timer {
            AntiEntropyTimer::Session(id) => self.sessions.on_timeout(cx, store, id),
            AntiEntropyTimer::Round => self.run_anti_entropy_round(cx, store, coordinator),
            AntiEntropyTimer::Bootstrap => {
                self.anti_entropy.continue_bootstrap(cx, store, &mut self.sessions, &self.rebalance)
            }
            AntiEntropyTimer::Repair => {
                self.anti_entropy.continue_repair(cx, store, &mut self.sessions, &self.rebalance)
            }
        }
    }

    /// Compares clocks with a peer. Other periodic work runs here too, so that an idle shard wakes up only once.
    fn run_anti_entropy_round(&mut self, cx: &mut Context, store: &mut LocalStore, coordinator: &mut Coordinator) {
        if !self.digests.try_round(cx, store) {
            // The records that complete a replica or reset its clock may have failed to append, so retry them.
            self.sessions.complete_bootstraps(cx, store, &self.rebalance);
            self.reset_corrupt_partitions(cx, store, coordinator);
            self.sessions.track_stall(cx, store, &self.rebalance);
            self.actor_gc.measure_clocks(cx, store);
            self.anti_entropy.query_peers(cx, store, &self.sessions, &self.rebalance);
        }
        let oldest_request = coordinator.oldest_request().into_iter().chain(self.sessions.oldest()).min();
        self.actor_gc.on_round(cx, store, &self.rebalance, oldest_request);
        self.sessions.pull_queued(cx, store);
        AntiEntropy::schedule_round(cx);
    }

    /// Reacts to a new layout revision. The clocks of gained and lost partitions are reset first, so that the resets
    /// precede in the log every write that is acknowledged under the new layout.
    ///
    /// Returns whether the revision is new.
    pub(super) fn apply_layouts(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        coordinator: &mut Coordinator,
    ) -> bool {
        if !self.rebalance.start_revision(cx, store) {
            return false;
        }
        for partition in cx.shard_partitions() {
            match self.rebalance.transition(cx, store, partition) {
                Transition::None => {}
                Transition::Reset => {
                    self.restart_bootstrap(cx, store, coordinator, partition, RestartCause::StaleClock)
                }
                Transition::Bootstrap => {
                    self.restart_bootstrap(cx, store, coordinator, partition, RestartCause::Gained)
                }
                Transition::Release => {
                    self.sessions.abort_partition(cx, store, partition);
                    if !store.replica(partition).pending_clock().is_empty() {
                        self.restart_bootstrap(cx, store, coordinator, partition, RestartCause::StaleClock);
                    }
                }
            }
        }
        true
    }

    /// Continues a layout change. `oldest` is the oldest layout revision that a request in progress uses.
    pub(super) fn advance_layout_change(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        coordinator: &mut Coordinator,
        oldest: Option<u64>,
    ) {
        for partition in self.rebalance.check_drained(cx, store, oldest) {
            self.restart_bootstrap(cx, store, coordinator, partition, RestartCause::StaleClock);
        }
        self.rebalance.advance(cx, store);
    }

    /// Starts the resync after a rollback, and reports its progress.
    pub(super) fn check_rollback(&mut self, cx: &mut Context, store: &mut LocalStore, coordinator: &mut Coordinator) {
        if self.resync.start(cx) {
            self.on_rollback(cx, store, coordinator);
        }
        self.resync.report(cx, store);
    }

    /// Makes a replica incomplete, so that it bootstraps if this node owns it. Its keys and its dot counter are kept.
    fn restart_bootstrap(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        coordinator: &mut Coordinator,
        partition: PartitionId,
        cause: RestartCause,
    ) {
        self.sessions.restart_bootstrap(cx, store, partition, cause);
        if cause == RestartCause::Gained {
            return;
        }
        self.rebalance.on_clock_reset(partition);
        coordinator.on_clock_reset(cx, partition);
        if cause == RestartCause::Rollback {
            store.mark_restored(cx, partition);
        } else {
            store.reset_clock(cx, partition);
        }
    }

    /// Makes all replicas bootstrap as after a restore (rollback rule).
    #[cold]
    fn on_rollback(&mut self, cx: &mut Context, store: &mut LocalStore, coordinator: &mut Coordinator) {
        for partition in cx.owned_partitions() {
            self.restart_bootstrap(cx, store, coordinator, partition, RestartCause::Rollback);
        }
        Resync::discard_votes(cx, store);
    }

    /// Aborts the sessions in which this node pulls. Peers that pull from it abort theirs when a response carries the
    /// new actor (anti-entropy commit rule).
    pub(super) fn on_actor_rotated(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        coordinator: &mut Coordinator,
        actor: Actor,
    ) {
        store.rotate_actor(cx, actor);
        self.sessions.abort_all(cx, store);
        self.reset_corrupt_partitions(cx, store, coordinator);
    }

    /// Clears the clocks of partitions that have lost records, so that they bootstrap from the other replicas.
    fn reset_corrupt_partitions(&mut self, cx: &mut Context, store: &mut LocalStore, coordinator: &mut Coordinator) {
        for partition in store.partitions_to_reset() {
            self.restart_bootstrap(cx, store, coordinator, partition, RestartCause::Corruption);
        }
    }

    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.source.is_idle()
    }
}
