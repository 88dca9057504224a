//! Paxos proposer for the next layout. The voters are the nodes of the newest layout.
//!
//! # Acceptor recovery
//!
//! A voter that has lost its disk could help to choose a second layout for the same version. It therefore does not
//! vote until it has run phase 1 with a ballot above any that it can have used or promised, and half of the voters
//! have promised. Every majority that included the voter also includes one of them, and they now reject older ballots.
//!
//! Too few voters may be left for that. A proposer has *complete coverage* once every other voter has promised, has
//! reported lost votes, or is declared dead by the proposed layout. No voter then holds state that the proposer has
//! not seen, so the voters that reported lost votes may cast an *emergency vote*, for this proposal only.
//!
//! # Forced changes
//!
//! An operator's layout that fences voters needs no majority. All remaining voters and the proposer suffice. If one
//! of them has accepted another layout, the lost majority may have chosen it. The proposer then finishes that layout, and
//! proposes the operator's again as its successor.

use super::context::Context;
use super::durable::Deferred;
use super::effect::{ApplyError, LayoutEffect};
use super::live::{LiveLayouts, MAX_LIVE_LAYOUTS};
use super::paxos::Vote;
use crate::replication::{Ballot, LayoutMessage, VoterCoverage};
use dunlin_model::base::{NodeId, Time};
use dunlin_model::register::revision_at;
use dunlin_model::ring::Layout;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Number of [`MAX_LIVE_LAYOUTS`] slots reserved for changes that declare nodes dead. A failed node prevents old
/// versions from ending, so without the reserve it could block its own removal.
const RESERVED_FOR_DEAD_NODES: usize = 48;

/// A node that has lost its votes starts at round `wall clock in ms * ROUNDS_PER_MS`. That exceeds all its earlier
/// ballots unless the clock went backwards, and does not overflow before the year 2500.
const ROUNDS_PER_MS: u64 = 1 << 20;

/// Initial delay before acceptor recovery. It is short because the node bootstraps meanwhile, after which an operator
/// may replace the next disk, possibly the last one with an accepted layout. It doubles with each attempt, because
/// the required voters may be down for days.
const INITIAL_RECOVERY_DELAY: Duration = Duration::from_millis(20);

/// Limit of the random backoff, in multiples of the attempt timeout.
const MAX_BACKOFF_FACTOR: u32 = 16;

type AcceptedLayout = (Ballot, Arc<Layout>);

/// Proposes layouts for operators, finishes abandoned proposals, and recovers lost votes. Its state is volatile.
#[derive(Debug)]
pub(super) struct Proposer {
    proposal: Option<Proposal>,
    /// When to start a proposal that finishes an accepted layout or recovers lost votes.
    resolve_at: Time,
    /// Minimum delay before the next attempt to recover lost votes.
    recovery_delay: Duration,
}

impl Proposer {
    pub(super) fn new() -> Self {
        Self { proposal: None, resolve_at: Time::NEVER, recovery_delay: INITIAL_RECOVERY_DELAY }
    }

    pub(super) fn deadline(&self) -> Time {
        self.proposal.as_ref().map_or(Time::NEVER, Proposal::deadline).min(self.resolve_at)
    }

    /// Retries recovery soon, because the voter that came up may be the one whose response was missing.
    pub(super) fn on_voter_up(&mut self) {
        self.recovery_delay = INITIAL_RECOVERY_DELAY;
    }

    /// Starts a proposal for an operator's layout, or rejects the request.
    pub(super) fn apply(&mut self, cx: &mut Context<'_>, request: u64, expected: u64, layout: Arc<Layout>) {
        if let Err(error) = self.check_apply(cx, expected, &layout) {
            return cx.effects.push(LayoutEffect::Applied { request, result: Err(error) });
        }
        // No peer is left to confirm the layouts of a restored disk.
        if !layout.dead.is_empty()
            && cx.state().members().iter().all(|node| *node == cx.me || layout.fenced.contains(node))
        {
            cx.state_mut().mark_fresh();
        }
        let version = layout.version;
        // The request may repeat one whose outcome is unknown.
        let accept_sent = cx.state().acceptor.accepted().is_some_and(|(_, accepted)| *accepted == layout);
        self.proposal = Some(Proposal::new(cx, version, Some(ApplyRequest { request, layout, accept_sent })));
    }

