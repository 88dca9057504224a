//! Traces of the requests for strong keys that a client sent with `?explain`.
//!
//! The executor records each call in the traces of the calling task. A node that works on behalf of the caller keeps its
//! own trace, and returns it with the response.

use crate::node::context::Origin;
use crate::node::local::StrongCaller;
use crate::replication::{CallKind, CallRound, Explanation, ReplicaCall, Step, StrongRequest, StrongResponse};
use dunlin_model::base::{Key, NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of open traces per shard. Further requests are not traced.
const MAX_TRACES: usize = 4096;

/// No client waits longer for a response.
const MAX_AGE: Duration = Duration::from_secs(60);

/// A traced request that a task works for.
#[derive(Debug, Clone)]
pub(super) struct TraceScope {
    pub(super) origin: Origin,
    /// The request's keys, if the task serves a batch. Calls for other keys would reveal the data of other users.
    pub(super) keys: Option<Vec<Key>>,
}

/// The open traces of a shard. Usually empty.
#[derive(Debug, Default)]
pub(super) struct Traces(BTreeMap<Origin, Trace>);

#[derive(Debug)]
struct Trace {
    started: Time,
    /// The rounds that this node has sent, by call id.
    own: BTreeMap<u64, Vec<ReplicaCall>>,
    /// The rounds that the called nodes have reported.
    reported: Vec<Vec<ReplicaCall>>,
}

impl From<StrongCaller> for Origin {
    fn from(caller: StrongCaller) -> Origin {
        Origin::Peer { node: caller.node, request: caller.id }
    }
}

impl TraceScope {
    fn covers(&self, request: &StrongRequest) -> bool {
        let is_own = |key: &Key| self.keys.as_ref().is_none_or(|keys| keys.contains(key));
        match request {
            StrongRequest::Read(key) | StrongRequest::Propose { step: Step::Release(key, ..), .. } => is_own(key),
            StrongRequest::Propose { step, .. } => step.keys_to_load().into_iter().all(is_own),
            StrongRequest::ProposeOnce { step, .. } => step.keys_to_load().into_iter().all(is_own),
            _ => true,
        }
    }
}

impl Traces {
    pub(super) fn start(&mut self, origin: Origin, now: Time) {
        // A proposer drops overdue steps without a response, which leaves their traces open.
        if self.0.len() >= MAX_TRACES {
            self.0.retain(|_, trace| now.since(trace.started) <= MAX_AGE);
        }
        if self.0.len() < MAX_TRACES {
            self.0.insert(origin, Trace { started: now, own: BTreeMap::new(), reported: Vec::new() });
        }
    }

    pub(super) fn contains(&self, origin: Origin) -> bool {
        self.0.contains_key(&origin)
    }

    /// Returns the kind of a request, and the traces among `scopes` that it belongs to.
    pub(super) fn select(scopes: &[TraceScope], request: &StrongRequest) -> Option<(CallKind, Vec<Origin>)> {
        let kind = match request {
            StrongRequest::Prepare(..) => CallKind::Prepare,
            StrongRequest::Accept(..) => CallKind::Accept,
            StrongRequest::Read(_) => CallKind::State,
            StrongRequest::Propose { step, .. } => step.into(),
            StrongRequest::ProposeOnce { step, .. } => step.as_ref().into(),
            StrongRequest::Continue { .. } | StrongRequest::Enqueue { .. } => CallKind::Forward,
            StrongRequest::ListUnstored(_)
            | StrongRequest::PauseCommits(_)
            | StrongRequest::ListOpen
            | StrongRequest::ReadLogs { .. }
            | StrongRequest::JoinGroup(..) => return None,
            StrongRequest::ReadRegister(..) | StrongRequest::SummarizeUnstored { .. } => return None,
        };
        Some((kind, scopes.iter().filter(|scope| scope.covers(request)).map(|scope| scope.origin).collect()))
    }

    /// Records that the call `id` was sent to `nodes`.
    pub(super) fn on_call(&mut self, origin: Origin, id: u64, nodes: &[NodeId], kind: &CallKind, now: Time) {
        let Some(trace) = self.0.get_mut(&origin).filter(|trace| trace.own.len() < Explanation::MAX_CALLS) else {
            return;
        };
        let sent_us = trace.elapsed_us(now);
        let call = |&node| ReplicaCall::sent(node, kind.clone(), sent_us);
        trace.own.insert(id, nodes.iter().map(call).collect());
    }

    /// Records a response to the call `id`, and the rounds that it reports.
    pub(super) fn on_response(&mut self, origin: Origin, id: u64, from: NodeId, response: &StrongResponse, now: Time) {
        let Some(trace) = self.0.get_mut(&origin) else { return };
        let elapsed_us = trace.elapsed_us(now);
        let Some(call) = trace.own.get_mut(&id).into_iter().flatten().find(|call| call.node == from) else { return };
        call.responded_us = Some(elapsed_us);
        call.result = response.into();
        let StrongResponse::Explained(_, remote) = response else { return };
        // The clocks of the nodes are unrelated, so assume that the request and the response took equally long.
        let offset_us = call.sent_us + elapsed_us.saturating_sub(call.sent_us).saturating_sub(remote.took_us) / 2;
        let local = |us: u64| us.saturating_add(offset_us).min(elapsed_us);
        let shift = |call: &ReplicaCall| ReplicaCall {
            sent_us: local(call.sent_us),
            responded_us: call.responded_us.map(local),
            ..call.clone()
        };
        let rounds = remote.calls.chunk_by(|a, b| a.round == b.round).map(|round| round.iter().map(shift).collect());
        trace.reported.extend(rounds.take(Explanation::MAX_CALLS.saturating_sub(trace.reported.len())));
    }

    /// Ends a trace. If it has too many calls, this node's own rounds take precedence, because they outline the request.
    pub(super) fn finish(&mut self, origin: Origin, me: NodeId, now: Time) -> Option<Explanation> {
        let trace = self.0.remove(&origin)?;
        let took_us = trace.elapsed_us(now);
        let mut count = 0;
        let fits = |round: &Vec<ReplicaCall>| {
            count += round.len();
            count <= Explanation::MAX_CALLS
        };
        let mut rounds: Vec<_> = trace.own.into_values().chain(trace.reported).take_while(fits).collect();
        rounds.sort_by_key(|round| round.first().map(|call| call.sent_us));
        for (round, number) in rounds.iter_mut().zip(1..) {
            for call in round {
                call.round = Some(CallRound { number, sender: call.round.map_or(me, |round| round.sender) });
            }
        }
        Some(Explanation { coordinator: me, took_us, calls: rounds.concat() })
    }
}

impl Trace {
    fn elapsed_us(&self, now: Time) -> u64 {
        now.0.saturating_sub(self.started.0)
    }
}
