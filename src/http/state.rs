//! The state that all requests of a node share.

use super::audit::AuditLog;
use super::connections;
use super::limits::{HttpLimits, MAX_BATCH_BYTES};
use super::log_limit::LogLimit;
use super::protocol::body::{self, BodyLimits, Received};
use super::protocol::body_budget::BodyBudget;
use super::protocol::problem::Problem;
use super::protocol::templates::HeaderTemplates;
use super::tls::HttpTls;
use dunlin_api::Code;
use dunlin_host::settings::{AllowedOrigin, Durability, HostPattern};
use dunlin_model::base::ClusterId;
use dunlin_runtime::fairness::FairSemaphore;
use dunlin_service::AdminServices;
use dunlin_service::kv::KeyValueService;
use dunlin_service::large::LargeValues;
use dunlin_service::watch::Watches;
use hyper::HeaderMap;
use hyper::body::Incoming;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use thread_local::ThreadLocal;
use tokio::sync::Notify;

/// The services and limits behind the HTTP API of one node.
#[derive(Debug)]
pub struct HttpState {
    /// The node's name, sent in the `Dunlin-Node` header.
    pub name: String,
    /// The id of the node's cluster, sent in the `Dunlin-Cluster` header.
    pub(super) cluster: String,
    /// Executes key-value requests.
    pub service: KeyValueService,
    /// Streams large values and manages uploads.
    pub large: LargeValues,
    /// Size, count and time limits.
    pub limits: HttpLimits,
    /// Bounds the memory for request bodies.
    pub bodies: BodyBudget,
    /// The services for operators, or `None` for a server that is not part of a cluster.
    pub admin: Option<AdminServices>,
    /// The server certificate, or `None` for plain HTTP.
    pub tls: Option<Arc<HttpTls>>,
    /// The host names that are accepted without credentials, besides IP addresses and the names in the certificate.
    /// Initially `localhost` and the node's name.
    pub allowed_hosts: Vec<HostPattern>,
    /// The origins whose web pages may use the API. Initially none.
    pub allowed_origins: Vec<AllowedOrigin>,
    /// A request is logged as slow if its response starts this late. Initially none is.
    pub slow_request: Duration,
    /// Bounds the memory for the values of the batches in progress. One permit is one byte.
    pub(super) batch_values: FairSemaphore,
    pub(super) audit: AuditLog,
    pub(super) log_limit: Mutex<LogLimit>,
    pub(super) watches: Watches,
    /// Each thread has its own copy, so that threads do not contend for the reference counts of the values.
    templates: ThreadLocal<HeaderTemplates>,
    draining: AtomicBool,
    closing: AtomicBool,
    closing_started: Notify,
}

impl HttpState {
    /// Creates the state for plain HTTP without the admin services.
    pub fn new(name: String, cluster: ClusterId, service: KeyValueService, limits: HttpLimits) -> HttpState {
        let body_bytes = limits.max_buffered_body_bytes.max(limits.max_inline_value_bytes()).max(MAX_BATCH_BYTES);
        HttpState {
            allowed_hosts: ["localhost", name.as_str()].iter().filter_map(|host| host.parse().ok()).collect(),
            allowed_origins: Vec::new(),
            slow_request: Duration::MAX,
            watches: Watches::new(&service),
            large: LargeValues::new(&service),
            name,
            cluster: cluster.to_string(),
            service,
            limits,
            bodies: BodyBudget::new(body_bytes),
            admin: None,
            tls: None,
            batch_values: FairSemaphore::new(limits.max_buffered_response_bytes),
            audit: AuditLog::default(),
            log_limit: Mutex::default(),
            templates: ThreadLocal::new(),
            draining: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            closing_started: Notify::new(),
        }
    }

    /// Returns the services for operators. Fails with 503 if the server has none.
    pub(super) fn admin(&self) -> Result<&AdminServices, Problem> {
        self.admin.as_ref().ok_or_else(|| Problem::transient(Code::NotReady, "this server is not part of a cluster"))
    }

    pub(super) fn templates(&self) -> &HeaderTemplates {
        self.templates.get_or(|| HeaderTemplates::new(&self.cluster, &self.name))
    }

    /// Keeps keys out of the log if `durability` keeps them off the disk.
    pub fn set_durability(&mut self, durability: Durability) {
        self.audit = AuditLog::new(durability);
    }

    /// Starts a graceful shutdown: `/readyz` fails, and every response closes its connection. All requests are still served.
    pub fn start_draining(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Like [`Self::start_draining`], but also ends watches and long polls, and refuses requests on new connections.
    pub(super) fn start_closing(&self) {
        self.start_draining();
        self.closing.store(true, Ordering::Relaxed);
        self.closing_started.notify_waiters();
    }

    /// Completes when a request that could wait indefinitely must end, because the node is shutting down or is shedding
    /// the current connection.
    pub(super) async fn interrupted(&self) {
        let closing_started = self.closing_started.notified();
        if !self.is_closing() {
            tokio::select! {
                () = closing_started => {}
                () = connections::current_is_shed() => {}
            }
        }
    }

    /// Returns whether a graceful shutdown has started.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Reads a request body of at most `max_bytes`, within the node's body timeout and memory budget.
    pub(super) fn read_body<'a>(
        &'a self,
        headers: &'a HeaderMap,
        body: &'a mut Incoming,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Received, Problem>> {
        body::read(
            headers,
            body,
            BodyLimits { service: &self.service, max_bytes, timeout: self.limits.body_timeout },
            &self.bodies,
        )
    }

    /// See [`body::expect_none`].
    pub(super) async fn expect_no_body(&self, headers: &HeaderMap, body: &mut Incoming) -> Result<(), Problem> {
        let limits =
            BodyLimits { service: &self.service, max_bytes: body::MAX_EMPTY_BYTES, timeout: self.limits.body_timeout };
        body::expect_none(headers, body, limits, &self.bodies).await
    }
}
