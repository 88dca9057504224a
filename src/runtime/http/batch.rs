//! `POST /batch`: several operations in one request, each answered as it would have been alone.

use super::answer::{self, ACKS, Body, CONDITION, CONTEXT, EXPIRES_AT, HINTED, META_PREFIX, Response, TTL};
use super::key_request::KeyRequest;
use super::parameters::{Parameters, invalid};
use super::path;
use super::problem::{Code, Problem};
use super::siblings::readable;
use super::state::HttpState;
use super::timestamp;
use super::write::MAX_METADATA_BYTES;
use crate::base::Key;
use crate::runtime::access::Caller;
use crate::runtime::settings::MAX_BATCH_OPERATIONS;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Longest body of a batch by default: it is held whole, and its values once more.
pub const MAX_BATCH_BYTES: usize = 16 << 20;

/// Most bytes of values in the answer to a batch: it is built in memory.
pub const MAX_BATCH_VALUE_BYTES: usize = 16 << 20;

/// Longer ones are a read's, with siblings in them; what a refused write is told is shorter.
const MAX_PLAIN_PROBLEM_BYTES: usize = 4 << 10;

/// Keys at once: enough to hide the way to the replicas, few beside the commands that may wait for the core.
const MAX_KEYS_AT_ONCE: usize = 32;

/// The body.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    #[serde(deserialize_with = "one_too_many")]
    ops: Vec<Step>,
}

/// One operation. Its members mean what the headers of a single request do.
#[derive(Debug, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
enum Step {
    Get {
        key: Option<String>,
        key_b64: Option<String>,
    },
    Put {
        key: Option<String>,
        key_b64: Option<String>,
        value: Option<String>,
        value_b64: Option<String>,
        content_type: Option<String>,
        ttl: Option<TimeToLive>,
        #[serde(default)]
        metadata: BTreeMap<String, String>,
        context: Option<String>,
        if_match: Option<String>,
        if_none_match: Option<String>,
    },
    Delete {
        key: Option<String>,
        key_b64: Option<String>,
        context: Option<String>,
        if_match: Option<String>,
        if_none_match: Option<String>,
    },
}

/// `600` or `"10m"`
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum TimeToLive {
    Seconds(u64),
    Text(String),
}

/// An operation whose form is right.
#[derive(Debug)]
struct Planned {
    key: Result<Key, Problem>,
    /// As the client named it.
    name: (&'static str, String),
    headers: Result<HeaderMap, Problem>,
    what: What,
}

#[derive(Debug)]
enum What {
    Get,
    Put(Bytes),
    Delete,
}

/// The operations, and at most one more than there can be: in a large body are many small ones.
fn one_too_many<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Step>, D::Error> {
    struct Steps;

    impl<'de> Visitor<'de> for Steps {
        type Value = Vec<Step>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of operations")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Vec<Step>, A::Error> {
            let mut steps = Vec::new();
            while steps.len() <= MAX_BATCH_OPERATIONS {
                let Some(step) = all.next_element()? else { return Ok(steps) };
                steps.push(step);
            }
            while all.next_element::<IgnoredAny>()?.is_some() {}
            Ok(steps)
        }
    }
    deserializer.deserialize_seq(Steps)
}

