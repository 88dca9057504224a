//! `GET` and `POST /changes`: the history of a namespace.

use super::query::{KeyQuery, invalid_value, parse_limit};
use super::routes::QUORUM_ERRORS;
use crate::protocol::body::confirm_caller;
use crate::protocol::endpoint::{Endpoint, Kind, per_key, query};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::protocol::values::{headers_of, metadata_of};
use crate::routing::{ApiRequest, BODY_ERRORS, Route};
use dunlin_api::{
    Change, ChangeCursor, ChangeKind, ChangePage, ChangedValue, Code, PreviousValue, Role, Timestamp, text_or_base64,
};
use dunlin_core::replication::{HistoryCursor, HistoryKeys, HistoryStart};
use dunlin_model::base::Key;
use dunlin_model::base::limits::{MAX_HISTORY_CURSOR_BYTES, MAX_KEY_BYTES};
use dunlin_model::register::{self, RecordedValue};
use dunlin_model::ring::HistoryShard;
use dunlin_service::kv::{HistoryRequest, read_history};
use hyper::StatusCode;
use hyper::header::CACHE_CONTROL;
use std::collections::BTreeMap;
use utoipa_axum::routes;

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1_000;

const HISTORY: Endpoint = per_key(
    "history",
    Role::Read,
    &[
        query(
            "prefix",
            Kind::Text,
            "orders/",
            "The changes of the keys with this prefix, which must be within one namespace with a history",
        ),
        query("key", Kind::Text, "orders/1", "The changes of this key, instead of `prefix`"),
        query(
            "cursor",
            Kind::Text,
            "",
            "`next` of an earlier page with the same `prefix` or `key` and `shard`, from any node. It overrides `since`.",
        ),
        query("since", Kind::Text, "now", "Start at this RFC 3339 time, or `now`, instead of at the oldest change"),
        query("shard", Kind::Text, "0/4", "`I/N` returns part I of N, from 0 to N-1. A key stays in one shard."),
        query("limit", Kind::Integer(1, MAX_LIMIT), "10", "Maximum number of changes. The default is 100."),
        query("wait", Kind::Duration, "50ms", "If there is no change, wait this long for one: at most 10 minutes"),
        query("timeout", Kind::Duration, "10s", "Time limit for reading the page. The default is 10 seconds."),
    ],
);

pub(crate) fn routes() -> Vec<Route> {
    let own = [Code::NoHistory, Code::HistoryGone, Code::NotStrong];
    vec![
        Route::new(HISTORY, routes!(read_changes)).errors(&[&own, QUORUM_ERRORS]),
        Route::new(HISTORY, routes!(read_changes_after)).errors(&[&own, QUORUM_ERRORS, BODY_ERRORS]),
    ]
}

/// Read the history
///
/// Returns every committed write of a namespace with a history exactly once. The changes of one key, and of one partition
/// key, are in commit order. A cursor whose changes are no longer kept gets 410.
#[utoipa::path(get, path = "/changes", tag = "kv", responses(
    (status = 200, description = "One page of changes", body = ChangePage),
))]
async fn read_changes(request: ApiRequest) -> Result<Response, Problem> {
    respond(request, None).await
}

/// Read the history after a long cursor
///
/// Like the GET, with the cursor in the body. With more than 4,096 partitions, a cursor can outgrow a URL.
#[utoipa::path(
    post, path = "/changes", tag = "kv",
    request_body(content = ChangeCursor, example = json!({"cursor": ""})),
    responses((status = 200, description = "One page of changes", body = ChangePage)),
)]
async fn read_changes_after(request: ApiRequest) -> Result<Response, Problem> {
    let parsed = serde_json::from_slice(&request.read_body(MAX_HISTORY_CURSOR_BYTES).await?.value);
    let ChangeCursor { cursor } = parsed.map_err(|error| {
        Problem::new(
            Code::RequestMalformed,
            format!("the body has only `cursor`, and the URL all other parameters: {error}"),
        )
    })?;
    respond(request, Some(cursor)).await
}

async fn respond(request: ApiRequest, cursor: Option<String>) -> Result<Response, Problem> {
    let ApiRequest { state, caller, head, .. } = request;
    let request = parse(head.uri.query(), cursor)?;
    let keys = request.keys.clone();
    let shard = request.shard;
    let page = read_history(&state.service, &caller, request, state.interrupted()).await?;
    confirm_caller(&state.service)?;
    let changes = page.changes.iter().map(change_of).collect();
    let body = ChangePage { changes, next: page.next.encode(&keys, shard), more: page.has_more, lag_ms: page.lag_ms };
    let mut response = response::json(StatusCode::OK, &body);
    response::set(&mut response, CACHE_CONTROL, "no-store");
    Ok(response)
}

