//! The handlers of `/uploads`. Each requires write access to the key of the upload.

use crate::kv::{self, COMPLETE_UPLOAD, KeyQuery, UPLOADS};
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use crate::streaming;
use dunlin_api::{Code, PartInfo, UploadBegun, UploadInfo, UploadRequest, text_or_base64};
use dunlin_core::large::{Upload, UploadError};
use dunlin_model::base::limits::MAX_UPLOAD_PARTS;
use dunlin_model::causal::UploadId;
use dunlin_service::client::LocalClient;
use dunlin_service::kv::{PreparedPut, StoredHeaders, WriteRequest};
use hyper::StatusCode;
use hyper::header::LOCATION;
use serde_json::json;

/// Large enough for a key and metadata of the maximum length with JSON escapes.
const MAX_BODY_BYTES: usize = 64 << 10;

/// Begin an upload
///
/// `ttl` applies to the value, and runs from the completion. The upload expires after 24 hours without new data.
#[utoipa::path(
    post, path = "/uploads", tag = "uploads",
    request_body(content = UploadRequest, example = json!({"key": "greeting", "content_type": "text/plain"})),
    responses((status = 201, description = "The upload is open", body = UploadBegun)),
)]
pub(super) async fn begin_upload(request: ApiRequest) -> Result<Response, Problem> {
    let body = request.read_body(MAX_BODY_BYTES).await?;
    let UploadRequest { key, key_b64, content_type, ttl, metadata, headers } =
        serde_json::from_slice(&body.value).map_err(|error| malformed(&error.to_string()))?;
    let key = kv::decode("key", key, key_b64).map_err(|reason| malformed(&format!("the body {reason}")))?;
    let ttl = ttl.map(kv::parse_ttl).transpose()?;
    let attributes = kv::validate_attributes(&request.head.headers, content_type.as_deref(), metadata, ttl)?
        .map_err(|error| kv::invalid_attribute(error, "content_type", "metadata"))?
        .with_headers(StoredHeaders::new(headers)?);
    let state = &request.state;
    let key = path::parse_key(key)?;
    let id = state.large.begin(&state.service, &request.caller, key, attributes, timeout_ms(&request)?).await?;
    let mut response = response::json(StatusCode::CREATED, &UploadBegun { id: id.to_string() });
    response::set(&mut response, LOCATION, format!("/uploads/{id}"));
    Ok(response)
}

/// Store a part
///
/// Parts may have any size, and may be sent in any order, in parallel and to any node. Sending a number again replaces
/// that part.
#[utoipa::path(
    put, path = "/uploads/{id}/{number}", tag = "uploads",
    params(
        ("id" = String, Path, description = "The id of the upload"),
        ("number" = u16, Path, description = "The position of the part", minimum = 1, maximum = 10000),
    ),
    request_body(content = Value, content_type = "*/*", example = "hello"),
    responses((status = 204, description = "The part is stored")),
)]
pub(super) async fn put_part(request: ApiRequest) -> Result<Response, Problem> {
    let number = request.raw_path_parameter().split('/').nth(1).and_then(kv::digits);
    let number = number.and_then(|number| u16::try_from(number).ok()).filter(|n| (1..=MAX_UPLOAD_PARTS).contains(n));
    let number = number.ok_or_else(|| {
        Problem::invalid_parameter("number", "is not a part number", &[&format!("1..{MAX_UPLOAD_PARTS}")])
    })?;
    let state = &request.state;
    let upload = open(&request).await?;
    let writer = state.large.part_writer(&request.caller, &upload);
    let mut body = request.body.lock().await;
    let part = streaming::receive_part(state, &request.head.headers, &mut body, &upload.settings().key, writer).await?;
    upload.add_part(number, part).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// List the parts of an upload
///
/// To resume an upload, send the parts that are missing.
#[utoipa::path(
    get, path = "/uploads/{id}", tag = "uploads",
    params(("id" = String, Path, description = "The id of the upload")),
    responses((status = 200, description = "The key and the stored parts", body = UploadInfo)),
)]
pub(super) async fn get_upload(request: ApiRequest) -> Result<Response, Problem> {
    let upload = open(&request).await?;
    let parts = upload.parts().await?.into_iter().map(|(number, part)| PartInfo { number, size: part.size }).collect();
    let (key, key_b64) = text_or_base64(upload.settings().key.as_bytes());
    Ok(response::json(StatusCode::OK, &UploadInfo { key, key_b64, parts }))
}

/// Complete an upload
///
/// Joins the parts by number and writes the value as a PUT does. If nothing was written, the upload stays open. Otherwise
/// a repeated request returns the first outcome or 504, and never writes again.
#[utoipa::path(
    post, path = "/uploads/{id}/complete", tag = "uploads",
    params(("id" = String, Path, description = "The id of the upload")),
    responses(
        (status = 201, description = "The value was stored, and the key had no value before"),
        (status = 204, description = "The value was stored, and the key had a value before"),
    ),
)]
pub(super) async fn complete_upload(request: ApiRequest) -> Result<Response, Problem> {
    let KeyQuery { options, ttl, .. } = KeyQuery::parse(&COMPLETE_UPLOAD, request.head.uri.query())?;
    let state = &request.state;
    let preconditions = kv::preconditions(&request.head.headers)?;
    let prepare =
        |key| PreparedPut::new(&state.service, &request.caller, WriteRequest::new(key, options, preconditions));
    Ok(kv::write_response(state.large.complete(id(&request)?, ttl, prepare).await?, state))
}

/// Abort an upload
#[utoipa::path(
    delete, path = "/uploads/{id}", tag = "uploads",
    params(("id" = String, Path, description = "The id of the upload")),
    responses((status = 204, description = "The upload has ended, and its parts will be deleted")),
)]
pub(super) async fn abort_upload(request: ApiRequest) -> Result<Response, Problem> {
    request.state.large.abort(&open(&request).await?).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

async fn open(request: &ApiRequest) -> Result<Upload<LocalClient>, Problem> {
    let timeout_ms = timeout_ms(request)?;
    Ok(request.state.large.open(&request.caller, id(request)?, timeout_ms).await?)
}

fn timeout_ms(request: &ApiRequest) -> Result<Option<u64>, Problem> {
    Ok(KeyQuery::parse(&UPLOADS, request.head.uri.query())?.options.timeout_ms)
}

fn id(request: &ApiRequest) -> Result<UploadId, UploadError> {
    request.raw_path_parameter().split('/').next().and_then(UploadId::parse).ok_or(UploadError::NotFound)
}

fn malformed(reason: &str) -> Problem {
    Problem::new(Code::RequestMalformed, format!("invalid upload: {reason}"))
        .allowed(json!({"key": "or key_b64", "...": "content_type, ttl, metadata, headers"}))
}
