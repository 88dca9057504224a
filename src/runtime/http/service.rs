//! One request, from its head to its answer.

use super::access;
use super::admission;
use super::answer::{self, NODE, Response};
use super::audit::Audited;
use super::batch;
use super::body::{self, BodyLimits, Received};
use super::cluster;
use super::key_request::KeyRequest;
use super::layout;
use super::list::Listing;
use super::openapi;
use super::parameters::Parameters;
use super::path;
use super::peer::Peer;
use super::problem::{Code, Problem};
use super::route::{self, Action, Found, Route};
use super::state::HttpState;
use crate::base::Key;
use crate::node::TransferMode;
use crate::runtime::access::{Authenticator, Caller, Role};
use crate::runtime::telemetry::metrics;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONNECTION, HOST, HeaderMap, HeaderValue, LOCATION, ORIGIN, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use serde_json::json;
use std::time::Instant;

impl HttpState {
    /// Answers one request. Never fails: an error is an answer too.
    pub(super) async fn answer(&self, request: Request<Incoming>, peer: &Peer) -> Response {
        #[cfg(feature = "otlp")]
        return super::traces::traced(request, async |request| self.respond(request, peer).await).await;
        #[cfg(not(feature = "otlp"))]
        self.respond(request, peer).await
    }

    async fn respond(&self, request: Request<Incoming>, peer: &Peer) -> Response {
        let started = Instant::now();
        let (head, mut body) = request.into_parts();
        let found = Found::of(head.method.as_str(), head.uri.path());
        let mut caller = Caller::Anonymous;
        let answered = match found {
            _ if is_cross_site(&head) => Err(Problem::new(
                Code::Forbidden,
                "a page of another site asks a browser for this: only pages of this node may change anything",
            )),
            Found::Route { route, .. } if peer.is_late && route.role != Role::Anybody => Err(ending()),
            Found::Route { route, raw_key, .. } => match self.identify(route.role, &head.headers, peer).await {
                Ok(known) => {
                    caller = known;
                    let (method, query, headers) = (&head.method, head.uri.query(), &head.headers);
                    let exchange = Exchange { state: self, caller: &caller, route, raw_key, method, query, headers };
                    exchange.act(&mut body).await
                }
                Err(problem) => Err(problem),
            },
            Found::OtherMethod => Err(other_method(head.uri.path())),
            Found::Unknown => Err(Problem::new(Code::NotFound, "there is no such endpoint; keys are under /kv/")),
        };
        let mut response = answered.unwrap_or_else(Problem::answer);
        answer::set(&mut response, NODE, &self.name);
        if head.headers.contains_key(TRANSFER_ENCODING) || self.drain.has_begun() {
            // A proxy may have gone by a Content-Length beside it, which hyper leaves out: what it took for the rest of the
            // body must not be read as another request (RFC 9112, 6.1).
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if response.status() != StatusCode::REQUEST_TIMEOUT {
            body::drain(&head.headers, &mut body).await;
        }
        self.audit(&caller, peer, &head, found, &response);
        self.metrics.record(found.operation(), response.status().as_u16(), started.elapsed());
        response
    }

    /// Tells of changes of the cluster, and of who was turned away.
    fn audit(&self, caller: &Caller, peer: &Peer, head: &Parts, found: Found<'_>, response: &Response) {
        let status = response.status();
        let refused = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let changes =
            matches!(found, Found::Route { route, .. } if route.role == Role::Admin) && !head.method.is_safe();
        if !refused && !changes {
            return;
        }
        let audited = Audited {
            caller,
            peer,
            method: &head.method,
            path: head.uri.path(),
            status,
            change: response.extensions().get(),
        };
        if refused {
            self.access.audit.refusal(&audited, (self.wall_clock)().0 / 1_000);
        } else {
            self.access.audit.act(&audited);
        }
    }
}

/// Does a browser send this for a page of another site? Such a request needs nobody's consent, and may carry what the browser
/// knows of its user (Fetch, "no-cors"). Other clients send no `Origin`.
fn is_cross_site(head: &Parts) -> bool {
    let Some(origin) = head.headers.get(ORIGIN) else { return false };
    let site = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, site)| site.as_bytes());
    !head.method.is_safe() && site != head.headers.get(HOST).map(HeaderValue::as_bytes)
}

