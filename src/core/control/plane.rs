//! Who is there, who owns what, and what is agreed on: the detector's verdicts, the standing connections, the layouts and
//! the policies.

use super::actor_gc::{ActorGcMode, ActorGcProposer, INTERNAL_REQUEST};
use super::{
    ApplyError, LayoutEffect, LayoutEvent, LayoutInput, LayoutReplicator, LayoutState, PeerState, PolicyEffect,
    PolicyInput, PolicyReplicator, TransferMode, View,
};
use crate::base::{NodeId, Now, Time};
use crate::causal::Actor;
use crate::membership::{Detector, DetectorEffect, DetectorInput, Identity, MemberEvent, MemberState, MemberTable};
use crate::policy::{Policies, PolicyError};
use crate::replication::{LayoutMessage, LayoutTracker, PolicyMessage};
use crate::ring::Layout;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The node's other machine, beside [`crate::node::Node`]: it runs the failure detector, keeps the layouts and the
/// policies, and makes the [`View`] that all shards route by. Drivers treat it as they treat the node: inputs in, effects out, a deadline.
///
/// A peer is up if membership says so *and* a connection to it stands (decision 0021): what is sent to one
/// that is only believed alive is lost, and with it a request that cannot be sent twice.
#[derive(Debug)]
pub struct Control {
    detector: Detector,
    layouts: LayoutReplicator,
    policies: PolicyReplicator,
    progress: Vec<ShardProgress>,
    links: BTreeMap<NodeId, u64>,
    view: Arc<View>,
    from_detector: Vec<DetectorEffect>,
    from_layouts: Vec<LayoutEffect>,
    actor_gc: ActorGcProposer,
    /// Under which the store goes on, if that has changed.
    rotated_actor: Option<Actor>,
    from_policies: Vec<PolicyEffect>,
}

/// How far a shard has come with the layouts.
#[derive(Debug, Clone, Copy, Default)]
struct ShardProgress {
    /// The last revision that it has reported as drained.
    drained: u64,
    /// The last version it is filled in, and the revision under which that was seen.
    bootstrapped: (u64, u64),
    /// The last version that it has closed.
    closed: u64,
}

/// Something happened that membership or layout may have to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlInput {
    /// For the detector.
    Detector(DetectorInput),
    /// The peers that a connection stands to, each with the random number of its process. All of them, every time.
    Links(BTreeMap<NodeId, u64>),
    /// A peer says something about layouts. The driver has authenticated `from`.
    Layout {
        /// Who.
        from: NodeId,
        /// What.
        message: LayoutMessage,
    },
    /// An operator wants this layout to be the next version. Answered exactly once, by [`ControlEffect::Applied`].
    Apply {
        /// The driver's number, unique while it is open.
        request: u64,
        /// The version that it was planned from.
        expected: u64,
        /// The layout.
        layout: Arc<Layout>,
    },
    /// An operator stops the transfers of changes in the whole cluster, or lets them go on. Answered by
    /// [`ControlEffect::Ordered`] once that is durable.
    SetTransfers {
        /// The driver's number, unique while it is open.
        request: u64,
        /// Which of the two.
        mode: TransferMode,
    },
    /// The one answer to [`ControlEffect::Persist`].
    Persisted,
    /// For the policies: a peer's message, an operator's change, the one answer to [`PolicyEffect::Persist`].
    Policies(PolicyInput),
    /// As [`crate::node::Effect::Drained`] says.
    Drained {
        /// Which shard.
        shard: usize,
        /// Under which revision.
        revision: u64,
    },
    /// As [`crate::node::Effect::Filled`] says.
    Bootstrapped {
        /// Which shard.
        shard: usize,
        /// Under which revision.
        revision: u64,
        /// In which version.
        version: u64,
    },
    /// As [`crate::node::Effect::Closed`] says.
    Closed {
        /// Which shard.
        shard: usize,
        /// Which version.
        version: u64,
    },
    /// As [`crate::node::Effect::Crowded`] says.
    ActorGcNeeded,
    /// The store goes on under this actor: gossip tells everyone.
    ActorRotated {
        /// The new one.
        actor: Actor,
    },
    /// Propose that older epochs are sealed, as soon as their dots are level: the next version of the layout, which moves nothing.
    /// Not answered; nothing happens if another change is under way.
    StartActorGc,
}

