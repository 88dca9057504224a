//! `POST /txn`: a one-shot transaction.

use super::batch::{self, KeyFields, decode};
use super::conditions::{Conditions, comparable, invalid_at};
use super::explain;
use super::parameters::TXN;
use super::query::KeyQuery;
use super::read;
use crate::idempotency;
use crate::limits::MAX_BATCH_BYTES;
use crate::operations::Operations;
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use axum::Extension;
use axum::response::IntoResponse;
use dunlin_api::{BatchOperation, BatchResult, Code, MAX_BATCH_OPERATIONS, Txn, TxnComparison, TxnResults};
use dunlin_core::replication::Comparison;
use dunlin_model::base::Key;
use dunlin_model::filter::{Filter, MAX_CONDITIONS, Matcher, Operator};
use dunlin_service::kv::{Charging, Operation, RequestOptions, ServiceError, TransactionRequest};
use hyper::StatusCode;
use serde_json::json;

/// Run a one-shot transaction
///
/// Evaluates the comparisons and executes one branch, all atomically. All keys must be strong, and each is authorized on
/// its own. Conflicts with other transactions are retried until the timeout.
///
/// As an exception, a request that consists of one increment may name a convergent counter. It then has the guarantees
/// of that counter, and takes `r`, `w` and `sloppy`.
#[utoipa::path(
    post, path = "/txn", tag = "transactions",
    request_body(content = Txn, example = json!({
        "if": [{"key": "strong/greeting", "exists": false}],
        "then": [{"op": "put", "key": "strong/greeting", "value": "hello"}],
        "else": [{"op": "get", "key": "strong/greeting"}]
    })),
    responses((status = 200, description = "One of the branches was executed", body = TxnResults)),
)]
pub(super) async fn run_txn(request: ApiRequest) -> Result<Response, Problem> {
    let service = &request.state.service;
    let options = KeyQuery::parse(&TXN, request.head.uri.query())?.options;
    let mut received = request.read_body(MAX_BATCH_BYTES).await?;
    let idempotency_key = idempotency::key_of(&request.caller, &request.head, &received.value)?;
    // The parsed operations take the place of the body in its budget.
    let parsed = batch::parse_body(&std::mem::take(&mut received.value));
    let txn: Txn = parsed.map_err(|error| malformed(&error.to_string()))?;
    let max = MAX_BATCH_OPERATIONS;
    if txn.comparisons.len().max(txn.then.len()).max(txn.otherwise.len()) > max {
        let detail = format!("each list of a transaction may have at most {max} entries");
        return Err(Problem::new(Code::TransactionTooLarge, detail).limit(max));
    }
    let comparisons = comparisons(txn.comparisons).await?;
    let (then_keys, then) = branch("then", txn.then)?;
    let (else_keys, otherwise) = branch("else", txn.otherwise)?;
    let mut then_summary = Operations::new(&request.caller, &then);
    let mut else_summary = Operations::new(&request.caller, &otherwise);
    for (key, _) in &comparisons {
        then_summary.add_key(key);
        else_summary.add_key(key);
    }
    let transaction = Operation::Transaction(
        TransactionRequest { comparisons, then, otherwise, options, charging: Charging::Charged }.into(),
    );
    let reply = service.execute_one(&request.caller, transaction, idempotency_key).await;
    let mut response = match reply.result {
        Ok(executed) => {
            let (succeeded, results) = executed.into_executed();
            let (keys, summary) = if succeeded { (then_keys, then_summary) } else { (else_keys, else_summary) };
            summary.count_for(&request.caller, service);
            let results = keys.into_iter().zip(results).map(|((key, key_b64), result)| BatchResult {
                key,
                key_b64,
                ..read::render_result(result, None, service).into_batch_result()
            });
            let mut response = response::json(StatusCode::OK, &TxnResults { succeeded, results: results.collect() });
            response::set_untrusted(&mut response);
            response.extensions_mut().insert(summary);
            response
        }
        Err(error) => (Extension(then_summary), Problem::from(error)).into_response(),
    };
    explain::set(&mut response, reply.explanation, service);
    Ok(response)
}

