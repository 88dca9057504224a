//! Combines the failure detector, peer connections, layouts and policies into one state machine.

use super::actor_gc::{ActorGcMode, ActorGcProposer, INTERNAL_REQUEST};
use super::cluster_time::MAX_SKEW_MS;
use super::policies::PolicyReplicas;
use super::progress::NodeProgress;
use super::round_trips::RoundTrips;
use super::runs::{ModeConflict, Removal, RunEffect, RunTracker};
use super::slow_nodes::SlowNodes;
use super::time_sync::TimeSync;
use super::{
    ApplyError, LayoutEffect, LayoutEvent, LayoutInput, LayoutReplicator, LayoutState, PeerState, PolicyEffect,
    PolicyInput, PolicyReplicator, RunHistory, RunInput, TransferMode, View,
};
use crate::membership::{Detector, DetectorEffect, DetectorInput, Identity, MemberEvent, MemberState, MemberTable};
use crate::replication::{LayoutMessage, LayoutTracker, PolicyMessage, RunReport, TimeMessage};
use bytes::Bytes;
use dunlin_model::base::{NodeId, Now, Time};
use dunlin_model::causal::Actor;
use dunlin_model::policy::{Policies, PolicyError};
use dunlin_model::ring::Layout;
use dunlin_store::Durability;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The control plane of one node. Runs the failure detector, replicates layouts and policies, and publishes the
/// [`View`] that the shards route by.
///
/// A peer is up only if membership reports it reachable *and* a connection to it is open. A request sent without a
/// connection would be lost, and a forwarded write cannot be retried safely. Both nodes must also have passed each
/// other's rollback check.
#[derive(Debug)]
pub struct Control {
    detector: Detector,
    layouts: LayoutReplicator,
    policies: PolicyReplicator,
    time_sync: TimeSync,
    round_trips: RoundTrips,
    slow_nodes: SlowNodes,
    progress: NodeProgress,
    runs: RunTracker,
    view: Arc<View>,
    from_detector: Vec<DetectorEffect>,
    from_layouts: Vec<LayoutEffect>,
    actor_gc: ActorGcProposer,
    /// The store's actor, if it was rotated since startup.
    rotated_actor: Option<Actor>,
    from_policies: Vec<PolicyEffect>,
}

/// An input to [`Control`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlInput {
    /// An input for the failure detector.
    Detector(DetectorInput),
    /// The complete set of connected peers, each with its boot id.
    Links(BTreeMap<NodeId, u64>),
    /// A layout message from a peer.
    Layout {
        /// The sender, authenticated by the driver.
        from: NodeId,
        /// The message.
        message: LayoutMessage,
    },
    /// A clock measurement message from a peer.
    Time {
        /// The sender, authenticated by the driver.
        from: NodeId,
        /// The message.
        message: TimeMessage,
    },
    /// An operator's request to make a layout the next version. Gets exactly one [`ControlEffect::Applied`].
    Apply {
        /// A request id chosen by the driver, unique among requests in flight.
        request: u64,
        /// The version that the layout was planned from.
        expected: u64,
        /// The proposed layout.
        layout: Arc<Layout>,
    },
    /// An operator's request to pause or resume data transfers in the whole cluster. Gets
    /// [`ControlEffect::TransfersSet`] once the setting is durable.
    SetTransfers {
        /// A request id chosen by the driver, unique among requests in flight.
        request: u64,
        /// The new mode.
        mode: TransferMode,
    },
    /// The last [`ControlEffect::Persist`] is durable.
    Persisted,
    /// An input for the policy replicator.
    Policies(PolicyInput),
    /// An input for the rollback check.
    Runs(RunInput),
    /// A peer has reported that this node was removed, now or before the last restart.
    Removed(Removal),
    /// A shard has finished all requests from older revisions and dropped the partitions that it no longer owns.
    Drained {
        /// The reporting shard.
        shard: usize,
        /// The revision of [`super::LiveLayouts`] that the shard has drained.
        revision: u64,
    },
    /// A shard has bootstrapped all its partitions of a layout version.
    Bootstrapped {
        /// The reporting shard.
        shard: usize,
        /// The revision of [`super::LiveLayouts`] that the shard was using.
        revision: u64,
        /// The layout version.
        version: u64,
    },
    /// A shard has no requests or hints left from before an actor GC layout.
    Closed {
        /// The reporting shard.
        shard: usize,
        /// The version of the actor GC layout.
        version: u64,
    },
    /// A shard's clocks or counters contain many dead actors. Starts actor GC in [`ActorGcMode::Automatic`].
    ActorGcNeeded {
        /// The lowest GC watermark of the shard's partitions.
        watermark: u64,
    },
    /// The store has switched to a new actor, which must be gossiped.
    ActorRotated {
        /// The new actor.
        actor: Actor,
    },
    /// Starts actor GC by proposing a layout that only advances the epoch. Gets no response, and is ignored while
    /// another layout change is in progress.
    StartActorGc,
}

