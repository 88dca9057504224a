//! GET, HEAD, PUT, PATCH and DELETE of `/kv/<key>`, and `POST /kv`.

use super::key_response::{KeyResponse, Payload};
use super::parameters::{DELETE, GET, HEAD, LONG_POLL, PATCH, POST, PUT};
use super::query::KeyQuery;
use super::representation::TagSuffix;
use super::{explain, headers, read};
use crate::idempotency;
use crate::protocol::accept::{self, Accept};
use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::Problem;
use crate::protocol::request_headers::RareHeaders;
use crate::protocol::response::{self, Response};
use crate::protocol::{caching, digest, path};
use crate::routing::ApiRequest;
use crate::state::HttpState;
use crate::streaming;
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_api::header::{CONSISTENCY, IDEMPOTENCY_KEY, TYPE};
use dunlin_api::{Code, Consistency, GeneratedKey, Role, text_or_base64};
use dunlin_core::replication::IdempotencyKey;
use dunlin_model::base::Key;
use dunlin_model::filter::Patch;
use dunlin_service::auth::Caller;
use dunlin_service::kv::{
    self as kv, GetRequest, KeyOrigin, Operation, PreparedPut, ReadResponse, Reply, RequestOptions, Ttl, Write,
    WriteRequest, claim_generated_key, stored_header,
};
use dunlin_service::watch::get_when_changed;
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION, RANGE};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};

/// Maximum size of the body that resets a counter, which is one number.
const MAX_RESET_BYTES: usize = 1 << 10;

// These types carry the OpenAPI operations of the handlers that bypass the router.
pub(super) struct GetValue;
pub(super) struct PutValue;
pub(super) struct PatchValue;
pub(super) struct DeleteValue;

/// Returns the endpoint of a request for `/kv/<key>`, or `None` if the method is not allowed.
pub(crate) fn key_endpoint(head: &Parts) -> Option<Endpoint> {
    let waits = || head.uri.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with("wait=")));
    match head.method {
        Method::GET | Method::HEAD if waits() => Some(LONG_POLL),
        Method::GET => Some(GET),
        Method::HEAD => Some(HEAD),
        Method::PUT => Some(PUT),
        Method::PATCH => Some(PATCH),
        Method::DELETE => Some(DELETE),
        _ => None,
    }
}

/// Handles an authorized request for `/kv/<raw_key>`. For HEAD, hyper drops the body of the response.
pub(crate) async fn handle_key(
    state: &HttpState,
    caller: &Caller,
    head: &Parts,
    raw_key: &str,
    body: &mut Incoming,
) -> Result<Response, Problem> {
    let key = path::decode_key(raw_key)?;
    match head.method {
        Method::PUT => put_value(state, caller, head, key, body).await,
        // Boxed so that it does not enlarge the future of other requests.
        Method::PATCH => Box::pin(patch_value(state, caller, head, key, body)).await,
        Method::DELETE => {
            state.expect_no_body(&head.headers, body).await?;
            delete_value(state, caller, head, key).await
        }
        _ => get_value(state, caller, head, key).await,
    }
}

