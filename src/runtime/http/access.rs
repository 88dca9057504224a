//! `/admin/namespaces`, `/admin/users`, `/admin/tokens`: who may do what, and what holds for which keys.

use super::answer::{self, Response};
use super::audit::changing;
use super::path;
use super::problem::{Code, Problem};
use super::timestamp;
use crate::base::WallTime;
use crate::policy::PolicyError;
use crate::policy::{KeyPrefix, Namespace};
use crate::replication::Failure;
use crate::runtime::access::{AccessAdmin, AccessError, Authenticator, TokenRequest, UserRequest};
use hyper::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

/// Longest request of an operator: a user with all the grants there may be.
pub(super) const MAX_ACCESS_BYTES: usize = 64 << 10;

/// `GET /admin/namespaces`
pub(super) fn namespaces(gate: &Authenticator) -> Response {
    let rules = gate.rules();
    let shown = rules.namespaces.iter().map(|(prefix, namespace)| with("prefix", prefix, json!(namespace)));
    answer::json(StatusCode::OK, &json!({"namespaces": shown.collect::<Vec<_>>()}))
}

/// `PUT /admin/namespaces/<prefix>`, in a cluster that keeps so many copies of a key.
pub(super) async fn set_namespace(
    desk: &AccessAdmin,
    raw_prefix: &str,
    body: &[u8],
    replicas: usize,
) -> Result<Response, Problem> {
    let prefix = prefix(raw_prefix)?;
    let members: Map<String, Value> = understood(body)?;
    if let Some(unknown) = members.keys().find(|name| !Namespace::FIELDS.contains(&name.as_str())) {
        let detail = format!("a namespace has no member {unknown:?}");
        return Err(Problem::new(Code::ParameterUnknown, detail).with("allowed", json!(Namespace::FIELDS)));
    }
    let namespace: Namespace = understood(body)?;
    if [namespace.r, namespace.w].into_iter().flatten().any(|quorum| quorum.of(replicas).is_none()) {
        // Said now, or every request for these keys would be told.
        return Err(Problem::from(Failure::QuorumTooLarge { replicas }));
    }
    desk.set_namespace(&prefix, &namespace).await.map_err(problem_of)?;
    let response = answer::json(StatusCode::OK, &with("prefix", &prefix, json!(namespace)));
    Ok(changing(response, json!({"namespace": prefix, "rules": namespace})))
}

/// `DELETE /admin/namespaces/<prefix>`
pub(super) async fn remove_namespace(desk: &AccessAdmin, raw_prefix: &str) -> Result<Response, Problem> {
    let prefix = prefix(raw_prefix)?;
    desk.remove_namespace(&prefix).await.map_err(problem_of)?;
    Ok(changing(answer::empty(StatusCode::NO_CONTENT), json!({"namespace": prefix, "removed": true})))
}

/// `GET /admin/users`
pub(super) fn users(gate: &Authenticator) -> Response {
    let rules = gate.rules();
    let shown = rules
        .users
        .iter()
        .map(|(name, user)| json!({"name": name, "grants": user.grants, "has_password": user.password.is_some()}));
    answer::json(StatusCode::OK, &json!({"users": shown.collect::<Vec<_>>()}))
}

/// `PUT /admin/users/<name>`
pub(super) async fn set_user(desk: &AccessAdmin, raw_name: &str, body: &[u8]) -> Result<Response, Problem> {
    let (name, request): (String, UserRequest) = (name(raw_name)?, understood(body)?);
    let change = json!({"user": name, "set": request.redacted()});
    desk.set_user(&name, request).await.map_err(problem_of)?;
    Ok(changing(answer::empty(StatusCode::NO_CONTENT), change))
}

/// `DELETE /admin/users/<name>`
pub(super) async fn remove_user(desk: &AccessAdmin, raw_name: &str) -> Result<Response, Problem> {
    let name = name(raw_name)?;
    desk.remove_user(&name).await.map_err(problem_of)?;
    Ok(changing(answer::empty(StatusCode::NO_CONTENT), json!({"user": name, "removed": true})))
}

/// `GET /admin/tokens`
pub(super) fn tokens(gate: &Authenticator) -> Response {
    let rules = gate.rules();
    let shown = rules.tokens.iter().map(|(id, token)| {
        json!({
            "id": id,
            "grants": token.grants,
            "note": token.note,
            "created_at": timestamp::rfc3339(token.created_at),
            "expires_at": token.expires_at.map(timestamp::rfc3339),
        })
    });
    answer::json(StatusCode::OK, &json!({"tokens": shown.collect::<Vec<_>>()}))
}

/// `POST /admin/tokens`
pub(super) async fn create_token(desk: &AccessAdmin, body: &[u8], now: WallTime) -> Result<Response, Problem> {
    let request: TokenRequest = understood(body)?;
    let made = json!(request);
    let token = desk.create_token(request, now).await.map_err(problem_of)?;
    let mut response = answer::json(StatusCode::CREATED, &token);
    answer::set(&mut response, hyper::header::CACHE_CONTROL, "no-store");
    Ok(changing(response, json!({"token": token.id, "made": made})))
}

/// `DELETE /admin/tokens/<id>`
pub(super) async fn revoke_token(desk: &AccessAdmin, raw_id: &str) -> Result<Response, Problem> {
    let id = name(raw_id)?;
    desk.revoke_token(&id).await.map_err(problem_of)?;
    Ok(changing(answer::empty(StatusCode::NO_CONTENT), json!({"token": id, "revoked": true})))
}

fn understood<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    // The message of a JSON error names members and kinds, never a value: a password may be among them.
    serde_json::from_slice(body).map_err(|error| {
        let place = format!("line {}, column {}", error.line(), error.column());
        let detail = if error.is_data() { without_values(&error) } else { "not JSON".into() };
        Problem::new(Code::RequestMalformed, format!("{detail} ({place})"))
    })
}

/// What is wrong with a value, but not which it is.
fn without_values(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.split_once("expected ") {
        Some((_, expected)) => format!("expected {expected}"),
        None => text,
    }
}

fn prefix(raw: &str) -> Result<KeyPrefix, Problem> {
    raw.parse().map_err(|error: crate::policy::PrefixError| Problem::new(Code::KeyEncoding, error.to_string()))
}

fn name(raw: &str) -> Result<String, Problem> {
    let decoded = path::percent_decoded(raw).and_then(|bytes| String::from_utf8(bytes).ok());
    decoded.ok_or_else(|| Problem::new(Code::KeyEncoding, "the name in the path is not percent-encoded UTF-8"))
}

fn with(name: &str, prefix: &KeyPrefix, mut members: Value) -> Value {
    if let Value::Object(members) = &mut members {
        members.insert(name.into(), prefix.to_string().into());
    }
    members
}

#[allow(clippy::needless_pass_by_value, reason = "made for map_err")]
fn problem_of(error: AccessError) -> Problem {
    let code = match &error {
        AccessError::NotFound(_) => Code::NotFound,
        AccessError::Invalid(_) | AccessError::Policy(PolicyError::Name(_) | PolicyError::Value(_)) => {
            Code::ParameterInvalid
        }
        AccessError::LastAdmin(_) => Code::PreconditionFailed,
        AccessError::Policy(PolicyError::Full) => Code::DiskFull,
        AccessError::ShuttingDown => Code::NotReady,
    };
    Problem::new(code, error.to_string())
}
