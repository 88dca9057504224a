//! The replica's side: what it answers to coordinators.

use super::appends::{After, Apply};
use super::loads::{Look, UpdateStep};
use super::shard::{Shard, Turn};
use super::{DiskSpace, NodeEvent};
use crate::base::{Key, Mutation, NodeId, broken};
use crate::causal::{DotSet, Filled};
use crate::replication::{KnownState, Message, ReadReply, Refusal, StoreReply, Want};
use crate::ring::PartitionId;
use crate::store::{Body, HintBody, PreviousEntry};

/// A state that another node sent.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) from: NodeId,
    pub(super) request: u64,
    pub(super) key: Key,
    pub(super) state: Filled,
    pub(super) dots: DotSet,
    pub(super) layout: u64,
}

/// What another node asks about a key.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) from: NodeId,
    pub(super) request: u64,
    pub(super) key: Key,
    pub(super) known: Option<KnownState>,
    pub(super) want: Want,
    pub(super) layout: u64,
}

impl Shard {
    pub(super) fn serve_read(&mut self, turn: &mut Turn<'_>, question: Question) {
        let Question { from, request, key, known, want, layout } = question;
        let (key, partition) = (&key, self.view.layout().partitioning.of(&key));
        // Nobody reads by a version before all have it: this node has forgotten it, and may be an owner there.
        let is_forgotten = layout > self.view.layouts.newest().version;
        if is_forgotten || self.is_history(from, layout) || self.view.layouts.is_stale_non_member(from, layout) {
            return turn.send(&[from], Message::ReadResponse { request, reply: ReadReply::NotReady });
        }
        let look = Look::Serve { to: from, request, known, want };
        if !self.is_replica(partition) {
            return self.look_hints(turn, partition, key, look);
        }
        if !self.replica(partition).counts() {
            return turn.send(&[from], Message::ReadResponse { request, reply: ReadReply::NotReady });
        }
        self.look(turn, partition, key, look);
    }

    pub(super) fn answer_read(
        &mut self,
        turn: &mut Turn<'_>,
        to: NodeId,
        request: u64,
        known: Option<KnownState>,
        want: Want,
        state: Option<Filled>,
    ) {
        let reply = match state {
            Some(state) => reply_to(known, want, state),
            None => ReadReply::Failed,
        };
        turn.send(&[to], Message::ReadResponse { request, reply });
    }

    /// A state to merge, or to hold for primaries that cannot be reached.
    pub(super) fn serve_replicate(&mut self, turn: &mut Turn<'_>, incoming: Incoming, hint_for: Vec<NodeId>) {
        let Incoming { from, request, key, state, dots, layout } = incoming;
        let partition = self.view.layout().partitioning.of(&key);
        if self.is_history(from, layout) {
            return self.reply_refused(turn, from, request, Refusal::NotOwner);
        }
        if self.space == DiskSpace::ReserveOnly && request != 0 && is_put(&state, &dots) {
            return self.reply_refused(turn, from, request, Refusal::DiskFull);
        }
        if request != 0 && self.is_sealed(partition, &dots) && self.is_fenced(from) {
            return self.reply_refused(turn, from, request, Refusal::Collected);
        }
        let after = After::Replied { to: from, request, actor: self.me.actor };
        if self.is_replica(partition) {
            if !hint_for.is_empty() && !self.stays_owner(partition, layout) {
                return self.reply_refused(turn, from, request, Refusal::NotOwner);
            }
            let apply = Apply { key: key.clone(), state, dots, after };
            return self.update(turn, partition, &key, UpdateStep::Apply(apply));
        }
        if hint_for.is_empty() || !self.may_stand_in(self.me.node) {
            return self.reply_refused(turn, from, request, Refusal::NotOwner);
        }
        if !self.hints.has_room() {
            turn.notice(NodeEvent::HintRefused);
            return self.reply_refused(turn, from, request, Refusal::HintsFull);
        }
        let body = Body::Hint(HintBody { targets: hint_for, key, state, dots, allocated: None });
        self.append(turn, partition, body, PreviousEntry::default(), after);
    }

    /// Somebody who goes by `layout` takes this owner for a fallback: is it the other who is behind? If not, the partition is about
    /// to be given up here, and a copy in it would go with it (PROTOCOL R5).
    fn stays_owner(&self, partition: PartitionId, layout: u64) -> bool {
        let newest = self.view.layouts.newest();
        layout <= newest.version && newest.is_primary(partition, self.me.node)
    }

    /// Do these dots lie below the floor here? No write waits for that any more, so they come from somebody who was away:
    /// said to be durable, they would count as a copy.
    fn is_sealed(&self, partition: PartitionId, dots: &DotSet) -> bool {
        let floor = self.replicas.get(partition).map_or(0, |replica| replica.table.clock.gc_watermark());
        floor > 0 && !dots.is_empty() && dots.is_subset(&DotSet::from_gc_watermark(floor))
    }

    /// Does the peer go by what no longer counts: a version that has ended, or its own life after it was declared dead?
    /// Its quorums need not meet those of now (PROTOCOL R6).
    pub(super) fn is_history(&self, peer: NodeId, layout: u64) -> bool {
        let has_ended = layout < self.view.layouts.oldest().version;
        (has_ended && self.is_fenced(peer)) || self.view.layouts.declared_dead(peer)
    }

    /// Is the peer kept from bringing what is sealed? Everyone is, for anybody may carry it (PROTOCOL R10).
    fn is_fenced(&self, peer: NodeId) -> bool {
        let only_the_dead = broken(Mutation::SealFencesOne);
        !broken(Mutation::SealNoFence) && (!only_the_dead || self.view.layouts.declared_dead(peer))
    }

    /// A peer reports on a state it was sent: a write's, or a hint's.
    pub(super) fn replicated(&mut self, turn: &mut Turn<'_>, from: NodeId, request: u64, reply: StoreReply) {
        if self.writes.contains_key(&request) {
            self.write_replicated(turn, from, request, reply);
        } else if self.rechecks.contains_key(&request) {
            self.rechecked(turn, from, request, reply);
        } else {
            if matches!(reply, StoreReply::Durable { .. }) {
                self.handed_on(from, request);
            }
            self.hint_answered(turn, from, request, &reply);
        }
    }
}

/// Does the state bring a value? Then somebody waits for its acknowledgement and can turn to another node; repair,
/// for which nobody waits, goes on from the reserve.
fn is_put(state: &Filled, dots: &DotSet) -> bool {
    state.versions.iter().any(|version| dots.contains(version.dot))
}

/// The shortest true answer (PROTOCOL R15).
fn reply_to(known: Option<KnownState>, want: Want, state: Filled) -> ReadReply {
    if let Some(known) = known.filter(|known| known.live_hash == state.live_hash()) {
        return if known.context_hash == state.context.hash64() {
            ReadReply::Same
        } else {
            ReadReply::SameVersions { context: state.context }
        };
    }
    match want {
        Want::Values => ReadReply::State(state),
        Want::Outline => ReadReply::Outline(state.outline()),
    }
}
