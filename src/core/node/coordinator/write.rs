//! The coordinator of a write: from a client's wish to enough durable copies.
//!
//! ```text
//! contexts of R replicas -> mint and append -> durable -> send -> W copies -> answer -> all, or hints
//! (plain and conditional)    (one record)      (own ack)         (distinct nodes and disks)
//! ```

mod contexts;
mod rechecks;
mod unaware;

pub(super) use rechecks::Recheck;

use super::ActorGcMode;
use super::appends::After;
use super::forwards::Here;
use super::peers::Work;
use super::shard::{Minting, Origin, Shard, Turn};
use super::timers::Timer;
use super::{DiskSpace, LayoutFreshness, NodeEvent};
use crate::base::limits::{MAX_OBJECT_BYTES, MAX_SIBLINGS};
use crate::base::{Key, Mutation, NodeId, NodeMap, Nodes, Time, WallTime, broken};
use crate::causal::{Content, Dot, DotSet, Filled, Object, bytes_of_all};
use crate::replication::{
    Command, Condition, CopyKind, Eligibility, Failure, Message, NewContent, Operation, Options, Outcome, ReadTally,
    Refusal, Sloppiness, StoreReply, TallyRow, WriteResult, WriteTally,
};
use crate::ring::PartitionId;
use crate::store::{Body, HintBody, PreviousEntry};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// One write being coordinated. Lives on after its answer until every primary has it or a hint of it.
#[derive(Debug)]
pub(super) struct Write {
    /// Taken when the client is answered.
    pub(super) origin: Option<Origin>,
    pub(super) key: Key,
    partition: PartitionId,
    content: Option<NewContent>,
    seen: Option<DotSet>,
    condition: Condition,
    options: Options,
    deadline: Time,
    /// Other replicas' contexts of the key (PROTOCOL R13).
    contexts: ReadTally,
    /// How many of them a condition cannot do without.
    contexts_needed: usize,
    /// Replicas not asked for their context yet.
    unasked: Nodes,
    /// The layout version they are asked by.
    layout: u64,
    /// Replicas asked for their context that have not answered, and since when.
    awaited: NodeMap<Time>,
    gathering: Gathering,
    tally: WriteTally,
    /// The coordinator's own, as of when it began.
    seat: Seat,
    /// The layouts' revision under which it began.
    pub(super) revision: u64,
    minted: Option<Minted>,
    /// Primaries without the write, and who stands in for them.
    missing: NodeMap<StandIn>,
    /// Of these, who has refused it without knowing the layout.
    unaware: BTreeSet<NodeId>,
    /// Fallbacks not asked yet, last first.
    fallbacks: Nodes,
}

/// What the coordinator is to the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seat {
    /// Owner in a live version of the layout: the write goes into its own table.
    Replica,
    /// It stands in for owners that cannot be reached, and holds hints.
    Fallback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Gathering {
    Contexts,
    Done,
}

/// What was minted.
#[derive(Debug, Clone)]
struct Minted {
    dot: Dot,
    state: Filled,
    /// Until the client is answered.
    result: Option<WriteResult>,
    durable: Durability,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Durability {
    OnItsWay,
    Here,
}

/// Who holds a missing primary's share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StandIn {
    Nobody,
    Asked(NodeId),
    Holds,
}

impl Write {
    /// Will it supersede this version of its key, whatever the value? Without a token it supersedes all that its coordinator
    /// sees; a condition may ask for more than the dot.
    pub(super) fn supersedes(&self, version: Dot) -> bool {
        self.condition == Condition::Always && self.seen.as_ref().is_none_or(|seen| seen.contains(version))
    }

    /// For another node, with what is left of its time, unless its content has gone into a version. Late, a client that can be
    /// told that nothing was written would only be left in doubt.
    fn into_command(self, now: Time) -> Option<Command> {
        let timeout_ms = self.deadline.since(now).as_millis() as u64;
        let can_be_repeated = self.minted.as_ref().is_none_or(Minted::is_unwritten_delete);
        let in_time = timeout_ms >= self.options.timeout_ms / 2;
        let Write { key, content, seen, condition, options, .. } = self;
        let operation = Operation::Write { content, seen, condition };
        (can_be_repeated && in_time).then_some(Command { key, operation, options: Options { timeout_ms, ..options } })
    }
}

