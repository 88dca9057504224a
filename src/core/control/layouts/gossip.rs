//! Spreads decided layouts and progress trackers.
//!
//! The proposer sends a chosen layout to all peers. Each node sends its progress to one node, the *aggregator*, which
//! tells all peers when a phase has ended. These messages only save time: each node also periodically sends a digest to
//! a random peer, which responds with an update if its own digest differs.

use super::context::Context;
use super::durable::DurableState;
use super::effect::LayoutEvent;
use super::freshness::{Confirmation, FreshnessCheck};
use super::input::{LayoutInput, LayoutTimings};
use super::live::LiveLayouts;
use super::state::{DiskLoss, LayoutFreshness, LayoutState};
use super::update::{self, Membership};
use crate::replication::{LayoutDigest, LayoutMessage, LayoutTracker, LayoutUpdate};
use dunlin_model::base::{NodeId, Time};
use dunlin_model::ring::Layout;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of peers that a transfer mode or a digest is pushed to. Digests reach the rest in O(log n) rounds.
const MAX_FANOUT: usize = 16;

/// Minimum interval between corrections sent to one peer, and between requests for one layout: longer
/// than most fsyncs, shorter than the digest interval.
const CORRECTION_INTERVAL: Duration = Duration::from_millis(200);

/// Number of uneventful digests after which the digest rate drops. With three peers, the chance that a given peer
/// received none of them is about 1 in 400.
pub(super) const DIGESTS_BEFORE_IDLE: u32 = 15;

/// Multiplier of the digest interval while idle. Each digest costs an idle pair of nodes five wake-ups.
const IDLE_INTERVAL_FACTOR: u32 = 10;

/// Exchanges layout state with peers.
#[derive(Debug)]
pub(super) struct Gossip {
    /// The peers that are up.
    peers: BTreeSet<NodeId>,
    /// The last state pushed to peers.
    announced: Announcement,
    next_digest: Option<Time>,
    /// Number of digests sent since the last non-routine input.
    quiet_digests: u32,
    /// When each peer was last sent a correction.
    corrected: BTreeMap<NodeId, Time>,
    /// The last version that this node has requested, and when.
    requested: Option<(u64, Time)>,
    /// A peer whose newer layout arrived before this node could adopt it.
    peer_ahead: Option<NodeId>,
    /// The peer's copy of this node's tracker that caused the last `RolledBack` event.
    reported_rollback: Option<LayoutTracker>,
    freshness: FreshnessCheck,
    confirmation: Confirmation,
}

/// The parts of the state whose changes are pushed immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Announcement {
    oldest: u64,
    own: LayoutTracker,
    common: LayoutTracker,
    transfer_stamp: u64,
}

impl Announcement {
    fn of(me: NodeId, state: &LayoutState) -> Self {
        Self {
            oldest: state.oldest(),
            own: state.trackers.of(me),
            common: state.common_progress(),
            transfer_stamp: state.transfer_stamp,
        }
    }
}

impl Gossip {
    pub(super) fn new(me: NodeId, saved: &LayoutState) -> Self {
        let mut confirmation = Confirmation::Pending;
        confirmation.check_local(me, saved);
        Self {
            peers: BTreeSet::new(),
            announced: Announcement::of(me, saved),
            next_digest: None,
            quiet_digests: 0,
            corrected: BTreeMap::new(),
            requested: None,
            peer_ahead: None,
            reported_rollback: None,
            freshness: FreshnessCheck::default(),
            confirmation,
        }
    }

    pub(super) fn peers(&self) -> &BTreeSet<NodeId> {
        &self.peers
    }

    pub(super) fn confirmation(&self) -> Confirmation {
        self.confirmation
    }

    pub(super) fn deadline(&self, me: NodeId, state: &LayoutState, timings: &LayoutTimings) -> Time {
        self.next_digest.unwrap_or(Time(0)).min(self.freshness.deadline(me, state, timings))
    }

    /// Ends the wait for a peer with current layouts if its deadline has passed.
    pub(super) fn check_freshness(&self, cx: &mut Context<'_>) {
        self.freshness.run_due(cx);
    }

    /// Marks the layouts as outdated until a peer confirms them, as after a restore.
    pub(super) fn on_rollback(&mut self, cx: &mut Context<'_>) {
        let loss = cx.state().lost.map_or(DiskLoss::Restored, |lost| lost.loss);
        *cx.state_mut() = cx.state().clone().after_loss(loss);
        self.freshness = FreshnessCheck::default();
    }

