//! The axum router, with the access check in front of every handler.

use super::request::{ApiRequest, SharedBody};
use super::route::Route;
use crate::audit::{AdminRequest, is_denied};
use crate::connections;
use crate::middleware::{access, cors};
use crate::peer::Peer;
use crate::protocol::accept;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::state::HttpState;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::IntoResponse;
use axum::{Extension, Router};
use dunlin_api::{Code, Role};
use dunlin_service::auth::Caller;
use futures_util::FutureExt;
use hyper::header::ALLOW;
use hyper::http::request::Parts;
use std::sync::Arc;
use tower_service::Service;

/// The router over all routes. It holds no node state, so one instance serves the whole process.
#[derive(Debug)]
pub struct Api {
    router: Router,
    /// The method, path template and minimum role of every route.
    permissions: Vec<(&'static str, String, Role)>,
}

/// The request extension that [`Api::call`] passes to [`check_access`].
#[derive(Debug, Clone)]
struct Unchecked {
    state: Arc<HttpState>,
    peer: Peer,
    head: Arc<Parts>,
    body: SharedBody,
}

/// The properties of a route that [`check_access`] needs.
#[derive(Debug)]
struct Signature {
    endpoint: Endpoint,
    /// The length of the fixed part of the path.
    prefix_len: usize,
    takes_body: bool,
    response_types: Vec<String>,
}

impl Signature {
    /// Refuses the parts of an authorized request that its handler would ignore.
    async fn check(&self, request: &ApiRequest) -> Result<(), Problem> {
        let ApiRequest { state, caller, head, body, .. } = request;
        // The handler of an endpoint with query parameters validates the query itself.
        if self.endpoint.query_names().next().is_none() {
            self.endpoint.visit_query(head.uri.query(), |_, _| Ok(()))?;
        }
        if !self.response_types.is_empty() {
            accept::check_types(&head.headers, &self.response_types)?;
        }
        if !self.takes_body && !head.method.is_safe() {
            state.expect_no_body(&head.headers, &mut *body.lock().await).await?;
            // A client can delay the end of an empty body until the node's lease has ended.
            if self.endpoint.role == Role::Admin {
                access::authorize(state, &self.endpoint, head, caller)?;
            }
        }
        Ok(())
    }
}

impl Api {
    /// Builds the router. Panics if two routes have the same method and path.
    pub fn new(routes: Vec<Route>) -> Api {
        let mut router = Router::new();
        let mut permissions = Vec::new();
        let templates: Vec<String> = routes.iter().map(|route| route.path.clone()).collect();
        for route in routes {
            permissions.extend(route.methods().map(|method| (method, route.path.clone(), route.endpoint.role)));
            let prefix = route.path.split('{').next().unwrap_or_default();
            let signature = Signature {
                endpoint: route.endpoint,
                prefix_len: prefix.len(),
                takes_body: route.operation.request_body.is_some(),
                response_types: route.negotiated_types(),
            };
            let Some(handler) = route.handler else { continue };
            let handler = handler.route_layer(from_fn_with_state(Arc::new(signature), check_access));
            if is_segment(&route.path, templates.iter()) {
                router = router.route(&route.path, handler);
                continue;
            }
            if prefix != route.path {
                // An axum wildcard does not match the empty string, so the bare prefix is registered as well.
                router = router.route(&format!("{prefix}{{*rest}}"), handler.clone());
            }
            router = router.route(prefix, handler);
        }
        Api { router, permissions }
    }

