//! The [`Coordinator`]: runs client reads and writes against the replicas of a key.

mod blocking_repair;
mod change;
mod context_read;
mod copies;
mod counter;
mod forward;
mod hybrid_clock;
mod listing;
mod listing_trace;
mod quorum;
mod read;
mod read_repair;
mod superseded;
mod write;

pub(crate) use hybrid_clock::HybridClock;
pub(crate) use listing::{ListingContext, Listings};
pub(crate) use quorum::write_quorums;
pub(crate) use superseded::{
    check_siblings, condition_holds, conflicts_of, expiry_source, is_counter_newer, race_losers,
};

use crate::control::ActorGcMode;
use crate::node::context::{Context, CoordinatorTimer, ForwardId, NodeEvent, Origin, Work};
use crate::node::local::{Base, Found, LocalStore, UpdateError};
use crate::replication::{
    Command, Eligibility, Failure, Forwarding, Operation, Outcome, ReadId, ReadReply, RequestId, StoreReply, TallyRow,
    WriteId,
};
use context_read::ContextRead;
use copies::{Copies, NewVersion};
use dunlin_model::base::limits::MAX_OPEN_COMMANDS;
use dunlin_model::base::{IdMap, Key, NodeId};
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use dunlin_store::DiskSpace;
use forward::{Forwards, LocalAttempt, may_be_fallback};
use read::Read;
use write::Write;

/// The commands in flight on one shard.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    /// Boxed, so that inserting and removing them copies only a pointer.
    writes: IdMap<WriteId, Box<Write>>,
    reads: IdMap<ReadId, Box<Read>>,
    forwards: Forwards,
    clock: HybridClock,
}