    /// Sends the periodic digest to a random peer if it is due.
    pub(super) fn run_due(&mut self, cx: &mut Context<'_>, live: &LiveLayouts) {
        if self.next_digest.is_some_and(|at| cx.now < at) {
            return;
        }
        self.quiet_digests = if self.expects_updates(live) { 0 } else { self.quiet_digests.saturating_add(1) };
        let factor = if self.quiet_digests > DIGESTS_BEFORE_IDLE { IDLE_INTERVAL_FACTOR } else { 1 };
        let interval = cx.timings.digest_interval.saturating_mul(factor);
        let micros = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX).max(2);
        // Jitter keeps nodes that started together from sending in lockstep.
        let delay = cx.random.between(micros / 2, micros.saturating_add(micros / 2));
        self.next_digest = Some(cx.now + Duration::from_micros(delay));
        let peers: Vec<NodeId> = self.peers.iter().copied().collect();
        if let Some(peer) = cx.random.pick(&peers) {
            cx.send(vec![*peer], LayoutMessage::Digest(self.probing_digest(cx.durable)));
        }
    }

    /// Returns whether a layout change, an actor GC round or a startup check is in progress.
    fn expects_updates(&self, live: &LiveLayouts) -> bool {
        live.versions.len() > 1
            || live.freshness == LayoutFreshness::Unknown
            || self.confirmation == Confirmation::Pending
            || (live.gc_layout().is_some() && live.closed_gc_layout().is_none())
    }

    /// Returns the digest for unsolicited sends. Equal digests get no response, so it is altered until this node's
    /// membership is confirmed.
    pub(super) fn probing_digest(&self, durable: &DurableState) -> LayoutDigest {
        let digest = durable.digest();
        match self.confirmation {
            Confirmation::Pending => LayoutDigest { trackers: digest.trackers.wrapping_add(1), ..digest },
            Confirmation::Confirmed => digest,
        }
    }

    /// Restores the normal digest rate on any input other than a tick or an equal digest (as in Trickle, RFC 6206).
    pub(super) fn note_activity(&mut self, cx: &Context<'_>, input: &LayoutInput) {
        let is_routine = match input {
            LayoutInput::Message { message: LayoutMessage::Digest(digest), .. } => *digest == cx.durable.digest(),
            input => matches!(input, LayoutInput::Tick),
        };
        if !is_routine && std::mem::take(&mut self.quiet_digests) > DIGESTS_BEFORE_IDLE {
            self.next_digest = self.next_digest.min(Some(cx.now + cx.timings.digest_interval));
        }
    }

    /// Replaces the set of peers that are up. Sends a digest to the new ones and returns them.
    pub(super) fn set_peers(&mut self, cx: &mut Context<'_>, mut peers: BTreeSet<NodeId>) -> Vec<NodeId> {
        peers.remove(&cx.me);
        let new: Vec<NodeId> = peers.difference(&self.peers).copied().collect();
        self.corrected.retain(|node, _| peers.contains(node));
        self.peers = peers;
        let targets = sample(cx, new.clone());
        cx.send(targets, LayoutMessage::Digest(self.probing_digest(cx.durable)));
        new
    }

    /// Sends the durable layout `version`, which this node has proposed, to all peers.
    pub(super) fn announce_chosen(&self, cx: &mut Context<'_>, version: u64) {
        cx.send(self.peers.iter().copied().collect(), LayoutMessage::Update(cx.durable.update(version - 1)));
    }

    /// Pushes newly durable progress. The layouts are omitted; a peer that lacks them requests them.
    pub(super) fn on_persisted(&mut self, cx: &mut Context<'_>) {
        self.confirmation.check_local(cx.me, cx.durable.saved());
        let after = Announcement::of(cx.me, cx.durable.saved());
        let before = std::mem::replace(&mut self.announced, after);
        let aggregator = aggregator(cx.durable.saved().newest());
        let has_phase_ended = before.common.is_behind(&after.common) || before.oldest < after.oldest;
        let mut targets = BTreeSet::new();
        if aggregator == Some(cx.me) && has_phase_ended {
            targets.clone_from(&self.peers);
        }
        if let Some(aggregator) = aggregator
            && before.own != after.own
            && self.peers.contains(&aggregator)
        {
            targets.insert(aggregator);
        }
        if before.transfer_stamp != after.transfer_stamp {
            targets.extend(sample(cx, self.peers.iter().copied().collect()));
        }
        cx.send(targets.into_iter().collect(), LayoutMessage::Update(cx.durable.update(u64::MAX)));
        if cx.state().can_adopt()
            && let Some(peer) = self.peer_ahead.take()
        {
            cx.send_digest(peer);
        }
    }

    pub(super) fn on_digest(cx: &mut Context<'_>, from: NodeId, digest: &LayoutDigest) {
        if !report_conflict(cx, from, digest, &[]) && cx.durable.digest() != *digest {
            cx.send_update(from, digest.newest);
        }
    }

    pub(super) fn on_update(&mut self, cx: &mut Context<'_>, live: &LiveLayouts, from: NodeId, update: &LayoutUpdate) {
        let me = cx.me;
        let digest = &update.digest;
        // A fenced node may have chosen conflicting layouts since.
        let cluster = cx.state().newest().cluster;
        if update.versions.last().is_some_and(|layout| layout.cluster == cluster && layout.fenced.contains(&me)) {
            return cx.event(LayoutEvent::Removed { version: digest.newest });
        }
        if !update::is_well_formed(update) || report_conflict(cx, from, digest, &update.versions) {
            return;
        }
        match update::membership(me, cx.state(), update) {
            Membership::Retained => {}
            Membership::Unknown => return cx.send_digest(from),
            Membership::Dead => return cx.event(LayoutEvent::Removed { version: digest.newest }),
        }
        self.merge_trackers(cx, update);
        let state = cx.state_mut();
        state.transfer_stamp = state.transfer_stamp.max(digest.transfer_stamp);
        state.end_before(digest.oldest.min(state.newest().version));
        update::merge_versions(state, update);
        let acknowledged = update.trackers.get(&me).map_or(0, |tracker| tracker.sync_acknowledged);
        state.adopt_read_version(me, update.read_version.max(acknowledged));
        self.freshness.on_update(cx, from, update);
        self.confirmation.check_update(cx, live, from, update);
        let newest = cx.state().newest().version;
        let first_sent = update.versions.first().map_or(u64::MAX, |layout| layout.version);
        if digest.newest > newest && !cx.state().can_adopt() {
            self.peer_ahead = Some(from);
        } else if digest.newest > newest && first_sent > newest + 1 && first_sent != digest.oldest {
            self.request_layouts(cx, from, digest.newest);
        }
        if update::is_sender_behind(cx.durable.saved(), update) && self.may_correct(from, cx.now) {
            cx.send_update(from, digest.newest);
        }
    }

    /// Requests the layouts up to `version`, unless another peer is about to send them.
    fn request_layouts(&mut self, cx: &mut Context<'_>, peer: NodeId, version: u64) {
        if self.requested.is_none_or(|(requested, at)| requested < version || cx.now.since(at) >= CORRECTION_INTERVAL) {
            self.requested = Some((version, cx.now));
            cx.send_digest(peer);
        }
    }

    /// Rate-limits responses to updates. Updates contain only durable state, so two nodes that each lack something
    /// would otherwise keep correcting each other until their writes complete.
    fn may_correct(&mut self, peer: NodeId, now: Time) -> bool {
        let recently = self.corrected.get(&peer).is_some_and(|at| now.since(*at) < CORRECTION_INTERVAL);
        if !recently {
            self.corrected.insert(peer, now);
        }
        !recently
    }

    fn merge_trackers(&mut self, cx: &mut Context<'_>, update: &LayoutUpdate) {
        for (node, tracker) in &update.trackers {
            if *node != cx.me {
                cx.state_mut().trackers.raise(*node, *tracker);
            } else if cx.state().trackers.of(*node).is_behind(tracker) && self.reported_rollback != Some(*tracker) {
                // A node sends its own tracker only once it is durable, so a peer has a higher one only if the local
                // state was rolled back. The peer's copy is not merged: the node must repeat that progress.
                self.reported_rollback = Some(*tracker);
                cx.event(LayoutEvent::RolledBack);
            }
        }
    }
}

/// Returns the node that aggregates the progress toward `layout`. It needs no substitute, because the change waits for
/// all nodes of the layout anyway.
fn aggregator(layout: &Layout) -> Option<NodeId> {
    let position = layout.version.checked_rem(layout.nodes.len() as u64)?;
    layout.nodes.get(position as usize).map(|node| node.id)
}

/// Emits an event and returns true if the peer's layouts conflict with the local ones.
fn report_conflict(cx: &mut Context<'_>, from: NodeId, digest: &LayoutDigest, versions: &[Arc<Layout>]) -> bool {
    let conflict = update::find_conflict(cx.durable, digest, versions);
    if let Some(version) = conflict {
        cx.event(LayoutEvent::Conflict { from, version });
    }
    conflict.is_some()
}

fn sample(cx: &mut Context<'_>, mut peers: Vec<NodeId>) -> Vec<NodeId> {
    if peers.len() > MAX_FANOUT {
        cx.random.shuffle(&mut peers);
        peers.truncate(MAX_FANOUT);
    }
    peers
}
