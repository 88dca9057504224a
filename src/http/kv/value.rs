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
use dunlin_api::{Code, Consistency, GeneratedKey, Role, Siblings, text_or_base64};
use dunlin_model::base::Key;
use dunlin_model::filter::{Patch, PatchFormat};
use dunlin_service::auth::Caller;
use dunlin_service::kv::{
    Counters, GetRequest, Operation, OperationReply, PreparedPut, ReadResponse, Reply, ServiceError, Transactions, Ttl,
    WriteRequest, WriteResponse, check_idempotent, stored_header,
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
        Method::PUT | Method::PATCH | Method::DELETE if head.headers.has(IDEMPOTENCY_KEY) => {
            Box::pin(write_once(state, caller, head, key, body)).await
        }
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

/// Handles a PUT, PATCH or DELETE that has an `Idempotency-Key`.
async fn write_once(
    state: &HttpState,
    caller: &Caller,
    head: &Parts,
    key: Key,
    body: &mut Incoming,
) -> Result<Response, Problem> {
    let endpoint = key_endpoint(head).unwrap_or(PUT);
    let KeyQuery { options, ttl, resets_counter, .. } = KeyQuery::parse(&endpoint, head.uri.query())?;
    // A caller without access must not use the body budget.
    caller.authorize_key(Role::Write, &key)?;
    check_idempotent(state.service.core().consistency(), [&key])?;
    if headers::in_transaction(options, &head.headers)?.transaction.is_some() {
        return Err(Problem::not_idempotent(idempotency::IN_TRANSACTION));
    }
    if resets_counter {
        return Err(ServiceError::InvalidReset("applies only to counters").into());
    }
    let request = WriteRequest { key, options, preconditions: headers::preconditions(&head.headers)? };
    let inline_bytes = state.limits.max_inline_value_bytes();
    let allows_chunks = head.method == Method::PUT && state.limits.max_value_bytes > inline_bytes;
    let received = if head.method == Method::DELETE {
        state.expect_no_body(&head.headers, body).await?;
        None
    } else {
        match state.read_body(&head.headers, body, inline_bytes).await {
            Err(problem) if problem.code == Code::ValueTooLarge && allows_chunks => {
                return Err(Problem::not_idempotent(
                    "send a value above 1 MiB to /uploads, which writes it at most once",
                ));
            }
            received => Some(received?),
        }
    };
    let value = received.as_ref().map(|received| received.value.clone()).unwrap_or_default();
    let idempotency_key = idempotency::required_key_of(state, caller, head, &value)?;
    let operation = match head.method {
        Method::PUT => Operation::Put(request, headers::attributes(&head.headers, ttl)?, value),
        Method::PATCH => {
            Operation::Patch(request, Patch::new(patch_format(head)?, value)?, headers::ttl(&head.headers, ttl)?)
        }
        _ => Operation::Delete(request),
    };
    match Transactions::new(&state.service, caller, &options).execute_one(idempotency_key, operation).await? {
        OperationReply::Write(reply) => Ok(write_response(reply, state)),
        OperationReply::Read(reply) => Ok(patch_response(reply, state)),
        OperationReply::Increment(_) => Err(ServiceError::UnexpectedOutcome { in_doubt: true }.into()),
    }
}

/// Read a key
///
/// If the key has several concurrent values (siblings) that all come from plain writes, the newest is returned by
/// default. Other siblings are a 409 that lists them. To get a 200 instead, use `resolve=newest` or one of the other
/// content types.
#[utoipa::path(get, path = "/kv/{key}", impl_for = GetValue, responses(
    (status = 200, description = "The value with its stored content type, or all values in the format that `Accept` names",
        content(("*/*"), (Siblings = "application/vnd.dunlin.siblings+json"), ("multipart/mixed"))),
    (status = 206, description = "The bytes of the value that `Range` names", content(("*/*"))),
    (status = 304, description = "`If-None-Match` matches the current ETag, also after `wait`, or the value is older than `If-Modified-Since`"),
))]
async fn get_value(state: &HttpState, caller: &Caller, head: &Parts, key: Key) -> Result<Response, Problem> {
    let KeyQuery { options, selection, wait, .. } = KeyQuery::parse(&GET, head.uri.query())?;
    let preconditions = headers::preconditions(&head.headers)?;
    let options = headers::in_transaction(options, &head.headers)?;
    let mut request = GetRequest { key, options, preconditions, selection };
    let accept = Accept::parse(&head.headers);
    let suffix = TagSuffix::of(accept.format(), &state.service);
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
            if let Some(date) = headers::if_modified_since(&head.headers) {
                read.apply_modified_since(date);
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
    let preconditions = headers::preconditions(&head.headers)?;
    let options = headers::in_transaction(options, &head.headers)?;
    let request = WriteRequest { key, options, preconditions };
    if resets_counter {
        let attributes = headers::attributes(&head.headers, ttl)?;
        let received = state.read_body(&head.headers, body, MAX_RESET_BYTES).await?;
        // Boxed so that it does not enlarge the future of other writes.
        let reply = Box::pin(Counters::new(&state.service, caller).reset(request, attributes, &received.value)).await?;
        return Ok(write_response(reply, state));
    }
    let put = state.service.prepare_put(caller, request)?;
    Ok(write_response(store_body(state, head, put, ttl, body).await?, state))
}

async fn store_body(
    state: &HttpState,
    head: &Parts,
    put: PreparedPut<'_>,
    ttl: Option<Ttl>,
    body: &mut Incoming,
) -> Result<Reply<WriteResponse>, Problem> {
    let attributes = headers::attributes(&head.headers, ttl)?;
    let inline_bytes = state.limits.max_inline_value_bytes();
    if body.size_hint().exact().is_none_or(|bytes| bytes > inline_bytes as u64) && !put.is_in_transaction() {
        // Boxed so that it does not enlarge the future of other writes.
        return Box::pin(streaming::receive_value(state, &head.headers, body, put, attributes)).await;
    }
    // `received` holds its share of the body budget until the write completes.
    let mut received = state.read_body(&head.headers, body, inline_bytes).await?;
    Ok(put.execute(attributes, std::mem::take(&mut received.value)).await)
}

/// Change a part of a JSON value
///
/// Applies a JSON Merge Patch (RFC 7396) or a JSON Patch (RFC 6902) to a value of up to 1 MiB. The value keeps its content
/// type and metadata, and its expiry unless `ttl` is given. Repeating the request after a 504 can apply the patch twice,
/// unless it has an `Idempotency-Key`.
#[utoipa::path(
    patch, path = "/kv/{key}", impl_for = PatchValue,
    request_body(content(
        (Value = "application/merge-patch+json", example = json!({"language": "en"})),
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
    // A caller without access must not use the body budget.
    caller.authorize_key(Role::Write, &key)?;
    let format = patch_format(head)?;
    let ttl = headers::ttl(&head.headers, ttl)?;
    let preconditions = headers::preconditions(&head.headers)?;
    let options = headers::in_transaction(options, &head.headers)?;
    let received = state.read_body(&head.headers, body, state.limits.max_inline_value_bytes()).await?;
    let patch = Patch::new(format, received.value.clone())?;
    let reply = state.service.patch(caller, WriteRequest { key, options, preconditions }, patch, ttl).await?;
    Ok(patch_response(reply, state))
}

fn patch_format(head: &Parts) -> Result<PatchFormat, Problem> {
    let content_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    headers::patch_format(content_type.unwrap_or_default())
}

fn patch_response(mut reply: Reply<ReadResponse<'_>>, state: &HttpState) -> Response {
    let consistency = reply.consistency;
    let explanation = reply.explanation.take();
    let mut response = read::render_reply(reply, &state.service).into_response();
    response::set_untrusted(&mut response);
    set_consistency(&mut response, consistency);
    explain::set(&mut response, explanation, &state.service);
    response
}

/// Delete a key
#[utoipa::path(delete, path = "/kv/{key}", impl_for = DeleteValue, responses(
    (status = 204, description = "The key was deleted, or it had no value"),
))]
async fn delete_value(state: &HttpState, caller: &Caller, head: &Parts, key: Key) -> Result<Response, Problem> {
    let options = headers::in_transaction(KeyQuery::parse(&DELETE, head.uri.query())?.options, &head.headers)?;
    let preconditions = headers::preconditions(&head.headers)?;
    Ok(write_response(state.service.delete(caller, WriteRequest { key, options, preconditions }).await, state))
}

