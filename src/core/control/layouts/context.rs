//! The context that the layout components share while handling one input.

use super::durable::{Deferred, DurableState};
use super::effect::{LayoutEffect, LayoutEvent};
use super::input::LayoutTimings;
use super::state::{LayoutFreshness, LayoutState};
use crate::replication::LayoutMessage;
use dunlin_model::base::{NodeId, Random, Time, WallTime};

/// Time, randomness, persisted state and the effect buffer for one input.
pub(super) struct Context<'a> {
    pub(super) me: NodeId,
    pub(super) now: Time,
    pub(super) wall: WallTime,
    pub(super) timings: &'a LayoutTimings,
    pub(super) random: &'a mut Random,
    pub(super) durable: &'a mut DurableState,
    pub(super) effects: &'a mut Vec<LayoutEffect>,
}

impl Context<'_> {
    /// Returns the working state, which may not be durable yet.
    pub(super) fn state(&self) -> &LayoutState {
        self.durable.current()
    }

    pub(super) fn state_mut(&mut self) -> &mut LayoutState {
        self.durable.current_mut()
    }

    pub(super) fn send(&mut self, to: Vec<NodeId>, message: LayoutMessage) {
        if !to.is_empty() {
            self.effects.push(LayoutEffect::Send { to, message });
        }
    }

    pub(super) fn send_when_durable(&mut self, to: NodeId, message: LayoutMessage) {
        self.durable.defer(Deferred::Effect(LayoutEffect::Send { to: vec![to], message }));
    }

    /// Sends the local digest. The peer responds with an update if its own digest differs.
    pub(super) fn send_digest(&mut self, to: NodeId) {
        self.send(vec![to], LayoutMessage::Digest(self.durable.digest()));
    }

    /// Sends the durable state, including the layouts newer than `peer_newest`.
    pub(super) fn send_update(&mut self, to: NodeId, peer_newest: u64) {
        self.send(vec![to], LayoutMessage::Update(self.durable.update(peer_newest)));
    }

    pub(super) fn event(&mut self, event: LayoutEvent) {
        self.effects.push(LayoutEffect::Event(event));
    }

    /// Returns whether `node` votes on the next version. The voters are the nodes of the newest layout.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.state().newest().node(node).is_some()
    }

    pub(super) fn other_voters(&self) -> Vec<NodeId> {
        self.state().newest().nodes.iter().map(|node| node.id).filter(|id| *id != self.me).collect()
    }

    /// Returns whether this node is a voter that has lost its acceptor state and has not recovered it yet.
    pub(super) fn has_lost_votes(&self) -> bool {
        self.state().is_recovering() && self.is_voter(self.me)
    }

    /// Returns whether this node has lost its votes and needs only the other voters' responses to recover them.
    pub(super) fn can_recover_votes(&self) -> bool {
        self.has_lost_votes() && self.is_up_to_date()
    }

    /// Returns whether this node has the cluster's current layouts and has acknowledged reading from one of them.
    pub(super) fn is_up_to_date(&self) -> bool {
        let state = self.state();
        state.freshness() == LayoutFreshness::Current && state.trackers.of(self.me).sync_acknowledged >= state.oldest()
    }
}
