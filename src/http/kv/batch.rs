//! `POST /batch`: several operations in one request, each with the result that it would have on its own.

use super::batch_results::{MAX_BATCH_VALUE_BYTES, ResultKind, ResultList};
use super::conditions::invalid_at;
use super::key_response::KeyResponse;
use super::parameters::BATCH;
use super::query::{self, KeyQuery};
use super::{explain, headers, read};
use crate::idempotency;
use crate::limits::MAX_BATCH_BYTES;
use crate::operations::Operations;
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::{Batch, BatchOperation, BatchResult, BatchResults, Code, Limit, MAX_BATCH_OPERATIONS, TimeToLive};
use dunlin_core::replication::TransactionError;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::filter::{Patch, PatchFormat, Pointer, quote_operands};
use dunlin_service::kv::{
    self as kv, GetRequest, KeyValueService, Operation, Preconditions, Reply, RequestOptions, ServiceError,
    StoredHeaders, Trace, Ttl, ValueAttributes, Write, WriteRequest, check_idempotent,
};
use serde::de::DeserializeOwned;
use serde_json::json;

/// The usual size in bytes of a result without its stored data.
const RESULT_BYTES: usize = 256;

/// The `key` and `key_b64` fields of an operation. Its result repeats them.
pub(super) type KeyFields = (Option<String>, Option<String>);

/// Run several operations in one request
///
/// Each operation succeeds or fails on its own, and is authorized for its own key.
#[utoipa::path(
    post, path = "/batch", tag = "kv",
    request_body(content = Batch, example = json!({"ops": [
        {"op": "put", "key": "greeting", "value": "hello", "content_type": "text/plain", "ttl": "10m"},
        {"op": "get", "key": "greeting"},
        {"op": "delete", "key": "greeting"}
    ]})),
    responses((status = 200, description = "One result per operation, in request order", body = BatchResults)),
)]
pub(super) async fn run_batch(request: ApiRequest) -> Result<Response, Problem> {
    let service = &request.state.service;
    let options =
        headers::in_transaction(KeyQuery::parse(&BATCH, request.head.uri.query())?.options, &request.head.headers)?;
    let mut received = request.read_body(MAX_BATCH_BYTES).await?;
    // The parsed operations take the place of the body in its budget.
    let body = std::mem::take(&mut received.value);
    let batch = parse_batch(&body)?;
    let mut operations = Vec::new();
    let mut slots = Vec::new();
    for (index, operation) in batch.ops.into_iter().enumerate() {
        let (key, parsed) = parse(operation, options).map_err(|reason| malformed(&format!("ops[{index}] {reason}")))?;
        slots.push((key, parsed.map(|operation| operations.push(operation)).err()));
    }
    let idempotency_key = idempotency::key_of(&request.caller, &request.head, &body)?;
    drop(body);
    if let Some(idempotency_key) = idempotency_key {
        for operation in &operations {
            if let Operation::Write(write, _) = operation {
                check_idempotent(service, &write.key, &options, idempotency_key)?;
            }
        }
    }
    let mut summary = Operations::new(&request.caller, &operations);
    summary.count_for(&request.caller, service);
    let mut list = ResultList::new(&operations, &request.state.batch_values);
    let trace = Trace::new(options.explain);
    let on_reply = |index: usize, reply: Reply<kv::Response<'_>>| {
        trace.add(reply.explanation);
        list.set(index, read::render_result(reply.result, reply.condition, service))
    };
    service.execute(&request.caller, operations.into_iter(), idempotency_key, on_reply).await;
    let mut executed = Vec::with_capacity(slots.len());
    for (kind, mut result) in list.drain() {
        if let Some(problem) =
            result.problem.as_mut().filter(|problem| problem.status == 504 && idempotency_key.is_some())
        {
            problem.retryable = Some(true);
        }
        count_result(service, kind, &result);
        executed.push(result);
    }
    if !executed.is_empty() && executed.iter().all(is_reuse_of_idempotency_key) {
        return Err(TransactionError::IdempotencyKeyReused.into());
    }
    let expected_bytes = list.stored_bytes() + slots.len() * RESULT_BYTES;
    let mut executed = executed.into_iter();
    let results = slots.into_iter().filter_map(|((key, key_b64), invalid)| {
        let result =
            invalid.map(|problem| KeyResponse::from(problem).into_batch_result()).or_else(|| executed.next())?;
        summary.add_result(&result);
        Some(BatchResult { key, key_b64, ..result })
    });
    let mut response = response::large_json(&BatchResults { results: results.collect() }, expected_bytes);
    response::set_untrusted(&mut response);
    explain::set(&mut response, trace.explanation(service.core()), service);
    response.extensions_mut().insert(summary);
    Ok(response)
}

