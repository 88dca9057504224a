//! `/admin/auth`, `/admin/users`, `/admin/tokens` and `/admin/certificates`.

use crate::audit::with_change;
use crate::protocol::endpoint::{Kind, Parameter, header};
use crate::protocol::path;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use axum::response::IntoResponse;
use dunlin_api::{
    Authentication, CertificateInfo, CertificateRequest, Certificates, Code, NewToken, Timestamp, TokenInfo,
    TokenRequest, Tokens, UserInfo, UserRequest, Users,
};
use dunlin_service::auth::{AnonymousAccess, Certificate};
use dunlin_service::policies::{AccessAdmin, AccessError};
use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, IF_NONE_MATCH};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Large enough for a user with the maximum number of grants.
const MAX_BODY_BYTES: usize = 64 << 10;

pub(super) const IF_ABSENT: Parameter =
    header("If-None-Match", Kind::OneOf(&["*"]), "*", "Fail with 412 if it exists already.");

/// Get whether authentication is on
#[utoipa::path(get, path = "/admin/auth", tag = "access", responses(
    (status = 200, description = "The setting of the cluster", body = Authentication),
))]
pub(super) async fn get_authentication(request: ApiRequest) -> Response {
    let enabled = request.state.service.authenticator().rules().requires_authentication;
    response::json(StatusCode::OK, &Authentication { enabled })
}

/// Turn authentication on or off
///
/// Users and tokens are kept while it is off. Creating or changing one turns it on again.
#[utoipa::path(
    put, path = "/admin/auth", tag = "access",
    request_body(content = Authentication, example = json!({"enabled": true})),
    responses((status = 204, description = "The change is durable, and no node serves an access that it has ended")),
)]
pub(super) async fn set_authentication(request: ApiRequest) -> Result<Response, Problem> {
    let Authentication { enabled } = parse_json(&request.read_body(MAX_BODY_BYTES).await?.value)?;
    let result = if enabled {
        policy_admin(&request)?.enable_authentication().await
    } else {
        check_can_disable(&request)?;
        granting_admin(&request).await?.disable_authentication().await
    };
    changed(result, json!({"authentication": enabled}))
}

/// Fails if clients would still need credentials.
fn check_can_disable(request: &ApiRequest) -> Result<(), Problem> {
    let service = &request.state.service;
    if service.authenticator().anonymous_access() == AnonymousAccess::Denied {
        let detail = "this node always requires credentials; for anonymous access, it must have no tls.http_client_ca, and \
                      either listen on a loopback address or have tls.allow_insecure_http = true";
        return Err(Problem::new(Code::PreconditionFailed, detail));
    }
    Ok(())
}

/// List users
#[utoipa::path(get, path = "/admin/users", tag = "access", responses(
    (status = 200, description = "All users, without their passwords", body = Users),
))]
pub(super) async fn list_users(request: ApiRequest) -> Response {
    let rules = request.state.service.authenticator().rules();
    let users = rules.users.iter().map(|(name, user)| UserInfo {
        name: name.clone(),
        grants: user.grants.clone(),
        has_password: user.password.is_some(),
    });
    response::json(StatusCode::OK, &Users { users: users.collect() })
}

/// Create or update a user
///
/// The first user or token must be an admin. The request turns authentication on.
#[utoipa::path(
    put, path = "/admin/users/{name}", tag = "access",
    params(("name" = String, Path, description = "User name", example = "alice")),
    request_body(content = UserRequest, example = json!({"password": "correct horse battery staple", "grants": [{"role": "admin"}]})),
    responses((status = 204, description = "The change is durable, and no node serves an access that it has ended")),
)]
pub(super) async fn set_user(request: ApiRequest) -> Result<Response, Problem> {
    let body = request.read_body(MAX_BODY_BYTES).await?;
    let name: String = name(&request)?;
    let user: UserRequest = parse_with_grants(&body.value)?;
    let change = json!({"user": name, "set": user.redacted()});
    let admin = granting_admin(&request).await?;
    let result = if only_creates(&request) {
        request.state.admin()?.claims.create_alone(&name, admin.create_user(&name, user)).await
    } else {
        admin.set_user(&name, user).await
    };
    changed(result, change)
}

