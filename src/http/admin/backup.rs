//! `/admin/credentials`, `/admin/backups`, `/admin/restores` and `/admin/restore`: the parts of a cluster backup that the other endpoints do not cover.

use super::access::{changed, name, parse_json, policy_admin};
use crate::audit::{with_change, without_audit};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use dunlin_api::{BackupKind, BackupRequest, Code, RestoreMarker, RestoreStatus};
use dunlin_model::policy::MAX_DOCUMENT_BYTES;
use dunlin_service::auth::StoredCredentials;
use hyper::header::{CACHE_CONTROL, ETAG};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

/// Large enough for a full policy document.
const MAX_CREDENTIALS_BYTES: usize = MAX_DOCUMENT_BYTES;

const MAX_REQUEST_BYTES: usize = 4 << 10;

/// Export all users and tokens
///
/// The response contains the hashes of passwords and token secrets. The request is recorded in the audit log.
/// A HEAD request is not, and its `ETag` shows whether they have changed.
#[utoipa::path(get, path = "/admin/credentials", tag = "access", responses(
    (status = 200, description = "All users and tokens in their stored form", body = StoredCredentials),
))]
pub(super) async fn export_credentials(request: ApiRequest) -> Response {
    let service = &request.state.service;
    let credentials = StoredCredentials::of(&service.authenticator().rules());
    let mut response = response::json(StatusCode::OK, &credentials);
    response::set(&mut response, CACHE_CONTROL, "no-store");
    if request.head.method == Method::HEAD {
        let hash = blake3::hash(json!(credentials).to_string().as_bytes());
        response::set(&mut response, ETAG, format!("\"{hash}\""));
        return response;
    }
    with_change(response, json!({"exported": "credentials"}))
}

/// Import users and tokens
///
/// Adds or replaces the given users and tokens in one atomic change, and keeps all others. Expired tokens are left
/// out, and so are the users and tokens that this cluster has removed.
#[utoipa::path(
    post, path = "/admin/credentials", tag = "access",
    request_body(content = StoredCredentials, example = json!({"users": {}, "tokens": {}})),
    responses((status = 204, description = "The change is durable, and no node serves an access that it has ended")),
)]
pub(super) async fn import_credentials(request: ApiRequest) -> Result<Response, Problem> {
    let admin = policy_admin(&request)?;
    let body = request.read_trusted_body(MAX_CREDENTIALS_BYTES).await?;
    let credentials: StoredCredentials = parse_json(&body.value)?;
    let change = describe(&credentials);
    changed(admin.import_credentials(credentials, request.caller.credential()).await, change)
}

/// Record a completed backup
///
/// The status and the metrics report the time of the last backup of each kind and prefix.
#[utoipa::path(
    post, path = "/admin/backups", tag = "access",
    request_body(content = BackupRequest, example = json!({"kind": "file", "prefix": ""})),
    responses((status = 204, description = "The record is durable on this node, and spreads to the others")),
)]
pub(super) async fn record_backup(request: ApiRequest) -> Result<Response, Problem> {
    let admin = &request.state.admin()?.access;
    let body = request.read_body(MAX_REQUEST_BYTES).await?;
    let backup: BackupRequest = parse_json(&body.value)?;
    admin.record_backup(&backup, request.state.service.now()).await?;
    let response = response::empty(StatusCode::NO_CONTENT);
    Ok(match backup.kind {
        BackupKind::File => with_change(response, json!({"backup": backup})),
        BackupKind::RestorePoint => without_audit(response),
    })
}

/// Remove the record of a backup
///
/// Ends the alert for backups that were stopped on purpose. The backups themselves are not changed.
#[utoipa::path(
    post, path = "/admin/backups/forget", tag = "access",
    request_body(content = BackupRequest, example = json!({"kind": "restore_point", "prefix": ""})),
    responses((status = 204, description = "The record is removed, or did not exist")),
)]
pub(super) async fn forget_backup(request: ApiRequest) -> Result<Response, Problem> {
    let admin = &request.state.admin()?.access;
    let body = request.read_body(MAX_REQUEST_BYTES).await?;
    let backup: BackupRequest = parse_json(&body.value)?;
    admin.forget_backup(&backup).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), json!({"backup": backup})))
}

/// Record a restore
///
/// Until the restore is ended, only the admin token `dunlin_restore-<restore>_<secret>` can use the keys with its prefix,
/// and quotas do not apply to it. Other clients get 503, and a restore of overlapping keys gets 412.
/// The response waits for the writes that are in progress, and is 503 if they take more than 15 seconds.
#[utoipa::path(
    put, path = "/admin/restores/{restore}", tag = "access",
    params(("restore" = String, Path, description = "The id of the restore", example = "9d2e5b7c01a4f368")),
    request_body(content = RestoreMarker, example = json!({"prefix": "a/", "forced": false, "token_hash": "0".repeat(64)})),
    responses((status = 204, description = "The change is durable, and no node serves an access that it has ended")),
)]
pub(super) async fn set_restore(request: ApiRequest) -> Result<Response, Problem> {
    let admin = policy_admin(&request)?;
    let id = name(&request)?;
    let body = request.read_body(MAX_REQUEST_BYTES).await?;
    let marker: RestoreMarker = parse_json(&body.value)?;
    let invalid = |detail: &'static str| Problem::new(Code::ParameterInvalid, detail);
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(invalid("the id of a restore must consist of ASCII letters, digits and hyphens"));
    }
    if blake3::Hash::from_hex(&marker.token_hash).is_err() {
        return Err(invalid("token_hash must be 64 hexadecimal digits"));
    }
    admin.set_restore(&id, marker, request.caller.credential(), &request.state.admin()?.reports).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), json!({"restore": id})))
}

/// End a restore
///
/// Completes or abandons the restore, and revokes its token. Everything that it has written is kept.
#[utoipa::path(
    delete, path = "/admin/restores/{restore}", tag = "access",
    params(("restore" = String, Path, description = "The id of the restore", example = "9d2e5b7c01a4f368")),
    responses((status = 204, description = "The restore has ended")),
)]
pub(super) async fn remove_restore(request: ApiRequest) -> Result<Response, Problem> {
    let admin = policy_admin(&request)?;
    let id = name(&request)?;
    admin.remove_restore(&id).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), json!({"restore": id, "ended": true})))
}

/// List the unfinished restores
#[utoipa::path(get, path = "/admin/restore", tag = "access", responses(
    (status = 200, description = "The restores that have started but not completed", body = RestoreStatus),
))]
pub(super) async fn get_restore(request: ApiRequest) -> Response {
    let restores = request.state.service.authenticator().rules().restores.list();
    response::json(StatusCode::OK, &RestoreStatus { restores })
}

/// Describes restored credentials for the audit log.
fn describe(credentials: &StoredCredentials) -> Value {
    let users: Vec<_> = credentials.users.keys().collect();
    let tokens: Vec<_> = credentials.tokens.keys().collect();
    json!({"restored": {"users": users, "tokens": tokens}})
}
