//! `?explain=1`: who took part in a request, as one header.

use super::answer::{self, Response};
use super::core::CoreHandle;
use crate::replication::{CallKind, CallResult, Explanation, ReplicaCall};
use crate::runtime::telemetry::status::ClusterStatus;
use hyper::header::HeaderName;
use serde_json::{Map, Value, json};

/// The account of a request, in JSON.
const EXPLAIN: HeaderName = HeaderName::from_static("dunlin-explain");

/// Sets the header, if there is an account.
pub(super) fn set(response: &mut Response, explanation: Option<&Explanation>, core: &CoreHandle) {
    let Some(Explanation { coordinator, took_us, calls: parts }) = explanation else { return };
    let status = core.status();
    let replicas: Vec<Value> = parts.iter().map(|part| told(part, &status)).collect();
    let account = json!({"coordinator": status.name_of(*coordinator), "took_us": took_us, "replicas": replicas});
    answer::set(response, EXPLAIN, &account.to_string());
}

fn told(part: &ReplicaCall, status: &ClusterStatus) -> Value {
    let ReplicaCall { node, kind: asked, sent_us: asked_us, responded_us: answered_us, result: said } = part;
    let purpose = match asked {
        CallKind::State => "state",
        CallKind::Copy => "copy",
        CallKind::Hint(_) => "hint",
    };
    let answer = match said {
        CallResult::Nothing => None,
        CallResult::Versions(_) => Some("versions"),
        CallResult::Same => Some("same"),
        CallResult::Stored => Some("stored"),
        CallResult::Refused => Some("refused"),
    };
    let mut told = Map::from_iter([
        ("node".to_owned(), status.name_of(*node).into()),
        ("asked".to_owned(), purpose.into()),
        ("asked_us".to_owned(), (*asked_us).into()),
        ("answered_us".to_owned(), json!(answered_us)),
        ("answer".to_owned(), json!(answer)),
    ]);
    if let CallKind::Hint(targets) = asked {
        told.insert("hint_for".into(), targets.iter().map(|target| status.name_of(*target)).collect());
    }
    if let CallResult::Versions(dots) = said {
        told.insert("versions".into(), dots.iter().map(ToString::to_string).collect());
    }
    told.into()
}
