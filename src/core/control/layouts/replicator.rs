//! The layout state machine, which routes inputs to its components.

use super::context::Context;
use super::durable::{Deferred, DurableState};
use super::effect::LayoutEffect;
use super::freshness::Confirmation;
use super::gossip::Gossip;
use super::input::{LayoutInput, LayoutTimings};
use super::live::LiveLayouts;
use super::proposer::Proposer;
use super::state::LayoutState;
use super::transition::Transition;
use super::voter;
use crate::replication::{LayoutMessage, LayoutTracker};
use dunlin_model::base::{NodeId, Now, Random, Time};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Replicates the cluster's layouts on one node. Deterministic: the same inputs at the same times produce the same
/// effects.
#[derive(Debug)]
pub struct LayoutReplicator {
    me: NodeId,
    timings: LayoutTimings,
    random: Random,
    durable: DurableState,
    components: Components,
}

/// Kept apart from the other fields so that both can be borrowed at once.
#[derive(Debug)]
struct Components {
    proposer: Proposer,
    gossip: Gossip,
    transition: Transition,
}

impl LayoutReplicator {
    /// Creates the replicator for node `me` from its durable state.
    ///
    /// The shards start with [`Self::live`], which is revision 1. The driver must report it as
    /// [`LayoutInput::Drained`] like any later revision.
    pub fn new(me: NodeId, timings: LayoutTimings, state: LayoutState, random: Random) -> Self {
        let gossip = Gossip::new(me, &state);
        let transition = Transition::new(me, &state);
        let components = Components { proposer: Proposer::new(), gossip, transition };
        Self { me, timings, random, durable: DurableState::new(me, state), components }
    }

    /// Handles one input and all expired timers, and appends the resulting effects.
    pub fn handle(&mut self, now: Now, input: LayoutInput, effects: &mut Vec<LayoutEffect>) {
        // Fast path: every failure detector datagram causes a tick here.
        if matches!(input, LayoutInput::Tick) && now.time < self.deadline() {
            return;
        }
        let Self { me, timings, random, durable, components } = self;
        let cx = &mut Context { me: *me, now: now.time, wall: now.wall, timings, random, durable, effects };
        components.dispatch(cx, input);
        components.advance(cx);
    }

    /// Returns the latest time at which [`Self::handle`] must be called again.
    pub fn deadline(&self) -> Time {
        let Components { proposer, gossip, .. } = &self.components;
        proposer.deadline().min(gossip.deadline(self.me, self.durable.current(), &self.timings))
    }

    /// Returns the most recently published layouts.
    pub fn live(&self) -> &Arc<LiveLayouts> {
        self.components.transition.live()
    }

    /// Returns the last known progress of the members of all live layouts.
    pub fn trackers(&self) -> BTreeMap<NodeId, LayoutTracker> {
        self.durable.trackers()
    }

    /// Returns whether this node's membership has been confirmed since the process started.
    pub fn confirmation(&self) -> Confirmation {
        self.components.gossip.confirmation()
    }
}

#[cfg(test)]
impl LayoutReplicator {
    pub(super) fn me(&self) -> NodeId {
        self.me
    }

    pub(super) fn durable(&mut self) -> &mut DurableState {
        &mut self.durable
    }

    pub(super) fn digest(&self) -> crate::replication::LayoutDigest {
        self.durable.digest()
    }

    pub(super) fn probing_digest(&self) -> crate::replication::LayoutDigest {
        self.components.gossip.probing_digest(&self.durable)
    }
}

impl Components {
    fn dispatch(&mut self, cx: &mut Context<'_>, input: LayoutInput) {
        self.gossip.note_activity(cx, &input);
        match input {
            LayoutInput::Message { from, message } => self.receive(cx, from, message),
            LayoutInput::Apply { request, expected, layout } => self.proposer.apply(cx, request, expected, layout),
            LayoutInput::SetTransfers { request, mode } => {
                cx.durable.current_mut().set_transfers(mode, cx.wall);
                cx.durable.defer(Deferred::Effect(LayoutEffect::TransfersSet { request }));
            }
            LayoutInput::Persisted => self.on_persisted(cx),
            LayoutInput::Drained { revision } => self.transition.on_drained(cx, revision),
            LayoutInput::Complete { revision, version } => self.transition.on_complete(cx, revision, version),
            LayoutInput::Closed { version } => self.transition.on_closed(cx, version),
            LayoutInput::Peers(peers) => {
                if self.gossip.set_peers(cx, peers).into_iter().any(|node| cx.is_voter(node)) {
                    self.proposer.on_voter_up();
                }
            }
            LayoutInput::Fenced(node) => cx.send_update(node, 0),
            LayoutInput::RolledBack => self.gossip.on_rollback(cx),
            LayoutInput::Tick => {}
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: NodeId, message: LayoutMessage) {
        let Self { proposer, gossip, transition } = self;
        if cx.state().newest().fenced.contains(&from) {
            // The update makes the sender exit. Two clusters that have fenced each other must not answer updates.
            if !matches!(message, LayoutMessage::Update(_)) {
                cx.send_update(from, 0);
            }
            return;
        }
        match message {
            LayoutMessage::Prepare { version, ballot, coverage } => {
                voter::on_prepare(cx, from, version, ballot, coverage);
            }
            LayoutMessage::Promise { version, ballot, accepted } => {
                proposer.on_promise(cx, from, version, ballot, accepted);
            }
            LayoutMessage::Accept { version, ballot, layout } => voter::on_accept(cx, from, version, ballot, layout),
            LayoutMessage::Accepted { version, ballot, read_version } => {
                proposer.on_accepted(cx, from, version, ballot, read_version);
            }
            LayoutMessage::Rejected { version, ballot, promised } => {
                proposer.on_rejected(cx, from, version, ballot, promised);
            }
            LayoutMessage::VotesLost { version, ballot } => proposer.on_votes_lost(cx, from, version, ballot),
            LayoutMessage::Digest(digest) => Gossip::on_digest(cx, from, &digest),
            LayoutMessage::Update(update) => gossip.on_update(cx, transition.live(), from, &update),
        }
    }

    fn on_persisted(&mut self, cx: &mut Context<'_>) {
        let Some(released) = cx.durable.finish_save() else { return };
        self.transition.publish(cx);
        self.gossip.on_persisted(cx);
        for action in released {
            match action {
                Deferred::Effect(effect) => cx.effects.push(effect),
                Deferred::Prepare(ballot) => self.proposer.send_prepare(cx, ballot),
                Deferred::Announce(version) => self.gossip.announce_chosen(cx, version),
                Deferred::OwnAccept { version, ballot, read_version } => {
                    self.proposer.on_accepted(cx, cx.me, version, ballot, read_version);
                }
            }
        }
    }

    /// Runs after every input: handles timers, advances the state, and persists it if necessary.
    fn advance(&mut self, cx: &mut Context<'_>) {
        self.gossip.check_freshness(cx);
        self.proposer.run_due(cx);
        self.gossip.run_due(cx, self.transition.live());
        self.proposer.adopt_chosen(cx);
        let state = cx.durable.current_mut();
        state.advance();
        state.prune_trackers(cx.me);
        self.proposer.respond_if_decided(cx, self.transition.live(), self.gossip.peers());
        self.proposer.schedule_resolution(cx);
        cx.effects.extend(cx.durable.start_save().map(LayoutEffect::Persist));
    }
}
