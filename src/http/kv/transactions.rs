//! `/transactions`: interactive, nested transactions.

use super::batch::decode;
use super::explain;
use super::parameters::{TRANSACTION_STEP, TRANSACTIONS};
use super::query::{KeyQuery, lifetime_ms};
use crate::idempotency;
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use axum::response::IntoResponse;
use dunlin_api::{
    BeginRequest, Begun, Code, Depth, OpenTransactions, PrefetchKey, Timestamp, TransactionInfo, text_or_base64,
};
use dunlin_core::replication::{OpenTransaction, OtherWriters, TransactionId};
use dunlin_model::base::KeyPrefix;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_service::kv::{TransactionStep, Transactions};
use hyper::StatusCode;
use hyper::header::{CONTENT_LENGTH, LOCATION, TRANSFER_ENCODING};
use serde_json::json;

/// How long a transaction without a `ttl` survives without use, in milliseconds.
const DEFAULT_TTL_MS: u64 = 30_000;

/// The longest `ttl` in milliseconds. An abandoned transaction holds its memory and its exclusive prefix for that long.
const MAX_TTL_MS: u64 = 3_600_000;

/// Large enough for a prefix and all prefetched keys at their maximum length, with JSON escapes.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Begin an interactive transaction
///
/// Requests with its id in `Dunlin-Transaction` see its writes, and other requests do not. It is aborted if it is not
/// used for `ttl`, which is 30 s by default and at most one hour. The body is optional.
#[utoipa::path(
    post, path = "/transactions", tag = "transactions",
    request_body(content = Option<BeginRequest>, example = json!({"ttl": "30s"})),
    responses((status = 201, description = "The transaction is open", body = Begun)),
)]
pub(super) async fn begin_transaction(request: ApiRequest) -> Result<Response, Problem> {
    let transactions = transactions(&request)?;
    let BeginRequest { ttl, exclusive, exclusive_b64, pause_writers, prefetch } = settings(&request).await?;
    let ttl_ms = match ttl {
        None => DEFAULT_TTL_MS,
        Some(ttl) => lifetime_ms(ttl, MAX_TTL_MS)?,
    };
    let is_exclusive = exclusive.is_some() || exclusive_b64.is_some();
    let prefix = is_exclusive.then(|| decode("exclusive", exclusive, exclusive_b64)).transpose();
    let prefix = prefix.map_err(|reason| malformed(&format!("the body {reason}")))?;
    if prefix.as_ref().is_some_and(|prefix| prefix.len() > MAX_KEY_BYTES) {
        return Err(Problem::invalid_parameter("exclusive", "exceeds the maximum key length", &["0..1024 bytes"]));
    }
    if pause_writers && !is_exclusive {
        return Err(malformed("pause_writers needs an exclusive prefix"));
    }
    let writers = if pause_writers { OtherWriters::Wait } else { OtherWriters::Fail };
    let parse = |PrefetchKey { key, key_b64 }| {
        path::parse_key(
            decode("key", key, key_b64).map_err(|reason| malformed(&format!("an entry of prefetch {reason}")))?,
        )
    };
    let prefetch = prefetch.into_iter().map(parse).collect::<Result<_, _>>()?;
    let id = transactions.begin(ttl_ms, prefix.map(|prefix| (KeyPrefix::new(prefix), writers)), prefetch).await?;
    let mut response = response::json(StatusCode::CREATED, &Begun { id: id.to_string(), depth: 1 });
    response::set(&mut response, LOCATION, format!("/transactions/{id}"));
    Ok(response)
}

/// List open transactions
///
/// An admin gets those of all users. The transactions of unreachable nodes are missing.
#[utoipa::path(get, path = "/transactions", tag = "transactions", responses(
    (status = 200, description = "The caller's open transactions", body = OpenTransactions),
))]
pub(super) async fn list_transactions(request: ApiRequest) -> Result<Response, Problem> {
    let open = transactions(&request)?.list().await?;
    let status = request.state.service.core().status();
    let info = |OpenTransaction { id, user, depth, keys, bytes, exclusive, expires_at, .. }| {
        let (exclusive, exclusive_b64) = exclusive.map(|prefix| text_or_base64(prefix.as_bytes())).unwrap_or_default();
        let node = status.name_of(id.node);
        let id = id.to_string();
        let expires_at = Timestamp(expires_at);
        TransactionInfo { id, user, node, depth, keys, bytes, exclusive, exclusive_b64, expires_at }
    };
    Ok(response::json(StatusCode::OK, &OpenTransactions { transactions: open.into_iter().map(info).collect() }))
}

