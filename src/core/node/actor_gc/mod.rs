//! How the dots of dead actors leave the clocks (PROTOCOL R10; docs/sealing.md).
//!
//! ```text
//! a version that seals, alone -> closed: nothing from before is under way or held -> everyone has closed
//!   -> two looks in a row at all owners: the same old dots as here -> Join{seal dots}
//! an owner that sees a floor above its own, both complete -> Join{seal dots}
//! ```
//!
//! A wrong seal drops whatever some owner had not seen, silently and for ever. So everything here asks for all, and what is
//! in doubt waits for the next version that seals.

use super::ActorGcMode;
use super::Effect;
use super::NodeEvent;
use super::appends::After;
use super::loads::Look;
use super::replica::Replica;
use super::shard::{Shard, Turn};
use crate::base::{Key, Mutation, NodeId, broken};
use crate::causal::{Actor, DotSet, Filled};
use crate::replication::{ClockEntry, ClockNeed, ClockReport, Message};
use crate::ring::{Layout, PartitionId};
use crate::store::{Body, PreviousEntry, Sequence};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Partitions looked at in one round: their clocks are what there was no room for.
const MAX_LOOKED_AT: usize = 64;

/// Keys with an old leftover that are handed on to one peer at once.
const MAX_HANDED_ON: usize = 64;

/// Entries in a clock beyond one for each node, from which on it is worth sealing them: a token of so many is a third full.
pub(super) const MAX_DEAD_ENTRIES: usize = 16;

/// What a session has brought of its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Brought {
    /// The whole listing, and what it did not name is gone here, too.
    Everything,
    /// What the clock lacked.
    Dots,
}

/// How far a shard is with the version that seals.
#[derive(Debug, Default)]
pub(super) struct Seals {
    closing: Option<Closing>,
    /// The last version closed here.
    closed: u64,
    /// The looks of this round, by their numbers.
    looks: BTreeSet<u64>,
    /// Owners that showed the same old dots as this one has, in this round and in the one before.
    level: BTreeMap<PartitionId, Level>,
    level_before: BTreeMap<PartitionId, Level>,
    /// Keys whose leftovers the other owners must have first.
    handovers: BTreeMap<(PartitionId, Key), Handover>,
    /// The same, by the numbers under which they were sent in this round.
    handing: BTreeMap<u64, (PartitionId, Key)>,
}

/// A key that has seen dots of older epochs which the clock has not.
#[derive(Debug, Default)]
struct Handover {
    /// These.
    dots: DotSet,
    /// Owners that are not known to have it.
    missing: BTreeSet<NodeId>,
}

/// Each with its actor, its process and how often its clock had become void.
type Level = BTreeMap<NodeId, (Actor, u64, u32)>;

/// What was under way when the shard came to live by the version alone.
#[derive(Debug)]
struct Closing {
    version: u64,
    /// Whatever has a lower number was.
    number: u64,
    /// The last hint held, once the records of before have reached the disk: one of them may be a hint.
    hint: Option<Sequence>,
    /// Keys with steps that waited for a read.
    keys: BTreeSet<Key>,
}

impl Shard {
    /// To be called now and then.
    pub(super) fn tend_seals(&mut self, turn: &mut Turn<'_>) {
        self.close(turn);
        self.seal_what_is_level(turn);
        self.look_around(turn);
    }

    /// Is the actor that a node has now the one that it had when the version was proposed, or what that one became by it?
    /// Then it has forgotten nothing since.
    fn is_unbroken(sealing: &Layout, node: NodeId, actor: Actor) -> bool {
        let before = sealing.actor_before(node).map(Actor);
        before.is_some_and(|before| {
            let kept = before == actor && actor.epoch() >= sealing.epoch;
            kept || before.successor(sealing.epoch) == actor
        })
    }

    /// Says that nothing is left of what was under way or held when the version that seals began to be the only one:
    /// whatever is under way later was begun by nodes that mint no old dots any more.
    fn close(&mut self, turn: &mut Turn<'_>) {
        let layouts = Arc::clone(&self.view.layouts);
        let allowed = self.timings.actor_gc != ActorGcMode::Never;
        let sealing = layouts.gc_layout().filter(|_| allowed && self.has_drained());
        let Some(sealing) = sealing.filter(|sealing| Self::is_unbroken(sealing, self.me.node, self.me.actor)) else {
            self.seals.closing = None;
            return;
        };
        let version = sealing.version;
        if self.seals.closed == version {
            return;
        }
        if self.seals.closing.as_ref().is_none_or(|closing| closing.version != version) {
            let (number, keys) = (self.number(), self.updating.keys().cloned().collect());
            self.seals.closing = Some(Closing { version, number, hint: None, keys });
        }
        if self.is_through() {
            (self.seals.closed, self.seals.closing) = (version, None);
            turn.effects.push(Effect::Closed { shard: self.me.shard, version });
        }
    }

