//! The service that all front ends call.

use super::attributes::ValueAttributes;
use super::authorization::KeyAccess;
use super::config::ServiceConfig;
use super::error::ServiceError;
use super::execution::Execution;
use super::listing::{Listing, ListingNode, ListingPermits};
use super::preconditions::{EntityTags, Preconditions};
use super::progress::Progress;
use super::request::{GetRequest, ListRequest, Operation, RequestOptions};
use super::response::{ReadResponse, ReadStatus, Reply, Response};
use super::uuids::UuidGenerator;
use crate::auth::{AuthError, Authenticator, Caller, Delegation, TokenSecrets, Visitor};
use crate::client::{LocalClient, Trace};
use crate::usage::{Quotas, UsageScope};
use bytes::Bytes;
use dunlin_api::{Consistency, Role};
use dunlin_core::listing::{ListingMode, Pager};
use dunlin_core::locks::SharedQueues;
use dunlin_core::replication::{IdempotencyKey, NewContent, Options, Quorum};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::Token;
use dunlin_model::policy::Namespace;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::fairness::FairSemaphore;
use dunlin_runtime::handle::CoreHandle;
use dunlin_runtime::telemetry::metrics::Metrics;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::sync::Notify;

/// Number of operations that all batches together have in progress. It keeps the shards' queues short, so that many
/// concurrent batches do not crowd out single-key requests.
const MAX_BATCH_OPERATIONS_IN_PROGRESS: usize = 1024;

/// Executes key-value requests on behalf of authenticated callers. Shared by all threads of a node.
#[derive(Debug)]
pub struct KeyValueService {
    config: ServiceConfig,
    client: LocalClient,
    quotas: Arc<Quotas>,
    listing_permits: ListingPermits,
    batch_permits: FairSemaphore,
    lock_queues: SharedQueues,
    /// Notified before an interactive transaction begins.
    transaction_begins: Notify,
    uuids: UuidGenerator,
}

impl KeyValueService {
    /// Creates the service.
    pub fn new(config: ServiceConfig) -> KeyValueService {
        KeyValueService {
            quotas: Arc::new(Quotas::new(Arc::clone(&config.authenticator), config.usage.clone())),
            listing_permits: ListingPermits::new(config.max_listings, config.core.shards()),
            client: LocalClient::new(config.core.clone(), config.clock.clone()),
            transaction_begins: Notify::new(),
            uuids: UuidGenerator::default(),
            batch_permits: FairSemaphore::new(MAX_BATCH_OPERATIONS_IN_PROGRESS),
            lock_queues: SharedQueues::default(),
            config,
        }
    }

    pub(crate) fn config(&self) -> &ServiceConfig {
        &self.config
    }

    /// Returns whether a request can use `local_quorum` through a default of this node or of a namespace.
    pub fn has_local_quorum_default(&self) -> bool {
        let defaults = self.config.defaults;
        let rules = self.authenticator().rules();
        let of_namespaces = rules.namespaces.iter().flat_map(|(_, namespace)| [namespace.r, namespace.w]).flatten();
        of_namespaces.chain([defaults.r, defaults.w]).any(|quorum| quorum == Quorum::LocalMajority)
    }

    pub(super) fn listing_permits(&self) -> &ListingPermits {
        &self.listing_permits
    }

    pub(super) fn batch_permits(&self) -> &FairSemaphore {
        &self.batch_permits
    }

    pub(crate) fn lock_queues(&self) -> &SharedQueues {
        &self.lock_queues
    }

    pub(super) fn transaction_begins(&self) -> &Notify {
        &self.transaction_begins
    }

    pub(super) fn max_inline_value_bytes(&self) -> usize {
        self.config.max_value_bytes.min(MAX_INLINE_VALUE_BYTES)
    }

    pub(crate) fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    /// Returns the size of each namespace in bytes, within 500 ms. Omits those whose first measurement takes longer.
    pub async fn namespace_usage(&self, scope: UsageScope) -> BTreeMap<KeyPrefix, u64> {
        self.quotas.usage(scope, self.core().consistency().prefixes()).await
    }

    /// Returns the handle to the core.
    pub fn core(&self) -> &CoreHandle {
        &self.config.core
    }

    /// Returns the client through which the protocols of the core use this node.
    pub fn client(&self) -> &LocalClient {
        &self.client
    }

    /// Attaches its partition key to a client's key, if it has one. The methods of the service do that themselves.
    pub fn place(&self, key: Key) -> Key {
        self.core().consistency().place(key)
    }