fn parse_batch(body: &[u8]) -> Result<Batch, Problem> {
    let batch: Batch = parse_body(body).map_err(|error| malformed(&error.to_string()))?;
    let max = MAX_BATCH_OPERATIONS;
    if batch.ops.len() > max {
        return Err(
            Problem::new(Code::RequestMalformed, format!("a batch may have at most {max} operations")).limit(max)
        );
    }
    Ok(batch)
}

fn is_reuse_of_idempotency_key(result: &BatchResult) -> bool {
    result.problem.as_ref().is_some_and(|problem| problem.code == "idempotency_key_reused")
}

fn count_result(service: &KeyValueService, kind: ResultKind, result: &BatchResult) {
    let label = if kind == ResultKind::Get { "batch_read" } else { "batch_write" };
    service.metrics().count_batch_operation(label);
    // A healthy node also refuses the values that exceed the limit of one response.
    if let Some(problem) = &result.problem
        && result.status >= 500
        && problem.limit != Some(Limit::Number(MAX_BATCH_VALUE_BYTES))
    {
        service.metrics().count_server_error(label, &problem.code);
    }
}

/// Parses a batch or a transaction. Only a body in which a value, a patch or a `where` is not a string needs a second pass.
pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(body).or_else(|error| serde_json::from_str(&quote_operands(body).ok_or(error)?))
}

fn malformed(reason: &str) -> Problem {
    let allowed = json!({"ops": [
        {"op": "put", "key": "or key_b64", "value": "or value_b64", "...": "content_type, ttl, metadata, headers, context, if_match, if_none_match"},
        {"op": "get", "key": "or key_b64"},
        {"op": "delete", "key": "or key_b64", "...": "context, if_match, if_none_match"},
        {"op": "patch", "key": "or key_b64", "value": "an object or an array", "...": "content_type, ttl, if_match, if_none_match"},
        {"op": "increment", "key": "or key_b64", "...": "field, by, ttl"},
        {"op": "touch", "key": "or key_b64", "ttl": "10m"},
    ]});
    Problem::new(Code::RequestMalformed, format!("invalid batch: {reason}")).allowed(allowed)
}

