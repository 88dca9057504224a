//! The trace of a listing that a client sent with `?explain`.

use crate::replication::{CallKind, CallResult, Explain, Explanation, Outcome, ReplicaCall};
use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeMap;

/// The requests for pages by their ids, if they are traced.
#[derive(Debug)]
pub(super) struct ListingTrace {
    started: Time,
    calls: Option<BTreeMap<u64, ReplicaCall>>,
}

impl ListingTrace {
    pub(super) fn new(explain: Explain, started: Time) -> Self {
        ListingTrace { started, calls: (explain == Explain::Yes).then(BTreeMap::new) }
    }

    pub(super) fn on_request(&mut self, request: u64, node: NodeId, now: Time) {
        if let Some(calls) = &mut self.calls {
            let sent_us = now.0.saturating_sub(self.started.0);
            calls.insert(request, ReplicaCall::sent(node, CallKind::List, sent_us));
        }
    }

    pub(super) fn on_response(&mut self, request: u64, result: CallResult, now: Time) {
        if let Some(call) = self.calls.as_mut().and_then(|calls| calls.get_mut(&request)) {
            call.responded_us = Some(now.0.saturating_sub(self.started.0));
            call.result = result;
        }
    }

    /// Adds the calls to the listing's `outcome`.
    pub(super) fn finish(self, outcome: Outcome, coordinator: NodeId, now: Time) -> Outcome {
        let Some(calls) = self.calls else { return outcome };
        let took_us = now.0.saturating_sub(self.started.0);
        Outcome::Explained(outcome.into(), Explanation { coordinator, took_us, calls: calls.into_values().collect() })
    }
}
