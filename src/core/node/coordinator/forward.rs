//! Forwards client writes to a primary when this node cannot coordinate them.
//!
//! A write goes to a second primary only after the first has responded that it wrote nothing. Without a response the
//! outcome is unknown (forward-once rule).

use crate::base::{NodeId, Time};
use crate::control::View;
use crate::node::context::{Context, CoordinatorTimer, ForwardId, NodeEvent, Origin, Work};
use crate::replication::{Command, Eligibility, Failure, Message, Outcome};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Forwards(BTreeMap<ForwardId, Forward>);

#[derive(Debug)]
struct Forward {
    origin: Origin,
    command: Command,
    deadline: Time,
    to: NodeId,
    /// The primaries not tried yet, in reverse order of preference.
    untried: Vec<NodeId>,
    /// The primaries that responded `NotReady`. They are tried again if no complete primary is found.
    not_ready: Vec<NodeId>,
    eligibility: Eligibility,
    local: LocalAttempt,
}

/// Whether this node may coordinate a forwarded write itself as a last resort.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalAttempt {
    Allowed,
    /// It has already tried and failed.
    Failed,
}

impl Forwards {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Forwards a write to the best other primary. Returns the command if none is up.
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        command: Command,
        local: LocalAttempt,
    ) -> Option<Command> {
        let mut untried = cx.rank_peers(cx.primaries(cx.partition_of(&command.key)), Work::Forward).into_vec();
        untried.reverse();
        let Some(to) = untried.pop() else { return Some(command) };
        let deadline = cx.now.time + Duration::from_millis(command.options.timeout_ms);
        cx.emit(NodeEvent::CommandForwarded);
        self.send(
            cx,
            Forward {
                origin,
                command,
                deadline,
                to,
                untried,
                not_ready: Vec::new(),
                eligibility: Eligibility::Complete,
                local,
            },
        );
        None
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
                command: forward.remaining_command(cx.now.time),
                eligibility: forward.eligibility,
            },
        );
        self.0.insert(id, forward);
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
        if self.0.get(&id)?.to != from {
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
        if retry && next.is_none() && forward.eligibility == Eligibility::Complete && !forward.not_ready.is_empty() {
            // No complete primary is available, so a bootstrapping one may coordinate (complete-replica rule).
            if forward.local == LocalAttempt::Allowed && cx.is_replica(cx.partition_of(&forward.command.key)) {
                return Some((forward.origin, forward.remaining_command(cx.now.time)));
            }
            forward.eligibility = Eligibility::Any;
            forward.untried = std::mem::take(&mut forward.not_ready);
            next = forward.next_target(&cx.view);
        }
        match next {
            Some(to) => self.send(cx, Forward { to, ..forward }),
            None => cx.respond(forward.origin, outcome),
        }
        None
    }

    pub(super) fn on_peer_down(&mut self, cx: &mut Context, peer: NodeId) {
        let lost: Vec<ForwardId> = self.0.iter().filter(|(_, forward)| forward.to == peer).map(|(id, _)| *id).collect();
        lost.into_iter().for_each(|id| self.fail_as_unknown(cx, id));
    }

    /// Ends a forward that will get no response in time. The failure names the primary that had the write.
    pub(super) fn fail_as_unknown(&mut self, cx: &mut Context, id: ForwardId) {
        let Some(Forward { origin, command, to, .. }) = self.remove(cx, id) else { return };
        let required = command.options.w.of(cx.primaries(cx.partition_of(&command.key)).len()).unwrap_or(0);
        cx.fail(origin, Failure::OutcomeUnknown { required, acks: 0, coordinator: Some(to) });
    }

    fn remove(&mut self, cx: &mut Context, id: ForwardId) -> Option<Forward> {
        cx.timers.cancel(CoordinatorTimer::ForwardDeadline(id));
        self.0.remove(&id)
    }
}

impl Forward {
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
