//! The checks that run before a handler: cross-site protection, shutdown, authentication, authorization and headers.

use super::cors;
use super::host::check_host;
use crate::connections;
use crate::peer::Peer;
use crate::protocol::endpoint::{ACCESS_TOKEN, Endpoint, Scope, query_values};
use crate::protocol::problem::Problem;
use crate::protocol::request_headers::{self, RareHeaders};
use crate::protocol::response::{self, Response};
use crate::state::HttpState;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::header::{CLUSTER, PREFER, READ_RESTORES, RESTORE};
use dunlin_api::{Code, Role};
use dunlin_model::base::Tenant;
use dunlin_runtime::fairness::set_tenant;
use dunlin_service::auth::{AccessDenied, Caller, Credentials, SCOPED_TOKEN_PREFIX};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, CACHE_CONTROL, HOST, HeaderValue, ORIGIN, REFERRER_POLICY, WWW_AUTHENTICATE};
use hyper::http::request::Parts;

/// Identifies the caller, records it in the connection, and decides whether the request may reach its handler.
pub(crate) async fn check(
    state: &HttpState,
    endpoint: &Endpoint,
    head: &Parts,
    peer: &Peer,
) -> (Caller, Result<(), Problem>) {
    let (caller, allowed) = decide(state, endpoint, head, peer).await;
    connections::set_caller(&caller);
    if caller.tenant() != Tenant::SYSTEM && state.service.authenticator().is_open() {
        set_tenant(Tenant::SYSTEM);
    }
    (caller, allowed.and_then(|()| request_headers::check(endpoint, head)))
}

async fn decide(state: &HttpState, endpoint: &Endpoint, head: &Parts, peer: &Peer) -> (Caller, Result<(), Problem>) {
    let allowed = check_site(state, head, peer);
    if allowed.is_err() || endpoint.role == Role::Public {
        return (Caller::Unauthenticated, allowed);
    }
    if peer.connected_while_closing {
        let detail = "the node is shutting down and did not process the request; retry on another node";
        return (Caller::Unauthenticated, Err(Problem::transient(Code::NotReady, detail)));
    }
    match authenticate(state, head, peer).await {
        Ok(caller) => {
            let authenticator = state.service.authenticator();
            if authenticator.is_revocable(&caller) && authenticator.lease().has_ended() {
                Box::pin(authenticator.lease().await_renewal()).await;
            }
            let allowed = authorize(state, endpoint, head, &caller).map_err(Problem::from);
            let caller = match (endpoint.role, head.headers.first(PREFER)) {
                (Role::Read, Some(preference)) if preference == READ_RESTORES => caller.reading_restores(),
                (Role::Read | Role::Write, Some(preference)) if preference == RESTORE => caller.restoring(),
                _ => caller,
            };
            (caller, allowed)
        }
        Err(problem) => (Caller::Unauthenticated, Err(problem)),
    }
}

/// Decides whether `caller` may use `endpoint` now.
pub(crate) fn authorize(
    state: &HttpState,
    endpoint: &Endpoint,
    head: &Parts,
    caller: &Caller,
) -> Result<(), AccessDenied> {
    if matches!(caller, Caller::Unauthenticated) && endpoint.scope == Scope::CredentialsInBody {
        return Ok(());
    }
    if endpoint.scope == Scope::AllKeys || !caller.has_role(endpoint.role) {
        caller.authorize(endpoint.role, b"")?;
    }
    // The clients of keys with weak quorums must find the nodes, and the alerts for a lost majority need `/metrics`.
    let is_report = endpoint.role == Role::Metrics && endpoint.scope == Scope::AllKeys;
    if endpoint.role == Role::Admin || (is_report && endpoint.operation != "metrics") {
        state.service.authenticator().check_majority(caller)?;
    }
    // The credentials may have been revoked while this node was down, and an admin's change reaches all nodes.
    if endpoint.role == Role::Admin && !head.method.is_safe() && matches!(caller, Caller::Authenticated(_)) {
        state.service.authenticator().authorize_policy_change(caller)?;
    }
    Ok(())
}

/// Rejects a request that names another cluster. This node may have taken over the address of one of its nodes.
pub(crate) fn check_cluster(state: &HttpState, head: &Parts) -> Result<(), Problem> {
    let is_own = |named: &HeaderValue| named.as_bytes().eq_ignore_ascii_case(state.cluster.as_bytes());
    if !head.headers.has(CLUSTER) || head.headers.get_all(CLUSTER).iter().all(is_own) {
        return Ok(());
    }
    let detail = format!(
        "node {} belongs to cluster {}, but the Dunlin-Cluster header names another; check the URL, and whether the node \
         has started without its data directory",
        state.name, state.cluster
    );
    // nginx can try another node after a health check has returned 503, but not after 421.
    let code = if head.uri.path() == "/readyz" { Code::NotReady } else { Code::WrongCluster };
    Err(Problem::transient(code, detail))
}

/// Rejects a request that a web page of another site may have caused.
pub(crate) fn check_site(state: &HttpState, head: &Parts, peer: &Peer) -> Result<(), Problem> {
    check_host(state, head, peer).and_then(|()| check_origin(head))
}