impl Coordinator {
    /// Starts a command from a client or a forwarding peer. `forwarding` applies only to writes.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        origin: Origin,
        command: Command,
        forwarding: &Forwarding,
    ) {
        if self.open_commands() >= MAX_OPEN_COMMANDS {
            cx.emit(NodeEvent::Overloaded);
            return cx.fail(origin, Failure::Overloaded);
        }
        // A skewed clock would set wrong expiry times and hide live values (expiry rule).
        if cx.view.time.is_measuring {
            return cx.fail(origin, Failure::NotReady);
        }
        match command.operation {
            Operation::Get if cx.view.layouts.newest().is_misplaced(&command.key) => cx.fail(origin, Failure::NotReady),
            Operation::Write { .. } | Operation::Counter(_) if !cx.view.layouts.is_writable(&command.key) => {
                cx.fail(origin, Failure::NotReady)
            }
            // A gateway that was unreachable may not know yet that the key is a counter.
            Operation::Write { content: Some(_), .. }
                if !command.key.is_internal() && cx.view.layouts.newest().counters.covers(command.key.as_bytes()) =>
            {
                cx.fail(origin, Failure::NotReady)
            }
            // Only a register executes these.
            Operation::Patch(..) | Operation::Increment { .. } | Operation::Touch(_) => {
                cx.fail(origin, Failure::NotReady)
            }
            Operation::Get => match Read::start(cx, store, origin, command) {
                Ok(read) if read.is_finished() => {}
                Ok(read) => self.reads.insert(read.id(), read),
                Err(failure) => cx.fail(origin, failure),
            },
            Operation::Write { .. } | Operation::Counter(_) => self.start_write(cx, store, origin, command, forwarding),
        }
    }

    /// Coordinates a write on this node if it is eligible. Otherwise forwards a client's write and refuses any other.
    pub(crate) fn start_write(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        origin: Origin,
        command: Command,
        forwarding: &Forwarding,
    ) {
        let partition = cx.partition_of(&command.key);
        let quorums = match write_quorums(&cx.view, partition, &command.options, forwarding.zone_or(cx.view.zone())) {
            Ok(quorums) => quorums,
            Err(failure) => return cx.fail(origin, failure),
        };
        let eligible = match forwarding.eligibility {
            Eligibility::Complete => {
                // A provisional actor is never collected. With actor GC enabled, prefer any other coordinator.
                let avoid = cx.config.actor_gc != ActorGcMode::Never && cx.me.actor.is_provisional();
                cx.is_primary(partition) && store.replica(partition).is_readable() && !avoid
            }
            Eligibility::Any => cx.is_replica(partition),
        };
        // Deletes may use the disk reserve; puts may not.
        let is_put = command.operation.adds_value();
        if is_put && quorums.iter().any(|quorum| cx.view.lacks_space_among(&quorum.replicas, quorum.required)) {
            return cx.fail(origin, Failure::DiskFull);
        }
        let has_space = store.space() == DiskSpace::Available || !is_put;
        if eligible && has_space && store.may_allocate(cx, partition) {
            return self.open_write(cx, store, origin, command, quorums, forwarding);
        }
        match origin {
            Origin::Peer { .. } if !has_space => cx.fail(origin, Failure::DiskFull),
            Origin::Peer { .. } | Origin::Internal => cx.fail(origin, Failure::NotReady),
            Origin::Client { .. } | Origin::Task { .. } => {
                if let Some(command) = self.forwards.start(cx, origin, command, LocalAttempt::LastResort) {
                    self.coordinate_unforwarded(cx, store, origin, command);
                }
            }
        }
    }

    /// Coordinates a write that no preferred node can take: as a bootstrapping replica or as a fallback.
    fn coordinate_unforwarded(&mut self, cx: &mut Context, store: &mut LocalStore, origin: Origin, command: Command) {
        // The layout may have changed while the write was being forwarded (freeze rule).
        if !cx.view.layouts.is_writable(&command.key) {
            return cx.fail(origin, Failure::NotReady);
        }
        let partition = cx.partition_of(&command.key);
        let quorums = match write_quorums(&cx.view, partition, &command.options, cx.view.zone()) {
            Ok(quorums) => quorums,
            Err(failure) => return cx.fail(origin, failure),
        };
        if !may_be_fallback(cx, &command.options) && !cx.is_replica(partition) {
            let required = quorums.iter().map(|quorum| quorum.required).max().unwrap_or_default();
            return cx.fail(origin, Failure::TooFewReplicas { required, reachable: 0 });
        }
        self.open_write(cx, store, origin, command, quorums, &Forwarding::default());
    }

    fn open_write(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        origin: Origin,
        command: Command,
        quorums: Vec<TallyRow>,
        forwarding: &Forwarding,
    ) {
        let Some(write) = Write::new(cx, store, origin, command, quorums, forwarding) else {
            return cx.fail(origin, Failure::NotReady);
        };
        let id = write.id();
        self.writes.insert(id, write);
        self.step_write(cx, id, |write, cx, clock| write.start(cx, store, clock));
    }

    /// Runs one step of a write, if it is still open, and removes the write when it ends.
    fn step_write(
        &mut self,
        cx: &mut Context,
        id: WriteId,
        step: impl FnOnce(&mut Write, &mut Context, &mut HybridClock) -> Result<(), Failure>,
    ) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        match step(write, cx, &mut self.clock) {
            Ok(()) if write.is_finished() => _ = self.remove_write(cx, id),
            Ok(()) => {}
            Err(failure) => self.fail_write(cx, id, failure),
        }
    }

    fn remove_write(&mut self, cx: &mut Context, id: WriteId) -> Option<Box<Write>> {
        for timer in [CoordinatorTimer::WriteDeadline, CoordinatorTimer::WriteContexts, CoordinatorTimer::WriteHint] {
            cx.timers.cancel(timer(id));
        }
        self.writes.remove(&id)
    }

    /// Ends a write with a failure. If the cause is local to this node, a client's write is forwarded to another
    /// primary instead.
    fn fail_write(&mut self, cx: &mut Context, id: WriteId, failure: Failure) {
        let Some(write) = self.remove_write(cx, id) else { return };
        let Some(origin) = write.origin() else { return };
        if matches!(failure, Failure::NotReady | Failure::DiskFull)
            && origin.may_forward()
            && let Some(command) = write.into_retry(cx.now.time)
            && self.forwards.start(cx, origin, command, LocalAttempt::Failed).is_none()
        {
            return cx.traces.discard(id);
        }
        cx.fail(origin, failure);
    }

    /// Runs one step of a read, if it is still open, and removes the read when it ends.
    fn step_read(&mut self, id: ReadId, step: impl FnOnce(&mut Read)) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        step(read);
        if read.is_finished() {
            self.reads.remove(&id);
        }
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context, store: &mut LocalStore, timer: CoordinatorTimer) {
        match timer {
            CoordinatorTimer::WriteDeadline(id) => self.step_write(cx, id, |write, _, _| Err(write.timeout_failure())),
            CoordinatorTimer::WriteContexts(id) => {
                self.step_write(cx, id, |write, cx, clock| write.read_contexts(cx, store, clock, ContextRead::on_timer))
            }
            CoordinatorTimer::WriteHint(id) => {
                self.step_copies(cx, id, |copies, cx, version| copies.on_acks_late(cx, store, version))
            }
            CoordinatorTimer::WriteResend(id) => self.resend(cx, id, Copies::resend_to_outdated),
            CoordinatorTimer::ReadDeadline(id) => self.step_read(id, |read| read.on_deadline(cx)),
            CoordinatorTimer::ReadHedge(id) => self.step_read(id, |read| read.hedge(cx, store)),
            CoordinatorTimer::ForwardDeadline(id) => {
                if let Some((origin, command)) = self.forwards.on_timeout(cx, id) {
                    self.coordinate_unforwarded(cx, store, origin, command);
                }
            }
        }
    }

    /// Runs one step of a write's replication phase, then checks its quorum.
    fn step_copies(
        &mut self,
        cx: &mut Context,
        id: WriteId,
        step: impl FnOnce(&mut Copies, &mut Context, &NewVersion),
    ) {
        self.step_write(cx, id, |write, cx, _| {
            write.with_copies(cx, step);
            write.check_quorum(cx);
            Ok(())
        });
    }

    pub(crate) fn on_forward_response(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        id: ForwardId,
        outcome: Outcome,
    ) {
        if let Some((origin, command)) = self.forwards.on_response(cx, from, id, outcome) {
            self.coordinate_unforwarded(cx, store, origin, command);
        }
    }

    pub(crate) fn on_read_response(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        request: RequestId,
        reply: ReadReply,
    ) {
        cx.peers.on_response(from, Work::Read, request.number(), cx.now.time);
        match request {
            RequestId::Read(id) | RequestId::ChunkRead(id) => {
                self.step_read(id, |read| read.on_response(cx, store, from, reply))
            }
            RequestId::Write(id) | RequestId::BackgroundWrite(id) => self.step_write(cx, id, |write, cx, clock| {
                write.read_contexts(cx, store, clock, |read, cx, key| read.on_response(cx, key, from, reply))
            }),
            RequestId::Probe(id) => self.forwards.on_probe_response(cx, from, ForwardId(id)),
            RequestId::Recheck(..) | RequestId::Handoff(_) | RequestId::ActorGc(_) => {}
            RequestId::Strong(_) | RequestId::StrongChange(_) => {}
        }
    }

    pub(crate) fn on_read_announcement(&mut self, from: NodeId, id: ReadId) {
        self.step_read(id, |read| read.on_announcement(from));
    }

    /// Handles the response to a blocking read repair. After a refusal, the read needs other replicas or times out.
    pub(crate) fn on_repair_response(&mut self, cx: &mut Context, from: NodeId, id: ReadId, reply: &StoreReply) {
        if matches!(reply, StoreReply::Durable { .. }) {
            self.step_read(id, |read| read.on_repaired(cx, from));
        }
    }

    pub(crate) fn on_local_read(&mut self, cx: &mut Context, store: &mut LocalStore, id: ReadId, found: Found) {
        self.step_read(id, |read| read.on_local_read(cx, store, found));
    }

    /// Continues a write whose key has been read from disk.
    pub(crate) fn on_write_base(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        id: WriteId,
        base: Result<Base, UpdateError>,
    ) {
        self.step_write(cx, id, |write, cx, clock| write.append(cx, store, clock, base));
    }

    /// Continues a write whose local copy has become durable. `rebuilt` lists the peers that have recently bootstrapped
    /// from this node, with their new actors.
    pub(crate) fn on_write_durable(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        id: WriteId,
        rebuilt: &[(NodeId, Actor)],
    ) {
        self.step_write(cx, id, |write, cx, _| {
            write.on_durable(cx, store, rebuilt);
            Ok(())
        });
        if !rebuilt.is_empty() {
            self.resend(cx, id, Copies::recheck_unconfirmed);
        }
    }

    pub(crate) fn on_append_failed(&mut self, cx: &mut Context, store: &mut LocalStore, id: WriteId) {
        self.step_write(cx, id, |write, cx, _| write.on_append_failed(cx, store));
    }

    pub(crate) fn on_replicate_response(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        id: WriteId,
        reply: StoreReply,
    ) {
        self.step_copies(cx, id, |copies, cx, version| copies.on_response(cx, store, version, from, reply));
        self.resend(cx, id, Copies::recheck_unconfirmed);
    }

    pub(crate) fn on_recheck_response(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        id: WriteId,
        recheck: u64,
        reply: StoreReply,
    ) {
        // After a refusal, the copy stays uncounted.
        let StoreReply::Durable { actor, rebuilt } = reply else { return };
        self.step_copies(cx, id, |copies, cx, _| copies.on_recheck_acknowledged(cx, (from, actor), recheck, rebuilt));
        self.resend(cx, id, Copies::recheck_unconfirmed);
    }

    /// Runs a step that sends a write again, if the client is still waiting.
    fn resend(&mut self, cx: &mut Context, id: WriteId, step: impl FnOnce(&mut Copies, &mut Context, &NewVersion)) {
        if let Some(write) = self.writes.get_mut(&id).filter(|write| write.origin().is_some()) {
            write.with_copies(cx, step);
        }
    }

    /// Fails the writes that were forwarded to a peer which has gone down.
    pub(crate) fn fail_forwards_to(&mut self, cx: &mut Context, peer: NodeId) {
        self.forwards.on_peer_down(cx, peer);
    }

    /// Stores hints for the writes that a peer had not acknowledged when it went down.
    pub(crate) fn hint_writes_for(&mut self, cx: &mut Context, store: &mut LocalStore, peer: NodeId) {
        for write in self.writes.values_mut() {
            write.with_copies(cx, |copies, cx, version| copies.hint_for(cx, store, version, peer));
        }
    }

    /// Stops waiting for layout versions that have ended, and for nodes that are no longer owners.
    pub(crate) fn forget_ended_layouts(&mut self, cx: &mut Context) {
        for id in self.writes.values().map(|write| write.id()).collect::<Vec<_>>() {
            self.step_write(cx, id, |write, cx, _| {
                write.forget_ended_layouts(cx);
                Ok(())
            });
        }
    }

    /// Updates the open writes of a partition whose clock is being reset.
    pub(crate) fn on_clock_reset(&mut self, cx: &mut Context, partition: PartitionId) {
        let affected: Vec<WriteId> =
            self.writes.values().filter(|write| write.partition() == partition).map(|write| write.id()).collect();
        for id in affected {
            self.step_write(cx, id, |write, cx, _| write.on_clock_reset(cx));
        }
    }

    /// Returns the id and the peer of each call that a command without an outcome waits for.
    pub(crate) fn open_calls(&self) -> Vec<(u64, NodeId)> {
        let mut calls = Vec::from_iter(self.forwards.open_calls());
        calls.extend(self.writes.values().flat_map(|write| write.open_calls()));
        calls.extend(self.reads.values().flat_map(|read| read.open_calls()));
        calls
    }

    pub(crate) fn open_commands(&self) -> usize {
        self.writes.len() + self.reads.len() + self.forwards.len()
    }

    /// Returns the number of open writes that the node has started itself.
    pub(crate) fn internal_writes(&self) -> usize {
        self.writes.values().filter(|write| write.origin() == Some(Origin::Internal)).count()
    }

    /// Returns the id of the oldest open read or write.
    pub(crate) fn oldest_request(&self) -> Option<u64> {
        let write = self.writes.first_id();
        let read = self.reads.first_id();
        write.map(|id| id.0).into_iter().chain(read.map(|id| id.0)).min()
    }

    /// Returns the oldest layout revision under which a read or write started that has not responded yet.
    pub(crate) fn oldest_revision(&self) -> Option<u64> {
        let writes = self.writes.values().filter(|write| write.origin().is_some()).map(|write| write.revision());
        writes.chain(self.reads.values().map(|read| read.revision())).min()
    }

    pub(crate) fn key_of(&self, id: WriteId) -> Option<&Key> {
        self.writes.get(&id).map(|write| write.key())
    }
}
