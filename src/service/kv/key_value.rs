//! Get, put, patch, delete and list.

use super::attributes::{Ttl, ValueAttributes, content_patch};
use super::config::ServiceConfig;
use super::error::{ServiceError, failed};
use super::listing::{Listing, ListingNode, ListingPermits};
use super::mode::{Mode, expiry_time};
use super::preconditions::{EntityTags, Preconditions, WriteConditions, WriteKind};
use super::prepared_write::{PreparedWrite, new_author};
use super::request::{GetRequest, ListRequest, RequestOptions, WriteRequest};
use super::response::{Acks, ConditionMode, ReadResponse, ReadStatus, Reply, WriteResponse};
use super::spans::CallSpans;
use super::uuids::UuidGenerator;
use crate::auth::{AuthError, Authenticator, Caller, Delegation, TokenSecrets};
use crate::client::LocalClient;
use crate::usage::{QuotaError, Quotas, UsageScope};
use bytes::Bytes;
use dunlin_api::{Consistency, Role};
use dunlin_core::listing::{ListingMode, Pager};
use dunlin_core::replication::{
    self, Command, Condition, Explanation, Failure, KeyView, NewContent, NewExpiry, Options, Outcome, Quorum,
    ReadResult, TransactionError,
};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{DotSet, Token};
use dunlin_model::filter::{Patch, PatchError};
use dunlin_model::policy::{BlindWrites, Namespace};
use dunlin_runtime::cluster::admissions::Admission;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::fairness::FairSemaphore;
use dunlin_runtime::handle::CoreHandle;
use dunlin_runtime::telemetry::metrics::Metrics;
use dunlin_runtime::usage::with_charges;
use std::collections::{BTreeMap, BTreeSet};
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
    /// Notified before an interactive transaction begins.
    transaction_begins: Notify,
    uuids: UuidGenerator,
}