/// What [`Control`] asks of its driver.
#[derive(Debug, Clone)]
pub enum ControlEffect {
    /// Send one datagram, best effort.
    SendDatagram {
        /// The receiver's membership address.
        to: String,
        /// At most [`crate::membership::MAX_DATAGRAM_BYTES`].
        bytes: Bytes,
    },
    /// Send one message over a stream of its own, best effort.
    SendFullSync {
        /// The receiver's membership address.
        to: String,
        /// At most [`crate::membership::MAX_FULL_SYNC_BYTES`].
        bytes: Bytes,
    },
    /// Send to each of these peers, best effort, as [`crate::replication::Message::Layout`].
    SendLayout {
        /// To whom.
        to: Vec<NodeId>,
        /// What.
        message: LayoutMessage,
    },
    /// Make this durable in place of what was before. Answered once by [`ControlInput::Persisted`], however late; if
    /// it never can be made durable the process must end.
    Persist(Box<LayoutState>),
    /// Send to each of these peers, best effort, as [`crate::replication::Message::Policy`].
    SendPolicy {
        /// To whom.
        to: Vec<NodeId>,
        /// What.
        message: PolicyMessage,
    },
    /// Make these durable in place of those before. Answered once by [`PolicyInput::Persisted`]; if they cannot be made
    /// durable the process must end.
    PersistPolicies(Arc<Policies>),
    /// These are in force. Only the newest count.
    Policies(Arc<Policies>),
    /// As [`PolicyEffect::Compared`] says.
    PoliciesSynced,
    /// Answers a [`PolicyInput::Write`].
    PolicyWritten {
        /// As in the input.
        request: u64,
        /// In force, or why not.
        result: Result<(), PolicyError>,
    },
    /// Answers an [`ControlInput::Apply`].
    Applied {
        /// As in the input.
        request: u64,
        /// In force, or why not.
        result: Result<(), ApplyError>,
    },
    /// Answers an [`ControlInput::Transfers`].
    TransfersSet {
        /// As in the input.
        request: u64,
    },
    /// Hand this to the node: [`crate::node::Input::View`]. Only the newest counts.
    View(Arc<View>),
    /// The members changed in these ways; [`Control::members`] shows how they are now.
    Members(Vec<MemberEvent>),
    /// Something about layouts, for logs and metrics.
    LayoutEvent(LayoutEvent),
    /// What this node says of itself cannot be gossiped.
    IdentityRejected(crate::membership::IdentityError),
}

impl Control {
    /// Knows nobody yet. `detector` and the keepers must be this node's; it has so many shards.
    pub fn new(
        me: NodeId,
        keeper: LayoutReplicator,
        policies: PolicyReplicator,
        detector: Detector,
        shards: usize,
    ) -> Self {
        let view = Arc::new(View::initial(me, &keeper).with_namespaces(policies.policies()));
        let progress = vec![ShardProgress::default(); shards.max(1)];
        Self {
            detector,
            layouts: keeper,
            policies,
            progress,
            links: BTreeMap::new(),
            view,
            from_detector: Vec::new(),
            from_layouts: Vec::new(),
            from_policies: Vec::new(),
            actor_gc: ActorGcProposer::new(ActorGcMode::Never),
            rotated_actor: None,
        }
    }

    /// The same, with another rule for when dead actors are sealed.
    pub fn with_actor_gc(mut self, sealing: ActorGcMode) -> Self {
        self.actor_gc = ActorGcProposer::new(sealing);
        self
    }

