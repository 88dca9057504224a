//! Traces of the commands for eventual keys that a client sent with `?explain`.
//!
//! A trace is built by observing the messages that enter and leave the shard, so the coordinator needs almost no code
//! for it.

use super::effect::Effect;
use super::ids::Origin;
use crate::replication::{
    CallKind, CallResult, Explain, Explanation, Failure, Message, Options, Outcome, ReadId, ReplicaCall,
    ReplicateRequest, RequestId, WriteId,
};
use dunlin_model::base::{NodeId, Time};
use dunlin_model::causal::Filled;
use std::collections::BTreeMap;

/// The open traces, by the id of their read or write. Usually empty.
#[derive(Debug, Default)]
pub(crate) struct RequestTraces(BTreeMap<u64, RequestTrace>);

#[derive(Debug)]
struct RequestTrace {
    origin: Origin,
    started: Time,
    explanation: Explanation,
}

impl RequestTraces {
    /// Starts a trace for the read or write `id` if its options request one.
    pub(crate) fn start(&mut self, id: u64, origin: Origin, options: &Options, coordinator: NodeId, now: Time) {
        if options.explain == Explain::Yes {
            let explanation = Explanation { coordinator, took_us: 0, calls: Vec::new() };
            self.0.insert(id, RequestTrace { origin, started: now, explanation });
        }
    }

    /// Discards the trace of a write that was forwarded. The new coordinator traces it instead.
    pub(crate) fn discard(&mut self, id: WriteId) {
        self.0.remove(&id.0);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a peer's response. Must be called before the response is handled.
    pub(crate) fn on_message(&mut self, from: NodeId, message: &Message, now: Time) {
        if self.0.is_empty() {
            return;
        }
        let (request, result): (_, CallResult) = match message {
            Message::ReadResponse { request, reply } => (request, reply.into()),
            Message::ReplicateResponse { request, reply } => (request, reply.into()),
            _ => return,
        };
        let Some(trace) = self.0.get_mut(&request.number()) else { return };
        let elapsed_us = trace.elapsed_us(now);
        let is_open = |call: &&mut ReplicaCall| call.node == from && call.responded_us.is_none();
        if let Some(call) = trace.explanation.calls.iter_mut().rev().find(is_open) {
            call.responded_us = Some(elapsed_us);
            call.result = result;
        }
    }

    /// Records that the coordinator has read its own copy.
    pub(crate) fn on_local_read(&mut self, id: ReadId, state: &Filled, now: Time) {
        if let Some(trace) = self.0.get_mut(&id.0) {
            trace.add_local_call(CallKind::State, CallResult::versions(state.versions.as_slice()), now);
        }
    }

    /// Records that the coordinator's own copy is durable.
    pub(crate) fn on_local_write(&mut self, id: WriteId, now: Time) {
        if let Some(trace) = self.0.get_mut(&id.0) {
            trace.add_local_call(CallKind::Copy, CallResult::Stored, now);
        }
    }

    /// Records the requests among `effects`, and attaches the traces to the outcomes among them.
    pub(super) fn on_effects(&mut self, effects: &mut [Effect], now: Time) {
        for effect in effects {
            match effect {
                Effect::Respond { request, outcome } => self.finish(Origin::Client { request: *request }, outcome, now),
                Effect::Send { to, message: Message::ForwardResponse { request, outcome } } => {
                    if let Some(node) = to.first().copied() {
                        self.finish(Origin::Peer { node, request: *request }, outcome, now);
                    }
                }
                Effect::Send { to, message: Message::Read(read) } => {
                    self.add_calls(read.request, to, &CallKind::State, now)
                }
                Effect::Send {
                    to,
                    message: Message::Replicate(ReplicateRequest { request: Some(request), hint_for, .. }),
                } => {
                    let kind = if hint_for.is_empty() { CallKind::Copy } else { CallKind::Hint(hint_for.clone()) };
                    self.add_calls(*request, to, &kind, now);
                }
                _ => {}
            }
        }
    }

    fn add_calls(&mut self, request: RequestId, nodes: &[NodeId], kind: &CallKind, now: Time) {
        let Some(trace) = self.0.get_mut(&request.number()) else { return };
        let sent_us = trace.elapsed_us(now);
        let remaining = Explanation::MAX_CALLS.saturating_sub(trace.explanation.calls.len());
        let call = |node: &NodeId| ReplicaCall::sent(*node, kind.clone(), sent_us);
        trace.explanation.calls.extend(nodes.iter().take(remaining).map(call));
    }

    fn finish(&mut self, origin: Origin, outcome: &mut Outcome, now: Time) {
        let Some(id) = self.0.iter().find(|(_, trace)| trace.origin == origin).map(|(id, _)| *id) else { return };
        let Some(mut trace) = self.0.remove(&id) else { return };
        // A forwarding peer must see a refusal unwrapped, so that it tries another node.
        let refused = matches!(outcome, Outcome::Failed(failure) if failure.nothing_written());
        if refused && matches!(origin, Origin::Peer { .. }) {
            return;
        }
        trace.explanation.took_us = trace.elapsed_us(now);
        let plain = std::mem::replace(outcome, Outcome::Failed(Failure::Internal { in_doubt: true }));
        *outcome = Outcome::Explained(Box::new(plain), trace.explanation);
    }
}

impl RequestTrace {
    fn elapsed_us(&self, now: Time) -> u64 {
        now.0.saturating_sub(self.started.0)
    }

    fn add_local_call(&mut self, kind: CallKind, result: CallResult, now: Time) {
        let node = self.explanation.coordinator;
        let responded_us = Some(self.elapsed_us(now));
        self.explanation.calls.push(ReplicaCall { node, kind, sent_us: 0, responded_us, result, round: None });
    }
}