/// An action for the driver to perform.
#[derive(Debug, Clone)]
pub enum ControlEffect {
    /// Send a membership datagram, best effort.
    SendDatagram {
        /// The receiver's membership address.
        to: String,
        /// At most [`crate::membership::MAX_DATAGRAM_BYTES`].
        bytes: Bytes,
    },
    /// Send a membership full sync message over its own stream, best effort.
    SendFullSync {
        /// The receiver's membership address.
        to: String,
        /// At most [`crate::membership::MAX_FULL_SYNC_BYTES`].
        bytes: Bytes,
    },
    /// Send a [`crate::replication::Message::Layout`], best effort.
    SendLayout {
        /// The receivers.
        to: Vec<NodeId>,
        /// The message.
        message: LayoutMessage,
    },
    /// Durably replace the stored layout state, then pass [`ControlInput::Persisted`]. The write may be delayed
    /// indefinitely. If it fails permanently, the process must exit.
    Persist(Box<LayoutState>),
    /// Send a [`crate::replication::Message::Policy`], best effort.
    SendPolicy {
        /// The receivers.
        to: Vec<NodeId>,
        /// The message.
        message: PolicyMessage,
    },
    /// Send a [`crate::replication::Message::Time`], best effort.
    SendTime {
        /// The receivers.
        to: Vec<NodeId>,
        /// The message.
        message: TimeMessage,
    },
    /// Durably replace the stored policies, as described for [`PolicyEffect::Persist`].
    PersistPolicies(Arc<Policies>),
    /// Send a [`crate::replication::Message::Run`], best effort.
    SendRun {
        /// The receiver.
        to: NodeId,
        /// The report.
        report: Box<RunReport>,
    },
    /// Durably replace the stored run history, then pass [`RunInput::Persisted`]. The write may be delayed indefinitely.
    PersistRuns(Box<RunHistory>),
    /// The disk lacks state that this node once had, and all its replicas will bootstrap. For the log.
    RolledBack {
        /// The peer whose report started the recovery.
        peer: NodeId,
    },
    /// Only one of this node and a peer keeps its data in memory. Repeated while they are connected.
    ModeConflict {
        /// The peer.
        peer: NodeId,
        /// The required reaction.
        conflict: ModeConflict,
    },
    /// Apply these policies in place of the previous ones.
    Policies(Arc<Policies>),
    /// The initial policy sync has completed. See [`PolicyEffect::Synced`].
    PoliciesSynced,
    /// See [`PolicyEffect::Written`].
    PolicyWritten {
        /// The request id from the input.
        request: u64,
        /// The outcome of the request.
        result: Result<(), PolicyError>,
    },
    /// The response to [`ControlInput::Apply`].
    Applied {
        /// The request id from the input.
        request: u64,
        /// `Ok` if the layout was chosen.
        result: Result<(), ApplyError>,
    },
    /// The response to [`ControlInput::SetTransfers`].
    TransfersSet {
        /// The request id from the input.
        request: u64,
    },
    /// Pass this view to the shards. It supersedes all earlier views.
    View(Arc<View>),
    /// Members have changed. [`Control::members`] returns their current records.
    Members(Vec<MemberEvent>),
    /// A layout event, for logs and metrics.
    LayoutEvent(LayoutEvent),
    /// An update of this node's identity was invalid and has not been gossiped.
    IdentityRejected(crate::membership::IdentityError),
}