    /// Returns the method, OpenAPI path template and minimum role of every route.
    pub fn permissions(&self) -> &[(&'static str, String, Role)] {
        &self.permissions
    }

    /// Routes a request. The second result is `None` if no route matches the path and method.
    pub(crate) async fn call(
        &self,
        state: &Arc<HttpState>,
        peer: &Peer,
        head: &Parts,
        body: SharedBody,
    ) -> (Response, Option<Endpoint>) {
        let mut request = Request::from_parts(head.clone(), Body::empty());
        let unchecked = Unchecked { state: Arc::clone(state), peer: peer.clone(), head: Arc::new(head.clone()), body };
        request.extensions_mut().insert(unchecked);
        // A router is always ready, so `poll_ready` is not needed.
        let Ok(mut response) = self.router.clone().call(request).await;
        match response.extensions_mut().remove::<Endpoint>() {
            Some(endpoint) => (response, Some(endpoint)),
            None => (self.no_route(state, peer, head), None),
        }
    }

    /// Answers a CORS preflight request. Otherwise returns 405 if the path has routes for other methods, or else 404.
    pub(crate) fn no_route(&self, state: &HttpState, peer: &Peer, head: &Parts) -> Response {
        connections::set_caller(&Caller::Unauthenticated);
        if let Err(problem) = access::check_site(state, head, peer) {
            return problem.into_response();
        }
        if let Some(response) = cors::preflight(head) {
            return response;
        }
        let methods = self.allowed_methods(head.uri.path());
        let hint = self.compat_hint(head.uri.path());
        if methods.is_empty() {
            return Problem::new(Code::NotFound, format!("no such endpoint; keys are under /kv/{hint}"))
                .into_response();
        }
        let allow = methods.join(", ");
        let problem = Problem::new(Code::MethodNotAllowed, format!("this endpoint supports only {allow}{hint}"));
        let mut response = problem.allowed(methods).into_response();
        response::set(&mut response, ALLOW, allow);
        response
    }

    /// Returns the end of an error message that names the compatibility route which `path` resembles, if there is one.
    fn compat_hint(&self, path: &str) -> String {
        let route = format!("/compat/{}", path.split('/').nth(1).unwrap_or_default());
        let methods = self.allowed_methods(&route).join(", ");
        if methods.is_empty() || path.starts_with("/kv/") {
            return String::new();
        }
        format!(". For the compatibility route {methods} {route}, add /compat to the base URL")
    }

    fn allowed_methods(&self, path: &str) -> Vec<&'static str> {
        let matches = |template: &str| match template.split_once('{') {
            None => path == template,
            Some(_) if is_segment(template, self.permissions.iter().map(|(_, template, _)| template)) => {
                let fits = |(pattern, segment): (&str, &str)| {
                    pattern == segment || (pattern.starts_with('{') && !segment.is_empty())
                };
                template.split('/').count() == path.split('/').count()
                    && template.split('/').zip(path.split('/')).all(fits)
            }
            Some((prefix, _)) => path.starts_with(prefix),
        };
        let matching = || self.permissions.iter().filter(|(_, template, _)| matches(template));
        // As in the router, a fixed segment takes precedence over a parameter.
        let parameters = |template: &str| template.matches('{').count();
        let fewest = matching().map(|(_, template, _)| parameters(template)).min();
        matching().filter(|(_, template, _)| Some(parameters(template)) == fewest).map(|(method, ..)| *method).collect()
    }
}

/// Returns whether the parameter of `template` matches one path segment, because one of `all` templates continues after it.
fn is_segment<'a>(template: &str, mut all: impl Iterator<Item = &'a String>) -> bool {
    template
        .split_once('{')
        .is_some_and(|(prefix, _)| all.any(|other| other.starts_with(prefix) && other.contains("}/")))
}

/// Runs the access checks of an endpoint and, if they pass, its handler.
async fn check_access(
    State(signature): State<Arc<Signature>>,
    Extension(Unchecked { state, peer, head, body }): Extension<Unchecked>,
    mut request: Request,
    next: Next,
) -> Response {
    let Signature { endpoint, prefix_len, .. } = *signature;
    let (caller, allowed) = access::check(&state, &endpoint, &head, &peer).await;
    let mut admin_request = None;
    if endpoint.role == Role::Admin && !allowed.as_ref().is_err_and(|problem| is_denied(problem.status())) {
        admin_request = Some(AdminRequest::new(&caller, &peer, &head));
    }
    let handle = async move {
        allowed?;
        let checked = ApiRequest { state, caller, origin: peer.origin, head, body, prefix_len };
        signature.check(&checked).await?;
        request.extensions_mut().insert(checked);
        Ok::<_, Problem>(next.run(request).await)
    };
    let handle = handle.map(IntoResponse::into_response);
    let mut response = match admin_request {
        Some(admin_request) => admin_request.run(handle).await,
        None => handle.await,
    };
    response.extensions_mut().insert(endpoint);
    response
}