    fn check_apply(&self, cx: &Context<'_>, expected: u64, layout: &Layout) -> Result<(), ApplyError> {
        let state = cx.state();
        let newest = cx.state().newest().version;
        if expected != newest {
            return Err(ApplyError::Stale { newest });
        }
        if !state.follows(layout) {
            return Err(ApplyError::Unrelated { version: layout.version, newest });
        }
        layout.validate()?;
        // A change that is blocked by lost nodes or lost votes must be repairable.
        let is_revert = state
            .version(state.read_version)
            .is_some_and(|reading| layout.has_same_nodes(reading) && !layout.has_same_nodes(state.newest()));
        // Declaring a node dead cannot be reverted, and the others may have too little space for its data.
        let follows_death =
            state.versions.iter().skip(1).any(|live| !live.dead.is_empty()) && !layout.has_same_nodes(state.newest());
        let is_recovery = layout.strong.base_revision > state.newest().strong.base_revision;
        let max_live = match layout.dead.is_empty() {
            false => MAX_LIVE_LAYOUTS,
            true if is_revert || follows_death || is_recovery => MAX_LIVE_LAYOUTS - RESERVED_FOR_DEAD_NODES,
            true => 2,
        };
        if state.versions.len() >= max_live {
            return Err(ApplyError::TooManyLive);
        }
        if !state.ending.is_empty() {
            return Err(ApplyError::Ending);
        }
        if self.proposal.as_ref().is_some_and(|proposal| !proposal.is_preemptible()) {
            return Err(ApplyError::Busy);
        }
        Ok(())
    }

    /// Handles timeouts: starts, retries or abandons a proposal.
    pub(super) fn run_due(&mut self, cx: &mut Context<'_>) {
        if cx.now >= self.resolve_at && self.proposal.is_none() {
            if cx.can_recover_votes() {
                self.recovery_delay = (self.recovery_delay * 2).min(cx.timings.resolve_after);
            }
            self.proposal = Some(Proposal::new(cx, cx.state().newest().version + 1, None));
        }
        let Some(proposal) = &mut self.proposal else { return };
        if matches!(proposal.phase, Phase::Chosen { .. }) {
            return;
        }
        if cx.now >= proposal.give_up_at {
            self.give_up(cx);
        } else if cx.now >= proposal.phase_ends {
            match proposal.phase {
                Phase::Backoff => proposal.start_attempt(cx),
                // Recovery uses its own exponential backoff.
                Phase::Preparing { .. } if proposal.request.is_none() && cx.has_lost_votes() => self.proposal = None,
                _ => proposal.back_off(cx),
            }
        }
    }

    fn give_up(&mut self, cx: &mut Context<'_>) {
        let Some(Proposal { request: Some(apply), responders, .. }) = self.proposal.take() else { return };
        let reachable = responders.len();
        let nodes = cx.state().newest().nodes.len();
        let error = if apply.accept_sent {
            ApplyError::OutcomeUnknown { reachable, nodes }
        } else {
            ApplyError::NoMajority { reachable, nodes }
        };
        cx.effects.push(LayoutEffect::Applied { request: apply.request, result: Err(error) });
    }

