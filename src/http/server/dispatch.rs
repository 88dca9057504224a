//! Takes one request to its handler, and does the work that follows every response.

use crate::api::Role;
use crate::api::header::NODE;
use crate::runtime::auth::Caller;
use crate::runtime::http::audit::{AuditEntry, Change};
use crate::runtime::http::middleware::admission;
#[cfg(feature = "otlp")]
use crate::runtime::http::middleware::traces;
use crate::runtime::http::peer::Peer;
use crate::runtime::http::protocol::body;
use crate::runtime::http::protocol::response::{self, Response};
use crate::runtime::http::routing::{Api, Routed, SharedBody};
use crate::runtime::http::state::HttpState;
use crate::runtime::http::{admin, compat, console, docs, kv, uploads, watch};
use axum::response::IntoResponse;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, TRANSFER_ENCODING, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

static API: LazyLock<Api> = LazyLock::new(|| {
    Api::new(
        [
            kv::routes(),
            kv::transaction_routes(),
            uploads::routes(),
            watch::routes(),
            compat::routes(),
            admin::routes(),
            console::routes(),
            docs::routes(),
        ]
        .into_iter()
        .flatten()
        .collect(),
    )
});

/// Returns the method, OpenAPI path template and minimum role of every route.
pub fn permissions() -> &'static [(&'static str, String, Role)] {
    API.permissions()
}

/// Handles one request. Errors are returned as responses.
pub(super) async fn handle(state: &Arc<HttpState>, request: Request<Incoming>, peer: &Peer) -> Response {
    #[cfg(feature = "otlp")]
    return traces::traced(request, async |request| respond(state, request, peer).await).await;
    #[cfg(not(feature = "otlp"))]
    respond(state, request, peer).await
}

async fn respond(state: &Arc<HttpState>, request: Request<Incoming>, peer: &Peer) -> Response {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    // Nearly all requests are for one key. They bypass the router, which costs several allocations per request. The router's
    // future is boxed so that it does not enlarge theirs.
    let (mut response, routed) = match head.uri.path().strip_prefix("/kv/") {
        Some(raw_key) => dispatch_key(state, peer, &head, raw_key, body).await,
        None => Box::pin(dispatch_routed(state, peer, &head, body)).await,
    };
    response::set(&mut response, NODE, state.name.as_str());
    // A chunked request may also have had a Content-Length, which hyper drops but a proxy may have used. Closing the
    // connection prevents request smuggling (RFC 9112, section 6.1).
    if head.headers.contains_key(TRANSFER_ENCODING) || state.is_draining() {
        response::set(&mut response, CONNECTION, "close");
    }
    // A `Basic` challenge makes a browser show its own login dialog, which a script with a login form does not want.
    if response.status() == StatusCode::UNAUTHORIZED && head.headers.contains_key("x-requested-with") {
        response::set(&mut response, WWW_AUTHENTICATE, "Bearer realm=\"dunlin\"");
    }
    audit(state, peer, &head, routed.as_ref(), &response);
    let operation = routed.map_or("other", |routed| routed.endpoint.operation);
    #[cfg(feature = "otlp")]
    traces::set_operation(operation);
    state.service.metrics().record(operation, response.status().as_u16(), started.elapsed());
    response
}

async fn dispatch_key(
    state: &HttpState,
    peer: &Peer,
    head: &Parts,
    raw_key: &str,
    mut body: Incoming,
) -> (Response, Option<Routed>) {
    let (response, routed) = match kv::key_endpoint(head) {
        Some(endpoint) => {
            let (caller, admitted) = admission::admit(state, &endpoint, head, peer).await;
            let result = match admitted {
                Ok(()) => kv::handle_key(state, &caller, head, raw_key, &mut body).await,
                Err(problem) => Err(problem),
            };
            (result.into_response(), Some(Routed { endpoint, caller }))
        }
        None => (API.no_route(state, head), None),
    };
    drain(head, &mut body, response.status()).await;
    (response, routed)
}

async fn dispatch_routed(
    state: &Arc<HttpState>,
    peer: &Peer,
    head: &Parts,
    body: Incoming,
) -> (Response, Option<Routed>) {
    let body = SharedBody::new(body.into());
    let (response, routed) = API.call(state, peer, head, Arc::clone(&body)).await;
    drain(head, &mut *body.lock().await, response.status()).await;
    (response, routed)
}

/// Discards the unread part of the body, unless reading it has already timed out.
async fn drain(head: &Parts, body: &mut Incoming, status: StatusCode) {
    if status != StatusCode::REQUEST_TIMEOUT {
        body::drain(&head.headers, body).await;
    }
}

/// Logs denied requests, and admin requests that are not read-only or whose handler has described them.
fn audit(state: &HttpState, peer: &Peer, head: &Parts, routed: Option<&Routed>, response: &Response) {
    let status = response.status();
    let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    let is_admin = routed.is_some_and(|routed| routed.endpoint.role == Role::Admin);
    let is_audited = is_admin && (!head.method.is_safe() || response.extensions().get::<Change>().is_some());
    if !is_denied && !is_audited {
        return;
    }
    let entry = AuditEntry {
        caller: routed.map_or(&Caller::Unauthenticated, |routed| &routed.caller),
        peer,
        method: &head.method,
        path: head.uri.path(),
        status,
        change: response.extensions().get(),
    };
    if is_denied {
        state.audit.log_denied(&entry, state.service.now().0 / 1_000);
    } else {
        state.audit.log_admin(&entry);
    }
}