/// What stands behind the `?`, and for the rest what holds for the key.
pub(super) type ParametersOf<'a> = &'a (dyn Fn(&Key) -> Result<Parameters<'a>, Problem> + Sync);

/// Runs a batch. A malformed one is refused whole, before anything is done.
pub(super) async fn answer(
    state: &HttpState,
    caller: &Caller,
    parameters: ParametersOf<'_>,
    body: &[u8],
) -> Result<Response, Problem> {
    let batch: Batch = serde_json::from_slice(body).map_err(|error| malformed(&error.to_string()))?;
    let most = state.limits.max_batch_operations;
    if batch.ops.len() > most {
        let detail = format!("a batch has at most {most} operations");
        return Err(Problem::new(Code::RequestMalformed, detail).with("limit", most));
    }
    let mut of_key: BTreeMap<Option<Key>, Vec<(usize, Planned)>> = BTreeMap::new();
    for (at, step) in batch.ops.into_iter().enumerate() {
        let planned = step.plan().map_err(|why| malformed(&format!("ops[{at}] {why}")))?;
        of_key.entry(planned.key.as_ref().ok().cloned()).or_default().push((at, planned));
    }
    let room = AtomicUsize::new(MAX_BATCH_VALUE_BYTES);
    let lanes: Vec<_> =
        of_key.into_values().map(|steps| run_in_order(state, caller, parameters, steps, &room)).collect();
    let results: Vec<Vec<(usize, Value)>> = stream::iter(lanes).buffer_unordered(MAX_KEYS_AT_ONCE).collect().await;
    let mut results: Vec<(usize, Value)> = results.into_iter().flatten().collect();
    results.sort_by_key(|(at, _)| *at);
    let results: Vec<Value> = results.into_iter().map(|(_, result)| result).collect();
    let mut response = answer::json(StatusCode::OK, &json!({ "results": results }));
    answer::set_untrusted(&mut response);
    Ok(response)
}

fn malformed(why: &str) -> Problem {
    let allowed = json!({"ops": [
        {"op": "put", "key": "or key_b64", "value": "or value_b64", "...": "content_type, ttl, metadata, context, if_match, if_none_match"},
        {"op": "get", "key": "or key_b64"},
        {"op": "delete", "key": "or key_b64", "...": "context, if_match, if_none_match"},
    ]});
    Problem::new(Code::RequestMalformed, format!("not a batch: {why}")).with("allowed", allowed)
}

/// The operations on one key, one after the other.
async fn run_in_order(
    state: &HttpState,
    caller: &Caller,
    parameters: ParametersOf<'_>,
    steps: Vec<(usize, Planned)>,
    room: &AtomicUsize,
) -> Vec<(usize, Value)> {
    let mut results = Vec::with_capacity(steps.len());
    for (at, planned) in steps {
        let (name, key) = planned.name.clone();
        let response = planned.run(state, caller, parameters).await.unwrap_or_else(Problem::answer);
        let mut result = Map::from_iter([(name.to_owned(), Value::from(key))]);
        result.extend(members(response, room).await);
        results.push((at, Value::Object(result)));
    }
    results
}

impl Planned {
    async fn run(self, state: &HttpState, caller: &Caller, parameters: ParametersOf<'_>) -> Result<Response, Problem> {
        let Planned { key, headers, what, .. } = self;
        let (key, headers) = (key?, headers?);
        let parameters = parameters(&key)?;
        let request = KeyRequest { state, caller, key: &key, parameters, headers: &headers };
        match what {
            What::Get => request.get().await,
            What::Delete => request.delete().await,
            What::Put(value) => {
                let announced = request.announce()?;
                let limit = state.limits.max_value_bytes;
                if value.len() > limit {
                    return Err(super::body::too_large(limit));
                }
                Ok(announced.store(value).await)
            }
        }
    }
}

impl Step {
    /// What is to be done; or what is wrong with its form.
    fn plan(self) -> Result<Planned, String> {
        let (key, key_b64, what, headers) = match self {
            Step::Get { key, key_b64 } => (key, key_b64, What::Get, Headers::default()),
            Step::Delete { key, key_b64, context, if_match, if_none_match } => {
                let headers = Headers::default().conditions(context, if_match, if_none_match);
                (key, key_b64, What::Delete, headers)
            }
            Step::Put {
                key,
                key_b64,
                value,
                value_b64,
                content_type,
                ttl,
                metadata,
                context,
                if_match,
                if_none_match,
            } => {
                let ttl = ttl.map(|ttl| match ttl {
                    TimeToLive::Seconds(seconds) => seconds.to_string(),
                    TimeToLive::Text(text) => text,
                });
                let mut headers = Headers::default().conditions(context, if_match, if_none_match);
                headers = headers.set(CONTENT_TYPE, content_type).set(TTL, ttl);
                headers = headers.metadata(metadata);
                (key, key_b64, What::Put(bytes("value", value, value_b64)?.into()), headers)
            }
        };
        let name = match (&key, &key_b64) {
            (Some(text), _) => ("key", text.clone()),
            (None, encoded) => ("key_b64", encoded.clone().unwrap_or_default()),
        };
        let key = path::checked(bytes("key", key, key_b64)?);
        Ok(Planned { key, name, headers: headers.0, what })
    }
}

/// Bytes that are given as text or in base64.
fn bytes(name: &str, text: Option<String>, encoded: Option<String>) -> Result<Vec<u8>, String> {
    match (text, encoded) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(encoded)) => STANDARD.decode(encoded).map_err(|error| format!("has a bad {name}_b64: {error}")),
        _ => Err(format!("needs either {name} or {name}_b64")),
    }
}