/// A request without its body.
#[derive(Debug, Clone, Copy)]
struct Exchange<'a> {
    state: &'a HttpState,
    caller: &'a Caller,
    route: &'static Route,
    raw_key: &'a str,
    method: &'a Method,
    query: Option<&'a str>,
    headers: &'a HeaderMap,
}

impl<'a> Exchange<'a> {
    async fn act(self, body: &mut Incoming) -> Result<Response, Problem> {
        // Of keys some may be allowed and others not: that is for each of them to say.
        if !self.route.concerns_keys() || !self.caller.has_role(self.route.role) {
            admission::check(self.caller, self.route.role, b"")?;
        }
        match self.route.action {
            Action::GetValue | Action::PutValue | Action::DeleteValue => self.value(body).await,
            // Apart, as are the others that wait: every request's future is as long as the longest, and is moved several times.
            Action::PostValue => Box::pin(self.post(body)).await,
            Action::Batch => Box::pin(self.batch(body)).await,
            Action::ListKeys => {
                let Exchange { state, caller, route, method, query, headers, .. } = self;
                Box::pin(Listing { state, caller, method, route, query, headers }.answer()).await
            }
            Action::Live
            | Action::Ready
            | Action::Metrics
            | Action::Cluster
            | Action::Ring
            | Action::Partitions
            | Action::RingOfKey
            | Action::OpenApi
            | Action::Docs => self.node(),
            Action::Layout
            | Action::LayoutStage
            | Action::LayoutForget
            | Action::LayoutPlan
            | Action::LayoutApply
            | Action::LayoutPause
            | Action::LayoutResume => Box::pin(self.layout(body)).await,
            Action::Namespaces => self.shown(access::namespaces),
            Action::Users => self.shown(access::users),
            Action::Tokens => self.shown(access::tokens),
            Action::NamespaceSet
            | Action::NamespaceRemove
            | Action::UserSet
            | Action::UserRemove
            | Action::TokenCreate
            | Action::TokenRevoke => Box::pin(self.access(body)).await,
        }
    }

