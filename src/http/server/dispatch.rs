//! Takes one request to its handler, and does the work that follows every response.

use super::request_log::LoggedRequest;
use super::routes::api;
use crate::audit::is_denied;
#[cfg(feature = "otlp")]
use crate::middleware::traces;
use crate::middleware::{access, cors};
use crate::peer::Peer;
use crate::protocol::body;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::{Problem, amend};
use crate::protocol::request_headers::RareHeaders;
use crate::protocol::response::{self, Response};
use crate::routing::SharedBody;
use crate::state::HttpState;
use crate::{connections, idempotency, kv, watch};
use axum::response::IntoResponse;
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use std::sync::Arc;
use std::time::Instant;

#[cfg(not(feature = "otlp"))]
pub(super) use self::respond as handle;

/// Runs [`respond`] in a trace span.
#[cfg(feature = "otlp")]
pub(super) async fn handle(state: &Arc<HttpState>, request: Request<Incoming>, peer: &Peer) -> Response {
    traces::traced(state.name.as_str(), request, async |request| respond(state, request, peer).await).await
}

/// Handles one request. Errors are returned as responses.
pub(super) async fn respond(state: &Arc<HttpState>, request: Request<Incoming>, peer: &Peer) -> Response {
    let started = Instant::now();
    let (mut head, mut body) = request.into_parts();
    cors::mark_request(&state.allowed_origins, &mut head, peer);
    let mut logged = LoggedRequest::new(state, peer, &head, started);
    // Nearly all requests are for one key. They bypass the router, which costs several allocations per request. The router's
    // future is boxed so that it does not enlarge theirs.
    let (mut response, endpoint) = if let Err(problem) = access::check_cluster(state, &head) {
        drain(&head, &mut body, problem.status()).await;
        (problem.into_response(), None)
    } else if let Some(raw_key) = head.uri.path().strip_prefix("/kv/") {
        dispatch_key(state, peer, &head, raw_key, body).await
    } else {
        Box::pin(dispatch_routed(state, peer, &head, body)).await
    };
    if let Some(query) = head.uri.query() {
        kv::explain_bare_timeout(query, &mut response);
    }
    if response.status() == StatusCode::GATEWAY_TIMEOUT && idempotency::is_repeatable(&head) {
        amend(&mut response, |details| details.retryable = Some(true));
    }
    if is_denied(response.status()) {
        state.audit.log_denied(peer, &head, response.status(), state.service.now().0 / 1_000);
    }
    let took = started.elapsed();
    logged.finish(endpoint, Some(&mut response), took);
    watch::keep_reconnecting(&head, &mut response);
    state.templates().set_identity(&mut response);
    // A chunked request may also have had a Content-Length, which hyper drops but a proxy may have used. Closing the
    // connection prevents request smuggling (RFC 9112, section 6.1).
    if head.headers.has(TRANSFER_ENCODING) || state.is_draining() {
        response::set(&mut response, CONNECTION, "close");
    }
    access::set_headers(&head, &mut response);
    cors::set_headers(&state.allowed_origins, &head, &mut response);
    let operation = endpoint.map_or("other", |endpoint| endpoint.operation);
    #[cfg(feature = "otlp")]
    traces::set_operation(operation);
    state.service.metrics().record(operation, response.status().as_u16(), took);
    if response.status().is_server_error()
        && let Some(problem) = response.extensions().get::<Problem>()
    {
        state.service.metrics().count_server_error(operation, &problem.details.code);
    }
    response
}

async fn dispatch_key(
    state: &HttpState,
    peer: &Peer,
    head: &Parts,
    raw_key: &str,
    mut body: Incoming,
) -> (Response, Option<Endpoint>) {
    let (response, endpoint) = match kv::key_endpoint(head) {
        Some(endpoint) => {
            let (caller, allowed) = access::check(state, &endpoint, head, peer).await;
            let result = match allowed {
                Ok(()) => kv::handle_key(state, &caller, head, raw_key, &mut body).await,
                Err(problem) => Err(problem),
            };
            (result.into_response(), Some(endpoint))
        }
        None => (api().no_route(state, peer, head), None),
    };
    drain(head, &mut body, response.status()).await;
    (response, endpoint)
}

async fn dispatch_routed(
    state: &Arc<HttpState>,
    peer: &Peer,
    head: &Parts,
    body: Incoming,
) -> (Response, Option<Endpoint>) {
    let body = SharedBody::new(body.into());
    let (response, endpoint) = api().call(state, peer, head, Arc::clone(&body)).await;
    drain(head, &mut *body.lock().await, response.status()).await;
    (response, endpoint)
}

/// Discards the unread part of the body, unless reading it has already timed out.
async fn drain(head: &Parts, body: &mut Incoming, status: StatusCode) {
    if status != StatusCode::REQUEST_TIMEOUT && !body.is_end_stream() {
        // An evicted connection has only the time to send its response.
        tokio::select! {
            () = body::drain(&head.headers, body) => {}
            () = connections::current_is_shed() => {}
        }
    }
}
