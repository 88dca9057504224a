//! The state machine of one coordinated write.
//!
//! ```text
//! ReadingContexts <-> Loading -> Appending -> Replicating -> Finished
//! ```
//!
//! Replication usually starts with `Appending`, so that all copies are synced at the same time. The client gets its
//! response during `Replicating`, once W copies are durable. The write then stays open until every primary has either a
//! copy or a hint.

use super::change::{Change, ChangeKind};
use super::context_read::{ContextProgress, ContextRead, Dependency};
use super::copies::{Copies, NewVersion};
use super::counter::{CounterUpdate, CounterWrite};
use super::hybrid_clock::HybridClock;
use super::superseded::{
    check_contexts, check_siblings, conflicts_of, expiry_source, is_counter_newer, lacks_rivals, race_losers,
};
use crate::node::context::{Context, CoordinatorTimer, NodeEvent, Origin};
use crate::node::local::{Base, Completion, LocalStore, Replica, UpdateError, sibling_count};
use crate::replication::{
    Command, CopyKind, Failure, Forwarding, Options, Outcome, Quorum, ReadReply, ReadTally, TallyRow, Want, WriteId,
    WriteResult, WriteTally,
};
use dunlin_model::base::{HybridTime, Key, NodeId, Time, WallTime, majority};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, WriteMode, has_value, is_deleted};
use dunlin_model::policy::Conflicts;
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, DiskSpace, HintBody, PreviousEntry};
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct Write {
    id: WriteId,
    /// `None` once the outcome has been sent.
    origin: Option<Origin>,
    key: Key,
    partition: PartitionId,
    change: Change,
    dependency: Dependency,
    options: Options,
    deadline: Time,
    /// The layout revision under which the write started.
    revision: u64,
    copies: Copies,
    phase: Phase,
    /// The value of the counter, once an increment has been applied.
    sum: Option<i128>,
}

/// A write that has passed its checks, and only lacks its dot.
struct Draft {
    content: Option<Arc<Content>>,
    /// The dots that the write supersedes.
    seen: DotSet,
    /// The expiry time that the client is told.
    expires_at: Option<WallTime>,
}

#[derive(Debug)]
enum Phase {
    /// Waiting for other replicas' contexts of the key (plain-write rule).
    ReadingContexts(ContextRead),
    /// Waiting for the local store to read the key. Holds the contexts that were received.
    Loading(ReadTally),
    /// Waiting for the local record to become durable. Peers may already be acknowledging their copies.
    Appending(NewVersion, Option<WriteResult>),
    /// Waiting for the other copies. The result is `None` once it has been sent.
    Replicating(NewVersion, Option<WriteResult>),
    Finished,
}

impl Write {
    /// Creates a write and starts its deadline. Returns `None` if [`Change::of`] refuses the command.
    pub(super) fn new(
        cx: &mut Context,
        store: &mut LocalStore,
        origin: Origin,
        command: Command,
        quorums: Vec<TallyRow>,
        forwarding: &Forwarding,
    ) -> Option<Box<Write>> {
        let Command { key, operation, options } = command;
        let dependency = Dependency::of(&operation, &options);
        let change = Change::of(operation)?;
        let id = WriteId(cx.next_id());
        let partition = cx.partition_of(&key);
        let deadline = cx.now.time + Duration::from_millis(options.timeout_ms);
        cx.timers.set(deadline, CoordinatorTimer::WriteDeadline(id));
        cx.traces.start(id.0, origin, &options, cx.me.node, cx.now.time);
        let copies =
            Copies::new(cx, id, partition, WriteTally::new(quorums, options.sloppiness.of(options.w)), &options);
        let phase =
            Phase::ReadingContexts(ContextRead::new(cx, store, (id, partition), (&options, dependency), forwarding));
        Some(Box::new(Write {
            id,
            origin: Some(origin),
            key,
            partition,
            change,
            dependency,
            options,
            deadline,
            revision: cx.view.layouts.revision,
            copies,
            phase,
            sum: None,
        }))
    }

    pub(super) fn id(&self) -> WriteId {
        self.id
    }

