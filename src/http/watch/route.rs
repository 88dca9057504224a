//! The routes `GET /watch` and `GET /admin/changes`, and their parameters.

use super::events::{EventBody, HEARTBEAT_INTERVAL};
use crate::protocol::endpoint::{Endpoint, Kind, Parameter, header, per_key, query, query_values};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::{ApiRequest, Route};
use axum::body::Body;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::{ChangedKeys, Code, Role};
use dunlin_core::node::{WatchCursor, WatchStart, changed_keys};
use dunlin_core::replication::{MAX_WATCHED_PREFIXES, WatchedPrefixes};
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_service::kv::ListDetail;
use dunlin_service::watch::{EventStream, StreamRequest};
use hyper::StatusCode;
use hyper::header::{ACCEPT, CACHE_CONTROL, HeaderName};
use hyper::http::request::Parts;
use utoipa_axum::routes;

const WATCH: Endpoint = per_key("watch", Role::Read, &[PREFIXES, VALUES, INITIAL, CURSOR, LAST_EVENT_ID]);

const CHANGES: Endpoint = Endpoint { parameters: &[PREFIX, LAST_EVENT_ID], ..Endpoint::new("changes", Role::Admin) };

const PREFIX: Parameter =
    query("prefix", Kind::Text, "greet", "Watch only keys with this prefix: up to 1024 bytes, form-encoded");
const PREFIXES: Parameter = Parameter {
    kind: Kind::RepeatedText(MAX_WATCHED_PREFIXES),
    description: "Watch only keys with this prefix: up to 1024 bytes, form-encoded. Repeat it for several prefixes.",
    ..PREFIX
};
const CURSOR: Parameter =
    query("cursor", Kind::Text, "", "Like `Last-Event-ID`, for a new `EventSource`. The header takes precedence.");
const VALUES: Parameter = query("values", Kind::Boolean, "true", "Include values and context tokens");
const INITIAL: Parameter = query("initial", Kind::Boolean, "true", "Start with a `put` event for each existing key");
const LAST_EVENT_ID: Parameter = header(
    "Last-Event-ID",
    Kind::Text,
    "",
    "The last `id` of an earlier stream with the same prefixes, from any node. The stream resumes there and ignores `initial`.",
);

/// Turns off the response buffering of nginx, which would hold events back.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

const EVENT_STREAM: &str = "text/event-stream";

/// A stream without events, after which an `EventSource` reconnects in one second with the same `Last-Event-ID`.
const RECONNECT: &str = ": closed: the node is not ready or is overloaded\nretry: 1000\n";

pub(crate) fn routes() -> Vec<Route> {
    [Route::new(WATCH, routes!(watch_keys)), Route::new(CHANGES, routes!(list_changes))]
        .map(|route| route.errors(&[&[Code::TooFewReplicas]]))
        .into()
}

/// Watch keys
///
/// An endless stream of Server-Sent Events. The data of `put` is an `Item`, and that of `delete` is a `DeletedKey`.
/// `synced` means that the client is up to date. After `reset` the client must clear its copy, and all existing keys
/// follow. Rapid changes of a key may be merged, and events may repeat.
#[utoipa::path(get, path = "/watch", tag = "kv", responses(
    (status = 200, description = "The events `put`, `delete`, `synced` and `reset`", content(("text/event-stream"))),
))]
async fn watch_keys(request: ApiRequest) -> Result<Response, Problem> {
    let ApiRequest { state, caller, head, .. } = request;
    let mut stream = EventStream::new(&state.service, &state.watches, caller, parse(&WATCH, &head)?)?;
    // A new watch is established before the response, so that it reports every later write. A resumed one responds at
    // once, because EventSource would give up after an error status.
    let first =
        if stream.cursor().is_none() { stream.next(&state.service, HEARTBEAT_INTERVAL).await? } else { Vec::new() };
    Ok(event_stream(Body::from_stream(EventBody::new(state, stream).into_chunks(first))))
}