    /// Starts phase 1. Called once `ballot` is durable.
    pub(super) fn send_prepare(&mut self, cx: &mut Context<'_>, ballot: Ballot) {
        let Some(proposal) = self.proposal.as_ref().filter(|p| p.ballot() == Some(ballot)) else { return };
        let version = proposal.version;
        let (emergency, others) =
            cx.other_voters().into_iter().partition(|node| proposal.emergency_voters.contains(node));
        cx.send(emergency, LayoutMessage::Prepare { version, ballot, coverage: VoterCoverage::Complete });
        cx.send(others, LayoutMessage::Prepare { version, ballot, coverage: VoterCoverage::Partial });
        if self.own_vote_counts(cx) {
            let me = cx.me;
            let accepted = cx.durable.saved().acceptor.accepted().cloned();
            self.on_promise(cx, me, version, ballot, accepted);
        } else {
            self.recover_votes(cx);
        }
    }

    pub(super) fn on_promise(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        version: u64,
        ballot: Ballot,
        accepted: Option<AcceptedLayout>,
    ) {
        if accepted.as_ref().is_some_and(|(_, layout)| !cx.state().follows(layout)) {
            return;
        }
        let Some(proposal) = self.attempt(version, ballot).filter(|proposal| proposal.counts(cx, from)) else { return };
        let Phase::Preparing { promises, .. } = &mut proposal.phase else { return };
        promises.insert(from, accepted);
        proposal.responders.insert(from);
        let has_quorum = is_quorum(cx, proposal.request.as_ref(), promises);
        self.recover_votes(cx);
        if has_quorum && self.own_vote_counts(cx) {
            self.send_accept(cx, ballot);
        }
    }

    pub(super) fn on_votes_lost(&mut self, cx: &mut Context<'_>, from: NodeId, version: u64, ballot: Ballot) {
        let Some(proposal) = self.attempt(version, ballot) else { return };
        if !cx.is_voter(from) {
            return;
        }
        if let Phase::Preparing { lost_votes, .. } = &mut proposal.phase {
            lost_votes.insert(from);
            self.recover_votes(cx);
        }
    }

    fn send_accept(&mut self, cx: &mut Context<'_>, ballot: Ballot) {
        let Some(proposal) = &mut self.proposal else { return };
        let Some(layout) = proposal.value() else {
            // The proposal only served to recover lost votes.
            self.proposal = None;
            return;
        };
        if let Some(apply) = proposal.request.as_mut().filter(|apply| apply.layout == layout) {
            apply.accept_sent = true;
        }
        proposal.responders.clear();
        proposal.phase = Phase::Accepting { ballot, layout: Arc::clone(&layout), read_versions: BTreeMap::new() };
        proposal.phase_ends = cx.now + cx.timings.attempt_timeout;
        let version = proposal.version;
        if proposal.counts(cx, cx.me) && cx.state_mut().acceptor.accept(ballot, Arc::clone(&layout)) == Vote::Granted {
            let read_version = cx.state().read_version;
            cx.durable.defer(Deferred::OwnAccept { version, ballot, read_version });
        }
        cx.send(cx.other_voters(), LayoutMessage::Accept { version, ballot, layout });
    }

    pub(super) fn on_accepted(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        version: u64,
        ballot: Ballot,
        read_version: u64,
    ) {
        let Some(proposal) = self.attempt(version, ballot).filter(|proposal| proposal.counts(cx, from)) else { return };
        let Phase::Accepting { layout, read_versions, .. } = &mut proposal.phase else { return };
        read_versions.insert(from, read_version);
        proposal.responders.insert(from);
        if is_quorum(cx, proposal.request.as_ref(), read_versions) {
            let read_version = read_versions.values().copied().max().unwrap_or(0);
            let has_majority = is_quorum(cx, None, read_versions);
            proposal.phase = Phase::Chosen { layout: Arc::clone(layout), read_version, has_majority };
        }
    }

    pub(super) fn on_rejected(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        version: u64,
        ballot: Ballot,
        promised: Ballot,
    ) {
        let Some(proposal) = self.attempt(version, ballot) else { return };
        proposal.highest_round = proposal.highest_round.max(promised.round);
        proposal.responders.insert(from);
        proposal.back_off(cx);
        proposal.backoff_factor = MAX_BACKOFF_FACTOR.min(4 * proposal.backoff_factor);
    }