/// Read a key
///
/// If the key has several concurrent values (siblings) that all come from plain writes, the newest is returned by
/// default. Other siblings are a 409 that lists them. To get a 200 instead, use `resolve=newest`, or accept
/// `application/vnd.dunlin.siblings+json` for the schema `Siblings`, or `multipart/mixed`.
#[utoipa::path(get, path = "/kv/{key}", impl_for = GetValue, responses(
    (status = 200, description = "The value with its stored content type, or all values in the format that `Accept` names", content(("*/*"))),
    (status = 206, description = "The bytes of the value that `Range` names", content(("*/*"))),
    (status = 304, description = "`If-None-Match` matches the current ETag, also after `wait`"),
))]
async fn get_value(state: &HttpState, caller: &Caller, head: &Parts, key: Key) -> Result<Response, Problem> {
    let KeyQuery { options, selection, wait, .. } = KeyQuery::parse(&GET, head.uri.query())?;
    let preconditions = headers::preconditions(&head.headers)?;
    let options = headers::in_transaction(options, &head.headers)?;
    let mut request = GetRequest { key, options, preconditions, selection };
    let accept = Accept::parse(&head.headers);
    let suffix = TagSuffix::of(accept.format());
    // A long poll waits for a change of the key, whichever response has shown its state.
    if wait.is_none() {
        suffix.retain_own(&mut request.preconditions);
    }
    let mut reply = match wait {
        None => state.service.get(caller, request).await,
        Some(_) if options.transaction.is_some() => {
            return Err(Problem::invalid_parameter("wait", "cannot be used in a transaction", &["no transaction"]));
        }
        // Boxed so that it does not enlarge the future of every read.
        Some(wait) => Box::pin(get_when_changed(&state.service, caller, request, wait, state.interrupted())).await,
    };
    let mut response = match reply.result {
        Ok(ref mut read) => {
            // `If-Modified-Since` is ignored. A slow write can have an earlier date than the value that it replaces, and two
            // values can have the same one, so only an ETag shows that a copy is current.
            if let Some(date) = headers::unmodified_since(&head.headers) {
                read.apply_unmodified_since(date);
            }
            let mut response = read_response(state, head, read, &accept).await;
            suffix.append(&mut response);
            if read.is_counter {
                response::set(&mut response, TYPE, const { HeaderValue::from_static("counter") });
            }
            if let Some(value) = read::raw_value(read, &accept) {
                // A 304 needs the same policy, because a browser updates its cached headers from it.
                response::allow_media(&mut response, &value.content.content_type);
                // A cache with a fresh response would answer a long poll at once.
                if wait.is_none() {
                    caching::apply_stored(&mut response, &value.content, caller, &head.headers, state.service.clock());
                }
            }
            response
        }
        Err(error) => Problem::from(error).into_response(),
    };
    set_consistency(&mut response, reply.consistency);
    explain::set(&mut response, reply.explanation, &state.service);
    Ok(response)
}

async fn read_response(state: &HttpState, head: &Parts, read: &ReadResponse<'_>, accept: &Accept) -> Response {
    let rendered = read::render(read, accept, &state.service);
    if rendered.status.is_success() {
        let encoding =
            read::raw_value(read, accept).and_then(|value| stored_header(&value.content, "content-encoding"));
        if let Err(problem) = accept::check_encoding(&head.headers, encoding) {
            return with_read_headers(problem.into_response());
        }
    }
    let streamed = match &rendered.payload {
        Payload::Value(content)
            if content.is_chunked() || head.headers.has(RANGE) || digest::is_wanted(&head.headers) =>
        {
            content.clone()
        }
        Payload::Value(_) => {
            return rendered
                .encode_with(state.templates())
                .unwrap_or_else(|| with_read_headers(rendered.into_response()));
        }
        _ => return with_read_headers(rendered.into_response()),
    };
    // Boxed so that it does not enlarge the future of other reads.
    let sent = Box::pin(streaming::send(state, head, read, &streamed, rendered.into_response())).await;
    with_read_headers(sent.into_response())
}

fn with_read_headers(mut response: Response) -> Response {
    response::set_untrusted(&mut response);
    response::set_revalidate(&mut response);
    response
}

/// Write a key
///
/// The body is stored as the value, together with its `Content-Type`, `Content-Encoding`, `Content-Disposition`,
/// `Content-Language` and `Cache-Control`. Without a context or `If-Match`, the write replaces
/// the current values. A body above 1 MiB is streamed, and needs a majority of the key's primaries.
#[utoipa::path(
    put, path = "/kv/{key}", impl_for = PutValue,
    request_body(content = Value, content_type = "*/*", example = "hello"),
    responses(
        (status = 201, description = "The value was stored, and the key had no value before"),
        (status = 204, description = "The value was stored, and the key had a value before"),
    ),
)]
async fn put_value(
    state: &HttpState,
    caller: &Caller,
    head: &Parts,
    key: Key,
    body: &mut Incoming,
) -> Result<Response, Problem> {
    let KeyQuery { options, ttl, resets_counter, .. } = KeyQuery::parse(&PUT, head.uri.query())?;
    let request = write_request(caller, head, key, options)?;
    if resets_counter {
        let attributes = headers::attributes(&head.headers, ttl)?;
        let received = state.read_body(&head.headers, body, MAX_RESET_BYTES).await?;
        let idempotency_key = idempotency::key_of(caller, head, &received.value)?;
        let reset = Operation::Write(request, Write::Reset(attributes, received.value.clone()));
        // Boxed so that it does not enlarge the future of other writes.
        return Ok(write_response(Box::pin(state.service.execute_one(caller, reset, idempotency_key)).await, state));
    }
    Ok(write_response(store_body(state, caller, head, request, ttl, body, &mut None).await?, state))
}