    fn is_through(&mut self) -> bool {
        let Some(closing) = &mut self.seals.closing else { return false };
        // A key is in there while its object is read; after that all steps of before have run.
        closing.keys.retain(|key| self.updating.contains_key(key));
        let (write, read, load) = (self.writes.keys().next(), self.reads.keys().next(), self.loads.keys().next());
        let open =
            [write.copied(), read.copied(), load.copied(), self.appends.oldest(), self.exchange.oldest_session()];
        let oldest = open.into_iter().flatten().min();
        if closing.hint.is_none() && self.appends.oldest().is_none_or(|append| append > closing.number) {
            closing.hint = Some(self.hints.newest().unwrap_or_default());
        }
        let holds = |last: Sequence| self.hints.oldest().is_some_and(|hint| hint <= last);
        let hints = closing.hint.is_none_or(holds);
        closing.keys.is_empty()
            && oldest.is_none_or(|oldest| oldest > closing.number)
            && (!hints || broken(Mutation::SealIgnoresHints))
    }

    /// Two rounds in which all owners were level, each with nothing forgotten in between: at some instant they were all at
    /// once, and nothing can have been added since.
    fn seal_what_is_level(&mut self, turn: &mut Turn<'_>) {
        let (level, before) = (std::mem::take(&mut self.seals.level), std::mem::take(&mut self.seals.level_before));
        self.seals.looks.clear();
        self.seals.handing.clear();
        let Some(epoch) = self.epoch_to_seal() else { return };
        for (partition, level) in level {
            let owners = self.replicas(partition).len();
            let needed = if broken(Mutation::SealByMajority) { owners / 2 } else { owners - 1 };
            if level.len() < needed || !self.is_replica(partition) {
                continue;
            }
            if before.get(&partition) == Some(&level) {
                self.raise_floor(turn, partition, epoch);
            }
            self.seals.level_before.insert(partition, level);
        }
    }

    /// The epoch below which everything can be sealed now.
    fn epoch_to_seal(&self) -> Option<u64> {
        let layouts = &self.view.layouts;
        let sealable = if broken(Mutation::SealUnclosed) { layouts.gc_layout() } else { layouts.closed_gc_layout() };
        let unbroken = |sealing: &&Arc<Layout>| Self::is_unbroken(sealing, self.me.node, self.me.actor);
        sealable.filter(unbroken).map(|sealing| sealing.epoch)
    }

    /// Asks the other owners of partitions that are not sealed yet for their clocks: those that were level first.
    fn look_around(&mut self, turn: &mut Turn<'_>) {
        let Some(epoch) = self.epoch_to_seal() else { return };
        let mut open = self.own_partitions();
        open.retain(|partition| {
            let replica = self.replica(*partition);
            replica.is_whole() && replica.pending_clock().gc_watermark() < epoch
        });
        self.random.shuffle(&mut open);
        open.sort_by_key(|partition| !self.seals.level_before.contains_key(partition));
        open.truncate(MAX_LOOKED_AT);
        let mut asks: BTreeMap<NodeId, Vec<ClockEntry>> = BTreeMap::new();
        for partition in open {
            // A single owner is level with all others.
            self.seals.level.entry(partition).or_default();
            let clock_hash = self.replica(partition).shown_clock().hash64();
            let entry = ClockEntry { partition, clock_hash, data_hash: None, need: ClockNeed::Always };
            let others = self.replicas(partition).into_iter().filter(|node| *node != self.me.node);
            others.for_each(|node| asks.entry(node).or_default().push(entry));
        }
        for (peer, clocks) in asks {
            let session = self.number();
            self.seals.looks.insert(session);
            turn.send(&[peer], Message::ClockQuery { session, clocks });
        }
    }

    /// Was this asked by a look?
    pub(super) fn is_look(&self, session: u64) -> bool {
        self.seals.looks.contains(&session)
    }

    /// An owner shows its clocks.
    pub(super) fn looked_at(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        source: (Actor, u64),
        clocks: &[ClockReport],
    ) {
        let Some(epoch) = self.epoch_to_seal() else { return };
        let newest = Arc::clone(self.view.layouts.newest());
        for report in clocks {
            let partition = report.partition;
            self.take_floor(turn, report);
            let replica = self.replica(partition);
            let own = replica.table.clock.older_than(epoch);
            let settled = replica.pending_clock().older_than(epoch) == own;
            let same = report.clock.older_than(epoch) == own
                && report.clock.gc_watermark() == replica.table.clock.gc_watermark();
            let level = settled && same && report.complete;
            let unbroken = Self::is_unbroken(&newest, from, source.0);
            if (level || broken(Mutation::SealUnlevel)) && unbroken {
                let seen = (source.0, source.1, report.resets);
                self.seals.level.entry(partition).or_default().insert(from, seen);
            }
        }
    }