    /// Returns the proposal if a response with this version and ballot belongs to its current attempt.
    fn attempt(&mut self, version: u64, ballot: Ballot) -> Option<&mut Proposal> {
        self.proposal.as_mut().filter(|proposal| proposal.version == version && proposal.ballot() == Some(ballot))
    }

    /// Adopts the chosen layout as soon as the state can take another version.
    ///
    /// A node can finish a proposal that declares the node itself dead. It does not adopt that layout, and keeps
    /// running because the other voters may still need its vote.
    pub(super) fn adopt_chosen(&mut self, cx: &mut Context<'_>) {
        let Some(Proposal { phase: Phase::Chosen { layout, read_version, .. }, .. }) = &self.proposal else { return };
        let me = cx.me;
        if layout.dead.contains(&me) {
            self.give_up(cx);
        } else if cx.state().follows(layout) && cx.state().can_adopt() {
            cx.state_mut().adopt(Arc::clone(layout));
            cx.state_mut().adopt_read_version(me, *read_version);
            cx.durable.defer(Deferred::Announce(layout.version));
        }
    }

    /// Responds to the operator once the version has been decided, by any proposer. `up` are the reachable peers.
    pub(super) fn respond_if_decided(&mut self, cx: &mut Context<'_>, live: &LiveLayouts, up: &BTreeSet<NodeId>) {
        self.continue_forced(cx, live, up);
        let newest = cx.state().newest();
        let Some(proposal) = self.proposal.take_if(|p| p.version <= newest.version) else { return };
        let Some(apply) = proposal.request else { return };
        let result = match cx.state().version(proposal.version) {
            Some(layout) if *layout == apply.layout => Ok(()),
            Some(layout) => Err(ApplyError::Lost { version: layout.version, winner: layout.hash() }),
            // The version has already ended, so the chosen layout is no longer available for comparison.
            None => Err(ApplyError::OutcomeUnknown { reachable: proposal.responders.len(), nodes: newest.nodes.len() }),
        };
        cx.durable.defer(Deferred::Effect(LayoutEffect::Applied { request: apply.request, result }));
    }

    /// Proposes a forced layout again if its quorum had to choose an earlier layout, which may fence no node.
    fn continue_forced(&mut self, cx: &mut Context<'_>, live: &LiveLayouts, up: &BTreeSet<NodeId>) {
        let Some(Proposal { phase, request: Some(apply), .. }) = &self.proposal else { return };
        let Phase::Chosen { layout: chosen, has_majority: false, .. } = phase else { return };
        if *chosen == apply.layout || chosen.version != cx.state().newest().version {
            return;
        }
        // The chosen layout is not durable yet.
        let live = LiveLayouts { versions: cx.state().versions.clone(), ..live.clone() };
        let Some(next) = live.forced_to(&apply.layout, |node| node != cx.me && !up.contains(&node)) else { return };
        let next = Arc::new(live.with_needed_recovery(next, revision_at(cx.wall)));
        let request = apply.request;
        self.proposal = None;
        self.apply(cx, request, live.newest().version, next);
    }

    /// Schedules a proposal if this node has accepted an undecided layout or has lost its votes.
    pub(super) fn schedule_resolution(&mut self, cx: &mut Context<'_>) {
        let is_needed = (cx.state().acceptor.accepted().is_some() || cx.has_lost_votes()) && self.proposal.is_none();
        let delay = if cx.can_recover_votes() { self.recovery_delay } else { cx.timings.resolve_after };
        if !is_needed {
            self.resolve_at = Time::NEVER;
        } else if self.resolve_at > cx.now + delay * 2 {
            // Jitter keeps the acceptors of the same layout from preempting each other.
            let micros = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
            self.resolve_at = cx.now + Duration::from_micros(cx.random.between(micros, micros.saturating_mul(2)));
        }
    }