/// Update a user
///
/// Like PUT, but never creates the user.
#[utoipa::path(
    patch, path = "/admin/users/{name}", tag = "access",
    params(("name" = String, Path, description = "User name", example = "alice")),
    request_body(content = UserRequest, example = json!({"password": "correct horse battery staple"})),
    responses((status = 204, description = "The change is durable, and no node serves an access that it has ended")),
)]
pub(super) async fn update_user(request: ApiRequest) -> Result<Response, Problem> {
    let user: UserRequest = parse_with_grants(&request.read_body(MAX_BODY_BYTES).await?.value)?;
    let name = name(&request)?;
    let change = json!({"user": name, "set": user.redacted()});
    changed(granting_admin(&request).await?.update_user(&name, user).await, change)
}

/// Remove a user
#[utoipa::path(
    delete, path = "/admin/users/{name}", tag = "access",
    params(("name" = String, Path, description = "User name", example = "alice")),
    responses((status = 204, description = "The user was removed")),
)]
pub(super) async fn remove_user(request: ApiRequest) -> Result<Response, Problem> {
    let admin = policy_admin(&request)?;
    let name = name(&request)?;
    changed(admin.remove_user(&name).await, json!({"user": name, "removed": true}))
}

/// List bearer tokens
#[utoipa::path(get, path = "/admin/tokens", tag = "access", responses(
    (status = 200, description = "All tokens, without their secrets", body = Tokens),
))]
pub(super) async fn list_tokens(request: ApiRequest) -> Response {
    let rules = request.state.service.authenticator().rules();
    let tokens = rules.tokens.iter().map(|(id, token)| TokenInfo {
        id: id.to_string(),
        grants: token.grants.clone(),
        note: token.note.clone(),
        created_at: Timestamp(token.created_at),
        created_by: token.created_by.clone(),
        expires_at: token.expires_at.map(Timestamp),
    });
    response::json(StatusCode::OK, &Tokens { tokens: tokens.collect() })
}

/// Create a bearer token
#[utoipa::path(
    post, path = "/admin/tokens", tag = "access",
    request_body(content = TokenRequest, example = json!({"grants": [{"role": "admin"}], "note": "deployment script"})),
    responses((status = 201, description = "The new token. Its secret cannot be retrieved again.", body = NewToken)),
)]
pub(super) async fn create_token(request: ApiRequest) -> Result<Response, Problem> {
    let body = request.read_body(MAX_BODY_BYTES).await?;
    let settings: TokenRequest = parse_with_grants(&body.value)?;
    let admin = granting_admin(&request).await?;
    let (token, error) = admin.create_token(settings.clone(), Some(request.caller.name().into())).await?;
    let mut response = match error {
        None => response::json(StatusCode::CREATED, &token),
        Some(error) => {
            let problem = Problem::from(AccessError::from(error));
            problem.with(|details| details.token = Some(token.token)).into_response()
        }
    };
    response::set(&mut response, CACHE_CONTROL, "no-store");
    Ok(with_change(response, json!({"token": token.id, "created": settings})))
}

/// Revoke a bearer token
#[utoipa::path(
    delete, path = "/admin/tokens/{id}", tag = "access",
    params(("id" = String, Path, description = "The id of the token, not its secret", example = "4f1c9a7be2d05836")),
    responses((status = 204, description = "The token was revoked")),
)]
pub(super) async fn revoke_token(request: ApiRequest) -> Result<Response, Problem> {
    let admin = policy_admin(&request)?;
    let id = name(&request)?;
    changed(admin.revoke_token(&id).await, json!({"token": id, "revoked": true}))
}

/// List client certificates
#[utoipa::path(get, path = "/admin/certificates", tag = "access", responses(
    (status = 200, description = "The certificates that have been used or registered", body = Certificates),
))]
pub(super) async fn list_certificates(request: ApiRequest) -> Response {
    let rules = request.state.service.authenticator().rules();
    let certificates = rules.certificates.iter().map(|(id, certificate)| CertificateInfo {
        id: id.clone(),
        user: certificate.user.clone(),
        created_at: Timestamp(certificate.created_at),
        expires_at: Timestamp(certificate.expires_at),
        revoked: certificate.revoked,
    });
    response::json(StatusCode::OK, &Certificates { certificates: certificates.collect() })
}

/// Register a client certificate
///
/// The certificate can then be listed and revoked before its first use. A revoked certificate stays revoked.
#[utoipa::path(
    put, path = "/admin/certificates/{fingerprint}", tag = "access",
    params(("fingerprint" = String, Path, description = "The id of the certificate", example = json!("4f".repeat(32)))),
    request_body(content = CertificateRequest, example = json!({"user": "alice", "expires_at": "2099-01-01T00:00:00Z"})),
    responses((status = 204, description = "The certificate is registered")),
)]
pub(super) async fn register_certificate(request: ApiRequest) -> Result<Response, Problem> {
    let body = request.read_body(MAX_BODY_BYTES).await?;
    let id = name(&request)?;
    let CertificateRequest { user, expires_at: Timestamp(expires_at) } = parse_json(&body.value)?;
    let certificate = Certificate { user, created_at: request.state.service.now(), expires_at, revoked: false };
    let result = granting_admin(&request).await?.register_certificate(&id, &certificate).await;
    changed(result, json!({"certificate": id, "user": certificate.user}))
}