    /// Takes one input, and whatever is due by now.
    pub fn handle(&mut self, now: Now, input: ControlInput, effects: &mut Vec<ControlEffect>) {
        let (mut to_detector, mut to_keeper, mut to_policies) =
            (DetectorInput::Tick, LayoutInput::Tick, PolicyInput::Tick);
        match input {
            ControlInput::Detector(input) => to_detector = input,
            ControlInput::Links(links) => self.links = links,
            ControlInput::Layout { from, message } => to_keeper = LayoutInput::Message { from, message },
            ControlInput::Apply { request, expected, layout } => {
                to_keeper = LayoutInput::Apply { request, expected, layout };
            }
            ControlInput::SetTransfers { request, mode: order } => {
                to_keeper = LayoutInput::SetTransfers { request, mode: order }
            }
            ControlInput::Persisted => to_keeper = LayoutInput::Persisted,
            ControlInput::Policies(input) => to_policies = input,
            ControlInput::Drained { shard, revision } => to_keeper = self.drained(shard, revision),
            ControlInput::Bootstrapped { shard, revision, version } => {
                to_keeper = self.bootstrapped(shard, revision, version)
            }
            ControlInput::Closed { shard, version } => to_keeper = self.closed(shard, version),
            ControlInput::ActorRotated { actor } => {
                self.rotated_actor = Some(actor);
                self.update_identity(now, effects);
            }
            ControlInput::ActorGcNeeded => {
                to_keeper = self.actor_gc.propose_if_due(now.time, &self.view, self.detector.members())
            }
            ControlInput::StartActorGc => {
                to_keeper = self.actor_gc.propose(now.time, &self.view, self.detector.members())
            }
        }
        self.run_detector(now, to_detector, effects);
        if !self.peers().eq(self.view.peers.iter().map(|(node, state)| (*node, *state))) {
            let peers: BTreeMap<NodeId, PeerState> = self.peers().collect();
            let up = |(node, state): (&NodeId, &PeerState)| matches!(state, PeerState::Up { .. }).then_some(*node);
            let up: BTreeSet<NodeId> = peers.iter().filter_map(up).collect();
            self.publish_view(View { peers, ..(*self.view).clone() }, effects);
            self.run_policies(now, PolicyInput::Peers(up.clone()), effects);
            self.run_layouts(now, LayoutInput::Peers(up), effects);
        }
        self.run_layouts(now, to_keeper, effects);
        self.run_policies(now, to_policies, effects);
    }

    fn run_detector(&mut self, now: Now, input: DetectorInput, effects: &mut Vec<ControlEffect>) {
        let mut from_detector = std::mem::take(&mut self.from_detector);
        self.detector.handle(now, input, &mut from_detector);
        effects.extend(from_detector.drain(..).map(ControlEffect::from));
        self.from_detector = from_detector;
    }

    fn run_layouts(&mut self, now: Now, input: LayoutInput, effects: &mut Vec<ControlEffect>) {
        let mut from_keeper = std::mem::take(&mut self.from_layouts);
        self.layouts.handle(now, input, &mut from_keeper);
        for effect in from_keeper.drain(..) {
            match effect {
                LayoutEffect::Send { to, message } => effects.push(ControlEffect::SendLayout { to, message }),
                LayoutEffect::Persist(state) => effects.push(ControlEffect::Persist(Box::new(state))),
                // Whoever proposes of itself tries again later.
                LayoutEffect::Applied { request: INTERNAL_REQUEST, .. } => {}
                LayoutEffect::Applied { request, result } => effects.push(ControlEffect::Applied { request, result }),
                LayoutEffect::TransfersSet { request } => effects.push(ControlEffect::TransfersSet { request }),
                LayoutEffect::Event(notice) => effects.push(ControlEffect::LayoutEvent(notice)),
                LayoutEffect::Live(layouts) => {
                    self.publish_view(View { layouts, ..(*self.view).clone() }, effects);
                    self.update_identity(now, effects);
                }
            }
        }
        self.from_layouts = from_keeper;
        let confirmation = self.layouts.confirmation();
        if confirmation != self.view.confirmation {
            self.publish_view(View { confirmation, ..(*self.view).clone() }, effects);
        }
    }

    fn run_policies(&mut self, now: Now, input: PolicyInput, effects: &mut Vec<ControlEffect>) {
        let mut from_policies = std::mem::take(&mut self.from_policies);
        self.policies.handle(now, input, &mut from_policies);
        for effect in from_policies.drain(..) {
            if let PolicyEffect::Publish(policies) = &effect {
                let view = View::clone(&self.view).with_namespaces(policies);
                if view.namespaces != self.view.namespaces {
                    self.publish_view(view, effects);
                }
            }
            effects.push(effect.into());
        }
        self.from_policies = from_policies;
    }

    fn publish_view(&mut self, view: View, effects: &mut Vec<ControlEffect>) {
        self.view = Arc::new(view);
        effects.push(ControlEffect::View(Arc::clone(&self.view)));
    }

