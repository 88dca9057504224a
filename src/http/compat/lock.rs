//! `/compat/lock`: a lock that is a strong key, whose value describes the holder.
//!
//! The statuses and bodies are those of the `http` backend of OpenTofu and Terraform:
//! <https://opentofu.org/docs/language/settings/backends/http/>.

use super::handlers::LOCK;
use super::input::Input;
use super::output::{json_response, key_body, respond};
use crate::protocol::problem::Problem;
use crate::protocol::response::Response;
use crate::routing::ApiRequest;
use dunlin_api::{Code, CompatResponse, Consistency, LOCK_TYPE};
use dunlin_model::base::Key;
use dunlin_model::causal::Content;
use dunlin_service::kv::{
    GetRequest, Operation, Preconditions, Purpose, RequestOptions, ServiceError, ValueAttributes, Write, WriteRequest,
};
use hyper::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;

/// Maximum size of the description of a holder in bytes.
const MAX_HOLDER_BYTES: usize = 16 << 10;

/// Maximum number of attempts of one request. Another is needed if the key changes between the read and the write.
const MAX_ATTEMPTS: usize = 4;

/// The holder of a lock. Further fields are stored and returned with it.
#[derive(Deserialize, ToSchema)]
struct LockHolder {
    /// A unique text that the holder chooses.
    #[serde(rename = "ID")]
    id: String,
}

#[derive(Clone, Copy)]
enum Action {
    Acquire,
    Release,
}

/// Acquire a lock
///
/// The key must be strong. The holder can safely repeat the request.
#[utoipa::path(
    put, path = "/compat/lock", tag = "compat",
    request_body(content = LockHolder, example = json!({"ID": "4f1c"})),
    responses(
        (status = 200, description = "The lock is held with this ID", body = CompatResponse),
        (status = 409, description = "The lock has another holder", body = LockHolder),
    ),
)]
pub(super) async fn compat_lock(request: ApiRequest) -> Result<Response, Problem> {
    change(&request, Action::Acquire).await
}

/// Release a lock
#[utoipa::path(
    delete, path = "/compat/lock", tag = "compat",
    request_body(content = LockHolder, example = json!({"ID": "4f1c"})),
    responses(
        (status = 200, description = "The lock is free", body = CompatResponse),
        (status = 409, description = "The lock has another holder", body = LockHolder),
    ),
)]
pub(super) async fn compat_unlock(request: ApiRequest) -> Result<Response, Problem> {
    change(&request, Action::Release).await
}

async fn change(request: &ApiRequest, action: Action) -> Result<Response, Problem> {
    let service = &request.state.service;
    let caller = &request.caller;
    let options = RequestOptions { purpose: Purpose::Lock, ..RequestOptions::default() };
    let key = strong_key(request)?;
    let body = request.read_body(MAX_HOLDER_BYTES).await?;
    let LockHolder { id } = serde_json::from_slice(&body.value)
        .map_err(|error| Problem::new(Code::RequestMalformed, format!("invalid request body: {error}")))?;
    for _ in 0..MAX_ATTEMPTS {
        let read = service.get(caller, GetRequest::new(key.clone(), options)).await.result?;
        let holder = read.selected().first().map(|holder| &holder.content);
        if let Some(holder) = holder
            && stored_id(holder)? != id
        {
            let mut response = json_response(holder.value.clone());
            *response.status_mut() = StatusCode::CONFLICT;
            return Ok(response);
        }
        // The context of a strong key is a condition.
        let preconditions = Preconditions { context: Some(read.context(read.selected())), ..Preconditions::default() };
        let write = match action {
            Action::Acquire => Write::Put(ValueAttributes::of_lock(), body.value.clone()),
            Action::Release => Write::Delete,
        };
        let write = Operation::Write(WriteRequest::new(key.clone(), options, preconditions), write);
        match service.execute_one(caller, write, None).await.result {
            Ok(_) => return Ok(respond(&key_body(&key))),
            Err(ServiceError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Problem::transient(Code::Overloaded, "other clients keep changing the lock"))
}

fn strong_key(request: &ApiRequest) -> Result<Key, Problem> {
    let key = Input::from_query(request, &LOCK)?.key()?;
    request.caller.authorize_key(LOCK.role, &key)?;
    if request.state.service.core().consistency().of(key.as_bytes()) != Consistency::Strong {
        return Err(Problem::new(Code::NotStrong, "a lock needs a key in a strong namespace"));
    }
    Ok(key)
}

fn stored_id(content: &Content) -> Result<String, Problem> {
    let invalid = || Problem::invalid_parameter("key", "has a value that is not a lock", &["an unused key"]);
    let holder = serde_json::from_slice(&content.value).ok().filter(|_| content.content_type == LOCK_TYPE);
    holder.map(|LockHolder { id }| id).ok_or_else(invalid)
}
