//! The `Dunlin-Explain` header, which lists the calls to replicas that a request made.

use crate::protocol::response::{self, Response};
use dunlin_api::header::EXPLAIN;
use dunlin_api::{Call, ClusterStatus, ExplainHeader};
use dunlin_core::replication::{CallKind, CallResult, Explanation, ReplicaCall};
use dunlin_service::kv::KeyValueService;

/// Sets the header if there is an explanation.
pub(super) fn set(response: &mut Response, explanation: Option<Explanation>, service: &KeyValueService) {
    let Some(Explanation { coordinator, took_us, calls }) = explanation else { return };
    let status = service.core().status();
    let replicas = calls.iter().map(|call| describe(call, &status)).collect();
    let header = ExplainHeader { coordinator: status.name_of(coordinator), took_us, replicas };
    response::set(response, EXPLAIN, response::to_json(&header));
}

fn describe(call: &ReplicaCall, status: &ClusterStatus) -> Call {
    let (kind, hint_for) = match &call.kind {
        CallKind::State => ("state", None),
        CallKind::Copy => ("copy", None),
        CallKind::Propose(_) => ("propose", None),
        CallKind::Prepare => ("prepare", None),
        CallKind::Accept => ("accept", None),
        CallKind::Forward => ("forward", None),
        CallKind::List => ("list", None),
        CallKind::Hint(targets) => ("hint", Some(targets.iter().map(|target| status.name_of(*target)).collect())),
    };
    let (result, versions) = match &call.result {
        CallResult::Nothing => (None, None),
        CallResult::Versions(dots) => (Some("versions"), Some(dots.iter().map(ToString::to_string).collect())),
        CallResult::Same => (Some("same"), None),
        CallResult::Stored => (Some("stored"), None),
        CallResult::Refused => (Some("refused"), None),
        CallResult::Promised => (Some("promised"), None),
        CallResult::Preempted => (Some("preempted"), None),
        CallResult::Locked => (Some("locked"), None),
        CallResult::Done => (Some("done"), None),
    };
    let step = if let CallKind::Propose(step) = &call.kind { Some(step.clone()) } else { None };
    let (round, from) = call.round.map(|round| (round.number, status.name_of(round.sender))).unzip();
    let ReplicaCall { node, sent_us, responded_us, .. } = *call;
    Call { node: status.name_of(node), kind, sent_us, responded_us, result, hint_for, versions, round, from, step }
}
