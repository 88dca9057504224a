//! What a write has to know before it mints: the contexts of enough replicas (PROTOCOL R13).

use super::{Gathering, Seat};
use crate::base::{NodeId, Nodes};
use crate::causal::Object;
use crate::node::NodeEvent;
use crate::node::loads::UpdateStep;
use crate::node::peers::Work;
use crate::node::shard::{Shard, Turn};
use crate::node::timers::Timer;
use crate::replication::{Condition, Failure, Message, Quorum, ReadReply, Want};
use crate::ring::PartitionId;
use crate::store::PreviousEntry;
use std::time::Duration;

impl Shard {
    /// How many other replicas' contexts make a majority with one's own.
    pub(super) fn contexts_needed(&mut self, partition: PartitionId) -> usize {
        let primaries = self.view.layout().primaries(partition).len();
        let own = usize::from(self.is_primary(partition) && self.replica(partition).counts());
        (primaries / 2 + 1).saturating_sub(own)
    }

    /// How many more `r` asks for.
    pub(super) fn contexts_beyond_majority(&self, partition: PartitionId, r: Quorum) -> usize {
        let primaries = self.view.layout().primaries(partition).len();
        r.of(primaries).unwrap_or(primaries).saturating_sub(primaries / 2 + 1)
    }

    pub(super) fn ask_contexts(&mut self, turn: &mut Turn<'_>, id: u64, count: usize) {
        let Some(write) = self.writes.get_mut(&id) else { return };
        let rest = write.unasked.len().saturating_sub(count);
        let asked: Nodes = write.unasked.drain(rest..).collect();
        if asked.is_empty() && write.awaited.is_empty() {
            return self.contexts_gathered(turn, id);
        }
        if asked.is_empty() {
            return;
        }
        asked.iter().for_each(|node| write.awaited.insert(*node, turn.now.time));
        let (key, layout) = (write.key.clone(), write.layout);
        let message = Message::Read { request: id, key, known: None, want: Want::Outline, layout };
        let timeout_ms = write.options.timeout_ms;
        let half_time = write.deadline - Duration::from_millis(timeout_ms / 2);
        let hedge = self.hedge_after(asked.first().copied(), Want::Outline, timeout_ms);
        asked.iter().for_each(|node| self.peers.asked_for(*node, Work::Read, id, turn.now.time));
        turn.send(&asked, message);
        self.timers.set((turn.now.time + hedge).min(half_time), Timer::WriteContexts(id));
    }

    /// When to ask one more: the peer's usual answer, at least the floor, at most a tenth of the time-out.
    pub(in crate::node) fn hedge_after(&self, peer: Option<NodeId>, want: Want, timeout_ms: u64) -> Duration {
        let longest = Duration::from_millis(timeout_ms / 10).max(self.timings.min_hedge_delay);
        let usual = peer.and_then(|node| self.peers.hedge_delay(node, want)).unwrap_or(longest);
        usual.clamp(self.timings.min_hedge_delay, longest)
    }

    /// A replica's context of the key arrived.
    pub(in crate::node) fn context_answered(&mut self, turn: &mut Turn<'_>, from: NodeId, id: u64, reply: ReadReply) {
        let Some(write) = self.writes.get_mut(&id).filter(|write| write.gathering == Gathering::Contexts) else {
            return;
        };
        let Some(asked_at) = write.awaited.remove(&from) else { return };
        self.peers.in_time(from, Want::Outline, asked_at, turn.now.time);
        let counted = write.contexts.add_response(from, reply);
        if write.contexts.is_enough() {
            return self.contexts_gathered(turn, id);
        }
        // With nobody left to wait for, fewer than `r` must do at once: a replica that is down would cost half the time-out.
        if !counted || write.awaited.is_empty() {
            self.ask_contexts(turn, id, 1);
        }
    }

    /// The asked take long: ask another; when none is left and half the time is gone, go on.
    pub(in crate::node) fn contexts_overdue(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get(&id).filter(|write| write.gathering == Gathering::Contexts) else {
            return;
        };
        let half = Duration::from_millis(write.options.timeout_ms / 2);
        if turn.now.time + half >= write.deadline {
            return self.contexts_gathered(turn, id);
        }
        if !write.unasked.is_empty() {
            turn.notice(NodeEvent::ReadHedged);
            self.ask_contexts(turn, id, 1);
        } else {
            self.timers.set(write.deadline - half, Timer::WriteContexts(id));
        }
    }

    /// With too few replicas in reach a plain write goes on with what it sees; a condition needs a majority.
    pub(super) fn contexts_gathered(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get_mut(&id).filter(|write| write.gathering == Gathering::Contexts) else {
            return;
        };
        write.gathering = Gathering::Done;
        let missing = write.contexts_needed.saturating_sub(write.contexts.responses());
        if write.condition != Condition::Always && missing > 0 {
            // Its own context is one of them.
            let required = self.view.layout().primaries(write.partition).len() / 2 + 1;
            let reachable = required.saturating_sub(missing);
            return self.write_failed(turn, id, Failure::TooFewReplicas { required, reachable });
        }
        let (partition, key) = (write.partition, write.key.clone());
        if write.seat == Seat::Replica {
            self.update(turn, partition, &key, UpdateStep::Coordinate { write: id });
        } else {
            // What the hints have seen is one more answer. It is not the object's own state: the values stay
            // on disk, and a context that covered their versions without holding them would erase them.
            write.contexts.add_response(self.me.node, ReadReply::Outline(self.hints.outline_of(&key)));
            self.mint(turn, id, Object::default(), PreviousEntry::default());
        }
    }
}