/// Replaces a transient error by an empty stream if the request resumes an `EventSource`, which never reconnects after an
/// error status (HTML Living Standard, section 9.2.3). A new watch keeps its error, because it would miss writes.
pub(crate) fn keep_reconnecting(head: &Parts, response: &mut Response) {
    let is_transient = response.status().is_server_error() || response.status() == StatusCode::TOO_MANY_REQUESTS;
    if is_transient
        && head.uri.path() == "/watch"
        && head.headers.get(ACCEPT).is_some_and(|accept| accept == EVENT_STREAM)
        && (last_event_id(head).is_some() || query_values(head, CURSOR.name).any(|id| !id.is_empty()))
    {
        *response = event_stream(RECONNECT.into());
    }
}

fn event_stream(body: Body) -> Response {
    let mut response = response::with_body(StatusCode::OK, EVENT_STREAM, body);
    response::set_untrusted(&mut response);
    response::set(&mut response, CACHE_CONTROL, "no-store, no-transform");
    response::set(&mut response, ACCEL_BUFFERING, "no");
    response
}

/// List changed keys
///
/// The keys cover every strong write that was committed before the request, and that the earlier responses did not
/// cover. They may include unchanged keys. `dunlin backup` uses them to bring its copy up to date.
#[utoipa::path(get, path = "/admin/changes", tag = "backup", responses(
    (status = 200, description = "The keys, and the id for the next request", body = ChangedKeys),
))]
async fn list_changes(request: ApiRequest) -> Result<Response, Problem> {
    let StreamRequest { prefixes, start, .. } = parse(&CHANGES, &request.head)?;
    let prefix = prefixes.as_slice().first().cloned().unwrap_or_default();
    let after = if let WatchStart::After(cursor) = start { Some(cursor) } else { None };
    let report = changed_keys(request.state.service.client(), prefix, after).await?;
    let changes = ChangedKeys {
        keys_b64: report.keys.map(|keys| keys.iter().map(|key| STANDARD.encode(key)).collect()),
        id: report.cursor.encode(&prefixes),
        all_replicas: report.has_all_logs,
        strong_prefixes_b64: report.strong_prefixes.iter().map(|prefix| STANDARD.encode(prefix.as_bytes())).collect(),
    };
    Ok(response::json(StatusCode::OK, &changes))
}

fn parse(endpoint: &Endpoint, head: &Parts) -> Result<StreamRequest, Problem> {
    let mut prefixes = Vec::new();
    let mut detail = ListDetail::Summary;
    let mut start = WatchStart::Changes;
    let mut cursor = Vec::new();
    endpoint.visit_query(head.uri.query(), |name, bytes| {
        let invalid = |reason, allowed: &[&str]| Problem::invalid_parameter(name, reason, allowed);
        match (name, bytes.as_slice()) {
            ("prefix", _) if bytes.len() > MAX_KEY_BYTES => {
                return Err(invalid("exceeds the maximum key length", &["0..1024 bytes"]));
            }
            ("prefix", _) => prefixes.push(bytes),
            ("cursor", _) => cursor = bytes,
            ("values", b"true") => detail = ListDetail::Values,
            ("initial", b"true") => start = WatchStart::ExistingKeys,
            (_, b"false") => {}
            _ => return Err(invalid("has an invalid value", &["true", "false"])),
        }
        Ok(())
    })?;
    let prefixes = WatchedPrefixes::new(prefixes);
    // An `EventSource` reconnects with its original URL, so the header is newer than the parameter.
    let (name, id) = match last_event_id(head) {
        Some(id) => (LAST_EVENT_ID.name, id),
        None => (CURSOR.name, cursor.as_slice()),
    };
    // An empty id is ignored, so that a client's loop needs no special case for the first connection.
    if !id.is_empty() {
        let invalid =
            || Problem::invalid_parameter(name, "is not from a watch of the same prefixes", &["the `id` of an event"]);
        start = WatchStart::After(WatchCursor::decode(id, &prefixes).ok_or_else(invalid)?);
    }
    Ok(StreamRequest { prefixes, detail, start })
}

fn last_event_id(head: &Parts) -> Option<&[u8]> {
    Some(head.headers.get("last-event-id")?.as_bytes()).filter(|id| !id.is_empty())
}