/// An authorized put that is waiting for its value. See [`KeyValueService::prepare_put`].
#[derive(Debug)]
pub struct PreparedPut<'a> {
    service: &'a KeyValueService,
    caller: Caller,
    write: Box<PreparedWrite>,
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
    pub fn is_counter(&self, key: &Key) -> bool {
        self.core().consistency().is_counter(key.as_bytes())
    }

    /// Returns whether `key` is outside the strong namespaces.
    pub fn is_eventual(&self, key: &Key) -> bool {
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

    /// Reads a key from a quorum. A key without a value is a success with no siblings. Requires the `read` role.
    pub async fn get(&self, caller: &Caller, request: GetRequest) -> Reply<ReadResponse<'_>> {
        let (key, schema) = self.core().consistency().resolve(request.key);
        if let Err(error) = self.authenticator().authorize_key(caller, Role::Read, &key) {
            return ServiceError::from(error).into();
        }
        let conditions = match request.preconditions.verify_with(self.secrets(), &key) {
            Ok(conditions) => conditions,
            Err(error) => return ServiceError::from(error).into(),
        };
        let mode = match Mode::with_schema(schema, caller, &request.options) {
            Ok(mode) => mode,
            Err(error) => return error.into(),
        };
        let namespace = self.namespace(&key);
        let options = request.options.for_read(self.defaults().with_namespace(&namespace));
        let (outcome, explanation) = self.execute(&mode, &key, replication::Operation::Get, options).await;
        let consistency = mode.consistency();
        self.config.metrics.count_quorum("read", &outcome);
        let result = match outcome {
            Outcome::Read(ReadResult { state, responses, replicas, hinted }) => {
                let now = if KeyView::depends_on_time(&state) { self.now() } else { WallTime(0) };
                let mut response = ReadResponse {
                    key,
                    status: ReadStatus::Ok,
                    selection: request.selection.in_namespace(&namespace),
                    view: KeyView::new(state, expiry_time(consistency, now), &namespace),
                    acks: Acks { count: responses, replicas, hinted },
                    is_counter: schema.is_counter,
                    consistency,
                    secrets: &self.config.secrets,
                };
                response.status = response.evaluate(&conditions);
                Ok(response)
            }
            Outcome::Failed(failure) => Err(failed(failure, self.core(), None)),
            _ => Err(ServiceError::UnexpectedOutcome { in_doubt: false }),
        };
        Reply { result, consistency, condition: None, explanation }
    }

    /// Returns whether `read` shows the state that the `if_none_match` condition names. Unlike the status of the read,
    /// this also holds for the tag of a key without a value.
    pub fn is_unchanged(&self, read: &ReadResponse<'_>, preconditions: &Preconditions) -> bool {
        let verified = preconditions.verify_with(self.secrets(), &read.key);
        let matches = match verified.ok().and_then(|verified| verified.if_none_match) {
            Some(EntityTags::Any) => !read.view.values.is_empty(),
            Some(EntityTags::Listed(tokens)) => tokens.iter().any(|token| read.view.is_described_by(token)),
            None => false,
        };
        matches && !matches!(read.status, ReadStatus::PreconditionFailed { .. })
    }

    /// Stores a value of up to [`MAX_INLINE_VALUE_BYTES`]. Requires the `write` role.
    pub async fn put(
        &self,
        caller: &Caller,
        request: WriteRequest,
        attributes: ValueAttributes,
        value: Bytes,
    ) -> Reply<WriteResponse> {
        match self.prepare_put(caller, request) {
            Ok(put) => put.execute(attributes, value).await,
            Err(error) => error.into(),
        }
    }

    /// Runs the checks of [`put`](Self::put) that do not need the value, so that a front end can reject a request before it
    /// receives the value.
    pub fn prepare_put(&self, caller: &Caller, request: WriteRequest) -> Result<PreparedPut<'_>, ServiceError> {
        let write = self.prepare_write(caller, request, WriteKind::Put)?;
        Ok(PreparedPut { service: self, caller: caller.clone(), write })
    }

    /// Returns `prefix` followed by a UUIDv7. Within a partition key, it sorts after the keys that any node has generated
    /// for acknowledged writes, if their quorums overlap with `options`. The caller must have authorized the write.
    pub async fn generate_key(&self, prefix: Bytes, options: RequestOptions) -> Bytes {
        let options = options.for_write(self.defaults(), &self.settings_of(&prefix));
        ListingNode::new(&self.config, &self.client, &self.listing_permits)
            .generate_key(&self.uuids, self.clock(), prefix, options)
            .await
    }

    /// Like [`Self::prepare_put`], for a generated key. Every setting of `blind_writes` allows the write.
    pub fn prepare_post(&self, caller: &Caller, request: WriteRequest) -> Result<PreparedPut<'_>, ServiceError> {
        let write = self.prepare_write(caller, request, WriteKind::Post)?;
        Ok(PreparedPut { service: self, caller: caller.clone(), write })
    }

    /// Returns an empty value with `attributes` and the defaults of the key's namespace.
    pub(crate) fn empty_content(&self, key: &Key, attributes: ValueAttributes) -> Result<NewContent, ServiceError> {
        if self.is_counter(key) {
            return Err(ServiceError::WriteOfCounter);
        }
        Ok(attributes.into_content(Bytes::new(), self.default_ttl_ms(key)))
    }

    /// Returns whether the entity tag `tag` stands for the state that `read` has found.
    pub fn is_current(&self, read: &ReadResponse<'_>, tag: &str) -> bool {
        let token = Token::verify(&self.config.secrets.accepted(), &read.key, tag);
        // Expiry changes the visible value without changing the hash.
        token.is_ok_and(|token| token.live_hash == read.view.live_hash) && !read.view.hides_expired
    }

    /// Changes a JSON value, and returns the new one. Requires the `write` role, which includes `read`. Returns `Err` if
    /// the patch does not reach the core, or would grow a full namespace.
    pub async fn patch(
        &self,
        caller: &Caller,
        request: WriteRequest,
        patch: Patch,
        ttl: Option<Ttl>,
    ) -> Result<Reply<ReadResponse<'_>>, ServiceError> {
        let _admission = self.core().admit();
        let PreparedWrite { key, mode, options, conditions, author, .. } =
            *self.prepare_write(caller, request, WriteKind::Patch)?;
        // A history stores the whole value again.
        let copying = if patch.has_copy() || author.is_some() { BTreeSet::from([&key]) } else { BTreeSet::new() };
        let mut max_bytes = self.max_inline_value_bytes();
        let mut refusal = None;
        let charges = match self.quotas.charge_copying(caller, &[(&key, patch.bytes())], &copying).await {
            Err(error @ QuotaError::Exceeded { .. }) => {
                let versions = self.core().replaceable_versions(&key, options).await;
                max_bytes = max_bytes.min(versions.iter().map(|old| old.content.value.len()).max().unwrap_or(0));
                refusal = Some(error);
                Vec::new()
            }
            charged => charged?,
        };
        let patch = content_patch(patch, ttl, max_bytes);
        let operation = replication::Operation::Patch(patch, conditions.condition).by(author);
        let (outcome, explanation) = with_charges(charges, self.execute(&mode, &key, operation, options)).await;
        self.config.metrics.count_quorum("write", &outcome);
        if let Some(refusal) = refusal
            && let Outcome::Failed(Failure::Transaction(TransactionError::Patch(_, error))) = &outcome
            && matches!(**error, PatchError::TooLarge(_))
        {
            return Err(refusal.into());
        }
        let consistency = mode.consistency();
        let result = match outcome {
            Outcome::Read(read) => Ok(ReadResponse::of_operation(key.clone(), read, &self.config.secrets, consistency)),
            outcome => Err(self.write_error(&key, outcome)),
        };
        Ok(Reply { result, consistency, condition: Some(ConditionMode::of(consistency)), explanation })
    }

    /// Deletes a key. Deleting a key without a value succeeds. Requires the `write` role.
    pub async fn delete(&self, caller: &Caller, request: WriteRequest) -> Reply<WriteResponse> {
        let _admission = self.core().admit();
        match self.prepare_write(caller, request, WriteKind::Delete) {
            Ok(mut write) => self.write(&mut write, None).await,
            Err(error) => error.into(),
        }
    }

    /// Returns a scoped token for access that `caller` must have.
    pub fn create_scoped_token(&self, caller: &Caller, delegation: Delegation) -> Result<String, ServiceError> {
        let secret = self.config.secrets.unsalted_signing();
        Ok(self.authenticator().sign_scoped_token(&secret, caller, delegation, self.now())?)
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
        let rules = self.config.authenticator.rules();
        rules.restores.check_prefix(caller, &shared)?;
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
        Listing::new(pager, options.timeout_ms, ListingNode::new(&self.config, &self.client, &self.listing_permits))
    }

    pub(super) fn namespace(&self, key: &Key) -> Namespace {
        self.settings_of(key.as_bytes())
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

    pub(super) fn prepare_write(
        &self,
        caller: &Caller,
        request: WriteRequest,
        kind: WriteKind,
    ) -> Result<Box<PreparedWrite>, ServiceError> {
        let WriteRequest { key, options, preconditions } = request;
        let (key, schema) = self.core().consistency().resolve(key);
        self.authenticator().authorize_key(caller, Role::Write, &key)?;
        let is_counter = schema.is_counter;
        if is_counter && kind != WriteKind::Delete {
            return Err(ServiceError::WriteOfCounter);
        }
        let namespace = self.namespace(&key);
        let verified = preconditions.verify_with(self.secrets(), &key)?;
        let mode = Mode::with_schema(schema, caller, &options)?;
        let conditions = match mode {
            Mode::Eventual if is_counter => verified.for_write()?,
            Mode::Eventual => verified.for_write()?.in_namespace(&namespace, kind)?,
            Mode::Strong if namespace.blind_writes == Some(BlindWrites::Reject) => {
                verified.for_strong_write()?.in_namespace(&namespace, kind)?
            }
            // A transaction validates its reads, so its writes are not blind.
            Mode::Strong | Mode::Transaction(_) => verified.for_strong_write()?,
        };
        let options = options.for_caller(caller, self.config.defaults).for_write(self.defaults(), &namespace);
        let author = (namespace.history_ms.is_some() && mode == Mode::Strong).then(|| new_author(caller));
        Ok(Box::new(PreparedWrite { key, mode, is_counter, options, conditions, author }))
    }

    /// Executes a put, or a delete if `content` is `None`.
    async fn write(&self, write: &mut PreparedWrite, content: Option<NewContent>) -> Reply<WriteResponse> {
        let kind = if content.is_some() { WriteKind::Put } else { WriteKind::Delete };
        let operation = write.take_operation(content);
        let executed = self.execute(&write.mode, &write.key, operation, write.options).await;
        if kind == WriteKind::Delete {
            self.quotas.on_delete(&write.key);
        }
        let mut reply = self.write_reply(write, kind, executed);
        self.add_context(write, &mut reply).await;
        reply
    }

    fn write_reply(
        &self,
        write: &PreparedWrite,
        kind: WriteKind,
        (outcome, explanation): (Outcome, Option<Explanation>),
    ) -> Reply<WriteResponse> {
        let PreparedWrite { key, mode, conditions, .. } = write;
        let is_put = kind == WriteKind::Put;
        let secret = &self.config.secrets.signing();
        let consistency = mode.consistency();
        let checked = (conditions.condition != Condition::Always).then_some(ConditionMode::of(consistency));
        self.config.metrics.count_quorum("write", &outcome);
        let result = match outcome {
            Outcome::Written(mut result) => {
                result.created &= is_put;
                Ok(WriteResponse::new(result, secret, key, consistency))
            }
            outcome => Err(self.write_error(key, outcome)),
        };
        Reply { result, consistency, condition: checked, explanation }
    }

    pub(super) fn write_error(&self, key: &Key, outcome: Outcome) -> ServiceError {
        let secret = &self.config.secrets.signing();
        let token = |live_hash| Token { context: DotSet::EMPTY, live_hash }.sign(secret, key, &DotSet::EMPTY);
        match outcome {
            Outcome::PreconditionFailed { live_hash } => ServiceError::PreconditionFailed { etag: token(live_hash) },
            // The context tells clients that the key is absent, and not the endpoint.
            Outcome::Failed(failure) if failure.is_absent_key() => failed(failure, self.core(), Some(token(0))),
            Outcome::Failed(failure) => failed(failure, self.core(), None),
            _ => ServiceError::UnexpectedOutcome { in_doubt: true },
        }
    }

    /// If the write has exceeded a sibling limit, reads the key and adds a token that covers none of its siblings.
    async fn add_context(&self, write: &PreparedWrite, reply: &mut Reply<WriteResponse>) {
        let Err(ServiceError::Failed { failure, context, .. }) = &mut reply.result else { return };
        let key = &write.key;
        if matches!(failure, Failure::TooManySiblings { .. } | Failure::SiblingsTooLarge { .. })
            && let (Outcome::Read(read), _) =
                self.execute(&Mode::Eventual, key, replication::Operation::Get, write.options).await
        {
            let view = KeyView::new(read.state, self.now(), &self.namespace(key));
            *context = Some(view.token(&self.config.secrets.signing(), key, std::iter::empty()));
        }
    }

    pub(super) fn execute<'a>(
        &'a self,
        mode: &'a Mode,
        key: &Key,
        operation: replication::Operation,
        options: Options,
    ) -> impl Future<Output = (Outcome, Option<Explanation>)> + use<'a> {
        let mut command = Box::new(Command { key: key.clone(), operation, options });
        let spans = CallSpans::start(&mut command.options.explain);
        async move {
            let outcome = match mode {
                Mode::Eventual => self.core().execute(command).await,
                // Boxed so that it does not enlarge the future of an eventual request.
                _ => Box::pin(mode.execute(self.core(), command)).await,
            };
            spans.finish(outcome, self.core())
        }
    }
}