    fn parameters(self) -> Result<Parameters<'a>, Problem> {
        Parameters::of(self.query, self.route, self.state.defaults)
    }

    /// What the request does not say is as the key's namespace has it.
    fn parameters_of(self, key: &Key) -> Result<Parameters<'a>, Problem> {
        Parameters::of(self.query, self.route, self.state.defaults.with_namespace(&self.state.namespace(key)))
    }

    fn node(self) -> Result<Response, Problem> {
        self.parameters()?;
        let status = self.state.core.status();
        match self.route.action {
            Action::OpenApi => Ok(openapi::document()),
            Action::Docs => Ok(openapi::page()),
            Action::Live => Ok(cluster::live()),
            Action::Ready => Ok(cluster::ready(&status, &self.state.drain)),
            Action::Metrics => {
                let expires_at = self.state.access.tls.as_ref().map(|tls| tls.expires_at());
                self.state.metrics.certificate("http", expires_at);
                Ok(answer::with_body(StatusCode::OK, metrics::CONTENT_TYPE, self.state.metrics.render(&status)))
            }
            Action::RingOfKey => cluster::ring_of_key(&status, self.raw_key),
            Action::Ring => Ok(cluster::ring(&status)),
            Action::Partitions => Ok(cluster::partitions(&status)),
            _ => Ok(cluster::cluster(&status)),
        }
    }

    async fn layout(self, body: &mut Incoming) -> Result<Response, Problem> {
        self.parameters()?;
        let Some(desk) = &self.state.layouts else { return Err(alone()) };
        match self.route.action {
            Action::LayoutPlan => layout::plan(desk),
            Action::LayoutApply => layout::apply(desk).await,
            Action::LayoutPause => layout::order(desk, TransferMode::Paused).await,
            Action::LayoutResume => layout::order(desk, TransferMode::Running).await,
            Action::LayoutForget => Ok(layout::abort(desk)),
            Action::LayoutStage => {
                let received = self.receive(body, layout::MAX_CHANGE_BYTES).await?;
                layout::stage(desk, &received.value)
            }
            _ => Ok(layout::report(desk)),
        }
    }

    fn shown(self, show: fn(&Authenticator) -> Response) -> Result<Response, Problem> {
        self.parameters()?;
        Ok(show(&self.state.access.authenticator))
    }

    async fn access(self, body: &mut Incoming) -> Result<Response, Problem> {
        self.parameters()?;
        let Some(desk) = &self.state.access.admin else { return Err(alone()) };
        match self.route.action {
            Action::NamespaceRemove => access::remove_namespace(desk, self.raw_key).await,
            Action::UserRemove => access::remove_user(desk, self.raw_key).await,
            Action::TokenRevoke => access::revoke_token(desk, self.raw_key).await,
            action => {
                let received = self.receive(body, access::MAX_ACCESS_BYTES).await?;
                match action {
                    Action::NamespaceSet => {
                        let replicas = self.state.core.status().replicas;
                        access::set_namespace(desk, self.raw_key, &received.value, replicas).await
                    }
                    Action::UserSet => access::set_user(desk, self.raw_key, &received.value).await,
                    _ => access::create_token(desk, &received.value, (self.state.wall_clock)()).await,
                }
            }
        }
    }

    /// A request about the key of the path.
    async fn value(self, body: &mut Incoming) -> Result<Response, Problem> {
        let key = path::decode_key(self.raw_key)?;
        let request = self.about(&key)?;
        match self.route.action {
            Action::PutValue => self.put(request, body).await,
            Action::DeleteValue => request.delete().await,
            _ => request.get().await,
        }
    }

    fn about(self, key: &'a Key) -> Result<KeyRequest<'a>, Problem> {
        let Exchange { state, caller, headers, .. } = self;
        Ok(KeyRequest { state, caller, key, parameters: self.parameters_of(key)?, headers })
    }

    async fn put(self, request: KeyRequest<'_>, body: &mut Incoming) -> Result<Response, Problem> {
        let announced = request.announce()?;
        let received = self.receive(body, self.state.limits.max_value_bytes).await?;
        Ok(announced.store(received.value.clone()).await)
    }

    async fn post(self, body: &mut Incoming) -> Result<Response, Problem> {
        let name = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 16]>());
        let key = path::decode_key(&name)?;
        let mut response = self.put(self.about(&key)?, body).await?;
        // In doubt, too: a client finds out there.
        if response.status().is_success() || response.status() == StatusCode::GATEWAY_TIMEOUT {
            answer::set(&mut response, LOCATION, &format!("/kv/{name}"));
        }
        Ok(response)
    }

    async fn batch(self, body: &mut Incoming) -> Result<Response, Problem> {
        self.parameters()?;
        let received = self.receive(body, self.state.limits.max_batch_bytes).await?;
        let parameters = |key: &Key| self.parameters_of(key);
        batch::answer(self.state, self.caller, &parameters, &received.value).await
    }

    async fn receive(self, body: &mut Incoming, max_bytes: usize) -> Result<Received<'a>, Problem> {
        let HttpState { limits, bodies, .. } = self.state;
        body::read(self.headers, body, BodyLimits { max_bytes, timeout: limits.body_timeout }, bodies).await
    }
}

fn ending() -> Problem {
    let detail = "this node was asked to end; nothing was done, ask another";
    Problem::new(Code::NotReady, detail).with("in_doubt", false).with("retryable", true)
}

fn other_method(path: &str) -> Problem {
    let methods = route::methods_of(path);
    let allow = methods.join(", ");
    Problem::new(Code::MethodNotAllowed, format!("allowed here: {allow}"))
        .with("allowed", json!(methods))
        .header(ALLOW, &allow)
}

/// A node always has a cluster; the API may be served by a program that has none.
fn alone() -> Problem {
    let detail = "there is no cluster here to look after; nothing was done";
    Problem::new(Code::NotReady, detail).with("in_doubt", false).with("retryable", true)
}
