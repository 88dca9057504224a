//! Forwards client writes to a primary when this node cannot coordinate them.
//!
//! A write goes to a second primary only after the first has responded that it wrote nothing. Without a response the
//! outcome is unknown, so the primary must first respond to a probe (forward-once rule). A failed primary then only delays
//! the write, and has no copy that it could apply later. If no primary responds for half of the timeout while enough
//! fallbacks do, the network is partitioned, and this node coordinates a sloppy write as a fallback.
//!
//! Writes share one probe per primary and instant.

use crate::control::View;
use crate::node::context::{Awaited, Context, CoordinatorTimer, ForwardId, NodeEvent, Origin, Work};
use crate::replication::{
    Command, Eligibility, Failure, Forwarding, Message, Options, Outcome, Quorum, ReadRequest, RequestId, Sloppiness,
    Want,
};
use dunlin_model::base::{NodeId, Nodes, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest wait for a probe before the next primary is tried. A busy node responds much sooner, because a probe
/// waits for no `fsync`, and half of the default timeout remains for the write.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A write skips a primary that is silent for its peer timeout. It waits for one that still sends messages for a round
/// trip plus its timeout divided by this.
const PROBE_DIVISOR: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Forwards {
    open: BTreeMap<ForwardId, Forward>,
    /// The latest unanswered probe of each primary that further writes may share, with its time.
    shared_probes: BTreeMap<NodeId, (Time, ForwardId)>,
}

#[derive(Debug)]
struct Forward {
    origin: Origin,
    command: Command,
    deadline: Time,
    to: NodeId,
    stage: Stage,
    /// The primaries not tried yet, in reverse order of preference.
    untried: Vec<NodeId>,
    /// The primaries that responded `NotReady`. They are tried again if no complete primary is found.
    not_ready: Vec<NodeId>,
    /// The primaries that did not respond to a probe in time. Those that recover are preferred to a fallback.
    skipped: Vec<NodeId>,
    forwarding: Forwarding,
    local: LocalAttempt,
    /// Whether this node coordinates as a fallback if no primary responds to its probe.
    may_fall_back: bool,
}

/// The request that a forward is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Only a probe was sent, so nothing can have been written. The probe has the id of its first write.
    Probing {
        probe: ForwardId,
        until: Time,
    },
    Forwarded,
}

/// Whether this node may coordinate the write itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalAttempt {
    /// Only if no complete primary is available.
    LastResort,
    /// It has already tried and failed.
    Failed,
}