    fn own_vote_counts(&self, cx: &Context<'_>) -> bool {
        let is_covered = self.proposal.as_ref().is_some_and(|proposal| proposal.coverage == VoterCoverage::Complete);
        !cx.has_lost_votes() || (is_covered && cx.is_up_to_date())
    }

    /// Updates the coverage after a phase 1 response, and completes acceptor recovery if enough voters have responded.
    fn recover_votes(&mut self, cx: &mut Context<'_>) {
        let others = cx.other_voters();
        let Some(proposal) = &mut self.proposal else { return };
        proposal.update_coverage(&others);
        let Phase::Preparing { ballot, promises, lost_votes } = &proposal.phase else { return };
        let has_responded = |node: &NodeId| promises.contains_key(node) || lost_votes.contains(node);
        let is_intact = |node: &&NodeId| promises.contains_key(node) && !proposal.emergency_voters.contains(node);
        let half = (others.len() + 1).div_ceil(2);
        let has_enough = others.iter().filter(is_intact).count() >= half || others.iter().all(has_responded);
        if cx.can_recover_votes() && has_enough {
            cx.state_mut().acceptor.recover(proposal.highest_accepted().cloned());
            cx.state_mut().lost = None;
            // Repeat phase 1 once the recovered state is durable, so that this node's own promise is counted.
            cx.durable.defer(Deferred::Prepare(*ballot));
        }
    }
}

/// Returns whether `votes` has a majority of the voters, or all that a forced `request` leaves.
fn is_quorum<T>(cx: &Context<'_>, request: Option<&ApplyRequest>, votes: &BTreeMap<NodeId, T>) -> bool {
    let voters = &cx.state().newest().nodes;
    let missing = || voters.iter().map(|node| node.id).filter(|node| !votes.contains_key(node));
    2 * missing().count() < voters.len()
        || request.is_some_and(|apply| missing().all(|node| apply.layout.fenced.contains(&node)))
}

/// A series of attempts to decide one version.
#[derive(Debug)]
struct Proposal {
    version: u64,
    /// `None` if the proposal only finishes an accepted layout or recovers lost votes.
    request: Option<ApplyRequest>,
    phase: Phase,
    phase_ends: Time,
    give_up_at: Time,
    /// The highest round reported in a rejection.
    highest_round: u64,
    /// Grows with each rejection. With a constant backoff, many proposers would preempt each other indefinitely.
    backoff_factor: u32,
    /// The voters that responded in the last phase, for error messages.
    responders: BTreeSet<NodeId>,
    coverage: VoterCoverage,
    /// Voters that had lost their votes when coverage became complete. A voter that loses them later may have voted
    /// for another proposer in between.
    emergency_voters: BTreeSet<NodeId>,
    /// The highest accepted layout seen when coverage became complete. Its voter may be down in later attempts.
    carried: Option<AcceptedLayout>,
}

/// An operator's request to apply a layout.
#[derive(Debug)]
struct ApplyRequest {
    request: u64,
    layout: Arc<Layout>,
    /// Whether phase 2 has started with this layout. Another proposer may then still get it chosen.
    accept_sent: bool,
}

#[derive(Debug)]
enum Phase {
    /// Phase 1: collecting promises.
    Preparing { ballot: Ballot, promises: BTreeMap<NodeId, Option<AcceptedLayout>>, lost_votes: BTreeSet<NodeId> },
    /// Phase 2: collecting acceptances, each with the voter's read version.
    Accepting { ballot: Ballot, layout: Arc<Layout>, read_versions: BTreeMap<NodeId, u64> },
    /// Waiting for the next attempt.
    Backoff,
    /// A quorum has accepted the layout, but this node has not adopted it yet.
    Chosen { layout: Arc<Layout>, read_version: u64, has_majority: bool },
}

impl ApplyRequest {
    fn is_forced(&self, cx: &Context<'_>) -> bool {
        self.layout.fenced.iter().any(|node| cx.is_voter(*node))
    }
}