/// Rejects a state-changing request that a browser sends on behalf of another site (cross-site request forgery). Such a
/// request needs no CORS preflight and may carry the user's credentials. Clients other than browsers send no `Origin`.
fn check_origin(head: &Parts) -> Result<(), Problem> {
    let Some(origin) = head.headers.first(ORIGIN) else { return Ok(()) };
    let site = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, site)| site.as_bytes());
    let is_allowed = head.extensions.get::<cors::Allowed>().is_some();
    if is_allowed || head.method.is_safe() || site == head.headers.get(HOST).map(HeaderValue::as_bytes) {
        return Ok(());
    }
    let detail = "cross-site writes are not allowed: the Origin header does not match Host, and is not named in the \
                  node.allowed_origins setting";
    Err(Problem::new(Code::Forbidden, detail))
}

/// Adapts a response to the way in which its request has presented credentials.
pub(crate) fn set_headers(head: &Parts, response: &mut Response) {
    // A `Basic` challenge makes a browser show its own login dialog, which a page that has tokens or a form does not want.
    if response.status() == StatusCode::UNAUTHORIZED
        && (head.headers.contains_key("x-requested-with")
            || !matches!(scoped_token(head, authorization(head)), Ok(None)))
    {
        response::set(response, WWW_AUTHENTICATE, "Bearer realm=\"dunlin\"");
    }
    if head.uri.query().is_some() && query_values(head, ACCESS_TOKEN).next().is_some() {
        // A cache would keep the token as part of the URL, and could serve the response after the token has ended.
        response::set(response, CACHE_CONTROL, "private, no-store, no-transform");
        response::set(response, REFERRER_POLICY, "no-referrer");
    }
}

/// Returns the scoped token in the query or in the [`authorization`] `header`. Fails if the query has any other kind of
/// credential.
fn scoped_token<'a>(head: &'a Parts, header: Option<(&str, &'a str)>) -> Result<Option<&'a str>, Problem> {
    if header.is_none() && head.uri.query().is_none() {
        return Ok(None);
    }
    let mut in_query = query_values(head, ACCESS_TOKEN);
    let Some(token) = in_query.next() else {
        return Ok(match header {
            Some((scheme, token))
                if scheme.eq_ignore_ascii_case("bearer") && token.starts_with(SCOPED_TOKEN_PREFIX) =>
            {
                Some(token)
            }
            _ => None,
        });
    };
    if header.is_some() || in_query.next().is_some() {
        let allowed = ["one access_token parameter or one Authorization header"];
        return Err(Problem::invalid_parameter(ACCESS_TOKEN, "is not the only credential", &allowed));
    }
    if !token.starts_with(SCOPED_TOKEN_PREFIX) {
        let detail = "access_token accepts only tokens from POST /auth/scoped-tokens; send others in Authorization";
        return Err(Problem::unauthenticated(detail));
    }
    Ok(Some(token))
}

async fn authenticate(state: &HttpState, head: &Parts, peer: &Peer) -> Result<Caller, Problem> {
    let header = authorization(head);
    if let Some(token) = scoped_token(head, header)? {
        return Ok(state.service.authenticate_scoped_token(token)?);
    }
    let authenticator = state.service.authenticator();
    if authenticator.is_open() {
        return Ok(authenticator.authenticate_open(header.map(|(_, token)| token), state.service.now())?);
    }
    let decoded;
    let credentials = match header {
        None => Credentials { certificate: peer.certificate.as_ref(), ..Credentials::default() },
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            Credentials { bearer: Some(token), ..Credentials::default() }
        }
        Some((scheme, encoded)) => {
            decoded = if scheme.eq_ignore_ascii_case("basic") { STANDARD.decode(encoded).ok() } else { None };
            let basic = decoded.as_deref().and_then(name_and_password).ok_or_else(|| {
                Problem::unauthenticated("the Authorization header must be Bearer TOKEN or Basic base64(NAME:PASSWORD)")
            })?;
            Credentials { basic: Some(basic), origin: Some(&peer.origin), ..Credentials::default() }
        }
    };
    let caller = authenticator.authenticate(credentials, state.service.now()).await?;
    if let (Some(certificate), Caller::Authenticated(_)) = (credentials.certificate, &caller)
        && authenticator.authorize_policy_change(&caller).is_ok()
        && peer.certificate_used.set(()).is_ok()
        && let Some(admin) = &state.admin
        && let Err(error) = Box::pin(admin.access.record_certificate(certificate)).await
    {
        tracing::debug!(%error, "failed to record a client certificate");
    }
    Ok(caller)
}

/// Returns the scheme and the value of `Authorization`.
fn authorization(head: &Parts) -> Option<(&str, &str)> {
    let text = head.headers.first(AUTHORIZATION)?.to_str().unwrap_or_default();
    let (scheme, value) = text.split_once(' ').unwrap_or((text, ""));
    Some((scheme, value.trim()))
}

fn name_and_password(decoded: &[u8]) -> Option<(&str, &[u8])> {
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (name, password) = decoded.split_at_checked(colon)?;
    Some((std::str::from_utf8(name).ok()?, password.get(1..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_may_contain_colons_and_arbitrary_bytes() {
        assert_eq!(name_and_password(b"a:b:c\xff"), Some(("a", &b"b:c\xff"[..])));
        assert_eq!(name_and_password(b"a:"), Some(("a", &b""[..])));
        assert_eq!(name_and_password(b"a"), None);
        assert_eq!(name_and_password(b"\xff:a"), None);
    }
}