    /// Gossip says which version each node goes by, and under which actor.
    fn update_identity(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let newest = Arc::clone(self.view.layouts.newest());
        let own = self.detector.members().get(&self.view.me).map(|member| Identity::clone(&member.identity));
        let Some(own) = own else { return };
        let actor = self.rotated_actor.map_or(own.actor, |actor| actor.0);
        if own.layout_version != newest.version || own.actor != actor {
            let identity = Identity { layout_version: newest.version, layout_hash: newest.hash(), actor, ..own };
            self.run_detector(now, DetectorInput::UpdateIdentity(identity), effects);
        }
    }

    /// What all shards have drained.
    fn drained(&mut self, shard: usize, revision: u64) -> LayoutInput {
        if let Some(progress) = self.progress.get_mut(shard) {
            progress.drained = progress.drained.max(revision);
        }
        match self.progress.iter().map(|progress| progress.drained).min() {
            Some(revision) if revision > 0 => LayoutInput::Drained { revision },
            _ => LayoutInput::Tick,
        }
    }

    /// What all shards are filled in, by the last of them.
    fn bootstrapped(&mut self, shard: usize, revision: u64, version: u64) -> LayoutInput {
        if let Some(progress) = self.progress.get_mut(shard) {
            progress.bootstrapped = (version, revision);
        }
        if self.progress.iter().all(|progress| progress.bootstrapped.0 == version) {
            return LayoutInput::Complete { revision, version };
        }
        LayoutInput::Tick
    }

    /// What all shards have closed.
    fn closed(&mut self, shard: usize, version: u64) -> LayoutInput {
        if let Some(progress) = self.progress.get_mut(shard) {
            progress.closed = version;
        }
        let all = self.progress.iter().all(|progress| progress.closed == version);
        if all { LayoutInput::Closed { version } } else { LayoutInput::Tick }
    }

    /// When to call `handle` with a tick at the latest.
    pub fn deadline(&self) -> Time {
        self.detector.deadline().min(self.layouts.deadline()).min(self.policies.deadline())
    }

    /// Everyone known, this node included.
    pub fn members(&self) -> &MemberTable {
        self.detector.members()
    }

    /// How far the nodes of the live layouts have come, as far as this one knows.
    pub fn trackers(&self) -> BTreeMap<NodeId, LayoutTracker> {
        self.layouts.trackers()
    }

    /// The policies in force here.
    pub fn policies(&self) -> &Arc<Policies> {
        self.policies.policies()
    }

    /// As [`PolicyKeeper::is_compared`] says.
    pub fn policies_synced(&self) -> bool {
        self.policies.is_synced()
    }

    /// Whom this node takes for up, and the layouts it goes by.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    fn peers(&self) -> impl Iterator<Item = (NodeId, PeerState)> {
        let others = self.detector.members().iter().filter(|(node, _)| **node != self.view.me);
        others.map(|(node, member)| (*node, self.state_of(*node, member.state)))
    }

    /// The suspect may still answer, so it counts as up.
    fn state_of(&self, node: NodeId, state: MemberState) -> PeerState {
        match (state, self.links.get(&node)) {
            (MemberState::Alive | MemberState::Suspect, Some(epoch)) => PeerState::Up { boot_id: *epoch },
            (MemberState::Left, Some(epoch)) => PeerState::Leaving { boot_id: *epoch },
            _ => PeerState::Down,
        }
    }
}

impl From<DetectorEffect> for ControlEffect {
    fn from(effect: DetectorEffect) -> Self {
        match effect {
            DetectorEffect::SendDatagram { to, bytes } => ControlEffect::SendDatagram { to, bytes },
            DetectorEffect::SendFullSync { to, bytes } => ControlEffect::SendFullSync { to, bytes },
            DetectorEffect::Changed(events) => ControlEffect::Members(events),
            DetectorEffect::UpdateRefused(error) => ControlEffect::IdentityRejected(error),
        }
    }
}

impl From<PolicyEffect> for ControlEffect {
    fn from(effect: PolicyEffect) -> Self {
        match effect {
            PolicyEffect::Send { to, message } => ControlEffect::SendPolicy { to, message },
            PolicyEffect::Persist(policies) => ControlEffect::PersistPolicies(policies),
            PolicyEffect::Publish(policies) => ControlEffect::Policies(policies),
            PolicyEffect::Synced => ControlEffect::PoliciesSynced,
            PolicyEffect::Written { request, result } => ControlEffect::PolicyWritten { request, result },
        }
    }
}