impl Minted {
    /// Of a write that has failed. A put always leaves its own dot live; repeated without its content it would delete.
    fn is_unwritten_delete(&self) -> bool {
        self.durable == Durability::OnItsWay && self.result.as_ref().is_some_and(|result| result.live.is_empty())
    }
}

impl Shard {
    pub(super) fn begin_write(&mut self, turn: &mut Turn<'_>, origin: Origin, command: Command, claim: Eligibility) {
        let partition = self.view.layout().partitioning.of(&command.key);
        let rows = match self.rows_of(partition, &command.options) {
            Ok(rows) => rows,
            Err(failure) => return turn.fail(origin, failure),
        };
        let ready = match claim {
            Eligibility::Complete => {
                // What is minted in the last epoch is never sealed: where that counts, others do it as long as they can.
                let seals = self.timings.actor_gc != ActorGcMode::Never;
                self.is_primary(partition) && self.replica(partition).counts() && !(seals && self.is_timeless())
            }
            Eligibility::Any => self.is_replica(partition),
        };
        let has_room = self.has_room_for(&command.operation);
        if ready && has_room && self.may_mint(partition) {
            return self.coordinate(turn, origin, command, rows);
        }
        match origin {
            Origin::Peer { .. } if !has_room => turn.fail(origin, Failure::DiskFull),
            Origin::Peer { .. } | Origin::Own => turn.fail(origin, Failure::NotReady),
            Origin::Client { .. } => self.forward(turn, origin, command, Here::Able),
        }
    }

    /// Deletes are taken from the reserve, puts are not.
    fn has_room_for(&self, operation: &Operation) -> bool {
        self.space == DiskSpace::Available || !matches!(operation, Operation::Write { content: Some(_), .. })
    }

    /// Coordinates here: as an owner, or as a fallback when no owner can be reached.
    pub(super) fn coordinate(&mut self, turn: &mut Turn<'_>, origin: Origin, command: Command, rows: Vec<TallyRow>) {
        let Command { key, operation: Operation::Write { content, seen, condition }, options } = command else {
            return;
        };
        let partition = self.view.layout().partitioning.of(&key);
        let id = self.number();
        let now = turn.now.time;
        let deadline = now + Duration::from_millis(options.timeout_ms);
        let replicas = self.replicas(partition);
        let others: Nodes = replicas.iter().copied().filter(|node| *node != self.me.node).collect();
        let mut fallbacks = self.askable(self.view.layout().fallbacks(partition), Work::Read, now);
        fallbacks.retain(|node| !replicas.contains(node) && self.may_stand_in(*node));
        fallbacks.reverse();
        // Contexts are read like everything else: by the version whose data is complete.
        let mut unasked = self.primaries_to_read(partition, now);
        unasked.reverse();
        let contexts_needed = self.contexts_needed(partition);
        let write = Write {
            origin: Some(origin),
            contexts: ReadTally::new(contexts_needed + self.contexts_beyond_majority(partition, options.r)),
            contexts_needed,
            tally: WriteTally::new(rows, options.sloppiness),
            seat: if replicas.contains(&self.me.node) { Seat::Replica } else { Seat::Fallback },
            revision: self.view.layouts.revision,
            layout: self.view.layout().version,
            missing: others.into_iter().map(|node| (node, StandIn::Nobody)).collect(),
            gathering: Gathering::Contexts,
            minted: None,
            key,
            partition,
            content,
            seen,
            condition,
            options,
            deadline,
            unasked,
            awaited: NodeMap::default(),
            unaware: BTreeSet::new(),
            fallbacks,
        };
        self.timers.set(deadline, Timer::WriteDeadline(id));
        self.explain(turn, id, origin, &options);
        let knows_enough = write.seen.is_some() && write.condition == Condition::Always;
        let needed = write.contexts.required();
        self.writes.insert(id, Box::new(write));
        if knows_enough || needed == 0 {
            return self.contexts_gathered(turn, id);
        }
        self.ask_contexts(turn, id, needed);
    }