/// Begin a nested transaction
///
/// A rollback discards only the writes since this request.
#[utoipa::path(
    post, path = "/transactions/{id}/begin", tag = "transactions",
    params(("id" = String, Path, description = "The id of the transaction")),
    responses((status = 200, description = "The new depth", body = Depth)),
)]
pub(super) async fn begin_nested(request: ApiRequest) -> Result<Response, Problem> {
    step(&request, TransactionStep::Begin).await
}

/// Roll back the innermost transaction
///
/// Its reads are still validated at the commit. At depth 0 the transaction has ended.
#[utoipa::path(
    post, path = "/transactions/{id}/rollback", tag = "transactions",
    params(("id" = String, Path, description = "The id of the transaction")),
    responses((status = 200, description = "The new depth", body = Depth)),
)]
pub(super) async fn roll_back(request: ApiRequest) -> Result<Response, Problem> {
    step(&request, TransactionStep::Rollback).await
}

/// Check the reads of a transaction
///
/// Fails with 409 unless the values read so far belong to one state. Use it before reporting an error that those values
/// have caused. The transaction stays open.
#[utoipa::path(
    post, path = "/transactions/{id}/validate", tag = "transactions",
    params(("id" = String, Path, description = "The id of the transaction")),
    responses((status = 200, description = "The reads are consistent", body = Depth)),
)]
pub(super) async fn validate(request: ApiRequest) -> Result<Response, Problem> {
    step(&request, TransactionStep::Validate).await
}

/// Commit all levels of a transaction
///
/// After a 409, run the transaction again. After a 504, repeat this request: it returns the first outcome, and never
/// writes twice. With `Idempotency-Key`, that also works if the node of the transaction has failed, and a 404 means that the
/// transaction has not taken effect and never will.
#[utoipa::path(
    post, path = "/transactions/{id}/commit", tag = "transactions",
    params(("id" = String, Path, description = "The id of the transaction")),
    responses((status = 200, description = "All writes have taken effect atomically", body = Depth)),
)]
pub(super) async fn commit(request: ApiRequest) -> Result<Response, Problem> {
    step(&request, TransactionStep::Commit).await
}

/// Abort a transaction
///
/// Discards all levels. An admin may abort the transaction of any user.
#[utoipa::path(
    delete, path = "/transactions/{id}", tag = "transactions",
    params(("id" = String, Path, description = "The id of the transaction")),
    responses((status = 204, description = "The transaction has ended, and nothing was written")),
)]
pub(super) async fn abort_transaction(request: ApiRequest) -> Result<Response, Problem> {
    transactions(&request)?.abort(id(&request)?).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

async fn step(request: &ApiRequest, step: TransactionStep) -> Result<Response, Problem> {
    let service = &request.state.service;
    let transactions = Transactions::new(
        service,
        &request.caller,
        &KeyQuery::parse(&TRANSACTION_STEP, request.head.uri.query())?.options,
    )
    .with_idempotency_key(idempotency::key_of(&request.caller, &request.head, &[])?);
    let mut response = match transactions.step(id(request)?, step).await {
        Ok(depth) => response::json(StatusCode::OK, &Depth { depth }),
        Err(error) => Problem::from(error).into_response(),
    };
    explain::set(&mut response, transactions.into_explanation(), service);
    Ok(response)
}

fn transactions(request: &ApiRequest) -> Result<Transactions<'_>, Problem> {
    let options = KeyQuery::parse(&TRANSACTIONS, request.head.uri.query())?.options;
    Ok(Transactions::new(&request.state.service, &request.caller, &options))
}

fn id(request: &ApiRequest) -> Result<TransactionId, Problem> {
    Ok(request.raw_path_parameter().split('/').next().unwrap_or_default().parse::<TransactionId>()?)
}

/// Reads the optional body. `curl -X POST` sends neither a body nor a length, and a generated Go client sends `null`.
async fn settings(request: &ApiRequest) -> Result<BeginRequest, Problem> {
    if ![CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|name| request.head.headers.contains_key(name)) {
        return Ok(BeginRequest::default());
    }
    match request.read_body(MAX_BODY_BYTES).await?.value.trim_ascii() {
        [] | b"null" => Ok(BeginRequest::default()),
        body => serde_json::from_slice(body).map_err(|error| malformed(&error.to_string())),
    }
}

fn malformed(reason: &str) -> Problem {
    Problem::new(Code::RequestMalformed, format!("invalid transaction settings: {reason}"))
        .allowed(json!({"ttl": "30s", "exclusive": "a key prefix, or exclusive_b64"}))
}
