//! The `Dunlin-Explain` header, which lists the calls to replicas that a request made.

use crate::replication::{CallKind, CallResult, Explanation, ReplicaCall};
use crate::runtime::http::protocol::response::{self, EXPLAIN, Response};
use crate::runtime::service::KeyValueService;
use crate::runtime::telemetry::status::ClusterStatus;
use serde::Serialize;

#[derive(Serialize)]
struct ExplainHeader {
    coordinator: String,
    took_us: u64,
    replicas: Vec<Call>,
}

#[derive(Serialize)]
struct Call {
    node: String,
    #[serde(rename = "asked")]
    kind: &'static str,
    #[serde(rename = "asked_us")]
    sent_us: u64,
    #[serde(rename = "answered_us")]
    responded_us: Option<u64>,
    #[serde(rename = "answer")]
    result: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint_for: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    versions: Option<Vec<String>>,
}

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
        CallKind::Hint(targets) => ("hint", Some(targets.iter().map(|target| status.name_of(*target)).collect())),
    };
    let (result, versions) = match &call.result {
        CallResult::Nothing => (None, None),
        CallResult::Versions(dots) => (Some("versions"), Some(dots.iter().map(ToString::to_string).collect())),
        CallResult::Same => (Some("same"), None),
        CallResult::Stored => (Some("stored"), None),
        CallResult::Refused => (Some("refused"), None),
    };
    let ReplicaCall { node, sent_us, responded_us, .. } = *call;
    Call { node: status.name_of(node), kind, sent_us, responded_us, result, hint_for, versions }
}