/// The headers that a single request would have had; or the first that no request could have.
struct Headers(Result<HeaderMap, Problem>);

impl Default for Headers {
    fn default() -> Self {
        Headers(Ok(HeaderMap::new()))
    }
}

impl Headers {
    fn conditions(self, context: Option<String>, matches: Option<String>, none_match: Option<String>) -> Headers {
        self.set(CONTEXT, context).set(IF_MATCH, matches).set(IF_NONE_MATCH, none_match)
    }

    /// Too many are refused before they are headers: of those there may be only so many.
    fn metadata(mut self, pairs: BTreeMap<String, String>) -> Headers {
        let bytes: usize = pairs.iter().map(|(name, value)| name.len() + value.len()).sum();
        if bytes > MAX_METADATA_BYTES {
            let problem = invalid("metadata", "has too many bytes", &["names and values up to the limit"]);
            return Headers(self.0.and(Err(problem.with("limit", MAX_METADATA_BYTES))));
        }
        for (name, value) in pairs {
            self = match HeaderName::try_from(format!("{META_PREFIX}{name}")) {
                Ok(name) => self.set(name, Some(value)),
                Err(_) => {
                    Headers(self.0.and(Err(invalid("metadata", "has a name that is no header's", &["a-z, 0-9, -"]))))
                }
            };
        }
        self
    }

    fn set(self, name: HeaderName, value: Option<String>) -> Headers {
        let Some(value) = value else { return self };
        let parsed = HeaderValue::try_from(value)
            .map_err(|_| invalid(name.as_str(), "is no header's value", &["visible ASCII"]));
        Headers(self.0.and_then(|mut headers| {
            headers.insert(name, parsed?);
            Ok(headers)
        }))
    }
}

/// What an answer says, as members of a result.
async fn members(response: Response, room: &AtomicUsize) -> Map<String, Value> {
    let (head, Body { content, written_at }) = response.into_parts();
    // The body is whole already: only listings come in pieces.
    let body = content.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let mut members = Map::new();
    let text = |name: &HeaderName| head.headers.get(name).and_then(|value| value.to_str().ok());
    members.insert("status".into(), head.status.as_u16().into());
    for (member, name) in
        [("context", CONTEXT), ("acks", ACKS), ("hinted", HINTED), ("expires_at", EXPIRES_AT), ("condition", CONDITION)]
    {
        members.extend(text(&name).map(|text| (member.to_owned(), Value::from(text))));
    }
    members.extend(written_at.map(|at| ("modified".into(), timestamp::rfc3339(at).into())));
    let has_values =
        head.status == StatusCode::OK || head.status == StatusCode::CONFLICT && body.len() > MAX_PLAIN_PROBLEM_BYTES;
    let room_left = |room: usize| room.checked_sub(body.len());
    if has_values && room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, room_left).is_err() {
        let detail = format!("the answer has {MAX_BATCH_VALUE_BYTES} bytes of values already; read this key by itself");
        let problem =
            Problem::new(Code::Overloaded, detail).with("retryable", true).with("limit", MAX_BATCH_VALUE_BYTES);
        return Map::from_iter([
            ("status".into(), StatusCode::SERVICE_UNAVAILABLE.as_u16().into()),
            ("problem".into(), Value::Object(problem.members().clone())),
        ]);
    }
    if head.status.as_u16() >= 400 {
        members.extend(text(&ETAG).map(|tag| ("etag".into(), tag.into())));
        members.insert("problem".into(), serde_json::from_slice(&body).unwrap_or_default());
        return members;
    }
    if head.status != StatusCode::OK {
        return members;
    }
    members.extend([readable("value", &body)]);
    members.extend(text(&CONTENT_TYPE).map(|content_type| ("content_type".into(), content_type.into())));
    let metadata = head.headers.iter().filter_map(|(name, value)| {
        Some((name.as_str().strip_prefix(META_PREFIX)?.to_owned(), Value::from(value.to_str().ok()?)))
    });
    let metadata: Map<String, Value> = metadata.collect();
    members.extend((!metadata.is_empty()).then(|| ("metadata".into(), metadata.into())));
    members
}
