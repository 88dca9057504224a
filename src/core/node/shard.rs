//! The [`Shard`]: routes inputs, timers and storage completions to the components that handle them.

use super::context::{
    AntiEntropyTimer, Awaited, Context, Effect, ForwardId, Input, NodeEvent, Origin, StoreResponse, Timer,
};
use super::coordinator::Coordinator;
use super::handoff::Handoff;
use super::local::{
    Change, Commit, Completion, Found, Loaded, LoadedUpdates, LocalStore, MergeOrigin, ReadTag, Update,
};
use super::partition_health::{NodeStatus, PartitionHealth};
use super::rate_control::RateControl;
use super::replica::{Cleanup, Expiry, ReplicaService, discard_lost_records, refuse, respond_to_read, serve_read};
use super::replica_sync::ReplicaSync;
use super::sharding::{Route, Sharding};
use super::strong::{self, SharedTransactions, Strong};
use super::watch::ChangeLog;
use crate::control::View;
use crate::replication::{
    AntiEntropyMessage, Failure, Forwarding, KeyKind, KeyRoute, Message, PullRequest, ReadRequest, Refusal,
    ReplicateRequest, RequestId, StrongMessage, StrongResponse,
};
use dunlin_model::base::limits::MAX_EPOCH;
use dunlin_model::base::{NodeId, Now, Time};
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use dunlin_store::{PartitionTable, RecoveredHint, Sequence};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Owns the partitions `p` with `p % shards == shard`, and all work in progress on them.
///
/// Components never receive the shard itself. They borrow the [`Context`] and the [`LocalStore`], and the shard
/// sequences the few operations that involve several of them. Storage completions are dispatched within the call that
/// produced them, so an object and its partition clock always come from the same instant (durable-state rule).
#[derive(Debug)]
pub(super) struct Shard {
    cx: Context,
    store: LocalStore,
    coordinator: Coordinator,
    replica: ReplicaService,
    expiry: Expiry,
    handoff: Handoff,
    sync: ReplicaSync,
    rate_control: RateControl,
    strong: Strong,
    change_log: ChangeLog,
    health: PartitionHealth,
    /// Whether the layouts of the initial view have been applied.
    is_started: bool,
}

impl Shard {
    pub(super) fn new(mut cx: Context, store: LocalStore, change_log: ChangeLog, shared: SharedTransactions) -> Self {
        for timer in [AntiEntropyTimer::Round.into(), Timer::Handoff, Timer::Rebalance, Timer::Expiry] {
            cx.timers.set(Time::default(), timer);
        }
        Self {
            coordinator: Coordinator::default(),
            replica: ReplicaService::default(),
            expiry: Expiry::new(cx.config.max_scheduled_expiries),
            handoff: Handoff::new(&cx),
            sync: ReplicaSync::new(&cx),
            rate_control: RateControl::default(),
            strong: Strong::new(&mut cx, shared),
            change_log,
            health: PartitionHealth::default(),
            is_started: false,
            cx,
            store,
        }
    }

    pub(super) fn context_mut(&mut self) -> &mut Context {
        &mut self.cx
    }

    pub(super) fn expiry_mut(&mut self) -> &mut Expiry {
        &mut self.expiry
    }

    pub(super) fn recover_partition(&mut self, partition: PartitionId, table: PartitionTable) {
        self.store.recover_partition(partition, table);
    }

    pub(super) fn recover_hint(&mut self, sequence: Sequence, hint: RecoveredHint) {
        self.store.hints_mut().recover(sequence, hint);
        self.handoff.enqueue(&self.store, sequence);
    }