impl Forwards {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    /// Forwards a write to the best primary. Returns the command if no other primary is up.
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        command: Command,
        local: LocalAttempt,
    ) -> Option<Command> {
        let partition = cx.partition_of(&command.key);
        let Options { r, w, .. } = command.options;
        let primaries = cx.primaries(partition);
        let members = cx.view.owners(partition).quorum_members(w, cx.view.zone());
        let others: Nodes = primaries.iter().copied().filter(|node| !members.contains(node)).collect();
        let mut untried: Vec<_> =
            [members, others].iter().flat_map(|nodes| cx.nearest_peers(nodes, Work::Forward)).collect();
        untried.reverse();
        let Some(to) = untried.pop() else { return Some(command) };
        let deadline = cx.now.time + Duration::from_millis(command.options.timeout_ms);
        cx.emit(NodeEvent::CommandForwarded);
        let zone = [r, w].contains(&Quorum::LocalMajority).then(|| cx.view.zone().to_owned());
        let stage = Stage::Forwarded;
        let forwarding = Forwarding { zone, ..Forwarding::default() };
        // One silent primary has more likely paused than lost its link to this node.
        let may_fall_back = cx.primaries(partition).len() > 1
            && local == LocalAttempt::LastResort
            && command.operation.adds_value()
            && !cx.is_replica(partition)
            && may_be_fallback(cx, &command.options);
        let forward = Forward {
            origin,
            command,
            deadline,
            to,
            stage,
            untried,
            not_ready: Vec::new(),
            skipped: Vec::new(),
            forwarding,
            local,
            may_fall_back,
        };
        self.attempt(cx, forward);
        None
    }

    /// Tries the primary `forward.to`.
    fn attempt(&mut self, cx: &mut Context, forward: Forward) {
        if forward.untried.is_empty() && !forward.may_fall_back {
            self.send(cx, forward);
        } else {
            self.probe(cx, forward);
        }
    }

    fn probe(&mut self, cx: &mut Context, forward: Forward) {
        let id = ForwardId(cx.next_id());
        let now = cx.now.time;
        let mut probe = id;
        if let Some((_, shared)) = self.shared_probes.get(&forward.to).filter(|(sent_at, _)| *sent_at == now) {
            probe = *shared;
        } else {
            self.shared_probes.insert(forward.to, (now, id));
            forward.send_probe(cx, id);
        }
        let mut until = forward.deadline.min(now + probe_timeout(cx, &forward.command, forward.to));
        if forward.untried.is_empty() {
            // Reads miss the write of a fallback until its handoff, so a short pause of the primaries must not cause one.
            let half = Duration::from_millis(forward.command.options.timeout_ms / 2);
            until = until.max(now + forward.deadline.since(now).saturating_sub(half));
            forward.probe_fallbacks(cx);
        }
        self.await_probe(cx, id, Forward { stage: Stage::Probing { probe, until }, ..forward }, until);
    }

    fn await_probe(&mut self, cx: &mut Context, id: ForwardId, forward: Forward, until: Time) {
        cx.timers.set(until.min(cx.now.time + cx.peer_timeout(forward.to)), CoordinatorTimer::ForwardDeadline(id));
        self.open.insert(id, forward);
    }

    /// Forwards the writes that have waited for this probe.
    pub(super) fn on_probe_response(&mut self, cx: &mut Context, from: NodeId, id: ForwardId) {
        self.shared_probes.remove(&from);
        let mut ready = Vec::new();
        for (other, forward) in self.open.range(id..) {
            if forward.to == from && matches!(forward.stage, Stage::Probing { probe, .. } if probe == id) {
                ready.push(*other);
            }
        }
        for id in ready {
            if let Some(forward) = self.remove(cx, id) {
                self.send(cx, forward);
            }
        }
    }

    /// Each attempt has its own id, so that a duplicated refusal is not mistaken for the next attempt's response.
    fn send(&mut self, cx: &mut Context, forward: Forward) {
        let id = ForwardId(cx.next_id());
        cx.timers.set(forward.deadline, CoordinatorTimer::ForwardDeadline(id));
        cx.peers.on_timed_request(forward.to, Work::Forward, id.0, cx.now.time);
        cx.send(
            &[forward.to],
            Message::Forward {
                request: id.0,
                command: forward.remaining_command(cx.now.time).into(),
                forwarding: forward.forwarding.clone(),
            },
        );
        self.open.insert(id, Forward { stage: Stage::Forwarded, ..forward });
    }

    /// Relays the outcome or tries the next primary. Returns the command if this node should now coordinate it.
    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        id: ForwardId,
        outcome: Outcome,
    ) -> Option<(Origin, Command)> {
        cx.peers.on_response(from, Work::Forward, id.0, cx.now.time);
        if self.open.get(&id)?.to != from {
            return None;
        }
        let mut forward = self.remove(cx, id)?;
        let retry = match &outcome {
            Outcome::Failed(Failure::NotReady) => {
                forward.not_ready.push(from);
                true
            }
            Outcome::Failed(Failure::Overloaded | Failure::DiskFull) => true,
            // An early failure suggests that the primary has just started and has no connections yet. A late one means
            // that it waited for unresponsive replicas, which are the ones a retry would go to.
            Outcome::Failed(Failure::TooFewReplicas { .. }) => forward.is_early(cx.now.time),
            _ => false,
        };
        let mut next = if retry { forward.next_target(&cx.view) } else { None };
        if retry
            && next.is_none()
            && forward.forwarding.eligibility == Eligibility::Complete
            && !forward.not_ready.is_empty()
        {
            // No complete primary is available, so a bootstrapping one may coordinate (complete-replica rule).
            if forward.local == LocalAttempt::LastResort && cx.is_replica(cx.partition_of(&forward.command.key)) {
                return Some((forward.origin, forward.remaining_command(cx.now.time)));
            }
            forward.forwarding.eligibility = Eligibility::Any;
            forward.untried = std::mem::take(&mut forward.not_ready);
            next = forward.next_target(&cx.view);
        }
        match next {
            Some(to) => self.attempt(cx, Forward { to, ..forward }),
            None => cx.respond(forward.origin, outcome),
        }
        None
    }

    /// Makes the requests to a peer that has gone down time out now.
    pub(super) fn on_peer_down(&self, cx: &mut Context, peer: NodeId) {
        for (id, _) in self.open.iter().filter(|(_, forward)| forward.to == peer) {
            cx.timers.set(cx.now.time, CoordinatorTimer::ForwardDeadline(*id));
        }
    }

    /// Handles a request without a response. A forwarded write fails as unknown, naming the primary that had it. After
    /// a probe the next primary is tried, or the command is returned for this node to coordinate.
    pub(super) fn on_timeout(&mut self, cx: &mut Context, id: ForwardId) -> Option<(Origin, Command)> {
        let forward = self.remove(cx, id)?;
        let failure = match forward.stage {
            Stage::Probing { .. } if cx.now.time >= forward.deadline => Failure::NotReady,
            Stage::Probing { probe, until } => return self.check_probe(cx, id, forward, probe, until),
            Stage::Forwarded => Failure::OutcomeUnknown {
                required: forward.required_copies(cx),
                acks: 0,
                coordinator: Some(forward.to),
            },
        };
        cx.fail(forward.origin, failure);
        None
    }

    /// Keeps waiting for an unanswered probe, or tries the next primary. Returns the command if this node should coordinate it.
    fn check_probe(
        &mut self,
        cx: &mut Context,
        id: ForwardId,
        mut forward: Forward,
        probe: ForwardId,
        mut until: Time,
    ) -> Option<(Origin, Command)> {
        let now = cx.now.time;
        let is_last = forward.untried.is_empty();
        if is_last {
            // The primary is only busy, and a fallback would add to its load.
            if is_responsive(cx, forward.to) {
                self.send(cx, forward);
                return None;
            }
            forward.untried.extend(forward.skipped.extract_if(.., |node| is_responsive(cx, *node)));
            if !forward.probe_fallbacks(cx) {
                // This node's own link may have failed. Its connections to the primaries can then recover last.
                let quarter = Duration::from_millis(forward.command.options.timeout_ms / 4);
                until = until.max(now + quarter).min(forward.deadline);
            }
        }
        if now < until && !forward.should_skip_primary(cx) {
            // The primary's last message may have been sent before the probe arrived.
            if cx.peers.waited(forward.to, Awaited::Message, now).is_none() {
                forward.send_probe(cx, probe);
            }
            self.await_probe(cx, id, Forward { stage: Stage::Probing { probe, until }, ..forward }, until);
            return None;
        }
        match forward.next_target(&cx.view) {
            Some(to) => {
                forward.skipped.push(forward.to);
                self.attempt(cx, Forward { to, ..forward });
            }
            // The other primaries have gone down during the probe.
            None if cx.view.is_up(forward.to) && !is_last => self.attempt(cx, forward),
            None if forward.may_fall_back => return Some((forward.origin, forward.remaining_command(now))),
            None => cx.fail(forward.origin, Failure::NotReady),
        }
        None
    }

    fn remove(&mut self, cx: &mut Context, id: ForwardId) -> Option<Forward> {
        cx.timers.cancel(CoordinatorTimer::ForwardDeadline(id));
        self.open.remove(&id)
    }

    pub(super) fn open_calls(&self) -> impl Iterator<Item = (u64, NodeId)> {
        self.open.iter().map(|(id, forward)| (id.0, forward.to))
    }
}