    /// Reads, supersedes, mints, appends: one step on the pending state.
    pub(super) fn mint(&mut self, turn: &mut Turn<'_>, id: u64, object: Object, slot: PreviousEntry) {
        let Some(write) = self.writes.get(&id) else { return };
        let (partition, primary) = (write.partition, write.seat == Seat::Replica);
        if primary && !self.is_replica(partition) {
            return self.write_failed(turn, id, Failure::NotReady);
        }
        let complete = self.replicas.get(partition).is_none_or(|replica| replica.counts());
        let own = match (primary, self.replicas.get(partition)) {
            (true, Some(replica)) => replica.fill_pending(object),
            _ => Filled::default(),
        };
        if write.content.is_some() && self.space == DiskSpace::ReserveOnly {
            return self.write_failed(turn, id, Failure::DiskFull);
        }
        if !primary && !self.hints.has_room() {
            turn.notice(NodeEvent::HintRefused);
            return self.write_failed(turn, id, Failure::Overloaded);
        }
        if !self.may_mint(partition) {
            return self.write_failed(turn, id, Failure::NotReady);
        }
        let visible = own.clone().merge(write.contexts.merged());
        if !write.condition.holds(&visible, turn.now.wall) {
            return self.precondition_failed(turn, id, visible.live_hash());
        }
        let seen = write.seen.clone().unwrap_or_else(|| visible.context.clone());
        if self.is_of_later(&seen) {
            return self.write_failed(turn, id, Failure::NotReady);
        }
        if self.is_ahead(partition, &visible.context) || self.is_ahead(partition, &seen) {
            turn.notice(NodeEvent::CounterBehind);
            return self.write_failed(turn, id, Failure::NotReady);
        }
        if let Some(failure) = beyond_limits(write.content.as_ref(), &own, &seen) {
            return self.write_failed(turn, id, failure);
        }
        self.void_burnt(turn, partition);
        let written_at = self.hybrid_now(turn.now, own.versions.iter().map(|version| version.content.written_at));
        let actor = self.me.actor;
        let dot = self.replica(partition).mint(actor);
        let Some(write) = self.writes.get_mut(&id) else { return };
        let expires_at = write
            .content
            .as_ref()
            .and_then(|content| content.ttl_ms)
            .map(|ttl| WallTime(turn.now.wall.0.saturating_add(ttl)));
        let content = write.content.take().map(|new| Arc::new(content_of(new, written_at, expires_at)));
        // A filling replica may hold versions without what they had superseded: it sends its write alone.
        let alone = (!complete).then(|| Filled::default().update(&seen, dot, content.clone()));
        let live = if content.is_some() { DotSet::from(dot) } else { DotSet::EMPTY };
        let state = own.update(&seen, dot, content);
        let mut context = if broken(Mutation::PutTokenFull) { state.context.clone() } else { seen };
        context.insert(dot);
        let result = WriteResult {
            created: visible.versions.is_empty(),
            replicas: self.view.layout().primaries(partition).len(),
            context,
            live,
            acks: 0,
            hinted: 0,
            written_at,
            expires_at,
        };
        if state.versions.len() > 1 {
            turn.notice(NodeEvent::SiblingsCreated);
        }
        let sent = alone.unwrap_or_else(|| state.clone());
        write.minted = Some(Minted { dot, state: sent, result: Some(result), durable: Durability::OnItsWay });
        self.append_minted(turn, id, state, dot, slot);
    }

    /// Has anybody seen a dot of this actor that its counter has not reached? Then the store was set back
    /// unnoticed, and the next dot would be one that others know: nothing may be minted (PROTOCOL R9).
    fn is_ahead(&self, partition: PartitionId, seen: &DotSet) -> bool {
        let minted = self.replicas.get(partition).map_or(0, |replica| replica.minted());
        seen.of(self.me.actor).is_some_and(|own| own.highest() > minted)
    }

    /// Not while a new actor is on its way, nor before the clock is void where records are lost (PROTOCOL R8). Nor under an
    /// epoch that others may have sealed: they waited for this node only if it has acknowledged a version that lives. Nor into a
    /// backup whose time is not known, nor into a partition that may have gone to others while the disk was lost.
    fn may_mint(&self, partition: PartitionId) -> bool {
        let layouts = &self.view.layouts;
        let in_time =
            self.me.actor.epoch() >= layouts.newest().epoch || layouts.acknowledged >= layouts.oldest().version;
        self.minting == Minting::Allowed
            && in_time
            && (layouts.freshness == LayoutFreshness::Current || !self.is_replica(partition))
            && self.is_dated(partition)
            && self.replicas.get(partition).is_none_or(|replica| replica.takes_writes())
    }