fn parse(query: Option<&str>, cursor_in_body: Option<String>) -> Result<HistoryRequest, Problem> {
    let mut options = KeyQuery::default();
    let mut given = BTreeMap::new();
    HISTORY.visit_query(query, |name, bytes| {
        if matches!(name, "wait" | "timeout") {
            return options.set(name, bytes);
        }
        given.insert(name, bytes);
        Ok(())
    })?;
    if let Some(cursor) = cursor_in_body.filter(|cursor| !cursor.is_empty())
        && given.insert("cursor", cursor.into_bytes()).is_some()
    {
        return Err(Problem::invalid_parameter("cursor", "is in both the URL and the body", &["once"]));
    }
    let keys = match (given.remove("prefix"), given.remove("key")) {
        (Some(_), Some(_)) => {
            return Err(Problem::invalid_parameter("key", "cannot be combined with prefix", &["prefix", "key"]));
        }
        (None, Some(key)) => HistoryKeys::Key(Key::new(key).map_err(|_| invalid_value("key", &["1..1024 bytes"]))?),
        (Some(prefix), None) if prefix.len() > MAX_KEY_BYTES => {
            return Err(invalid_value("prefix", &["0..1024 bytes"]));
        }
        (prefix, None) => HistoryKeys::Prefix(prefix.unwrap_or_default().into()),
    };
    let text = |name: &str| given.get(name).map(|bytes| String::from_utf8_lossy(bytes));
    let shard = text("shard").map_or(Ok(HistoryShard::ALL), |shard| shard.parse());
    let shard = shard.map_err(|_| invalid_value("shard", &["I/N, with I from 0 to N-1"]))?;
    let mut start = text("since").map_or(Ok(HistoryStart::Oldest), |since| parse_since(&since))?;
    // An empty cursor is ignored, so that a client's loop needs no special case for its first request.
    if let Some(cursor) = given.get("cursor").filter(|cursor| !cursor.is_empty()) {
        let invalid = || {
            Problem::invalid_parameter("cursor", "is not from the same prefix or key and shard", &["`next` of a page"])
        };
        start = HistoryStart::After(HistoryCursor::decode(cursor, &keys, shard).ok_or_else(invalid)?);
    }
    let limit = text("limit").map_or(Ok(DEFAULT_LIMIT), |limit| parse_limit(&limit, MAX_LIMIT))?;
    Ok(HistoryRequest {
        keys,
        start,
        limit,
        shard,
        wait: options.wait.unwrap_or_default(),
        timeout_ms: options.options.timeout_ms,
    })
}

fn parse_since(text: &str) -> Result<HistoryStart, Problem> {
    if text == "now" {
        return Ok(HistoryStart::Now);
    }
    let invalid = |_| invalid_value("since", &["now", "an RFC 3339 time, with the + of an offset written as %2B"]);
    let Timestamp(time) = serde_json::from_value(text.into()).map_err(invalid)?;
    Ok(HistoryStart::Time(time))
}

fn change_of(change: &register::Change) -> Change {
    let (key, key_b64) = text_or_base64(change.key.as_bytes());
    Change {
        key,
        key_b64,
        kind: match change.kind {
            register::ChangeKind::Put => ChangeKind::Put,
            register::ChangeKind::Delete => ChangeKind::Delete,
            register::ChangeKind::Expire => ChangeKind::Expire,
        },
        revision: change.revision,
        // Any other write gives the value a new revision (touch rule).
        touched: change.value.is_some() && change.previous.as_ref().is_some_and(|old| old.revision == change.revision),
        time: Timestamp(change.time),
        caller: change.author.as_ref().map(|author| author.caller.to_string()),
        transaction: change.author.as_ref().map(|author| format!("{:016x}", author.transaction)),
        transaction_changes: change.author.as_ref().and_then(|author| author.changes),
        new: change.value.as_ref().map(value_of).unwrap_or_default(),
        previous: change.previous.as_ref().map(|old| PreviousValue { revision: old.revision, old: value_of(old) }),
    }
}

fn value_of(RecordedValue { content, omitted_bytes, .. }: &RecordedValue) -> ChangedValue {
    let (value, value_b64) = if omitted_bytes.is_some() { (None, None) } else { text_or_base64(&content.value) };
    ChangedValue {
        value,
        value_b64,
        truncated: omitted_bytes.map(|_| true),
        size: Some(omitted_bytes.unwrap_or(content.size())),
        content_type: Some(content.content_type.clone()),
        expires_at: content.expires_at.map(Timestamp),
        metadata: metadata_of(content),
        headers: headers_of(content),
    }
}