/// Returns whether this node may coordinate a write although it is no replica.
pub(super) fn may_be_fallback(cx: &Context, options: &Options) -> bool {
    options.sloppiness.of(options.w) == Sloppiness::Sloppy && cx.view.may_hold_hints(cx.me.node)
}

fn probe_timeout(cx: &Context, command: &Command, primary: NodeId) -> Duration {
    let share = Duration::from_millis(command.options.timeout_ms) / PROBE_DIVISOR;
    PROBE_TIMEOUT.min(share + cx.view.round_trip(primary))
}

fn is_silent(cx: &Context, node: NodeId) -> bool {
    cx.peers.is_overdue(node, Awaited::Message, cx.now.time, &cx.view)
}

fn is_responsive(cx: &Context, node: NodeId) -> bool {
    cx.view.is_up(node) && !is_silent(cx, node)
}

impl Forward {
    fn send_probe(&self, cx: &mut Context, probe: ForwardId) {
        cx.peers.on_request(self.to, cx.now.time);
        let request = RequestId::Probe(probe.0);
        let key = self.command.key.clone();
        let layout = cx.view.layout().version;
        cx.send(&[self.to], Message::Read(ReadRequest { request, key, known: None, want: Want::Outline, layout }));
    }

    fn required_copies(&self, cx: &Context) -> usize {
        let w = self.command.options.w;
        let members = cx.view.owners(cx.partition_of(&self.command.key)).quorum_members(w, cx.view.zone());
        w.of(members.len()).unwrap_or(0)
    }

    /// Probes the other fallbacks. Returns `false` once too few of them respond for a write quorum with this node.
    fn probe_fallbacks(&self, cx: &mut Context) -> bool {
        let mut copies = 1;
        for node in cx.rank_peers(cx.view.layout().fallbacks(cx.partition_of(&self.command.key)), Work::Read) {
            if cx.probe(node).is_some() {
                copies += 1;
            }
        }
        copies >= self.required_copies(cx)
    }

    /// Returns whether the probed primary is down, or is silent while another one is not.
    fn should_skip_primary(&self, cx: &Context) -> bool {
        let has_alternative = self.untried.iter().any(|node| is_responsive(cx, *node));
        !cx.view.is_up(self.to) || (is_silent(cx, self.to) && has_alternative)
    }

    /// Returns the next primary to try. Those that have gone down are skipped, as they would leave the outcome unknown.
    fn next_target(&mut self, view: &View) -> Option<NodeId> {
        self.untried.retain(|node| view.is_up(*node));
        self.untried.pop()
    }

    /// Returns whether more than half of the client's timeout remains.
    fn is_early(&self, now: Time) -> bool {
        now + Duration::from_millis(self.command.options.timeout_ms / 2) < self.deadline
    }

    /// Returns the command with its timeout reduced to the remaining time.
    fn remaining_command(&self, now: Time) -> Command {
        let mut command = self.command.clone();
        command.options.timeout_ms = self.deadline.since(now).as_millis() as u64;
        command
    }
}