    /// A partition's clock becomes void. Writes that have not minted relied on it as one of a quorum; of the others
    /// this node's own copy may have forgotten what they superseded.
    pub(super) fn void_writes(&mut self, turn: &mut Turn<'_>, partition: PartitionId) {
        let (me, actor) = (self.me.node, self.me.actor);
        let here = self.writes.iter_mut().filter(|(_, write)| write.partition == partition);
        let mut unminted = Vec::new();
        for (id, write) in here {
            write.tally.actor_rotated(me, actor);
            unminted.extend(write.minted.is_none().then_some(*id));
        }
        unminted.into_iter().for_each(|id| self.write_failed(turn, id, Failure::NotReady));
    }

    fn append_minted(&mut self, turn: &mut Turn<'_>, id: u64, state: Filled, dot: Dot, slot: PreviousEntry) {
        let Some(write) = self.writes.get(&id) else { return };
        let (partition, key) = (write.partition, write.key.clone());
        if write.seat == Seat::Replica {
            let body = self.replica(partition).object_body(&key, state, dot.into(), Some(dot.counter));
            return self.append(turn, partition, body, slot, After::Coordinated { write: id });
        }
        turn.notice(NodeEvent::FallbackCoordinated);
        let targets: Vec<NodeId> = write.missing.keys().copied().collect();
        let each: Vec<Vec<NodeId>> = if broken(Mutation::HintRecordEach) {
            targets.iter().map(|target| vec![*target]).collect()
        } else {
            vec![targets]
        };
        for (nth, targets) in each.into_iter().enumerate() {
            let (key, state, dots) = (key.clone(), state.clone(), DotSet::from(dot));
            let body = Body::Hint(HintBody { targets, key, state, dots, allocated: Some(dot.counter) });
            let after = if nth == 0 { After::Coordinated { write: id } } else { After::Nothing };
            self.append(turn, partition, body, PreviousEntry::default(), after);
        }
    }

    fn precondition_failed(&mut self, turn: &mut Turn<'_>, id: u64, live_hash: u64) {
        if let Some(origin) = self.end_write(id).and_then(|write| write.origin) {
            turn.answer(origin, Outcome::PreconditionFailed { live_hash });
        }
    }

    /// The coordinator's own record is durable: it counts, and may leave the node (invariant 1).
    pub(super) fn coordinated(&mut self, turn: &mut Turn<'_>, id: u64) {
        let (me, actor) = (self.me.node, self.me.actor);
        let Some(write) = self.writes.get_mut(&id) else { return };
        let copy = if write.seat == Seat::Replica { CopyKind::Primary } else { CopyKind::Hint };
        if copy == CopyKind::Hint {
            write.tally.add_fallback(me, write.missing.keys().copied());
        }
        // Whom this node has filled does not matter: nobody has acknowledged yet, and who fills from now on gets the write.
        write.tally.acknowledge(me, actor, copy, &[]);
        if let Some(minted) = &mut write.minted {
            minted.durable = Durability::Here;
        }
        self.accounts.stored(id, turn.now.time);
        if !broken(Mutation::SendBeforeDurable) {
            self.fan_out(turn, id);
        }
        self.settle_write(turn, id);
    }

    /// Sends the state to the other primaries, and asks fallbacks to stand in for those that are down.
    pub(super) fn fan_out(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get(&id) else { return };
        let Some(minted) = &write.minted else { return };
        let view = &self.view;
        let (up, down): (Nodes, Nodes) = write.missing.keys().copied().partition(|node| view.is_up(*node));
        let (dots, state, key) = (DotSet::from(minted.dot), minted.state.clone(), write.key.clone());
        let layout = self.view.layouts.newest().version;
        let message = Message::Replicate { request: id, key, state, dots, hint_for: Vec::new(), layout };
        if write.seat == Seat::Replica {
            up.iter().for_each(|node| self.peers.asked(*node, turn.now.time));
            turn.send(&up, message);
            for node in down {
                self.stand_in_for(turn, id, node);
            }
        } else {
            self.spread_hints(turn, id);
        }
        self.timers.set(turn.now.time + self.timings.hint_delay, Timer::WriteHint(id));
    }