impl Proposal {
    /// Creates a proposal whose first attempt is due immediately.
    fn new(cx: &Context<'_>, version: u64, request: Option<ApplyRequest>) -> Self {
        Self {
            version,
            request,
            phase: Phase::Backoff,
            phase_ends: cx.now,
            give_up_at: cx.now + cx.timings.apply_timeout,
            highest_round: 0,
            backoff_factor: 1,
            responders: BTreeSet::new(),
            coverage: VoterCoverage::Partial,
            emergency_voters: BTreeSet::new(),
            carried: None,
        }
    }

    fn deadline(&self) -> Time {
        match self.phase {
            Phase::Chosen { .. } => Time::NEVER,
            _ => self.phase_ends.min(self.give_up_at),
        }
    }

    /// Returns whether the vote of `node` counts. A forced change may leave no voter but the proposer.
    fn counts(&self, cx: &Context<'_>, node: NodeId) -> bool {
        cx.is_voter(node) || (node == cx.me && self.request.as_ref().is_some_and(|apply| apply.is_forced(cx)))
    }

    /// Returns whether an operator's request may replace this proposal.
    fn is_preemptible(&self) -> bool {
        self.request.is_none() && matches!(self.phase, Phase::Preparing { .. } | Phase::Backoff)
    }

    fn ballot(&self) -> Option<Ballot> {
        match self.phase {
            Phase::Preparing { ballot, .. } | Phase::Accepting { ballot, .. } => Some(ballot),
            Phase::Backoff | Phase::Chosen { .. } => None,
        }
    }

    /// Picks a new ballot. It is recorded in the local acceptor, even on a non-voter, so that it is never reused.
    fn start_attempt(&mut self, cx: &mut Context<'_>) {
        let round = cx.state().acceptor.next_round().max(self.highest_round.saturating_add(1));
        let unused = if cx.state().is_recovering() { cx.wall.0.saturating_mul(ROUNDS_PER_MS) } else { 0 };
        let ballot = Ballot { round: round.max(unused), proposer: cx.me };
        self.phase_ends = cx.now + cx.timings.attempt_timeout;
        if cx.state_mut().acceptor.prepare(ballot) == Vote::Granted {
            self.phase = Phase::Preparing { ballot, promises: BTreeMap::new(), lost_votes: BTreeSet::new() };
            self.responders.clear();
            cx.durable.defer(Deferred::Prepare(ballot));
        }
    }

    fn back_off(&mut self, cx: &mut Context<'_>) {
        let max = u64::try_from((cx.timings.attempt_timeout * self.backoff_factor).as_micros()).unwrap_or(u64::MAX);
        self.phase = Phase::Backoff;
        self.phase_ends = cx.now + Duration::from_micros(cx.random.between(1, max));
    }

    /// Returns the value for phase 2: the highest accepted layout, or else the operator's.
    fn value(&self) -> Option<Arc<Layout>> {
        let requested = || self.request.as_ref().map(|apply| Arc::clone(&apply.layout));
        self.highest_accepted().map(|(_, layout)| Arc::clone(layout)).or_else(requested)
    }

    fn highest_accepted(&self) -> Option<&AcceptedLayout> {
        let Phase::Preparing { promises, .. } = &self.phase else { return None };
        promises.values().flatten().chain(&self.carried).max_by_key(|(ballot, _)| *ballot)
    }

    fn update_coverage(&mut self, voters: &[NodeId]) {
        let Phase::Preparing { promises, lost_votes, .. } = &self.phase else { return };
        let is_dead = |node: &NodeId| self.request.as_ref().is_some_and(|apply| apply.layout.dead.contains(node));
        if voters.iter().all(|node| promises.contains_key(node) || lost_votes.contains(node) || is_dead(node)) {
            self.emergency_voters.extend(lost_votes.iter().copied());
            self.carried = self.highest_accepted().cloned();
            self.coverage = VoterCoverage::Complete;
        }
    }
}
