//! `/admin/credentials` and `/admin/restore`: the parts of a cluster backup that the other endpoints do not cover.

use super::access::{credential_admin, parse_json};
use dunlin_api::{RestoreRequest, RestoreStatus};
use dunlin_http::audit::with_change;
use dunlin_http::protocol::problem::Problem;
use dunlin_http::protocol::response::{self, Response};
use dunlin_http::routing::ApiRequest;
use dunlin_model::policy::MAX_DOCUMENT_BYTES;
use dunlin_runtime::auth::StoredCredentials;
use hyper::StatusCode;
use hyper::header::CACHE_CONTROL;
use serde_json::json;

/// Large enough for a full policy document.
const MAX_CREDENTIALS_BYTES: usize = MAX_DOCUMENT_BYTES;

const MAX_RESTORE_REQUEST_BYTES: usize = 1 << 10;

/// Export all users and tokens
///
/// The response contains the hashes of passwords and token secrets. The request is recorded in the audit log.
#[utoipa::path(get, path = "/admin/credentials", tag = "access", responses(
    (status = 200, description = "All users and tokens in their stored form", body = StoredCredentials),
))]
pub(super) async fn export_credentials(request: ApiRequest) -> Response {
    let credentials = StoredCredentials::of(&request.state.service.authenticator().rules());
    let mut response = response::json(StatusCode::OK, &credentials);
    response::set(&mut response, CACHE_CONTROL, "no-store");
    with_change(response, json!({"exported": "credentials"}))
}

/// Get the restore in progress
#[utoipa::path(get, path = "/admin/restore", tag = "access", responses(
    (status = 200, description = "The backup whose restore has started but not completed", body = RestoreStatus),
))]
pub(super) async fn get_restore(request: ApiRequest) -> Response {
    let backup = request.state.service.authenticator().rules().restoring.clone();
    response::json(StatusCode::OK, &RestoreStatus { backup })
}

/// Start a restore
///
/// Only records the id of the backup, so that `dunlin restore` can recognize an interrupted restore.
#[utoipa::path(
    put, path = "/admin/restore", tag = "access",
    request_body(content = RestoreRequest, example = json!({"backup": "4f1c9a7be2d05836"})),
    responses((status = 204, description = "The id is durable on this node")),
)]
pub(super) async fn start_restore(request: ApiRequest) -> Result<Response, Problem> {
    let admin = credential_admin(&request)?;
    let body = request.read_body(MAX_RESTORE_REQUEST_BYTES).await?;
    let RestoreRequest { backup } = parse_json(&body.value)?;
    let change = json!({"restore": backup});
    admin.start_restore(backup).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), change))
}

/// Complete a restore
///
/// Adds or replaces the given users and tokens in one atomic change, and keeps all others. Tokens that have expired,
/// or that this cluster has revoked, are left out.
#[utoipa::path(
    post, path = "/admin/restore/complete", tag = "access",
    request_body(content = StoredCredentials, example = json!({"users": {}, "tokens": {}})),
    responses((status = 204, description = "The change is durable, and in force on all responsive nodes")),
)]
pub(super) async fn complete_restore(request: ApiRequest) -> Result<Response, Problem> {
    let admin = credential_admin(&request)?;
    let body = request.read_trusted_body(MAX_CREDENTIALS_BYTES).await?;
    let credentials: StoredCredentials = parse_json(&body.value)?;
    let users: Vec<_> = credentials.users.keys().collect();
    let tokens: Vec<_> = credentials.tokens.keys().collect();
    let change = json!({"restored": {"users": users, "tokens": tokens}});
    admin.complete_restore(credentials).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), change))
}