    /// Have all other owners what keys here have seen of older epochs and the clock has not? Such a dot may be all that tells of
    /// a delete, and the floor dissolves it. Those that have not are sent the keys, and asked again in the next round.
    fn leftovers_are_known(&mut self, turn: &mut Turn<'_>, partition: PartitionId, epoch: u64) -> bool {
        let there = |node: &NodeId| *node != self.me.node && !self.view.layouts.declared_dead(*node);
        let others: BTreeSet<NodeId> = self.replicas(partition).into_iter().filter(there).collect();
        if broken(Mutation::SealIgnoresLeftovers) {
            return true;
        }
        let table = &self.replica(partition).table;
        let old = table.residuals.iter().filter_map(|(key, leftover)| {
            let dots = leftover.dots.older_than(epoch).difference(&table.clock);
            (!dots.is_empty()).then(|| (key.clone(), dots))
        });
        let old: Vec<(Key, DotSet)> = old.collect();
        let mut unknown = Vec::new();
        for (key, dots) in old {
            let handover = self.seals.handovers.entry((partition, key.clone())).or_default();
            if handover.dots != dots {
                *handover = Handover { dots, missing: others.clone() };
            }
            handover.missing.retain(|node| others.contains(node));
            unknown.extend((!handover.missing.is_empty()).then_some(key));
        }
        unknown.iter().take(MAX_HANDED_ON).for_each(|key| self.look(turn, partition, key, Look::HandOn));
        unknown.is_empty()
    }

    /// A key to be handed on was read.
    pub(super) fn hand_on(&mut self, turn: &mut Turn<'_>, partition: PartitionId, key: Key, state: Filled) {
        let request = self.number();
        let subject = (partition, key.clone());
        let Some(handover) = self.seals.handovers.get(&subject) else { return };
        let to: Vec<NodeId> = handover.missing.iter().copied().collect();
        self.seals.handing.insert(request, subject);
        let (dots, layout) = (DotSet::EMPTY, self.view.layouts.newest().version);
        turn.send(&to, Message::Replicate { request, key, state, dots, hint_for: Vec::new(), layout });
    }

    /// Another owner has a key that was handed on, durably.
    pub(super) fn handed_on(&mut self, from: NodeId, request: u64) {
        let subject = self.seals.handing.get(&request);
        if let Some(handover) = subject.and_then(|subject| self.seals.handovers.get_mut(subject)) {
            handover.missing.remove(&from);
        }
    }

    /// A complete owner has sealed epochs that this one has not. When the first of them did, all were level; who has become
    /// complete since has all that they had. So this one has it, too.
    pub(super) fn take_floor(&mut self, turn: &mut Turn<'_>, report: &ClockReport) {
        // By an older version somebody may still bring old dots here.
        let floor = report.clock.gc_watermark();
        if report.complete && floor <= self.view.layouts.oldest().epoch {
            self.raise_floor(turn, report.partition, floor);
        }
    }

    /// What of a source's clock may be joined at the end of a session. A floor says that everything below it is here: so only
    /// what was listed from end to end brings it, and only to a replica that fills. A complete one may have leftovers that
    /// the others have to know first: it raises its floor by itself.
    pub(super) fn joinable(&mut self, partition: PartitionId, clock: DotSet, brought: Brought) -> DotSet {
        let replica = self.replica(partition);
        let (own, fills) = (replica.pending_clock().gc_watermark(), !replica.table.complete);
        let most = match brought {
            Brought::Everything if fills || broken(Mutation::SealByListing) => self.view.layouts.oldest().epoch,
            Brought::Everything | Brought::Dots => 0,
        };
        clock.cap_gc_watermark(most.max(own))
    }

    fn raise_floor(&mut self, turn: &mut Turn<'_>, partition: PartitionId, epoch: u64) {
        if !self.is_replica(partition) {
            return;
        }
        let replica = self.replica(partition);
        let whole = replica.is_whole() || broken(Mutation::SealCoversFilling);
        if whole && epoch > replica.pending_clock().gc_watermark() && self.leftovers_are_known(turn, partition, epoch) {
            let dots = DotSet::from_gc_watermark(epoch).difference(self.replica(partition).pending_clock());
            self.seals.handovers.retain(|(of, _), _| *of != partition);
            turn.notice(NodeEvent::ActorsCollected);
            self.append(turn, partition, Body::Join { dots }, PreviousEntry::default(), After::Nothing);
        }
    }

    /// Tells of clocks with so many entries that some must be of the dead. Only those count that the next seal would take.
    pub(super) fn report_crowding(&mut self, turn: &mut Turn<'_>) {
        let (living, epoch) = (self.view.layouts.members().len(), self.view.layouts.newest().epoch);
        let sealable =
            |replica: &Replica| replica.table.clock.iter().filter(|(actor, _)| actor.epoch() <= epoch).count();
        let entries = self.replicas.iter().map(|(_, replica)| sealable(replica)).max();
        if entries.is_some_and(|entries| entries >= living + MAX_DEAD_ENTRIES) {
            turn.effects.push(Effect::ActorGcNeeded { shard: self.me.shard });
        }
    }
}
