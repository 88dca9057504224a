//! Copies whose node is said to have another disk (PROTOCOL R5). Actors have no order: the copy may be on a lost disk, or whoever
//! says so may know of an earlier one only. So the node is sent the write again, under a number that no earlier answer can have.
//! Whichever disk answers that is none of the earlier ones, and has the write (docs/model/acknowledgements.py).

use crate::base::NodeId;
use crate::causal::{Actor, DotSet};
use crate::node::shard::{Shard, Turn};
use crate::replication::{Message, StoreReply, UnconfirmedCopy};

/// A write that was sent once more to a node that has acknowledged it.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::node) struct Recheck {
    pub(super) write: u64,
    doubted: UnconfirmedCopy,
}

impl Shard {
    /// Asks once for each doubt, as long as a client waits.
    pub(super) fn recheck_doubted(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(write) = self.writes.get(&id).filter(|write| write.origin.is_some()) else { return };
        let others = write.tally.unconfirmed().filter(|doubted| doubted.node != self.me.node);
        let rechecks: Vec<Recheck> = others.map(|doubted| Recheck { write: id, doubted }).collect();
        for recheck in rechecks {
            if !self.rechecks.values().any(|sent| *sent == recheck) {
                self.send_recheck(turn, recheck);
            }
        }
    }

    fn send_recheck(&mut self, turn: &mut Turn<'_>, recheck: Recheck) {
        let request = self.number();
        let Some(write) = self.writes.get(&recheck.write) else { return };
        let Some(minted) = &write.minted else { return };
        let (dots, state, key) = (DotSet::from(minted.dot), minted.state.clone(), write.key.clone());
        let (hint_for, layout) = (recheck.doubted.hint_for.clone(), self.view.layouts.newest().version);
        turn.send(&[recheck.doubted.node], Message::Replicate { request, key, state, dots, hint_for, layout });
        self.rechecks.insert(request, recheck);
    }

    /// The node has answered again. If it refuses, its copy goes on not counting.
    pub(in crate::node) fn rechecked(&mut self, turn: &mut Turn<'_>, from: NodeId, request: u64, reply: StoreReply) {
        let StoreReply::Durable { actor, rebuilt: refilled } = reply else { return };
        let Some(recheck) = self.rechecks.get(&request).filter(|recheck| recheck.doubted.node == from) else { return };
        let id = recheck.write;
        let Some(write) = self.writes.get_mut(&id) else { return };
        write.tally.reconfirm(&recheck.doubted, actor, &of_others(refilled, self.me.node));
        self.settle_write(turn, id);
        self.recheck_doubted(turn, id);
    }
}

/// What a peer says of others. Of its own disk this node knows best: see [`Shard::void_writes`].
pub(super) fn of_others(mut refilled: Vec<(NodeId, Actor)>, me: NodeId) -> Vec<(NodeId, Actor)> {
    refilled.retain(|(node, _)| *node != me);
    refilled
}