impl Control {
    /// Creates the control plane of node `me`, which has `shards` shards. All components must belong to that node,
    /// and `runs` is the durable result of [`RunHistory::start_run`].
    pub fn new(
        me: NodeId,
        layouts: LayoutReplicator,
        mut policies: PolicyReplicator,
        detector: Detector,
        runs: RunHistory,
        shards: usize,
    ) -> Self {
        let configured_zone = detector.members().get(&me).map(|me| me.identity.zone.clone()).unwrap_or_default();
        let view = Arc::new(
            View { configured_zone, lacks_policies: policies.lacks_entries(), ..View::initial(me, &layouts) }
                .with_namespaces(policies.policies()),
        );
        policies.on_layout(view.layouts.newest());
        Self {
            detector,
            layouts,
            policies,
            time_sync: TimeSync::new(runs.current().boot_id, runs.clock_lag_ms()),
            round_trips: RoundTrips::default(),
            slow_nodes: SlowNodes::default(),
            progress: NodeProgress::new(shards),
            runs: RunTracker::new(me, runs, shards),
            view,
            from_detector: Vec::new(),
            from_layouts: Vec::new(),
            from_policies: Vec::new(),
            actor_gc: ActorGcProposer::new(ActorGcMode::Never),
            rotated_actor: None,
        }
    }

    /// Sets the actor GC mode. The default is [`ActorGcMode::Never`].
    pub fn with_actor_gc(mut self, mode: ActorGcMode) -> Self {
        self.actor_gc = ActorGcProposer::new(mode);
        self
    }

    /// Sets the store's mode. The default is [`Durability::Fsync`].
    pub fn with_durability(mut self, durability: Durability) -> Self {
        self.runs.set_durability(durability);
        self
    }

