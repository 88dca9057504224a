//! `POST /auth/scoped-tokens`.

use crate::kv;
use crate::protocol::endpoint::{Endpoint, Scope};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::{ApiRequest, BODY_ERRORS, Route};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dunlin_api::{Code, Prefixes, Role, ScopedToken, ScopedTokenRequest, Timestamp, bytes_of};
use dunlin_core::replication::MAX_WATCHED_PREFIXES;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{ClusterVersion, WallTime};
use dunlin_service::auth::{Delegation, Visitor};
use dunlin_service::kv::KeyValueService;
use hyper::StatusCode;
use hyper::header::CACHE_CONTROL;
use serde_json::json;
use utoipa_axum::routes;

/// The longest lifetime in milliseconds. A single scoped token cannot be revoked.
const MAX_TTL_MS: u64 = 30 * 24 * 3_600_000;

/// Maximum size of all prefixes of a token in bytes. The token contains them, and must fit into a URL.
const MAX_PREFIXES_BYTES: usize = 2048;

/// Maximum length of a subject in bytes. The token contains it.
const MAX_SUBJECT_BYTES: usize = 256;

/// Large enough for prefixes of the maximum length with JSON escapes.
const MAX_BODY_BYTES: usize = 16 << 10;

const NEEDS_ONE_SCOPE: &str = "the body needs exactly one of prefix, prefix_b64, key and key_b64";

pub(crate) fn routes() -> Vec<Route> {
    let endpoint = Endpoint { scope: Scope::PerKey, ..Endpoint::new("auth", Role::Read) };
    vec![Route::new(endpoint, routes!(create_scoped_token)).errors(&[BODY_ERRORS])]
}

/// Create a scoped token
///
/// The token has one role for its prefixes or its key, which the caller must have too. It is signed and not stored, is valid on every
/// node that accepts the caller's credential, and ends with it. A scoped token cannot create another.
#[utoipa::path(
    post, path = "/auth/scoped-tokens", tag = "access",
    request_body(content = ScopedTokenRequest, example = json!({"prefix": "cart/ada/", "role": "write", "ttl": "1h"})),
    responses((status = 201, description = "The new token", body = ScopedToken)),
)]
async fn create_scoped_token(request: ApiRequest) -> Result<Response, Problem> {
    let body = request.read_body(MAX_BODY_BYTES).await?;
    let ScopedTokenRequest { prefix, prefix_b64, key, key_b64, role, ttl, subject, history } =
        serde_json::from_slice(&body.value).map_err(|error| malformed(&error.to_string()))?;
    let key = parse_key(key.as_deref(), key_b64.as_deref())?;
    let prefixes = match key {
        None => parse_prefixes(prefix, prefix_b64)?,
        Some(_) if prefix.is_some() || prefix_b64.is_some() => return Err(malformed(NEEDS_ONE_SCOPE)),
        Some(_) => Vec::new(),
    };
    if !matches!(role, Role::Read | Role::Write) {
        return Err(Problem::invalid_parameter("role", "cannot be given to a scoped token", &["read", "write"]));
    }
    let service = &request.state.service;
    let expires_at = WallTime(service.now().0.saturating_add(kv::lifetime_ms(ttl, MAX_TTL_MS)?));
    let visitor = checked_visitor(service, Visitor { subject, reads_history: history })?;
    let token =
        service.create_scoped_token(&request.caller, Delegation { role, prefixes, expires_at, key }, visitor)?;
    let mut response = response::json(StatusCode::CREATED, &ScopedToken { token, expires_at: Timestamp(expires_at) });
    response::set(&mut response, CACHE_CONTROL, "no-store");
    Ok(response)
}

/// Returns `None` while some nodes may be unable to read a token with a visitor.
fn checked_visitor(service: &KeyValueService, visitor: Visitor) -> Result<Option<Visitor>, Problem> {
    let invalid = |reason| Problem::invalid_parameter("subject", reason, &[&format!("1..{MAX_SUBJECT_BYTES} bytes")]);
    if visitor.subject.as_ref().is_some_and(|subject| !(1..=MAX_SUBJECT_BYTES).contains(&subject.len())) {
        return Err(invalid("is empty or too long"));
    }
    if service.core().view().layouts.newest().cluster_version >= ClusterVersion::V6 {
        return Ok(Some(visitor));
    }
    if visitor.subject.is_some() {
        return Err(invalid("needs cluster version 6, so first run `dunlin cluster upgrade`"));
    }
    Ok(None)
}

fn parse_key(text: Option<&str>, encoded: Option<&str>) -> Result<Option<Bytes>, Problem> {
    let key = match (text, encoded) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(malformed(NEEDS_ONE_SCOPE)),
        _ => bytes_of(text, encoded).ok_or_else(|| malformed("key_b64 is not base64"))?,
    };
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
        return Err(Problem::invalid_parameter("key", "is empty or too long", &["1..1024 bytes"]));
    }
    Ok(Some(key.into()))
}

/// A token may have as many prefixes as a watch, because an `EventSource` has only one token.
fn parse_prefixes(text: Option<Prefixes>, encoded: Option<Prefixes>) -> Result<Vec<Bytes>, Problem> {
    let prefixes: Vec<Bytes> = match (text, encoded) {
        (Some(text), None) => text.into_vec().into_iter().map(Bytes::from).collect(),
        (None, Some(encoded)) => {
            let decoded = encoded.into_vec().into_iter().map(|prefix| STANDARD.decode(prefix).map(Bytes::from));
            decoded.collect::<Result<_, _>>().map_err(|error| malformed(&format!("prefix_b64: {error}")))?
        }
        _ => return Err(malformed(NEEDS_ONE_SCOPE)),
    };
    if prefixes.iter().any(Bytes::is_empty) {
        let reason = "is empty, so the token would cover all keys; for that, run `dunlin token create`";
        return Err(Problem::invalid_parameter("prefix", reason, &["1..1024 bytes"]));
    }
    if prefixes.iter().any(|prefix| prefix.len() > MAX_KEY_BYTES) {
        return Err(Problem::invalid_parameter("prefix", "exceeds the maximum key length", &["1..1024 bytes"]));
    }
    let bytes: usize = prefixes.iter().map(Bytes::len).sum();
    if !(1..=MAX_WATCHED_PREFIXES).contains(&prefixes.len()) || bytes > MAX_PREFIXES_BYTES {
        let allowed = format!("1..{MAX_WATCHED_PREFIXES} prefixes with {MAX_PREFIXES_BYTES} bytes in all");
        return Err(Problem::invalid_parameter("prefix", "is an empty or oversized list", &[&allowed]));
    }
    Ok(prefixes)
}

fn malformed(reason: &str) -> Problem {
    Problem::new(Code::RequestMalformed, format!("invalid request for a scoped token: {reason}"))
        .allowed(json!({"prefix": "or prefix_b64, key or key_b64", "role": "read or write", "ttl": "1h"}))
}