    /// Handles one input, then fires all timers that are due.
    pub(super) fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.cx.enter(now, effects);
        if input.may_change_data() {
            self.sync.invalidate_digests();
        }
        if !self.is_started {
            self.is_started = true;
            strong::cast_first_votes(&mut self.cx, &mut self.store);
            self.apply_layouts();
        }
        let Self { cx, store, .. } = self;
        match input {
            Input::Command { request, command } => {
                let origin = Origin::Client { request };
                let kind = if cx.is_strong(&command.key) { KeyKind::Strong } else { KeyKind::Eventual };
                if command.session.is_none() {
                    cx.client_latency.on_start(request, now.time);
                }
                match command.route(kind) {
                    // The front end has another layout, in which the key is strong.
                    _ if kind == KeyKind::Eventual && command.author.is_some() => cx.fail(origin, Failure::NotReady),
                    KeyRoute::Coordinator => {
                        self.coordinator.start(cx, store, origin, command.into_command(), &Forwarding::default())
                    }
                    KeyRoute::Register(KeyKind::Eventual) => self.strong.start_update(cx, origin, command),
                    KeyRoute::Register(KeyKind::Strong) => self.strong.start_strong_key(cx, origin, command),
                    KeyRoute::OpenTransaction(session) => {
                        self.strong.start_in_transaction(cx, origin, *command, session)
                    }
                }
            }
            Input::Strong { request, command } => {
                self.strong.start_strong_command(cx, Origin::Client { request }, *command)
            }
            Input::Message { from, message } => self.on_message(from, message),
            Input::Store { id, response, .. } => self.on_store_response(id, response),
            Input::View(view) => self.on_view(view),
            Input::Relocated(moved) => {
                for moved in moved.iter() {
                    store.relocate(moved);
                }
            }
            Input::Corrupted(partitions) => store.mark_corrupt(&partitions),
            Input::ActorRotated { actor } => self.sync.on_actor_rotated(cx, store, &mut self.coordinator, actor),
            Input::Lost(lost) => discard_lost_records(cx, store, &lost),
            Input::Space(space) => store.set_space(space),
            // `Node` handles listings and watches.
            Input::List { .. } | Input::Listed { .. } | Input::Changes { .. } | Input::Tick => {}
        }
        if self.cx.has_loopback() || self.cx.timers.next() <= now.time {
            self.run_due_work(now.time);
        }
        self.sync.check_rollback(&mut self.cx, &mut self.store, &mut self.coordinator);
        self.cx.observe_disk(self.store.oldest_append(), self.store.loads().oldest());
        self.cx.exit(effects);
    }

    /// Handles loopback messages and due timers. If it were inlined, every input would pay for the setup of the loop.
    #[inline(never)]
    fn run_due_work(&mut self, now: Time) {
        loop {
            if let Some(message) = self.cx.next_loopback() {
                self.on_loopback(message);
            } else if let Some(timer) = self.cx.timers.due(now) {
                self.on_timer(timer);
            } else {
                break;
            }
        }
    }

    /// Handles a message that this node has sent to itself, or leaves it to the driver if another shard needs it.
    fn on_loopback(&mut self, message: Message) {
        let me = self.cx.me;
        let route = Sharding::new(self.cx.view.layout().partitioning, me.shards).route_message(&message);
        if me.shards == 1 || route == Route::One(me.shard) {
            self.on_message(me.node, message);
        } else {
            self.cx.push(Effect::Loopback(message));
        }
    }

    fn on_message(&mut self, from: NodeId, message: Message) {
        let Self { cx, store, coordinator, .. } = self;
        if message.is_response() {
            cx.peers.on_any_response(from, cx.now.time);
        } else {
            cx.peers.end_wait(from, Awaited::Message);
        }
        cx.traces.on_message(from, &message, cx.now.time);
        match message {
            // The sender does not have the layout yet that makes the key strong (switch rule).
            Message::Forward { request, command, .. } if from != cx.me.node && cx.is_strong(&command.key) => {
                cx.fail(Origin::Peer { node: from, request }, Failure::NotReady)
            }
            Message::Forward { request, command, forwarding } if from == cx.me.node => {
                coordinator.start(cx, store, Origin::Task { call: request }, *command, &forwarding)
            }
            Message::Forward { request, command, forwarding } => {
                coordinator.start(cx, store, Origin::Peer { node: from, request }, *command, &forwarding)
            }
            Message::ForwardResponse { request, outcome } => {
                coordinator.on_forward_response(cx, store, from, ForwardId(request), outcome)
            }
            Message::Read(request) => serve_read(cx, store, from, &request),
            Message::ReadResponse { request, reply } => coordinator.on_read_response(cx, store, from, request, reply),
            Message::Replicate(request) => {
                if matches!(request.request, Some(RequestId::Handoff(_))) {
                    self.sync.sessions_mut().on_hint_received(cx.now.time);
                }
                self.replica.serve_replicate(cx, store, from, request)
            }
            Message::ReplicateResponse { request, reply } => match request {
                RequestId::Write(write) | RequestId::BackgroundWrite(write) => {
                    coordinator.on_replicate_response(cx, store, from, write, reply)
                }
                RequestId::Recheck(write, recheck) => coordinator.on_recheck_response(cx, from, write, recheck, reply),
                RequestId::Handoff(id) => self.handoff.on_response(cx, store, from, id, &reply),
                RequestId::ActorGc(id) => self.sync.actor_gc_mut().on_residual_response(from, id, &reply),
                RequestId::Strong(id) | RequestId::StrongChange(id) => {
                    self.strong.on_message(cx, store, from, StrongMessage::Response(id, StrongResponse::Stored(reply)))
                }
                RequestId::Read(read) => coordinator.on_repair_response(cx, from, read, &reply),
                RequestId::Probe(_) | RequestId::ChunkRead(_) => {}
            },
            Message::Strong(message) => self.strong.on_message(cx, store, from, message),
            Message::AntiEntropy(message) => {
                if let AntiEntropyMessage::Pull(PullRequest { bootstrapping: Some(actor), .. }) = message {
                    self.replica.record_rebuilt(from, actor, cx.now.time);
                }
                self.sync.on_message(cx, store, coordinator, from, message)
            }
            Message::ReadAnnouncement(read) => coordinator.on_read_announcement(from, read),
            Message::ReplicateChosen(stamp, write) => self.replica.serve_chosen(cx, store, from, stamp, *write),
            Message::HintCheck(message) => self.expiry.on_message(cx, store, from, message),
            Message::BulkProgress => cx.peers.on_bulk_progress(from, cx.now.time),
            Message::LatencyQuery { request, period_ms } => RateControl::serve_query(cx, from, request, period_ms),
            Message::LatencyResponse { request, load } => self.rate_control.on_response(cx, from, request, load),
            // `Node` handles listings and watches, and `Control` handles the rest.
            Message::List(_) | Message::Watch(_) => {}
            Message::Layout(_) | Message::Policy(_) | Message::Time(_) | Message::Run(_) => {}
            // The runtime handles status reports.
            Message::Report(_) => {}
        }
    }

    fn on_timer(&mut self, timer: Timer) {
        let Self { cx, store, .. } = self;
        match timer {
            Timer::Coordinator(timer) => self.coordinator.on_timer(cx, store, timer),
            Timer::AntiEntropy(timer) => self.sync.on_timer(cx, store, &mut self.coordinator, timer),
            Timer::StrongTasks => self.strong.on_task_timer(cx),
            Timer::StrongSweep => self.strong.on_sweep_timer(cx, store),
            Timer::Handoff => self.handoff.deliver(cx, store),
            Timer::HintReview => self.handoff.review(cx, store),
            Timer::RateControl => self.rate_control.on_timer(cx),
            Timer::Transfers => {
                // In a fixed order, the first kind of transfer would use up the whole rate.
                if cx.random.chance(0.5) {
                    self.sync.sessions_mut().pull_queued(cx, store);
                }
                self.handoff.deliver(cx, store);
                self.sync.sessions_mut().pull_queued(cx, store);
            }
            Timer::Expiry => {
                self.expiry.on_timer(cx, store, self.coordinator.internal_writes() + self.strong.expiring())
            }
            Timer::Rebalance => {
                let oldest = self.coordinator.oldest_revision().into_iter().chain(self.strong.oldest_revision()).min();
                self.sync.advance_layout_change(cx, store, &mut self.coordinator, oldest);
            }
        }
    }

    fn on_store_response(&mut self, id: u64, response: StoreResponse) {
        let loaded = match response {
            StoreResponse::Appended { location, sequence } => {
                if let Some(commit) = self.store.on_appended(&mut self.cx, id, location, sequence) {
                    self.cx.push(Effect::Durable {
                        partition: commit.partition,
                        sequence,
                        superseded: commit.superseded,
                    });
                    self.on_commit(&commit);
                }
                return;
            }
            StoreResponse::AppendFailed => return self.on_append_failed(id),
            StoreResponse::Read(record) => self.store.on_read(&mut self.cx, id, Some(record)),
            StoreResponse::ReadFailed => self.store.on_read(&mut self.cx, id, None),
        };
        match loaded {
            Some(Loaded::Read(partition, tag, found)) => self.on_local_read(partition, tag, found),
            Some(Loaded::Updates(updates)) => {
                // If this read has ended a stall, the writes that waited for it must not be refused.
                self.cx.observe_disk(self.store.oldest_append(), self.store.loads().oldest());
                self.on_updates_loaded(updates);
            }
            Some(Loaded::Hint(delivery, hint)) => self.handoff.send_hint(&mut self.cx, &mut self.store, delivery, hint),
            None => {}
        }
    }

    /// Publishes a durable record to the subscribers, then notifies the component that appended it.
    fn on_commit(&mut self, commit: &Commit) {
        let Self { cx, store, .. } = self;
        self.sync.source_mut().on_commit(cx, commit);
        self.handoff.on_commit(cx, store, commit);
        self.sync.actor_gc_mut().on_commit(cx, store, commit);
        self.expiry.on_commit(cx, commit);
        self.change_log.on_commit(cx, commit);
        self.sync.sessions_mut().on_commit(cx, store);
        if matches!(commit.change, Change::Metadata) {
            Strong::on_metadata_change(cx);
        }
        match commit.completion {
            Completion::Vote(caller, phase) => strong::on_vote_durable(cx, store, commit.partition, caller, phase),
            Completion::None => {}
            Completion::Write(id) => self.coordinator.on_write_durable(cx, store, id, &self.replica.rebuilt(cx)),
            Completion::Acknowledge(ack) => self.replica.acknowledge(cx, ack),
            Completion::Join(id) => self.sync.on_joined(cx, store, id),
            Completion::HintDelivered => cx.emit(NodeEvent::HintDelivered),
            Completion::HintMerged(id) => self.handoff.on_hint_merged(cx, store, id),
        }
    }

    /// Fails the append `id` and all later ones (failed-append rule).
    #[inline(never)]
    fn on_append_failed(&mut self, id: u64) {
        let Self { cx, store, .. } = self;
        let Some(failed) = store.on_append_failed(cx, id) else { return };
        self.sync.sessions_mut().abort_all(cx, store);
        cx.push(Effect::Resume { shard: cx.me.shard });
        for (record, completion) in failed {
            self.handoff.on_append_failed(store, &record);
            match completion {
                Completion::Write(id) => self.coordinator.on_append_failed(cx, store, id),
                Completion::Vote(caller, _) => strong::on_vote_failed(cx, caller),
                Completion::Acknowledge(ack) => refuse(cx, ack, Refusal::DiskFull),
                Completion::None | Completion::Join(_) | Completion::HintDelivered | Completion::HintMerged(_) => {}
            }
        }
    }

    fn on_local_read(&mut self, partition: PartitionId, tag: ReadTag, found: Found) {
        let Self { cx, store, .. } = self;
        match tag {
            ReadTag::Peer(read) => respond_to_read(cx, read, found),
            ReadTag::Coordinator(id) => self.coordinator.on_local_read(cx, store, id, found),
            ReadTag::Pull(id) => self.sync.source_mut().on_local_read(cx, store, id, found),
            ReadTag::AbsentKey(id) => {
                self.sync.sessions_mut().on_local_key(cx, store, id, found.into_state().map(|(key, _)| key))
            }
            ReadTag::Residual => self.sync.actor_gc_mut().on_local_read(cx, partition, found),
            ReadTag::Strong(caller) => strong::on_key_loaded(cx, store, partition, caller, found),
            ReadTag::Expiry(hash) => match self.expiry.on_local_read(cx, hash, found) {
                Some(Cleanup::Strong(key)) => self.strong.expire(cx, key),
                Some(Cleanup::Eventual(delete)) => {
                    self.coordinator.start_write(cx, store, Origin::Internal, *delete, &Forwarding::default())
                }
                None => {}
            },
        }
    }

    /// Runs the updates that waited for a key to be read. Each one sees the result of the previous one.
    #[inline(never)]
    fn on_updates_loaded(&mut self, loaded: LoadedUpdates) {
        let Self { cx, store, .. } = self;
        let LoadedUpdates { partition, key, base, updates } = loaded;
        for update in updates {
            let base = store.rebase(cx, partition, &key, &base);
            match update {
                Update::Write(id) => self.coordinator.on_write_base(cx, store, id, base),
                Update::Merge(merge) => match merge.origin {
                    MergeOrigin::Local => _ = store.apply(cx, merge, base),
                    MergeOrigin::Peer(ack) => {
                        let result = store.apply(cx, merge, base);
                        self.replica.on_merge_result(cx, ack, result);
                    }
                    MergeOrigin::Handoff(id) => {
                        let result = store.apply(cx, merge, base);
                        self.handoff.on_merge_result(cx, store, id, result);
                    }
                    MergeOrigin::Session(id) => self.sync.sessions_mut().apply(cx, store, id, merge, base),
                },
            }
        }
    }

    #[inline(never)]
    fn on_view(&mut self, view: Arc<View>) {
        let Self { cx, store, .. } = self;
        let previous = std::mem::replace(&mut cx.view, view);
        strong::cast_first_votes(cx, store);
        self.strong.on_view_change(cx, &previous);
        let peers: BTreeSet<NodeId> = previous.peers.keys().chain(cx.view.peers.keys()).copied().collect();
        for peer in peers {
            let before = previous.boot_id_of(peer);
            let after = cx.view.boot_id_of(peer);
            if before == after {
                continue;
            }
            // A peer that restarted between two views has lost its requests in flight, like one that is down.
            if before.is_some() {
                self.coordinator.fail_forwards_to(cx, peer);
                self.sync.sessions_mut().on_peer_down(cx, store, peer);
                self.coordinator.hint_writes_for(cx, store, peer);
            }
            if after.is_some() {
                cx.peers.on_peer_up(peer);
                self.handoff.on_peer_up(store, peer);
                cx.timers.set(cx.now.time, AntiEntropyTimer::Bootstrap);
            }
        }
        self.apply_layouts();
        let Self { cx, store, .. } = self;
        if previous.layouts.freshness != cx.view.layouts.freshness {
            // A replica without other owners only waits for the layout to be confirmed as current.
            self.sync.complete_bootstraps(cx, store);
        }
        self.sync.actor_gc_mut().check_epoch(cx, store);
        cx.timers.set(cx.now.time, Timer::Handoff);
    }

    /// Reacts to a new layout revision.
    fn apply_layouts(&mut self) {
        let Self { cx, store, .. } = self;
        if !self.sync.apply_layouts(cx, store, &mut self.coordinator) {
            return;
        }
        self.coordinator.forget_ended_layouts(cx);
        self.handoff.on_layout_change(cx, store);
        cx.timers.set(cx.now.time, AntiEntropyTimer::Bootstrap);
        cx.timers.set(cx.now.time, Timer::Rebalance);
    }

    /// Returns the current actor and its successor, if the actor is in the wrong GC epoch. A node that may have missed
    /// an epoch needs a provisional actor. That one is never collected, so it is replaced as soon as possible.
    #[inline]
    pub(super) fn actor_replacement(&self) -> Option<(Actor, Actor)> {
        let actor = self.cx.me.actor;
        let view = &self.cx.view;
        let epoch = if view.may_have_missed_epochs() { MAX_EPOCH } else { view.layouts.newest().epoch };
        let outdated = actor.epoch() < epoch || (actor.is_provisional() && self.sync.knows_current_epoch());
        if !outdated || self.store.awaits_rotation() {
            return None;
        }
        Some((actor, actor.successor(epoch)))
    }

    /// Draws the actor that replaces the current one after corruption.
    pub(super) fn random_actor(&mut self, epoch: u64) -> Actor {
        let actor = Actor::from_random(epoch, self.cx.random.u64());
        if self.cx.me.actor.is_provisional() { actor.provisional() } else { actor }
    }

    /// Loads the state of the keys that `inputs` refer to into the CPU cache, so that their cache misses overlap.
    pub(super) fn prefetch(&self, inputs: &[Input]) {
        let mut appended = self.store.appended_keys();
        let keys = inputs.iter().filter_map(|input| match input {
            Input::Store { response: StoreResponse::Appended { .. }, .. } => appended.next().flatten(),
            Input::Command { command, .. } => Some(&command.key),
            Input::Message { message, .. } => match message {
                Message::Read(ReadRequest { key, .. }) | Message::Replicate(ReplicateRequest { key, .. }) => Some(key),
                Message::ReadResponse { request: RequestId::Write(id), .. } => self.coordinator.key_of(*id),
                _ => None,
            },
            _ => None,
        });
        self.store.prefetch(self.cx.view.layout(), keys);
    }

    pub(super) fn deadline(&self) -> Time {
        self.cx.timers.next().min(self.cx.disk.deadline())
    }

    pub(super) fn store(&self) -> &LocalStore {
        &self.store
    }

    /// Adds this shard's part to the status of its node.
    pub(super) fn add_status(&mut self, status: &mut NodeStatus) {
        let bootstrapping = self.health.update(&self.cx, &mut self.store, status);
        let sessions = self.sync.sessions_mut();
        status.bootstrap.add(&sessions.bootstrap_progress(&bootstrapping));
        status.bootstrapping.extend(bootstrapping);
        status.needs_recovery.extend(self.strong.lost_partitions(&self.cx));
        status.is_disk_stalled |= self.cx.disk.is_stalled();
        for (target, (count, bytes)) in self.store.hints().by_target() {
            let total = status.hints.entry(*target).or_default();
            *total = (total.0 + count, total.1 + bytes);
        }
        for (source, transfer) in sessions.transfers().sources() {
            status.transfers.entry(*source).or_default().add(transfer);
        }
        status.transfer_idle = status.transfer_idle.max(sessions.transfers().idle());
    }

    pub(super) fn missing_votes(&self) -> usize {
        let partitions = self.cx.shard_partitions().into_iter();
        partitions.filter(|partition| strong::is_vote_missing(&self.cx, &self.store, *partition)).count()
    }

    pub(super) fn calls_to_peers(&self) -> impl Iterator<Item = (u64, NodeId)> {
        let calls = self.coordinator.open_calls().into_iter().chain(self.strong.open_calls());
        calls.filter(move |(_, node)| *node != self.cx.me.node)
    }

    pub(super) fn oldest_disk_operations(&self) -> impl Iterator<Item = u64> {
        self.cx.disk.oldest()
    }

    #[cfg(test)]
    pub(super) fn actor(&self) -> Actor {
        self.cx.me.actor
    }

    /// Returns whether no command, trace, disk read or pull is in flight.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.coordinator.open_commands() == 0
            && self.cx.traces.is_empty()
            && self.store.loads().is_idle()
            && self.sync.is_idle()
    }
}