fn malformed(reason: &str) -> Problem {
    let allowed = json!({
        "if": [{"key": "or key_b64", "...": "one of value, value_b64, revision, exists, where"}],
        "then": [{"op": "get, put, patch, delete, increment or touch", "key": "or key_b64", "...": "for put: value or value_b64, content_type, ttl, metadata"}],
        "else": "like then",
    });
    Problem::new(Code::RequestMalformed, format!("invalid transaction: {reason}")).allowed(allowed)
}

/// Parses the entries of `if`.
async fn comparisons(entries: Vec<TxnComparison>) -> Result<Vec<(Key, Comparison)>, Problem> {
    let mut patterns = Conditions::default();
    let mut parsed = Vec::new();
    for (index, entry) in entries.into_iter().enumerate() {
        parsed.push(comparison(index, entry, &mut patterns)?);
    }
    check_patterns(patterns).await?;
    Ok(parsed)
}

/// Adds the conditions that have a regular expression to `patterns`.
fn comparison(index: usize, given: TxnComparison, patterns: &mut Conditions) -> Result<(Key, Comparison), Problem> {
    let invalid = |reason: &dyn std::fmt::Display| malformed(&format!("if[{index}] {reason}"));
    let TxnComparison { key, key_b64, value, value_b64, revision, exists, conditions } = given;
    let key = path::parse_key(decode("key", key, key_b64).map_err(|error| invalid(&error))?)?;
    let comparison = match (value.is_some() || value_b64.is_some(), revision, exists, conditions) {
        (true, None, None, None) => {
            Comparison::Value(comparable(decode("value", value, value_b64).map_err(|error| invalid(&error))?)?)
        }
        (false, Some(revision), None, None) => Comparison::Revision(revision),
        (false, None, Some(true), None) => Comparison::Exists,
        (false, None, Some(false), None) => Comparison::Revision(0),
        (false, None, None, Some(list)) => where_comparison(&format!("if[{index}].where"), &list, patterns)?,
        _ => return Err(invalid(&"needs exactly one of value, value_b64, revision, exists and where")),
    };
    Ok((key, comparison))
}

fn where_comparison(path: &str, list: &str, patterns: &mut Conditions) -> Result<Comparison, Problem> {
    let list = list.parse().map_err(|_| invalid_at(path, "must be a list of conditions"))?;
    let Conditions { parsed, field_paths } = Conditions::parse(path, &list)?;
    for (condition, field_path) in parsed.iter().zip(field_paths) {
        if condition.operator == Operator::Matches {
            patterns.parsed.push(condition.clone());
            patterns.field_paths.push(field_path);
        }
    }
    // Like a query without conditions, this examines no value.
    if parsed.is_empty() {
        return Ok(Comparison::Exists);
    }
    Ok(Comparison::Where(Filter { value: None, conditions: parsed }.into()))
}

/// Compiles the regular expressions of a transaction, which together have the limits of one query.
async fn check_patterns(Conditions { parsed, field_paths }: Conditions) -> Result<(), Problem> {
    if parsed.is_empty() {
        return Ok(());
    }
    if parsed.len() > MAX_CONDITIONS {
        let reason = format!("may have at most {MAX_CONDITIONS} regular expressions");
        return Err(invalid_at("if", reason).limit(MAX_CONDITIONS));
    }
    let compile = move || Matcher::new(Filter { value: None, conditions: parsed }.into()).map(drop);
    let compiled = tokio::task::spawn_blocking(compile).await.map_err(|_| ServiceError::ShuttingDown)?;
    compiled.map_err(|error| invalid_at(field_paths.get(error.condition).map_or("if", String::as_str), error))
}

/// Parses the operations of a branch. Unlike in a batch, one invalid operation rejects the whole request.
fn branch(name: &str, operations: Vec<BatchOperation>) -> Result<(Vec<KeyFields>, Vec<Operation>), Problem> {
    let parse = |(index, operation): (usize, BatchOperation)| {
        let parsed = batch::parse(operation, RequestOptions::default());
        let (key, operation) = parsed.map_err(|reason| malformed(&format!("{name}[{index}] {reason}")))?;
        Ok((key, operation?))
    };
    operations.into_iter().enumerate().map(parse).collect()
}
