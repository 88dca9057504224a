//! Builds the operations of batches and one-shot transactions, and parses their results.

use super::request::InvalidResponse;
use super::request_error::{Problem, RequestError};
use super::retry::classify;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::{BatchOperation, BatchResult, Item, TimeToLive};
use hyper::StatusCode;
use std::collections::BTreeMap;

/// Returns the result of a request with one operation, or the error of that operation.
pub(super) fn only_result(mut results: Vec<BatchResult>) -> Result<BatchResult, RequestError> {
    successful(results.pop().ok_or(InvalidResponse::Field("results"))?)
}

/// Returns the result of an operation that has succeeded, or else its error.
pub(super) fn successful(result: BatchResult) -> Result<BatchResult, RequestError> {
    let status = StatusCode::from_u16(result.status).map_err(|_| InvalidResponse::Field("status"))?;
    if status.is_success() {
        return Ok(result);
    }
    let problem = *result.problem.unwrap_or_default();
    Err(classify(Problem { status, code: problem.code.into_owned(), detail: problem.detail }))
}

/// Returns the value in the result of an increment.
pub(super) fn sum(result: BatchResult) -> Result<i64, RequestError> {
    Ok(result.value.and_then(|text| text.parse().ok()).ok_or(InvalidResponse::Field("value"))?)
}

pub(super) fn put(key: &[u8], value: &[u8]) -> BatchOperation {
    BatchOperation::Put {
        key: None,
        key_b64: base64(key),
        value: None,
        value_b64: base64(value),
        content_type: None,
        ttl: None,
        metadata: BTreeMap::new(),
        headers: BTreeMap::new(),
        context: None,
        if_match: None,
        if_none_match: None,
    }
}

pub(super) fn delete(key: &[u8]) -> BatchOperation {
    BatchOperation::Delete { key: None, key_b64: base64(key), context: None, if_match: None, if_none_match: None }
}

/// Deletes all values of a listed key. Because of its condition, every setting of `blind_writes` allows it.
pub(super) fn delete_if_present(item: &Item) -> BatchOperation {
    let key = item.key.clone();
    let key_b64 = item.key_b64.clone();
    BatchOperation::Delete { key, key_b64, context: None, if_match: Some("*".into()), if_none_match: None }
}

pub(super) fn increment(key: &[u8], field: Option<&str>, by: i64, ttl: Option<TimeToLive>) -> BatchOperation {
    BatchOperation::Increment { key: None, key_b64: base64(key), field: field.map(String::from), by: Some(by), ttl }
}

pub(super) fn touch(key: &[u8], ttl: impl Into<TimeToLive>) -> BatchOperation {
    BatchOperation::Touch { key: None, key_b64: base64(key), ttl: ttl.into() }
}

pub(super) fn base64(key: &[u8]) -> Option<String> {
    Some(STANDARD.encode(key))
}