/// Write a value under a generated key
///
/// With `prefix`, the key is the prefix and a UUIDv7, so the keys of one prefix sort by time. Without it, the key is 22
/// random characters. Every request generates another key, so repeating one after a 504 can store the value twice.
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
    let key = path::parse_key(&name)?;
    let preconditions = headers::preconditions(&head.headers)?;
    let options = headers::in_transaction(options, &head.headers)?;
    let put = state.service.prepare_post(&caller, WriteRequest { key, options, preconditions })?;
    let mut body = body.lock().await;
    let reply = store_body(&state, &head, put, ttl, &mut body).await?;
    let mut response = with_generated_key(KeyResponse::of_write(reply.result, reply.condition), &name);
    set_consistency(&mut response, reply.consistency);
    explain::set(&mut response, reply.explanation, &state.service);
    Ok(response)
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

pub(crate) fn write_response(reply: Reply<WriteResponse>, state: &HttpState) -> Response {
    let written = KeyResponse::of_write(reply.result, reply.condition);
    let mut response = written.encode_with(state.templates()).unwrap_or_else(|| written.into_response());
    set_consistency(&mut response, reply.consistency);
    explain::set(&mut response, reply.explanation, &state.service);
    response
}

fn set_consistency(response: &mut Response, consistency: Consistency) {
    if consistency == Consistency::Strong {
        response::set(response, CONSISTENCY, const { HeaderValue::from_static("strong") });
    }
}