    /// Handles one input and all expired timers, and appends the resulting effects.
    pub fn handle(&mut self, uncorrected: Now, input: ControlInput, effects: &mut Vec<ControlEffect>) {
        let now = self.view.time.correct(uncorrected);
        self.measure_lag(now.time, effects);
        let mut to_detector = DetectorInput::Tick;
        let mut to_layouts = LayoutInput::Tick;
        let mut to_policies = PolicyInput::Tick;
        let mut to_runs = RunInput::Tick;
        match input {
            ControlInput::Detector(input) => to_detector = input,
            ControlInput::Links(links) => to_runs = RunInput::Links(links),
            ControlInput::Runs(input @ RunInput::Report { from, .. })
                if self.view.layouts.newest().fenced.contains(&from) =>
            {
                to_layouts = LayoutInput::Fenced(from);
                to_runs = input;
            }
            ControlInput::Runs(input) => to_runs = input,
            ControlInput::Removed(removal) => self.runs.on_removal(removal, self.policies.policies()),
            // A node that may have been rolled back must not vote, or confirm the layouts of another node.
            ControlInput::Layout { from, .. } if !self.view.admits(from) => {}
            ControlInput::Layout { from, message } => to_layouts = LayoutInput::Message { from, message },
            ControlInput::Time { from, message } => self.on_time_message(uncorrected, from, message, effects),
            ControlInput::Apply { request, expected, layout } => {
                to_layouts = LayoutInput::Apply { request, expected, layout };
            }
            ControlInput::SetTransfers { request, mode } => to_layouts = LayoutInput::SetTransfers { request, mode },
            ControlInput::Persisted => {
                to_layouts = LayoutInput::Persisted;
                to_runs = RunInput::LayoutsSaved;
            }
            ControlInput::Policies(PolicyInput::Message { from, .. }) if self.view.layouts.is_fenced(from) => {}
            ControlInput::Policies(input) => to_policies = input,
            ControlInput::Drained { shard, revision } => self.progress.on_drained(shard, revision),
            ControlInput::Bootstrapped { shard, revision, version } => {
                to_layouts = self.progress.bootstrapped(shard, revision, version)
            }
            ControlInput::Closed { shard, version } => to_layouts = self.progress.closed(shard, version),
            ControlInput::ActorRotated { actor } => {
                self.rotated_actor = Some(actor);
                self.update_identity(now, effects);
            }
            ControlInput::ActorGcNeeded { watermark } => {
                to_layouts = self.actor_gc.propose_if_due(now.time, &self.view, self.detector.members(), watermark)
            }
            ControlInput::StartActorGc => to_layouts = self.actor_gc.propose(&self.view, self.detector.members()),
        }
        self.run_detector(now, to_detector, effects);
        self.run_layouts(now, to_layouts, effects);
        self.run_policies(now, to_policies, effects);
        // Writes resume once all nodes have acknowledged a schema change, and must find its other settings (freeze rule).
        if self.policies.has_applied_layout()
            && let Some(drained) = self.progress.take_drained()
        {
            self.run_layouts(now, drained, effects);
        }
        self.run_tracker(now, to_runs, effects);
        self.runs.check_readmission(self.policies.policies());
        self.publish_peers(now, effects);
        if self.removal().is_some() {
            // No peer is up, but the policies of a connected one may readmit this node.
            self.run_policies(now, PolicyInput::Peers(self.runs.connected()), effects);
        }
        if let Some((to, message)) = self.time_sync.start_round(now.time, &self.view) {
            if !to.is_empty() {
                effects.push(ControlEffect::SendTime { to, message });
            }
            self.update_time(uncorrected, effects);
        }
    }

    fn measure_lag(&mut self, now: Time, effects: &mut Vec<ControlEffect>) {
        let due = self.deadline();
        if let Some((to, message)) = self.slow_nodes.on_input(now, due, &self.view) {
            effects.push(ControlEffect::SendTime { to, message });
        }
    }

    fn on_time_message(&mut self, now: Now, from: NodeId, message: TimeMessage, effects: &mut Vec<ControlEffect>) {
        self.slow_nodes.on_message(now.time, &self.view, from, message);
        if let TimeMessage::Response { sent_at, .. } = message
            && let Some(sent_at) = self.time_sync.request_time(sent_at, now.time)
            && let Some(estimate) = self.round_trips.record(from, now.time.since(sent_at), self.view.round_trip(from))
        {
            let mut view = View::clone(&self.view);
            view.round_trips.insert(from, estimate);
            self.publish_view(view, effects);
        }
        match self.time_sync.on_message(now, &self.view.time, from, message) {
            Some(message) => effects.push(ControlEffect::SendTime { to: vec![from], message }),
            None => self.update_time(now, effects),
        }
    }

    /// Publishes a changed cluster time. Only the clocks of the layout's nodes count, so a joining node cannot move it.
    fn update_time(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let voters: Vec<NodeId> = self.view.layout().nodes.iter().map(|node| node.id).collect();
        if let Some(time) = self.time_sync.estimate(now, &self.view.time, self.view.me, &voters) {
            if let Some(skew_ms) = time.skews_ms.get(&self.view.me)
                && time.is_confirmed(now.time)
            {
                // Rounding avoids a disk write for each measurement.
                let lag_ms = (*skew_ms).min(0).unsigned_abs();
                self.runs.save_clock_lag(now.time, lag_ms - lag_ms % MAX_SKEW_MS);
            }
            self.publish_view(View { time, ..(*self.view).clone() }, effects);
        }
    }