    /// Returns whether `key` is in a counter namespace.
    pub(super) fn is_counter(&self, key: &Key) -> bool {
        self.core().consistency().is_counter(key.as_bytes())
    }

    /// Returns whether `key` is outside the strong namespaces.
    pub(crate) fn is_eventual(&self, key: &Key) -> bool {
        self.core().consistency().of(key.as_bytes()) == Consistency::Eventual
    }

    /// Returns the node's authenticator.
    pub fn authenticator(&self) -> &Authenticator {
        &self.config.authenticator
    }

    /// Returns the secrets of context tokens and scoped tokens.
    pub fn secrets(&self) -> &TokenSecrets {
        &self.config.secrets
    }

    /// Returns the node's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.config.metrics
    }

    /// Returns the cluster time.
    pub fn now(&self) -> WallTime {
        self.config.clock.now()
    }

    /// Returns the node's clock.
    pub fn clock(&self) -> &ClusterClock {
        &self.config.clock
    }

    /// Admits, authorizes, charges, runs and counts each of `operations`. The list is not atomic. Operations on the same key
    /// run in order, and different keys run concurrently. An `idempotency_key` makes the writes safe to repeat.
    ///
    /// `on_reply` gets the index and the reply of each operation as soon as it ends. If it has no memory for the value of a
    /// get, it returns `Break` with the error of that get. The gets that have not started then fail with that error, and so
    /// do the later writes of the keys that remain unread.
    pub async fn execute<'a>(
        &'a self,
        caller: &Caller,
        mut operations: impl ExactSizeIterator<Item = Operation>,
        idempotency_key: Option<IdempotencyKey>,
        mut on_reply: impl FnMut(usize, Reply<Response<'a>>) -> ControlFlow<ServiceError>,
    ) {
        if operations.len() > 1 {
            let mut execution = Execution::new(self, caller, operations, idempotency_key);
            return poll_fn(|context| execution.poll(context, &mut on_reply)).await;
        }
        // A lone operation needs neither an order nor a permit of the batches.
        let mut progress = match operations.next() {
            Some(operation) => Progress::start(self, caller, operation, idempotency_key),
            None => return,
        };
        let _no_gets_are_left = poll_fn(|context| progress.poll(context).map(|reply| on_reply(0, reply))).await;
    }

    /// Calls [`Self::execute`] with a list of one.
    pub async fn execute_one(
        &self,
        caller: &Caller,
        operation: Operation,
        idempotency_key: Option<IdempotencyKey>,
    ) -> Reply<Response<'_>> {
        let mut only = None;
        let on_reply = |_, reply| {
            only = Some(reply);
            ControlFlow::Continue(())
        };
        self.execute(caller, std::iter::once(operation), idempotency_key, on_reply).await;
        only.unwrap_or_else(|| ServiceError::UnexpectedOutcome { in_doubt: true }.into())
    }

    /// Calls [`Self::execute`] with one get.
    pub async fn get(&self, caller: &Caller, request: GetRequest) -> Reply<ReadResponse<'_>> {
        let mut only = None;
        let on_reply = |_, Reply { result, consistency, condition, explanation }| {
            only = Some(Reply { result: result.and_then(Response::into_read), consistency, condition, explanation });
            ControlFlow::Continue(())
        };
        self.execute(caller, std::iter::once(Operation::Get(request)), None, on_reply).await;
        only.unwrap_or_else(|| ServiceError::UnexpectedOutcome { in_doubt: false }.into())
    }

    /// Returns whether `read` shows the state that the `if_none_match` condition names. Unlike the status of the read,
    /// this also holds for the tag of a key without a value.
    pub fn is_unchanged(&self, read: &ReadResponse<'_>, preconditions: &Preconditions) -> bool {
        let verified = preconditions.verify_with(self.secrets(), &read.key);
        let matches = match verified.ok().flatten().and_then(|verified| verified.if_none_match) {
            Some(EntityTags::Any) => !read.view.values.is_empty(),
            Some(EntityTags::Listed(tokens)) => tokens.iter().any(|token| read.view.is_described_by(token)),
            None => false,
        };
        matches && !matches!(read.status, ReadStatus::PreconditionFailed { .. })
    }

    /// Returns `prefix` followed by a UUIDv7. Within a partition key, it sorts after the keys that any node has generated
    /// for acknowledged writes, if their quorums overlap with `options`. The caller must have authorized the write.
    pub async fn generate_key(&self, prefix: Bytes, options: RequestOptions) -> Bytes {
        let options = options.for_write(self.defaults(), &self.settings_of(&prefix));
        ListingNode::new(&self.config, &self.client, &self.listing_permits)
            .generate_key(&self.uuids, self.clock(), prefix, options)
            .await
    }

    /// Returns an empty value with `attributes` and the defaults of the key's namespace.
    pub(crate) fn empty_content(&self, key: &Key, attributes: ValueAttributes) -> Result<NewContent, ServiceError> {
        if self.is_counter(key) {
            return Err(ServiceError::WriteOfCounter);
        }
        Ok(attributes.into_content(Bytes::new(), self.default_ttl_ms(key)))
    }

    /// Returns whether `tag` is exactly the entity tag of a raw value in the state that `read` has found.
    pub fn is_current(&self, read: &ReadResponse<'_>, tag: &str) -> bool {
        let token = Token::verify(&self.config.secrets.accepted(), &read.key, tag);
        token.is_ok_and(|token| read.view.is_described_by(&token))
    }

    /// Returns a scoped token for access that `caller` must have.
    pub fn create_scoped_token(
        &self,
        caller: &Caller,
        delegation: Delegation,
        visitor: Option<Visitor>,
    ) -> Result<String, ServiceError> {
        let secret = self.config.secrets.unsalted_signing();
        Ok(self.authenticator().sign_scoped_token(&secret, caller, delegation, visitor, self.now())?)
    }

    /// Identifies the holder of a scoped token.
    pub fn authenticate_scoped_token(&self, token: &str) -> Result<Caller, AuthError> {
        self.authenticator().authenticate_scoped_token(self.config.secrets.unsalted(), token, self.now())
    }

    /// Starts a listing. It counts toward `max_listings` only while it builds a page. Requires the `read` role for
    /// the whole prefix.
    pub fn list(&self, caller: &Caller, request: &ListRequest) -> Result<Listing, ServiceError> {
        caller.authorize(Role::Read, &request.prefix)?;
        let core = self.core();
        let query = request.to_query();
        let shared = query.shared_prefix();
        KeyAccess::new(self, caller).check_available(&shared)?;
        let rules = self.config.authenticator.rules();
        let nested = rules.namespaces.within(&shared).map(|prefix| self.defaults_of(prefix.as_bytes()));
        let own = self.defaults_of(&shared);
        // Within one partition key or one site, a listing must be as available as a read.
        let is_wide = own.r != Quorum::LocalMajority && core.consistency().partition_of_prefix(&shared).is_none();
        let others = nested.chain(is_wide.then(|| self.defaults()));
        let options = request.options.for_listing(own, others, core.status().replicas);
        let mode = match request.options.transaction {
            Some(id) => ListingMode::Transaction { id, user: caller.name().to_owned() },
            None => ListingMode::of_quorum(request.options.r),
        };
        let pager = Pager::new(query, request.detail, mode, options);
        let client = self.client.with_trace(Trace::new(request.options.explain));
        Listing::new(pager, options.timeout_ms, ListingNode::new(&self.config, &client, &self.listing_permits))
    }

    pub(super) fn has_history(&self, key: &Key) -> bool {
        self.authenticator().rules().namespaces.history_of(key.as_bytes()).is_some()
    }

    /// Returns the default TTL of a key. A put reads it after receiving its value, because the schema can change meanwhile.
    pub(super) fn default_ttl_ms(&self, key: &Key) -> Option<u64> {
        self.config.authenticator.rules().namespaces.effective(key.as_bytes())?.default_ttl_ms()
    }

    /// Returns the settings that namespaces give to the keys with `prefix`, without indexes and quotas.
    pub fn settings_of(&self, prefix: &[u8]) -> Namespace {
        let rules = self.config.authenticator.rules();
        let Some(settings) = rules.namespaces.effective(prefix) else { return Namespace::default() };
        let schemas = self.core().consistency();
        let limit = |quorum| schemas.limit(quorum);
        schemas.applicable(prefix, Namespace { r: settings.r.map(limit), w: settings.w.map(limit), ..settings.clone() })
    }

    /// Returns the options that apply unless the request or its namespace overrides them.
    pub fn defaults(&self) -> Options {
        let Options { r, w, .. } = self.config.defaults;
        Options { r: self.core().consistency().limit(r), w: self.core().consistency().limit(w), ..self.config.defaults }
    }

    /// Returns the default options in the namespace of `prefix`.
    pub(crate) fn defaults_of(&self, prefix: &[u8]) -> Options {
        self.defaults().with_namespace(&self.settings_of(prefix))
    }
}