    /// A fallback that coordinates holds hints for all primaries itself; others are asked until W nodes do.
    fn spread_hints(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        let Some(minted) = &write.minted else { return };
        let wanted = write.tally.required().saturating_sub(write.tally.acks().max(1));
        let rest = write.fallbacks.len().saturating_sub(wanted);
        let to: Nodes = write.fallbacks.drain(rest..).collect();
        let hint_for: Vec<NodeId> = write.missing.keys().copied().collect();
        to.iter().for_each(|fallback| write.tally.add_fallback(*fallback, hint_for.iter().copied()));
        let (dots, state, key) = (DotSet::from(minted.dot), minted.state.clone(), write.key.clone());
        let layout = self.view.layouts.newest().version;
        turn.send(&to, Message::Replicate { request: id, key, state, dots, hint_for, layout });
    }

    /// Asks the next fallback to hold a hint for a primary that does not have the write.
    pub(super) fn stand_in_for(&mut self, turn: &mut Turn<'_>, id: u64, primary: NodeId) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        let Some(minted) = write.minted.as_ref().filter(|minted| minted.durable == Durability::Here) else { return };
        if write.options.sloppiness == Sloppiness::Strict || write.missing.get(&primary) == Some(&StandIn::Holds) {
            return;
        }
        let Some(slot) = write.missing.get_mut(&primary) else { return };
        let (dots, state, key) = (DotSet::from(minted.dot), minted.state.clone(), write.key.clone());
        if let Some(fallback) = write.fallbacks.pop() {
            *slot = StandIn::Asked(fallback);
            write.tally.add_fallback(fallback, [primary]);
            let layout = self.view.layouts.newest().version;
            let message = Message::Replicate { request: id, key, state, dots, hint_for: vec![primary], layout };
            return turn.send(&[fallback], message);
        }
        // No other node is left: the coordinator keeps the hint. Its copy counts already, and once.
        *slot = StandIn::Holds;
        let partition = write.partition;
        if self.hints.has_room() {
            let body = Body::Hint(HintBody { targets: vec![primary], key, state, dots, allocated: None });
            self.append(turn, partition, body, PreviousEntry::default(), After::Nothing);
        }
    }

    /// Primaries had time to acknowledge: stand-ins for those that have not.
    pub(super) fn hint_unacknowledged(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get(&id) else { return };
        if write.options.sloppiness == Sloppiness::Strict {
            return;
        }
        let late: Vec<NodeId> =
            write.missing.iter().filter(|(_, stand_in)| **stand_in != StandIn::Holds).map(|(node, _)| *node).collect();
        if write.seat == Seat::Replica {
            for primary in late {
                self.stand_in_for(turn, id, primary);
            }
        } else if !write.tally.is_enough() {
            self.spread_hints(turn, id);
        }
        self.timers.set(turn.now.time + self.timings.hint_delay, Timer::WriteHint(id));
        self.settle_write(turn, id);
    }

    /// A replica or a stand-in reports on a write.
    pub(super) fn write_replicated(&mut self, turn: &mut Turn<'_>, from: NodeId, id: u64, reply: StoreReply) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        let primary = self.view.layouts.is_replica(write.partition, from);
        match reply {
            StoreReply::Durable { actor, rebuilt: refilled } => {
                let copy = if primary { CopyKind::Primary } else { CopyKind::Hint };
                write.tally.acknowledge(from, actor, copy, &rechecks::of_others(refilled, self.me.node));
                if primary {
                    write.missing.remove(&from);
                }
                for stand_in in write.missing.values_mut().filter(|stand_in| **stand_in == StandIn::Asked(from)) {
                    *stand_in = StandIn::Holds;
                }
            }
            StoreReply::Refused(Refusal::NotOwner) if primary => self.owner_is_unaware(turn, id, from),
            StoreReply::Refused(_) if primary => self.stand_in_for(turn, id, from),
            StoreReply::Refused(_) => {
                turn.notice(NodeEvent::HintRefused);
                let asked =
                    |(node, stand_in): (&NodeId, &StandIn)| (*stand_in == StandIn::Asked(from)).then_some(*node);
                let without: Vec<NodeId> = write.missing.iter().filter_map(asked).collect();
                for node in without {
                    self.stand_in_for(turn, id, node);
                }
            }
        }
        self.settle_write(turn, id);
        self.recheck_doubted(turn, id);
    }