/// Revoke a client certificate
#[utoipa::path(
    delete, path = "/admin/certificates/{fingerprint}", tag = "access",
    params(("fingerprint" = String, Path, description = "The id of the certificate", example = json!("4f".repeat(32)))),
    responses((status = 204, description = "The certificate is permanently revoked, also on open connections")),
)]
pub(super) async fn revoke_certificate(request: ApiRequest) -> Result<Response, Problem> {
    let admin = policy_admin(&request)?;
    let id = name(&request)?;
    changed(admin.revoke_certificate(&id).await, json!({"certificate": id, "revoked": true}))
}

/// Returns 204 or the error. The audit log gets `change` if it has taken effect, even if too few nodes have confirmed it.
pub(super) fn changed(result: Result<(), AccessError>, change: Value) -> Result<Response, Problem> {
    let response = match result.map_err(Problem::from) {
        Ok(()) => response::empty(StatusCode::NO_CONTENT),
        Err(problem) if problem.status() == StatusCode::GATEWAY_TIMEOUT => problem.into_response(),
        Err(problem) => return Err(problem),
    };
    Ok(with_change(response, change))
}

/// Returns the service for a request that changes users, tokens or namespaces.
pub(super) fn policy_admin(request: &ApiRequest) -> Result<AccessAdmin, Problem> {
    request.state.service.authenticator().authorize_policy_change(&request.caller)?;
    Ok(request.state.admin()?.access.for_caller(&request.caller, &request.state.service))
}

/// Like [`policy_admin`], for a change that can grant access. The body must have been read, because a slow one could
/// outlast a revocation.
pub(super) async fn granting_admin(request: &ApiRequest) -> Result<AccessAdmin, Problem> {
    let admin = request.state.admin()?.access.for_caller(&request.caller, &request.state.service);
    admin.authorize_grant(&request.caller).await?;
    Ok(admin)
}

/// Returns whether the request has `If-None-Match: *`. Users and namespaces have no ETags, so no other value matches them.
pub(super) fn only_creates(request: &ApiRequest) -> bool {
    request.head.headers.get_all(IF_NONE_MATCH).iter().any(|value| value == "*")
}

/// Parses a JSON body. The error does not quote the offending value, which could be a password.
pub(super) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|error| {
        let message = error.to_string();
        let reason = match message.split_once("expected ") {
            _ if !error.is_data() => "invalid JSON".to_owned(),
            Some((_, expected)) => format!("expected {expected}"),
            None => message,
        };
        Problem::new(Code::RequestMalformed, format!("{reason} (line {}, column {})", error.line(), error.column()))
    })
}

/// Like [`parse_json`], but also checks the prefixes of `grants`. Once they are decoded, `*` equals `%2A`.
fn parse_with_grants<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let fields: Value = parse_json(body)?;
    for grant in fields.get("grants").and_then(Value::as_array).into_iter().flatten() {
        let Some(prefix) = grant.get("prefix").and_then(Value::as_str) else { continue };
        // An unset variable must not widen a grant. The admin role always covers all keys.
        if prefix.is_empty() && grant.get("role").and_then(Value::as_str) != Some("admin") {
            let allowed = ["the start of the keys", "no prefix field for all keys"];
            return Err(Problem::invalid_parameter("prefix", "is empty", &allowed));
        }
        check_no_wildcard(prefix)?;
    }
    parse_json(body)
}

/// Refuses a percent-encoded prefix that looks like a pattern.
pub(super) fn check_no_wildcard(prefix: &str) -> Result<(), Problem> {
    if prefix.contains('*') {
        let allowed = ["the start of the keys without *", "%2A for a literal *"];
        return Err(Problem::invalid_parameter("prefix", "has no wildcards", &allowed));
    }
    Ok(())
}

pub(super) fn name(request: &ApiRequest) -> Result<String, Problem> {
    let decoded = path::percent_decoded(request.raw_path_parameter()).and_then(|bytes| String::from_utf8(bytes).ok());
    decoded.ok_or_else(|| Problem::new(Code::KeyEncoding, "the name in the path is not percent-encoded UTF-8"))
}
