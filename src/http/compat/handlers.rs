//! The compatibility routes and their handlers.

use super::input::{CompatRequest, Input};
use super::lock;
use super::output::{Shape, all_pairs, key_body, large_value, respond, value_body};
use crate::kv::QUORUM_ERRORS;
use crate::protocol::endpoint::{Endpoint, Example, Kind, Location, Parameter, Scope, per_key};
use crate::protocol::problem::Problem;
use crate::protocol::response::Response;
use crate::routing::{ApiRequest, BODY_ERRORS, KEY_ERRORS, Route};
use dunlin_api::{Code, CompatMember, CompatResponse, Role};
use dunlin_model::base::Key;
use dunlin_service::kv::{
    EntityTags, GetRequest, ListDetail, ListRequest, Operation, Preconditions, PreparedPut, RequestOptions, Selection,
    ServiceError, ValueAttributes, Write, WriteRequest,
};
use dunlin_service::large::CHUNK_BYTES;
use std::collections::BTreeMap;
use utoipa_axum::routes;

const KEY: Parameter = Parameter {
    name: "key",
    location: Location::RequiredQuery,
    kind: Kind::Key,
    example: Example::Value("color"),
    description: "The key, encoded as in an HTML form",
};
const VALUE: Parameter = Parameter {
    name: "value",
    kind: Kind::Text,
    example: Example::Value("green"),
    description: "The value, encoded as in an HTML form",
    ..KEY
};

const SET: Endpoint = per_key("compat_put", Role::Write, &[KEY, VALUE]);
const GET: Endpoint = per_key("compat_get", Role::Read, &[KEY]);
const DELETE: Endpoint = per_key("compat_delete", Role::Write, &[KEY]);
pub(super) const LOCK: Endpoint =
    Endpoint { parameters: &[Parameter { example: Example::Value("strong/lock"), ..KEY }], ..SET };
const GET_PAIRS: Endpoint = Endpoint { parameters: &[Parameter { location: Location::Query, ..KEY }], ..GET };

pub(crate) fn routes() -> Vec<Route> {
    let common = [KEY_ERRORS, QUORUM_ERRORS].concat();
    let read = &[Code::NotFound, Code::ValueIncomplete, Code::KeyIsLock];
    let write = &[
        Code::PreconditionRequired,
        Code::DiskFull,
        Code::QuotaExceeded,
        Code::Locked,
        Code::Siblings,
        Code::WrongType,
        Code::KeyIsLock,
        Code::ValueTooLarge,
    ];
    let locking = &[Code::NotStrong, Code::DiskFull, Code::QuotaExceeded, Code::Locked];
    let with_body = |endpoint: Endpoint| Endpoint { parameters: &[], ..endpoint };
    let with_user = |endpoint: Endpoint| Endpoint { scope: Scope::CredentialsInBody, ..with_body(endpoint) };
    let routes = [
        Route::new(SET, routes!(compat_set)).errors(&[write]),
        Route::new(SET, routes!(compat_update)).errors(&[read, write]),
        Route::new(GET, routes!(compat_get)).errors(&[read]),
        Route::new(DELETE, routes!(compat_delete)).errors(&[write]),
        Route::new(GET_PAIRS, routes!(compat_get_pairs)).errors(&[read]),
        Route::new(with_body(SET), routes!(compat_put_pair)).errors(&[BODY_ERRORS, write]),
        Route::new(with_body(DELETE), routes!(compat_delete_pair)).errors(&[BODY_ERRORS, write]),
        Route::new(with_user(SET), routes!(compat_add_value)).errors(&[BODY_ERRORS, write, &[Code::NotFound]]),
        Route::new(with_user(GET), routes!(compat_get_value)).errors(&[BODY_ERRORS, read]),
        Route::new(with_user(DELETE), routes!(compat_clear_key)).errors(&[BODY_ERRORS, write]),
        Route::new(LOCK, routes!(lock::compat_lock)).errors(&[BODY_ERRORS, locking]),
        Route::new(Endpoint { operation: DELETE.operation, ..LOCK }, routes!(lock::compat_unlock))
            .errors(&[BODY_ERRORS, locking]),
    ];
    routes.map(|route| route.errors(&[&common])).into()
}

/// Write a key
#[utoipa::path(put, path = "/compat/set", tag = "compat", responses(
    (status = 200, description = "The value was stored", body = CompatResponse),
))]
async fn compat_set(request: ApiRequest) -> Result<Response, Problem> {
    put(&request, &Input::from_query(&request, &SET)?, None).await
}

/// Replace the value of an existing key
#[utoipa::path(post, path = "/compat/update", tag = "compat", responses(
    (status = 200, description = "The value was stored", body = CompatResponse),
))]
async fn compat_update(request: ApiRequest) -> Result<Response, Problem> {
    put(&request, &Input::from_query(&request, &SET)?, Some(EntityTags::Any)).await
}

/// Read the newest value of a key
#[utoipa::path(get, path = "/compat/get", tag = "compat", responses(
    (status = 200, description = "The key and its value", body = CompatResponse),
))]
async fn compat_get(request: ApiRequest) -> Result<Response, Problem> {
    get(&request, &Input::from_query(&request, &GET)?, Shape::String).await
}

/// Delete a key
#[utoipa::path(delete, path = "/compat/delete", tag = "compat", responses(
    (status = 200, description = "The key was deleted, or it had no value", body = CompatResponse),
))]
async fn compat_delete(request: ApiRequest) -> Result<Response, Problem> {
    delete(&request, &Input::from_query(&request, &DELETE)?).await
}