    fn run_tracker(&mut self, now: Now, input: RunInput, effects: &mut Vec<ControlEffect>) {
        for effect in self.runs.handle(now.time, input, &self.view.layouts) {
            match effect {
                RunEffect::Send(to, report) => effects.push(ControlEffect::SendRun { to, report: Box::new(report) }),
                RunEffect::Persist(history) => effects.push(ControlEffect::PersistRuns(Box::new(history))),
                RunEffect::ModeConflict(peer, conflict) => effects.push(ControlEffect::ModeConflict { peer, conflict }),
                RunEffect::RolledBack(peer) => {
                    effects.push(ControlEffect::RolledBack { peer });
                    if !self.policies.is_synced() {
                        self.publish_view(View { lacks_policies: true, ..View::clone(&self.view) }, effects);
                    }
                    self.run_layouts(now, LayoutInput::RolledBack, effects);
                }
            }
        }
    }

    /// Publishes a view if the state of a peer or of the rollback check has changed.
    fn publish_peers(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let full = self.runs.full_nodes(now.time);
        let slow = self.slow_nodes.current(now.time, &self.view);
        if full != self.view.full || slow != self.view.slow {
            self.publish_view(View { full, slow, ..(*self.view).clone() }, effects);
        }
        let store_check = self.runs.check();
        let checked_by = self.runs.checked_by();
        if self.peers().eq(self.view.peers.iter().map(|(node, state)| (*node, *state)))
            && (store_check, checked_by) == (self.view.store_check, &self.view.checked_by)
        {
            return;
        }
        let peers = self.peers().collect::<BTreeMap<NodeId, PeerState>>();
        let checked_by = checked_by.clone();
        let up = |(node, state): (&NodeId, &PeerState)| matches!(state, PeerState::Up { .. }).then_some(*node);
        let up: BTreeSet<NodeId> = peers.iter().filter_map(up).collect();
        self.publish_view(View { peers, store_check, checked_by, ..(*self.view).clone() }, effects);
        self.time_sync.measure_now(now.time);
        self.run_policies(now, PolicyInput::Peers(up.clone()), effects);
        self.run_layouts(now, LayoutInput::Peers(up), effects);
    }

    fn run_detector(&mut self, now: Now, input: DetectorInput, effects: &mut Vec<ControlEffect>) {
        let mut from_detector = std::mem::take(&mut self.from_detector);
        self.detector.handle(now, input, &mut from_detector);
        effects.extend(from_detector.drain(..).map(ControlEffect::from));
        self.from_detector = from_detector;
    }

    fn run_layouts(&mut self, now: Now, input: LayoutInput, effects: &mut Vec<ControlEffect>) {
        let mut from_layouts = std::mem::take(&mut self.from_layouts);
        self.layouts.handle(now, input, &mut from_layouts);
        for effect in from_layouts.drain(..) {
            match effect {
                LayoutEffect::Send { to, message } => effects.push(ControlEffect::SendLayout { to, message }),
                LayoutEffect::Persist(state) => effects.push(ControlEffect::Persist(Box::new(state))),
                // Internal proposals have no client; actor GC retries later.
                LayoutEffect::Applied { request: INTERNAL_REQUEST, .. } => {}
                LayoutEffect::Applied { request, result } => effects.push(ControlEffect::Applied { request, result }),
                LayoutEffect::TransfersSet { request } => effects.push(ControlEffect::TransfersSet { request }),
                LayoutEffect::Event(event) => effects.push(ControlEffect::LayoutEvent(event)),
                LayoutEffect::Live(layouts) => {
                    self.policies.on_layout(layouts.newest());
                    // A request that sees a new schema must also see the settings that came with it.
                    if !self.policies.has_applied_layout() {
                        effects.push(ControlEffect::Policies(self.policies.in_force()));
                    }
                    if !layouts.newest().fenced.is_empty() {
                        self.policies.on_takeover(layouts.newest().nodes.iter().map(|node| node.id));
                    }
                    self.publish_view(View::clone(&self.view).with_layouts(layouts), effects);
                    self.update_identity(now, effects);
                }
            }
        }
        self.from_layouts = from_layouts;
        let confirmation = self.layouts.confirmation();
        if confirmation != self.view.confirmation {
            self.publish_view(View { confirmation, ..(*self.view).clone() }, effects);
        }
    }