/// Converts an operation for the service. The outer error rejects the whole batch; the inner one fails only this operation.
pub(super) fn parse(
    operation: BatchOperation,
    options: RequestOptions,
) -> Result<(KeyFields, Result<Operation, Problem>), FieldError> {
    let (BatchOperation::Get { key, key_b64 }
    | BatchOperation::Put { key, key_b64, .. }
    | BatchOperation::Patch { key, key_b64, .. }
    | BatchOperation::Delete { key, key_b64, .. }
    | BatchOperation::Increment { key, key_b64, .. }
    | BatchOperation::Touch { key, key_b64, .. }) = &operation;
    let fields = (key.clone(), key_b64.clone());
    let key = path::parse_key(decode("key", key.clone(), key_b64.clone())?);
    let write = |key, preconditions, write| Operation::Write(WriteRequest::new(key, options, preconditions), write);
    let parsed = match operation {
        BatchOperation::Get { .. } => key.map(|key| Operation::Get(GetRequest::new(key, options))),
        BatchOperation::Increment { field, by, ttl, .. } => {
            key.and_then(|key| Ok(write(key, Preconditions::default(), increment(field, by.unwrap_or(1), ttl)?)))
        }
        BatchOperation::Touch { ttl, .. } => key.and_then(|key| Ok(write(key, Preconditions::default(), touch(ttl)?))),
        BatchOperation::Delete { context, if_match, if_none_match, .. } => {
            key.and_then(|key| Ok(write(key, preconditions(context, if_match, if_none_match)?, Write::Delete)))
        }
        BatchOperation::Patch { value, value_b64, content_type, ttl, if_match, if_none_match, .. } => {
            let text = decode("value", value, value_b64)?;
            key.and_then(|key| {
                let preconditions = preconditions(None, if_match, if_none_match)?;
                let patch = patch(content_type.as_deref(), text)?;
                Ok(write(key, preconditions, Write::Patch(patch, ttl.map(parse_ttl).transpose()?)))
            })
        }
        BatchOperation::Put {
            value,
            value_b64,
            content_type,
            ttl,
            metadata,
            headers,
            context,
            if_match,
            if_none_match,
            ..
        } => {
            let value = decode("value", value, value_b64)?;
            key.and_then(|key| {
                let preconditions = preconditions(context, if_match, if_none_match)?;
                let attributes =
                    ValueAttributes::new(content_type.as_deref(), metadata, ttl.map(parse_ttl).transpose()?)
                        .map_err(|error| headers::invalid_attribute(error, "content_type", "metadata"))?
                        .with_headers(StoredHeaders::new(headers)?);
                Ok(write(key, preconditions, Write::Put(attributes, value.into())))
            })
        }
    };
    Ok((fields, parsed))
}

/// The reason that a pair of fields `x` and `x_b64` is invalid. The message follows the name of their object.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FieldError {
    #[error("has an invalid {0}_b64: {1}")]
    Base64(&'static str, base64::DecodeError),
    #[error("needs exactly one of {0} and {0}_b64")]
    NotExactlyOne(&'static str),
}

/// Returns the bytes of the field `name` or `name_b64`. Exactly one of them must be present.
pub(crate) fn decode(name: &'static str, text: Option<String>, encoded: Option<String>) -> Result<Vec<u8>, FieldError> {
    match (text, encoded) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(encoded)) => STANDARD.decode(encoded).map_err(|error| FieldError::Base64(name, error)),
        _ => Err(FieldError::NotExactlyOne(name)),
    }
}

fn preconditions(
    context: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
) -> Result<Preconditions, Problem> {
    let tags = |name, list: Option<String>| list.map(|list| headers::entity_tags(name, &list)).transpose();
    Ok(Preconditions {
        context,
        if_match: tags("if_match", if_match)?,
        if_none_match: tags("if_none_match", if_none_match)?,
    })
}

fn patch(content_type: Option<&str>, text: Vec<u8>) -> Result<Patch, Problem> {
    if text.len() > MAX_INLINE_VALUE_BYTES {
        return Err(ServiceError::ValueTooLarge { limit: MAX_INLINE_VALUE_BYTES }.into());
    }
    let format = match content_type {
        Some(content_type) => headers::patch_format(content_type)?,
        None => PatchFormat::infer(&text),
    };
    Ok(Patch::new(format, text.into())?)
}

fn increment(field: Option<String>, by: i64, ttl: Option<TimeToLive>) -> Result<Write, Problem> {
    let ttl = ttl.map(parse_ttl).transpose()?;
    let Some(field) = field else { return Ok(Write::Increment(by, ttl)) };
    Ok(Write::IncrementField(Pointer::try_from(field).map_err(|error| invalid_at("field", error))?, by, ttl))
}

fn touch(ttl: TimeToLive) -> Result<Write, Problem> {
    match parse_ttl(ttl)? {
        Ttl::Millis(ttl_ms) => Ok(Write::Touch(Some(ttl_ms))),
        Ttl::Unlimited => Ok(Write::Touch(None)),
        Ttl::Keep => Err(Problem::invalid_parameter("ttl", "of a touch must set an expiry", &["a duration", "none"])),
    }
}

pub(crate) fn parse_ttl(ttl: TimeToLive) -> Result<Ttl, Problem> {
    let text = match ttl {
        TimeToLive::Seconds(seconds) => seconds.0.to_string(),
        TimeToLive::Text(text) => text.0,
    };
    query::ttl("ttl", text.trim())
}