/// Read one key, or all keys
#[utoipa::path(get, path = "/compat/kv", tag = "compat", responses(
    (status = 200, description = "`key` and `value`. Without the `key` parameter, one member per key.",
        body = BTreeMap<String, CompatMember>),
))]
async fn compat_get_pairs(request: ApiRequest) -> Result<Response, Problem> {
    let input = Input::from_query(&request, &GET_PAIRS)?;
    if input.has_key() {
        return get(&request, &input, Shape::String).await;
    }
    let all = ListRequest { detail: ListDetail::Values, ..ListRequest::default() };
    all_pairs(request.state.service.list(&input.caller, &all)?).await
}

/// Write a key that the body names
#[utoipa::path(
    put, path = "/compat/kv", tag = "compat",
    request_body(content = CompatRequest, example = json!({"key": "color", "value": "green"})),
    responses((status = 200, description = "The value was stored", body = CompatResponse)),
)]
async fn compat_put_pair(request: ApiRequest) -> Result<Response, Problem> {
    put(&request, &Input::from_body(&request, Role::Write).await?, None).await
}

/// Delete a key that the body names
#[utoipa::path(
    delete, path = "/compat/kv", tag = "compat",
    request_body(content = CompatRequest, example = json!({"key": "color"})),
    responses((status = 200, description = "The key was deleted, or it had no value", body = CompatResponse)),
)]
async fn compat_delete_pair(request: ApiRequest) -> Result<Response, Problem> {
    delete(&request, &Input::from_body(&request, Role::Write).await?).await
}

/// Add a part to a value
///
/// Parts accumulate per user and key, and appear as one value when `finish_value` is true. Send them one at a time.
#[utoipa::path(
    post, path = "/compat/add_value", tag = "compat",
    request_body(content = CompatRequest, example = json!({"key": "poem", "value": "roses", "finish_value": true})),
    responses((status = 200, description = "The part or the value was stored", body = CompatResponse)),
)]
async fn compat_add_value(request: ApiRequest) -> Result<Response, Problem> {
    let input = Input::from_body(&request, Role::Write).await?;
    let state = &request.state;
    let key = input.key()?;
    let part = input.value()?;
    let put = PreparedPut::new(&state.service, &input.caller, write_request(&key, None))?;
    if input.is_last_part {
        state.large.finish_appended(put, &input.upload_name(), attributes(&part)?, part).await.result?;
    } else {
        state.large.append(&input.caller, &input.upload_name(), &key, part).await?;
    }
    Ok(respond(&key_body(&key)))
}

/// Read a value as an array of strings
#[utoipa::path(
    post, path = "/compat/get_value", tag = "compat",
    request_body(content = CompatRequest, example = json!({"key": "poem"})),
    responses((status = 200, description = "The concatenation of the strings is the value", body = CompatResponse)),
)]
async fn compat_get_value(request: ApiRequest) -> Result<Response, Problem> {
    get(&request, &Input::from_body(&request, Role::Read).await?, Shape::Array).await
}

/// Delete a key, and discard the user's unfinished value for it
#[utoipa::path(
    post, path = "/compat/clear_key", tag = "compat",
    request_body(content = CompatRequest, example = json!({"key": "draft"})),
    responses((status = 200, description = "The key was deleted, or it had no value", body = CompatResponse)),
)]
async fn compat_clear_key(request: ApiRequest) -> Result<Response, Problem> {
    let input = Input::from_body(&request, Role::Write).await?;
    request.state.large.discard_appended(&input.caller, &input.upload_name(), &input.key()?).await?;
    delete(&request, &input).await
}

async fn get(request: &ApiRequest, input: &Input, shape: Shape) -> Result<Response, Problem> {
    let key = input.key()?;
    let newest = GetRequest { selection: Selection::Newest, ..GetRequest::new(key, RequestOptions::default()) };
    let read = request.state.service.get(&input.caller, newest).await.result?;
    let content = &read.selected().first().ok_or_else(not_found)?.content;
    if content.is_chunked() {
        return large_value(&read.key, &request.state.large, content, shape).await;
    }
    Ok(respond(&value_body(&read.key, content, shape)))
}

async fn put(request: &ApiRequest, input: &Input, if_match: Option<EntityTags>) -> Result<Response, Problem> {
    let key = input.key()?;
    let value = input.value()?;
    let state = &request.state;
    let attributes = attributes(&value)?;
    let write = write_request(&key, if_match);
    let reply = if value.len() > CHUNK_BYTES {
        state.large.put(PreparedPut::new(&state.service, &input.caller, write)?, attributes, value).await
    } else {
        state.service.execute_one(&input.caller, Operation::Write(write, Write::Put(attributes, value)), None).await
    };
    match reply.result {
        Ok(_) => Ok(respond(&key_body(&key))),
        Err(ServiceError::PreconditionFailed { .. }) => Err(not_found()),
        Err(error) => Err(error.into()),
    }
}

async fn delete(request: &ApiRequest, input: &Input) -> Result<Response, Problem> {
    let key = input.key()?;
    let delete = Operation::Write(write_request(&key, None), Write::Delete);
    request.state.service.execute_one(&input.caller, delete, None).await.result?;
    Ok(respond(&key_body(&key)))
}

fn write_request(key: &Key, if_match: Option<EntityTags>) -> WriteRequest {
    let preconditions = Preconditions { if_match, ..Preconditions::default() };
    WriteRequest::new(key.clone(), RequestOptions::default(), preconditions)
}

pub(super) fn attributes(value: &[u8]) -> Result<ValueAttributes, Problem> {
    let content_type = std::str::from_utf8(value).is_ok().then_some("text/plain; charset=utf-8");
    let attributes = ValueAttributes::new(content_type, BTreeMap::new(), None);
    attributes.map_err(|error| Problem::new(Code::ParameterInvalid, format!("the content type {error}")))
}

fn not_found() -> Problem {
    Problem::new(Code::NotFound, "the key has no value")
}