    /// Answers when W copies are durable; forgets the write when nothing more can come of it.
    fn settle_write(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        let Some(minted) = write.minted.as_mut().filter(|minted| minted.durable == Durability::Here) else { return };
        if write.tally.is_enough()
            && let Some((origin, result)) = write.origin.take().zip(minted.result.take())
        {
            // All three of the same version: N may differ between those that live.
            let (acks, hinted, replicas) = (write.tally.acks(), write.tally.hinted(), write.tally.replicas());
            turn.answer(origin, Outcome::Written(WriteResult { acks, hinted, replicas, ..result }));
        }
        let cared_for = write.missing.values().all(|stand_in| *stand_in == StandIn::Holds);
        let fallback = write.seat == Seat::Fallback;
        if write.origin.is_none() && (cared_for || fallback) {
            self.end_write(id);
        }
    }

    /// Versions of the layout have ended: neither they nor those who own nothing any more are waited for.
    pub(super) fn forget_ended_versions(&mut self, turn: &mut Turn<'_>) {
        let layouts = Arc::clone(&self.view.layouts);
        for write in self.writes.values_mut() {
            write.tally.forget_before(layouts.oldest().version);
            write.missing.retain(|node| layouts.is_replica(write.partition, node));
        }
        let open: Vec<u64> = self.writes.keys().copied().collect();
        open.into_iter().for_each(|id| self.settle_write(turn, id));
    }

    /// Nothing more is to come of it.
    pub(super) fn end_write(&mut self, id: u64) -> Option<Box<Write>> {
        self.timers.cancel(Timer::WriteDeadline(id));
        self.timers.cancel(Timer::WriteContexts(id));
        self.timers.cancel(Timer::WriteHint(id));
        self.rechecks.retain(|_, recheck| recheck.write != id);
        self.writes.remove(&id)
    }

    /// Nothing was written. If only this node cannot do it, because a record cannot be read, its clock is void or its disk full,
    /// another one is asked, if there is one: nothing begins here anew, in the middle of whatever has made the write fail.
    pub(super) fn write_failed(&mut self, turn: &mut Turn<'_>, id: u64, failure: Failure) {
        let Some(mut write) = self.end_write(id) else { return };
        let Some(origin) = write.origin.take() else { return };
        let others = self.askable(self.view.layout().primaries(write.partition), Work::Forward, turn.now.time);
        let is_local = matches!(failure, Failure::NotReady | Failure::DiskFull);
        let elsewhere = is_local && matches!(origin, Origin::Client { .. }) && !others.is_empty();
        match elsewhere.then(|| write.into_command(turn.now.time)).flatten() {
            Some(command) => {
                self.accounts.forget(id);
                self.forward(turn, origin, command, Here::Unable);
            }
            None => turn.fail(origin, failure),
        }
    }

    /// The client's time is up. Whatever was minted may survive: the outcome is unknown.
    pub(super) fn write_overdue(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.end_write(id) else { return };
        let Some(origin) = write.origin else { return };
        let (required, acks) = (write.tally.required(), write.tally.acks());
        if write.minted.is_none() || broken(Mutation::TimeoutAsNotWritten) {
            let reachable = write.contexts.responses() + usize::from(write.seat == Seat::Replica);
            return turn.fail(origin, Failure::TooFewReplicas { required, reachable });
        }
        turn.fail(origin, Failure::OutcomeUnknown { required, acks, coordinator: None });
    }
}

/// Why a new version cannot stand beside those that its writer has not seen. A delete always can.
fn beyond_limits(content: Option<&NewContent>, own: &Filled, seen: &DotSet) -> Option<Failure> {
    let content = content?;
    let surviving = || own.versions.iter().filter(|version| !seen.contains(version.dot));
    if surviving().count() >= MAX_SIBLINGS {
        return Some(Failure::TooManySiblings { limit: MAX_SIBLINGS });
    }
    let too_large = content.bytes() + bytes_of_all(surviving()) > MAX_OBJECT_BYTES;
    too_large.then_some(Failure::SiblingsTooLarge { limit: MAX_OBJECT_BYTES })
}

fn content_of(new: NewContent, written_at: crate::base::HybridTime, expires_at: Option<WallTime>) -> Content {
    let NewContent { value, content_type, metadata, ttl_ms: _ } = new;
    Content { value, content_type, metadata, written_at, expires_at }
}