/// Parses the headers that all writes have.
fn write_request(caller: &Caller, head: &Parts, key: Key, options: RequestOptions) -> Result<WriteRequest, Problem> {
    let preconditions = headers::preconditions(&head.headers)?;
    let options = headers::in_transaction(options, &head.headers)?;
    // A caller without access must not use the body budget.
    caller.authorize_key(Role::Write, &key)?;
    Ok(WriteRequest::new(key, options, preconditions))
}

/// Writes the body as a value. Sets `first_key` if an earlier request with the same idempotency key may have generated it.
async fn store_body<'a>(
    state: &'a HttpState,
    caller: &Caller,
    head: &Parts,
    mut request: WriteRequest,
    ttl: Option<Ttl>,
    body: &mut Incoming,
    first_key: &mut Option<Key>,
) -> Result<Reply<kv::Response<'a>>, Problem> {
    let attributes = headers::attributes(&head.headers, ttl)?;
    let inline_bytes = state.limits.max_inline_value_bytes();
    let may_be_large = body.size_hint().exact().is_none_or(|bytes| bytes > inline_bytes as u64);
    let allows_chunks = may_be_large && request.options.transaction.is_none();
    if allows_chunks && !head.headers.has(IDEMPOTENCY_KEY) {
        let put = PreparedPut::new(&state.service, caller, request)?;
        // Boxed so that it does not enlarge the future of other writes.
        return Box::pin(streaming::receive_value(state, &head.headers, body, put, attributes)).await;
    }
    // `received` holds its share of the body budget until the write completes.
    let mut received = match state.read_body(&head.headers, body, inline_bytes).await {
        Err(problem)
            if problem.code == Code::ValueTooLarge && allows_chunks && state.limits.max_value_bytes > inline_bytes =>
        {
            return Err(Problem::not_idempotent("send a value above 1 MiB to /uploads, which writes it at most once"));
        }
        received => received?,
    };
    let mut idempotency_key = idempotency::key_of(caller, head, &received.value)?;
    if let Some(unclaimed) = idempotency_key.filter(|_| request.origin == KeyOrigin::Generated) {
        request.key = Box::pin(claim_generated_key(&state.service, caller, &request, unclaimed)).await?;
        *first_key = Some(request.key.clone());
        idempotency_key = Some(IdempotencyKey { claim: None, ..unclaimed });
    }
    let put = Write::Put(attributes, std::mem::take(&mut received.value));
    Ok(state.service.execute_one(caller, Operation::Write(request, put), idempotency_key).await)
}

/// Change a part of a JSON value
///
/// Applies a JSON Merge Patch (RFC 7396) or a JSON Patch (RFC 6902) to a value of up to 1 MiB. The value keeps its content
/// type and metadata, and its expiry unless `ttl` is given. Repeating the request after a 504 can apply the patch twice,
/// unless it has an `Idempotency-Key`.
///
/// The body below is a JSON Patch. A JSON Merge Patch has the content type `application/merge-patch+json`.
#[utoipa::path(
    patch, path = "/kv/{key}", impl_for = PatchValue,
    request_body(content(
        // With a second type, the client of openapi-python-client fails at every call.
        (Vec<Object> = "application/json-patch+json", example = json!([{"op": "add", "path": "/language", "value": "en"}])),
    )),
    responses((status = 200, description = "The new value with its stored content type", content(("*/*")))),
)]
async fn patch_value(
    state: &HttpState,
    caller: &Caller,
    head: &Parts,
    key: Key,
    body: &mut Incoming,
) -> Result<Response, Problem> {
    let KeyQuery { options, ttl, .. } = KeyQuery::parse(&PATCH, head.uri.query())?;
    let request = write_request(caller, head, key, options)?;
    let content_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let format = headers::patch_format(content_type.unwrap_or_default())?;
    let ttl = headers::ttl(&head.headers, ttl)?;
    let received = state.read_body(&head.headers, body, state.limits.max_inline_value_bytes()).await?;
    let patch = Operation::Write(request, Write::Patch(Patch::new(format, received.value.clone())?, ttl));
    let reply = state.service.execute_one(caller, patch, idempotency::key_of(caller, head, &received.value)?).await;
    let mut response = respond(reply, state, KeyResponse::into_response);
    response::set_untrusted(&mut response);
    Ok(response)
}

