//! `/locks`: acquire, renew and release.

use super::batch::decode;
use super::explain;
use super::parameters::{ACQUIRE_LOCK, LOCK};
use super::query::{KeyQuery, duration_ms, lifetime_ms};
use crate::protocol::body::confirm_caller;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use axum::response::IntoResponse;
use dunlin_api::{AcquireLock, BareUnit, Code, LockLease, LockReleased, ReleaseLock, RenewLock, TimeToLive};
use dunlin_core::locks::{AfterWait, Grant, Lock, LockError};
use dunlin_service::kv::{MAX_TTL_MS, ServiceError, Trace};
use dunlin_service::locks::CallerKeys;
use dunlin_service::watch::MAX_WAIT_MS;
use hyper::StatusCode;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Large enough for a key and a holder of the maximum length with JSON escapes.
const MAX_BODY_BYTES: usize = 16 << 10;

const MAX_HOLDER_BYTES: usize = 128;

const DEFAULT_TTL_MS: u64 = 10_000;

/// Acquire a lock
///
/// Waiters get the lock in the order of their arrival. The request is safe to repeat at any node: if `holder` has the
/// lock, it is renewed.
#[utoipa::path(
    post, path = "/locks/acquire", tag = "locks",
    request_body(content = AcquireLock, example = json!({"key": "strong/report", "holder": "4f1c9a7b", "ttl": "10m", "wait": "5s"})),
    responses((status = 200, description = "The holder has the lock", body = LockLease)),
)]
pub(super) async fn acquire_lock(request: ApiRequest) -> Result<Response, Problem> {
    let AcquireLock { key, key_b64, holder, ttl, wait, keep_place } = read_json(&request).await?;
    let ttl_ms = ttl.map_or(Ok(DEFAULT_TTL_MS), |ttl| lifetime_ms(ttl, MAX_TTL_MS))?;
    let wait = wait_time(wait)?;
    let after_wait = if keep_place { AfterWait::KeepPlace } else { AfterWait::Leave };
    let (lock, trace) = lock(&request, &ACQUIRE_LOCK, key, key_b64, holder)?;
    let lease = Box::pin(lock.acquire(ttl_ms, wait, after_wait, request.state.interrupted())).await;
    // A revocation interrupts the wait too.
    if matches!(lease, Err(LockError::Interrupted)) {
        confirm_caller(&request.state.service)?;
    }
    Ok(explained(lease.map(granted).map_err(problem), &trace, &request))
}

/// Renew a lock
///
/// The request is safe to repeat at any node.
#[utoipa::path(
    post, path = "/locks/renew", tag = "locks",
    request_body(content = RenewLock, example = json!({"key": "strong/report", "holder": "4f1c9a7b", "ttl": "10m"})),
    responses((status = 200, description = "The holder still has the lock", body = LockLease)),
)]
pub(super) async fn renew_lock(request: ApiRequest) -> Result<Response, Problem> {
    let RenewLock { key, key_b64, holder, ttl } = read_json(&request).await?;
    let (lock, trace) = lock(&request, &LOCK, key, key_b64, holder)?;
    let lease = lock.renew(lifetime_ms(ttl, MAX_TTL_MS)?).await;
    Ok(explained(lease.map(granted).map_err(problem), &trace, &request))
}

/// Release a lock
///
/// Also gives up the holder's place in the queue. The lock of another holder is not changed.
#[utoipa::path(
    post, path = "/locks/release", tag = "locks",
    request_body(content = ReleaseLock, example = json!({"key": "strong/report", "holder": "4f1c9a7b"})),
    responses((status = 200, description = "The holder does not have the lock any more", body = LockReleased)),
)]
pub(super) async fn release_lock(request: ApiRequest) -> Result<Response, Problem> {
    let ReleaseLock { key, key_b64, holder } = read_json(&request).await?;
    let (lock, trace) = lock(&request, &LOCK, key, key_b64, holder)?;
    let result = lock.release().await.map(|released| response::json(StatusCode::OK, &LockReleased { released }));
    Ok(explained(result.map_err(Problem::from), &trace, &request))
}

fn explained(result: Result<Response, Problem>, trace: &Trace, request: &ApiRequest) -> Response {
    let mut response = result.into_response();
    explain::set(&mut response, trace.explanation(request.state.service.core()), &request.state.service);
    response
}

async fn read_json<T: DeserializeOwned>(request: &ApiRequest) -> Result<T, Problem> {
    serde_json::from_slice(&request.read_body(MAX_BODY_BYTES).await?.value).map_err(|error| malformed(&error))
}

fn lock<'a>(
    request: &'a ApiRequest,
    endpoint: &Endpoint,
    key: Option<String>,
    key_b64: Option<String>,
    holder: String,
) -> Result<(Lock<CallerKeys<'a>>, Trace), Problem> {
    let options = KeyQuery::parse(endpoint, request.head.uri.query())?.options;
    let key = path::parse_key(decode("key", key, key_b64).map_err(|error| malformed(&error))?)?;
    if !(1..=MAX_HOLDER_BYTES).contains(&holder.len()) {
        return Err(Problem::invalid_parameter("holder", "is empty or too long", &["1..128 bytes"]));
    }
    let trace = Trace::new(options.explain);
    Ok((CallerKeys::lock(&request.state.service, &request.caller, options, key, holder.into(), trace.clone())?, trace))
}

fn wait_time(wait: Option<TimeToLive>) -> Result<Duration, Problem> {
    let text = match wait {
        None => return Ok(Duration::ZERO),
        Some(TimeToLive::Seconds(seconds)) => seconds.0.to_string(),
        Some(TimeToLive::Text(text)) => text.0,
    };
    // Other durations of the API cannot be zero.
    if matches!(text.as_str(), "0" | "0ms" | "0s") {
        return Ok(Duration::ZERO);
    }
    duration_ms("wait", &text, BareUnit::Seconds, MAX_WAIT_MS).map(Duration::from_millis)
}

fn malformed(reason: &dyn std::fmt::Display) -> Problem {
    Problem::new(Code::RequestMalformed, format!("invalid request for a lock: {reason}"))
}

fn granted(Grant { revision, waited_ms, ttl_ms, renew_after_ms }: Grant) -> Response {
    response::json(StatusCode::OK, &LockLease { revision, waited_ms, ttl_ms, renew_after_ms })
}

fn problem(error: LockError<ServiceError>) -> Problem {
    let detail = error.to_string();
    match error {
        LockError::Held => Problem::new(Code::LockHeld, detail).retryable(),
        LockError::Permanent => Problem::new(Code::LockHeld, detail),
        LockError::Data | LockError::QueueData => Problem::new(Code::WrongType, detail),
        LockError::Lost => Problem::new(Code::LockLost, detail),
        LockError::Interrupted => ServiceError::ShuttingDown.into(),
        LockError::Keys(error) => error.into(),
    }
}