    /// Returns the origin while it is waiting for the outcome.
    pub(super) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    pub(super) fn partition(&self) -> PartitionId {
        self.partition
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Finished)
    }

    /// Sends the first requests.
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        clock: &mut HybridClock,
    ) -> Result<(), Failure> {
        let needs_contexts =
            self.change.seen.is_none() || self.dependency != Dependency::Context || self.seeks_losers(cx);
        self.read_contexts(
            cx,
            store,
            clock,
            |read, cx, key| if needs_contexts { read.start(cx, key) } else { read.skip() },
        )
    }

    /// Returns whether other replicas must be asked for versions that those in the client's context have overwritten.
    fn seeks_losers(&self, cx: &Context) -> bool {
        matches!(self.change.kind, ChangeKind::Value(_))
            && self.change.seen.as_ref().is_some_and(|seen| *seen != DotSet::EMPTY)
            && self.copies.role() == CopyKind::Primary
            && !matches!(self.options.r, Quorum::Count(1) | Quorum::LocalMajority)
            && conflicts_of(&cx.view, &self.key) != Conflicts::Siblings
    }

    /// Runs one step of the context read. When the read is done, moves on to load the key.
    pub(super) fn read_contexts(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        clock: &mut HybridClock,
        step: impl FnOnce(&mut ContextRead, &mut Context, &Key) -> ContextProgress,
    ) -> Result<(), Failure> {
        let Phase::ReadingContexts(read) = &mut self.phase else { return Ok(()) };
        if step(read, cx, &self.key) == ContextProgress::Waiting {
            return Ok(());
        }
        cx.timers.cancel(CoordinatorTimer::WriteContexts(self.id));
        let missing = read.missing();
        if missing > 0 {
            let required = majority(cx.primaries(self.partition).len());
            return Err(Failure::TooFewReplicas { required, reachable: required.saturating_sub(missing) });
        }
        let mut contexts = read.take_tally();
        let base = if self.copies.role() == CopyKind::Primary {
            // A write may need more than the version's dot, such as its expiry time. So does a race with another version.
            let rivals = || contexts.merged().versions.iter().map(|version| version.dot);
            let supersedes = |dot: Dot| {
                self.dependency == Dependency::Context
                    && self.change.seen.as_ref().is_none_or(|seen| rivals().chain([dot]).all(|dot| seen.contains(dot)))
            };
            store.prepare_write(cx, self.partition, &self.key, self.id, supersedes)
        } else if self.dependency == Dependency::Versions {
            // The expiry times of a fallback's hints are not in memory.
            return Err(Failure::NotReady);
        } else if matches!(self.change.kind, ChangeKind::Counter(_)) {
            // A primary may have returned an outdated state of this node's subtotal (own-subtotal rule).
            contexts = ReadTally::new(0);
            contexts.count_own(cx.me.node, store.hints().last_counter(&self.key));
            Some(Ok(Base::default()))
        } else {
            // A fallback's hints count as one more response, not as its own state. Their values stay on disk, and a
            // state that covered their versions without holding them would erase them.
            contexts.add_response(cx.me.node, ReadReply::Outline(store.hints().outline_of(&self.key)));
            Some(Ok(Base::default()))
        };
        self.phase = Phase::Loading(contexts);
        base.map_or(Ok(()), |base| self.append(cx, store, clock, base))
    }

    /// Checks the write against the key's pending state, allocates its dot and appends its record, all in one step.
    pub(super) fn append(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        clock: &mut HybridClock,
        base: Result<Base, UpdateError>,
    ) -> Result<(), Failure> {
        let Phase::Loading(contexts) = &self.phase else { return Ok(()) };
        let base = base
            .map_err(|error| if error == UpdateError::Overloaded { Failure::Overloaded } else { Failure::NotReady })?;
        self.check_store(cx, store)?;
        let superseded = base.superseded;
        let previous = base.previous.clone();
        let replica = store.get(self.partition);
        let is_complete = replica.is_none_or(Replica::is_readable);
        let own = match replica {
            Some(replica) if self.copies.role() == CopyKind::Primary => replica.fill_pending(base),
            _ => Filled::default(),
        };
        let remote = contexts.merged();
        let visible = own.clone().merge(remote);
        let has_values = self.dependency.want() == Want::Values;
        let mut losers = DotSet::EMPTY;
        if let (ChangeKind::Value(_), Some(seen)) = (&self.change.kind, &self.change.seen) {
            if !has_values && lacks_rivals(&own, &visible, seen) && self.seeks_losers(cx) {
                return self.read_values(cx, store, clock);
            }
            // A version that only this replica still has must not win a race against its own successor.
            let current = own.versions.iter().filter(|version| visible.has(version.dot));
            let known = current.chain(visible.versions.iter().filter(|_| has_values));
            losers = race_losers(conflicts_of(&cx.view, &self.key), known, seen);
        }
        if matches!(self.change.kind, ChangeKind::Counter(_))
            && is_counter_newer(self.change.seen.as_ref(), &visible, cx.now.wall)
        {
            if let Some(origin) = self.origin.take() {
                cx.respond(origin, Outcome::PreconditionFailed { live_hash: visible.live_hash() });
            }
            self.phase = Phase::Finished;
            return Ok(());
        }
        let superseded_was_live = superseded.is_some_and(|version| {
            cx.now.wall < version.expires_at && (remote.has(version.dot) || !remote.context.contains(version.dot))
        });
        let earlier = own.versions.iter().map(|version| version.content.written_at);
        let written_at = clock.next(cx.now.wall, earlier.chain(superseded.map(|version| version.written_at)));
        let created = !has_value(&visible.versions, cx.now.wall) && !superseded_was_live;
        let Draft { content, seen, expires_at } = match &self.change.kind {
            ChangeKind::Value(_) => self.draft_value(cx, replica, (&own, &visible), &losers, written_at)?,
            ChangeKind::Counter(operation) => {
                let replica = store.replica(self.partition);
                let role = self.copies.role();
                let write = CounterWrite { cx, key: &self.key, role, replica, visible: &visible, responses: contexts };
                let update = write.evaluate(operation)?;
                self.draft_counter(cx, store, update, &visible, written_at)?
            }
        };
        // `visible` may share the pending clock's memory. Dropping it saves a copy when the clock is updated.
        drop(visible);

        let dot = store.allocate_dot(cx, self.partition);
        let has_content = content.is_some();
        let has_seen_all = own.context == seen;
        // A bootstrapping replica may hold versions without their full contexts, so it replicates only the new one.
        let alone = if is_complete { None } else { Some(Filled::default().update(&seen, dot, content.clone())) };
        let state = own.update(&seen, dot, content);
        let live = if has_content && !is_deleted(&state.versions) { DotSet::from(dot) } else { DotSet::EMPTY };
        if sibling_count(&state) > 1 {
            cx.emit(NodeEvent::SiblingsCreated);
        }
        // The client's new context covers what this write superseded, but no surviving sibling (write-context rule).
        let mut context = if has_seen_all { state.context.clone() } else { seen };
        context.insert(dot);
        let result = WriteResult { created, context, live, acks: 0, replicas: 0, hinted: 0, written_at, expires_at };
        let version = NewVersion { key: self.key.clone(), dot, state: alone.unwrap_or_else(|| state.clone()) };
        self.append_record(cx, store, state, dot, previous);
        if self.copies.has_live_peer(cx) && !version.is_seen_by_collector() {
            store.mark_sent(self.partition);
            self.copies.send(cx, store, &version);
        }
        self.phase = Phase::Appending(version, Some(result));
        Ok(())
    }

    /// Starts the context read again, and asks for values this time.
    fn read_values(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        clock: &mut HybridClock,
    ) -> Result<(), Failure> {
        self.dependency = Dependency::Rivals;
        let timeout_ms = self.deadline.since(cx.now.time).as_millis() as u64;
        let request = (&Options { timeout_ms, ..self.options }, self.dependency);
        let read = ContextRead::new(cx, store, (self.id, self.partition), request, &Forwarding::default());
        self.phase = Phase::ReadingContexts(read);
        self.start(cx, store, clock)
    }

    fn draft_value(
        &mut self,
        cx: &mut Context,
        replica: Option<&Replica>,
        (own, visible): (&Filled, &Filled),
        losers: &DotSet,
        written_at: HybridTime,
    ) -> Result<Draft, Failure> {
        let mut seen = self.change.seen.clone().unwrap_or_else(|| visible.context.clone());
        seen.union(losers);
        check_contexts(cx, replica, &seen, &visible.context)?;
        check_siblings(self.change.content(), own, &seen)?;
        let content = self.take_content(cx, written_at, visible, &seen);
        Ok(Draft { expires_at: content.as_ref().and_then(|content| content.expires_at), content, seen })
    }

    fn draft_counter(
        &mut self,
        cx: &mut Context,
        store: &LocalStore,
        CounterUpdate { state, seen, sum }: CounterUpdate,
        visible: &Filled,
        written_at: HybridTime,
    ) -> Result<Draft, Failure> {
        check_contexts(cx, store.get(self.partition), &seen, &visible.context)?;
        if store.space() != DiskSpace::Available && state.value(cx.now.wall).is_some() {
            return Err(Failure::DiskFull);
        }
        self.sum = sum;
        let content = if state.is_empty() { None } else { Some(Arc::new(state.stored(written_at, cx.now.wall))) };
        Ok(Draft { content, seen, expires_at: state.expires_at() })
    }

    /// Adds the write timestamp to the new value, and turns its TTL into an absolute expiry time (expiry rule).
    fn take_content(
        &mut self,
        cx: &Context,
        written_at: HybridTime,
        visible: &Filled,
        seen: &DotSet,
    ) -> Option<Arc<Content>> {
        let mode = if self.change.seen.is_some() { WriteMode::WithContext } else { WriteMode::Plain };
        let ChangeKind::Value(content) = &mut self.change.kind else { return None };
        let content = content.take()?;
        let mut previous = None;
        if content.keeps_expiry() {
            previous = expiry_source(visible, seen, cx.now.wall, conflicts_of(&cx.view, &self.key));
        }
        Some(Arc::new(Content { mode, ..content.stamp(written_at, cx.now.wall, previous) }))
    }

    /// Checks that the local store can take the write now.
    fn check_store(&self, cx: &mut Context, store: &LocalStore) -> Result<(), Failure> {
        if self.change.content().is_some() && store.space() != DiskSpace::Available {
            return Err(Failure::DiskFull);
        }
        if self.copies.role() == CopyKind::Hint && !store.hints().has_capacity() {
            cx.emit(NodeEvent::HintRefused);
            return Err(Failure::Overloaded);
        }
        let may_create = self.change.content().is_none_or(|content| store.may_create(cx, self.partition, content));
        if may_create && store.may_allocate(cx, self.partition) { Ok(()) } else { Err(Failure::NotReady) }
    }

    /// Appends the key's new state. A fallback appends one hint for all primaries instead (fallback-record rule).
    fn append_record(
        &self,
        cx: &mut Context,
        store: &mut LocalStore,
        state: Filled,
        dot: Dot,
        previous: PreviousEntry,
    ) {
        let partition = self.partition;
        let completion = Completion::Write(self.id);
        if self.copies.role() == CopyKind::Primary {
            let body = store.replica(partition).object_body(self.key.clone(), state, dot.into());
            return store.append_over(cx, partition, body, previous, completion);
        }
        if matches!(self.change.kind, ChangeKind::Counter(_)) {
            store.hints_mut().set_last_counter(self.key.clone(), state.clone());
        }
        cx.emit(NodeEvent::FallbackCoordinated);
        let hint = HintBody { targets: self.copies.missing(), key: self.key.clone(), state, dots: dot.into() };
        store.append(cx, partition, Body::Hint(hint), completion);
    }

    /// Counts the local copy, which is now durable, and sends the version if that has not happened yet. `rebuilt` is
    /// the list that an acknowledgement of this node would carry.
    pub(super) fn on_durable(&mut self, cx: &mut Context, store: &mut LocalStore, rebuilt: &[(NodeId, Actor)]) {
        if let Phase::Appending(version, _) = &self.phase {
            self.copies.count_local(cx, rebuilt);
            cx.traces.on_local_write(self.id, cx.now.time);
            self.copies.send(cx, store, version);
        }
        self.end_append(cx);
    }

    /// Fails the write if its dot was aborted. Otherwise peers may have it, so it continues without a local copy
    /// (failed-append rule).
    pub(super) fn on_append_failed(&mut self, cx: &mut Context, store: &mut LocalStore) -> Result<(), Failure> {
        if let Phase::Appending(version, _) = &self.phase
            && store.replica(self.partition).is_aborted(version.dot)
        {
            return Err(Failure::DiskFull);
        }
        self.end_append(cx);
        Ok(())
    }

    fn end_append(&mut self, cx: &mut Context) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Finished) {
            Phase::Appending(version, result) => Phase::Replicating(version, result),
            other => other,
        };
        self.check_quorum(cx);
    }

    /// Runs `step` if the version has been sent.
    pub(super) fn with_copies(&mut self, cx: &mut Context, step: impl FnOnce(&mut Copies, &mut Context, &NewVersion)) {
        if let Phase::Appending(version, _) | Phase::Replicating(version, _) = &self.phase
            && self.copies.is_sent()
        {
            step(&mut self.copies, cx, version);
        }
    }

    /// Responds once W copies are durable, and finishes once no primary is left without a copy or hint.
    pub(super) fn check_quorum(&mut self, cx: &mut Context) {
        let (version, result) = match &mut self.phase {
            Phase::Replicating(version, result) => (version, result),
            // A slow local disk must not fail a write that has enough other copies.
            Phase::Appending(version, result) if self.copies.is_late() => (version, result),
            _ => return,
        };
        let tally = self.copies.tally();
        if tally.is_enough()
            && let Some((origin, result)) = self.origin.take().zip(result.take())
        {
            // The three numbers come from the same layout version, because N may differ between live versions.
            let acks = tally.acks();
            let hinted = tally.hinted();
            let replicas = tally.replicas();
            let written = WriteResult { acks, hinted, replicas, ..result };
            match self.sum {
                Some(value) => {
                    cx.respond(origin, Outcome::Incremented { value: value.into(), written: written.into() })
                }
                None => cx.respond(origin, Outcome::Written(written)),
            }
        }
        if self.origin.is_none() && !self.copies.awaits_hints(version) {
            self.phase = Phase::Finished;
        }
    }

    pub(super) fn forget_ended_layouts(&mut self, cx: &mut Context) {
        self.copies.forget_ended_layouts(cx);
        self.check_quorum(cx);
    }

    /// Handles a reset of the partition's clock. A write without a dot fails, because it relied on that clock as part
    /// of its read quorum. For any other write the local copy no longer counts, because its context may be lost.
    pub(super) fn on_clock_reset(&mut self, cx: &Context) -> Result<(), Failure> {
        self.copies.discount_local(cx);
        match self.phase {
            Phase::ReadingContexts(_) | Phase::Loading(_) => Err(Failure::NotReady),
            Phase::Appending(..) | Phase::Replicating(..) | Phase::Finished => Ok(()),
        }
    }

    /// Returns the failure to report at the deadline. Once a dot is allocated, the write may survive, so the outcome is
    /// unknown.
    pub(super) fn timeout_failure(&self) -> Failure {
        let required = self.copies.tally().required();
        let acks = self.copies.tally().acks();
        let responses = match &self.phase {
            Phase::ReadingContexts(read) => read.responses(),
            Phase::Loading(contexts) => contexts.responses(),
            _ => return Failure::OutcomeUnknown { required, acks, coordinator: None },
        };
        Failure::TooFewReplicas {
            required,
            reachable: responses + usize::from(self.copies.role() == CopyKind::Primary),
        }
    }

    /// Rebuilds the command of a failed write for another coordinator, with the remaining timeout.
    ///
    /// Returns `None` if the version was already created, or if more than half of the timeout has passed. A
    /// late retry would likely turn a definite failure into an unknown outcome.
    pub(super) fn into_retry(self, now: Time) -> Option<Command> {
        let is_intact = matches!(self.phase, Phase::ReadingContexts(_) | Phase::Loading(_));
        let timeout_ms = self.deadline.since(now).as_millis() as u64;
        let Write { key, change, options, .. } = self;
        let operation = change.into_operation();
        (is_intact && timeout_ms >= options.timeout_ms / 2).then_some(Command {
            key,
            operation,
            options: Options { timeout_ms, ..options },
        })
    }

    pub(super) fn open_calls(&self) -> impl Iterator<Item = (u64, NodeId)> {
        let awaited = match &self.phase {
            _ if self.origin.is_none() => Vec::new(),
            Phase::ReadingContexts(read) => read.awaited(),
            _ if self.copies.is_sent() => self.copies.missing(),
            _ => Vec::new(),
        };
        awaited.into_iter().map(move |node| (self.id.0, node))
    }
}