impl PreparedPut<'_> {
    /// Returns the key.
    pub fn key(&self) -> &Key {
        &self.write.key
    }

    pub(crate) fn admit(&self) -> Admission {
        self.service.core().admit()
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the quorums and the timeout.
    pub fn options(&self) -> Options {
        self.write.options
    }

    /// Returns whether the put is part of an interactive transaction, which cannot write a large value.
    pub fn is_in_transaction(&self) -> bool {
        matches!(self.write.mode, Mode::Transaction(_))
    }

    /// Returns an empty value with `attributes` and the defaults of the namespace.
    pub(crate) fn empty_content(&self, attributes: ValueAttributes) -> NewContent {
        attributes.into_content(Bytes::new(), self.service.default_ttl_ms(self.key()))
    }

    /// Returns the expiry that `ttl` stands for in the key's namespace.
    pub(crate) fn expiry(&self, ttl: Ttl) -> NewExpiry {
        ttl.expiry(self.service.default_ttl_ms(self.key()))
    }

    /// Returns the command that stores `content` outside any transaction. The caller executes it and passes the outcome
    /// to [`Self::reply`].
    pub(crate) fn command(&mut self, content: NewContent) -> Command {
        let operation = self.write.take_operation(Some(content));
        Command { key: self.write.key.clone(), operation, options: self.write.options }
    }

    pub(crate) async fn reply(self, outcome: Outcome) -> Reply<WriteResponse> {
        let mut reply = self.service.write_reply(&self.write, WriteKind::Put, outcome.split_explanation());
        self.service.add_context(&self.write, &mut reply).await;
        reply
    }

    /// Returns the size of the largest value that the put supersedes. A context without a condition is not enough, because
    /// any number of concurrent writes could supersede the same value, and would all remain as siblings.
    pub(crate) async fn replaced_bytes(&self) -> Option<u64> {
        let PreparedWrite { key, options, conditions: WriteConditions { seen, condition }, .. } = &*self.write;
        if seen.is_some() && !matches!(condition, Condition::LiveHashIn(_)) {
            return None;
        }
        let versions = self.service.core().replaceable_versions(key, *options).await;
        let superseded = versions.iter().filter(|old| seen.as_ref().is_none_or(|seen| seen.contains(old.dot)));
        superseded.map(|old| old.content.client_bytes()).max()
    }

    /// Stores a value of up to [`MAX_INLINE_VALUE_BYTES`].
    pub async fn execute(mut self, attributes: ValueAttributes, value: Bytes) -> Reply<WriteResponse> {
        let limit = self.service.max_inline_value_bytes();
        if value.len() > limit {
            return ServiceError::ValueTooLarge { limit }.into();
        }
        let _admission = self.admit();
        // A restore may have begun while the value was being received.
        if let Err(error) = self.service.authenticator().rules().restores.check_key(&self.caller, self.key().as_bytes())
        {
            return ServiceError::from(error).into();
        }
        let content = attributes.into_content(value, self.service.default_ttl_ms(self.key()));
        let charges = match self.service.quotas.charge(&self.caller, &[(self.key(), content.bytes())]).await {
            Ok(charges) => charges,
            Err(QuotaError::Exceeded { .. }) if self.replaced_bytes().await >= Some(content.bytes() as u64) => {
                Vec::new()
            }
            Err(error) => return ServiceError::from(error).into(),
        };
        if charges.is_empty() {
            return self.service.write(&mut self.write, Some(content)).await;
        }
        with_charges(charges, self.service.write(&mut self.write, Some(content))).await
    }
}