    fn run_policies(&mut self, now: Now, input: PolicyInput, effects: &mut Vec<ControlEffect>) {
        let mut from_policies = std::mem::take(&mut self.from_policies);
        self.policies.handle(now, input, &mut from_policies);
        let replicas = |policies: &Policies| PolicyReplicas::new(&self.view.layouts, self.detector.members(), policies);
        self.policies.advance_confirmations(now.time, replicas, &mut from_policies);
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
        if self.view.lacks_policies && self.policies.is_synced() {
            self.publish_view(View { lacks_policies: false, ..View::clone(&self.view) }, effects);
        }
    }

    fn publish_view(&mut self, view: View, effects: &mut Vec<ControlEffect>) {
        self.view = Arc::new(view);
        effects.push(ControlEffect::View(Arc::clone(&self.view)));
    }

    /// Gossips this node's actor if it has changed, and a new layout version if no tracker reports it.
    fn update_identity(&mut self, now: Now, effects: &mut Vec<ControlEffect>) {
        let newest = Arc::clone(self.view.layouts.newest());
        let own = self.detector.members().get(&self.view.me).map(|member| Identity::clone(&member.identity));
        let Some(own) = own else { return };
        let actor = self.rotated_actor.map_or(own.actor, |actor| actor.0);
        if (own.layout_version != newest.version && newest.node(own.node).is_none()) || own.actor != actor {
            let identity = Identity { layout_version: newest.version, layout_hash: newest.hash(), actor, ..own };
            self.run_detector(now, DetectorInput::UpdateIdentity(identity), effects);
        }
    }

    /// Returns the latest time at which [`Self::handle`] must be called again.
    pub fn deadline(&self) -> Time {
        self.detector
            .deadline()
            .min(self.layouts.deadline())
            .min(self.policies.deadline())
            .min(self.time_sync.deadline())
            .min(self.slow_nodes.deadline())
            .min(self.runs.deadline())
    }

    /// Returns all known members, including this node.
    pub fn members(&self) -> &MemberTable {
        self.detector.members()
    }

    /// Returns the last known progress of the members of all live layouts.
    pub fn trackers(&self) -> BTreeMap<NodeId, LayoutTracker> {
        self.layouts.trackers()
    }

    /// Returns the policies in effect on this node.
    pub fn policies(&self) -> &Arc<Policies> {
        self.policies.policies()
    }

    /// Returns whether the initial policy sync has completed.
    pub fn policies_synced(&self) -> bool {
        self.policies.is_synced()
    }

    /// Repeats the initial sync of the policies with the nodes of the newest layout, if there are any others.
    pub fn sync_policies(&mut self) {
        self.policies.start_initial_sync(self.view.layouts.newest().nodes.iter().map(|node| node.id));
    }

    /// Returns the removal that is in effect. The driver must save it, and pass it as the first input after a restart.
    pub fn removal(&self) -> Option<Removal> {
        self.runs.removal()
    }

    /// Returns the current view.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    fn peers(&self) -> impl Iterator<Item = (NodeId, PeerState)> {
        let others = self.detector.members().iter().filter(|(node, _)| **node != self.view.me);
        others.map(|(node, member)| (*node, self.state_of(*node, member.state)))
    }

    /// A suspected peer counts as up because it may still respond.
    fn state_of(&self, node: NodeId, state: MemberState) -> PeerState {
        match (state, self.runs.admitted_boot_id(node)) {
            _ if self.view.layouts.is_fenced(node) => PeerState::Down,
            (MemberState::Alive | MemberState::Suspect, Some(boot_id)) => PeerState::Up { boot_id },
            (MemberState::Left, Some(boot_id)) => PeerState::Leaving { boot_id },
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