/// Delete a key
#[utoipa::path(delete, path = "/kv/{key}", impl_for = DeleteValue, responses(
    (status = 204, description = "The key was deleted, or it had no value"),
))]
async fn delete_value(state: &HttpState, caller: &Caller, head: &Parts, key: Key) -> Result<Response, Problem> {
    let request = write_request(caller, head, key, KeyQuery::parse(&DELETE, head.uri.query())?.options)?;
    let delete = Operation::Write(request, Write::Delete);
    Ok(write_response(state.service.execute_one(caller, delete, idempotency::key_of(caller, head, &[])?).await, state))
}

/// Write a value under a generated key
///
/// With `prefix`, the key is the prefix and a UUIDv7, so the keys of one prefix sort by time. Without it, the key is 22
/// random characters. A repeated request stores the value again under another key, unless it has an `Idempotency-Key`.
#[utoipa::path(
    post, path = "/kv", tag = "kv",
    request_body(content = Value, content_type = "*/*", example = "hello"),
    responses((status = 201, description = "The value was stored under this key", body = GeneratedKey)),
)]
pub(super) async fn post_value(request: ApiRequest) -> Result<Response, Problem> {
    let ApiRequest { state, caller, head, body, .. } = request;
    let KeyQuery { options, ttl, prefix, .. } = KeyQuery::parse(&POST, head.uri.query())?;
    // The permission must not depend on the generated part.
    caller.authorize(Role::Write, prefix.as_deref().unwrap_or_default())?;
    let name = match prefix {
        Some(prefix) => state.service.generate_key(prefix.into(), options).await.to_vec(),
        None => URL_SAFE_NO_PAD.encode(rand::random::<[u8; 16]>()).into_bytes(),
    };
    let request = write_request(&caller, &head, path::parse_key(&name)?, options)?;
    let request = WriteRequest { origin: KeyOrigin::Generated, ..request };
    let mut first_key = None;
    let reply = store_body(&state, &caller, &head, request, ttl, &mut *body.lock().await, &mut first_key).await?;
    let name = first_key.as_ref().map_or(name.as_slice(), Key::as_bytes);
    Ok(respond(reply, &state, |written| with_generated_key(written, name)))
}

/// Names the key in the response to a write that was or may have been applied.
fn with_generated_key(mut written: KeyResponse, name: &[u8]) -> Response {
    let (key, key_b64) = text_or_base64(name);
    match &mut written.payload {
        Payload::Problem(problem) if written.status == StatusCode::GATEWAY_TIMEOUT => {
            problem.details.detail += &format!("; the generated key is at {}", path::key_path(name));
            problem.details.key = key;
            problem.details.key_b64 = key_b64;
        }
        Payload::Problem(_) => return written.into_response(),
        payload => {
            let body = response::to_json(&GeneratedKey { key, key_b64 });
            *payload = Payload::Encoded { content_type: "application/json".into(), body };
            written.status = StatusCode::CREATED;
        }
    }
    let mut response = written.into_response();
    response::set(&mut response, LOCATION, path::key_path(name));
    response
}

pub(crate) fn write_response(reply: Reply<kv::Response<'_>>, state: &HttpState) -> Response {
    respond(reply, state, |written| written.encode_with(state.templates()).unwrap_or_else(|| written.into_response()))
}

/// Encodes the result of a write with `encode`, and adds the diagnostics of its reply.
fn respond(
    reply: Reply<kv::Response<'_>>,
    state: &HttpState,
    encode: impl FnOnce(KeyResponse) -> Response,
) -> Response {
    let mut response = encode(read::render_result(reply.result, reply.condition, &state.service));
    set_consistency(&mut response, reply.consistency);
    explain::set(&mut response, reply.explanation, &state.service);
    response
}

fn set_consistency(response: &mut Response, consistency: Consistency) {
    if consistency == Consistency::Strong {
        response::set(response, CONSISTENCY, const { HeaderValue::from_static("strong") });
    }
}
