//! Which keys are strong, are counters or have partition keys, and how a request reaches them.

use super::core_handle::CoreHandle;
use super::error::{ServiceError, failed};
use super::request::RequestOptions;
use crate::auth::Caller;
use arc_swap::ArcSwap;
use dunlin_api::Consistency;
use dunlin_core::control::LiveLayouts;
use dunlin_core::replication::{
    Command, Failure, InteractiveOperation, InteractiveRequest, Outcome, StrongCommand, StrongOperation, TransactionId,
};
use dunlin_model::base::{ClusterVersion, Key, KeyPrefix, PartitionKey, WallTime};
use dunlin_model::policy::{Namespace, Quorum};
use dunlin_model::ring::{CounterKeys, PartitionId, PartitionKeys, PartitionRule, Partitioning};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often a request checks whether its keys have finished switching to strong consistency.
const SWITCH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The schemas of the prefixes in the node's layouts. Lookups take no lock. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct ConsistencyMap {
    /// The setting `cluster.consistency`.
    configured: Consistency,
    prefixes: Arc<ArcSwap<Prefixes>>,
}

#[derive(Debug, Default)]
struct Prefixes {
    /// The prefixes of the newest layout.
    strong: Vec<KeyPrefix>,
    /// The prefixes that all nodes treat as strong (switch rule).
    usable: Vec<KeyPrefix>,
    /// Whether a forced recovery is in progress. Each partition serves requests as soon as it has recovered.
    is_recovering: bool,
    /// The partition keys of the newest layout.
    partition_keys: PartitionKeys,
    partitioning: Partitioning,
    counters: CounterKeys,
    cluster_version: ClusterVersion,
    /// The lowest number of replicas in any live layout.
    replicas: Option<usize>,
}

/// The properties that a key has from the schemas of its prefixes.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeySchema {
    consistency: Consistency,
    pub(super) is_counter: bool,
}

fn covers(prefixes: &[KeyPrefix], key: &[u8]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

impl ConsistencyMap {
    /// Creates the map. If `configured` is strong, no key is eventual, even before the layouts say so.
    pub fn new(configured: Consistency, layouts: &LiveLayouts) -> ConsistencyMap {
        let map = ConsistencyMap { configured, prefixes: Arc::default() };
        map.update(layouts);
        map
    }

    /// Adopts the prefixes of `layouts`.
    pub fn update(&self, layouts: &LiveLayouts) {
        let oldest = layouts.oldest();
        let newest = layouts.newest();
        let is_recovering = oldest.strong_generation() != newest.strong_generation();
        let usable = layouts.usable_strong_prefixes().to_vec();
        self.prefixes.store(Arc::new(Prefixes {
            strong: newest.strong.prefixes.clone(),
            usable,
            is_recovering,
            partition_keys: newest.partition_keys.clone(),
            partitioning: newest.partitioning,
            counters: newest.counters.clone(),
            cluster_version: newest.cluster_version,
            replicas: layouts.versions.iter().map(|layout| layout.copies()).min(),
        }));
    }

    /// Fails unless a request for `keys` can have an idempotency key.
    pub fn check_idempotent<'k>(&self, keys: impl IntoIterator<Item = &'k Key>) -> Result<(), ServiceError> {
        if keys.into_iter().any(|key| self.of(key.as_bytes()) == Consistency::Eventual) {
            let reason = "it needs strong keys; to apply another write at most once, use If-Match or If-None-Match";
            return Err(ServiceError::IdempotencyUnsupported(reason));
        }
        if self.prefixes.load().cluster_version < ClusterVersion::V4 {
            return Err(ServiceError::IdempotencyUnsupported(
                "it needs cluster version 4; run `dunlin cluster upgrade`",
            ));
        }
        Ok(())
    }

    pub(super) fn partitioning(&self) -> Partitioning {
        self.prefixes.load().partitioning
    }

    /// Limits a configured quorum to the number of replicas, which a forced change can lower.
    pub(super) fn limit(&self, quorum: Quorum) -> Quorum {
        let Quorum::Count(2..) = quorum else { return quorum };
        self.prefixes.load().replicas.map_or(quorum, |replicas| quorum.limited_to(replicas))
    }

    /// Returns `settings` without those that have no effect on the keys with `prefix`.
    pub fn applicable(&self, prefix: &[u8], settings: Namespace) -> Namespace {
        if self.of(prefix) == Consistency::Strong {
            settings.for_strong_keys()
        } else if self.is_counter(prefix) {
            settings.for_counters()
        } else {
            settings
        }
    }

    /// Attaches its partition key to a client's key, if it has one (placement rule).
    pub fn place(&self, key: Key) -> Key {
        let prefixes = self.prefixes.load();
        prefixes.partition_keys.place(key, prefixes.partitioning)
    }

    /// Like [`Self::place`], and also returns the schema of the key.
    pub(super) fn resolve(&self, key: Key) -> (Key, KeySchema) {
        let prefixes = self.prefixes.load();
        let schema = self.schema(&prefixes, key.as_bytes());
        (prefixes.partition_keys.place(key, prefixes.partitioning), schema)
    }

    fn schema(&self, prefixes: &Prefixes, key: &[u8]) -> KeySchema {
        let consistency = if covers(&prefixes.strong, key) { Consistency::Strong } else { self.configured };
        KeySchema { consistency, is_counter: prefixes.counters.covers(key) }
    }

    /// Returns whether `key` differs from the result of [`Self::place`].
    pub fn is_misplaced(&self, key: &Key) -> bool {
        key.partition_key() != self.partition_key_of(key.as_bytes())
    }

    /// Returns the partition key that all keys which start with `prefix` share, if there is one.
    pub(crate) fn partition_key_of(&self, prefix: &[u8]) -> Option<PartitionKey> {
        let prefixes = self.prefixes.load();
        prefixes.partition_keys.of(prefix, prefixes.partitioning)
    }

    /// Returns the partition of all keys that start with `prefix`, if they share a partition key.
    pub fn partition_of_prefix(&self, prefix: &[u8]) -> Option<PartitionId> {
        let prefixes = self.prefixes.load();
        prefixes.partition_keys.partition_of(prefix, prefixes.partitioning)
    }

    /// Returns the namespaces that have partition keys.
    pub fn partition_rules(&self) -> Vec<PartitionRule> {
        self.prefixes.load().partition_keys.rules().to_vec()
    }

    /// Returns the consistency of `key`. For a prefix, it is strong only if all keys with that prefix are.
    pub fn of(&self, key: &[u8]) -> Consistency {
        if covers(&self.prefixes.load().strong, key) { Consistency::Strong } else { self.configured }
    }

    /// Returns whether `key`, or every key with that prefix, is a convergent counter.
    pub fn is_counter(&self, key: &[u8]) -> bool {
        self.prefixes.load().counters.covers(key)
    }

    /// Returns the prefixes that were given the type `counter`.
    pub fn counter_prefixes(&self) -> Vec<KeyPrefix> {
        self.prefixes.load().counters.prefixes().to_vec()
    }

    /// Returns the prefixes that have a schema, once for each of its settings.
    pub fn prefixes(&self) -> Vec<KeyPrefix> {
        let partitioned = self.partition_rules().into_iter().map(|rule| rule.prefix);
        partitioned.chain(self.strong_prefixes()).chain(self.counter_prefixes()).collect()
    }

    /// Returns the prefixes that were made strong.
    pub fn strong_prefixes(&self) -> Vec<KeyPrefix> {
        self.prefixes.load().strong.clone()
    }

    /// Returns whether `key` is strong on all nodes, and no recovery is in progress.
    pub fn is_usable(&self, key: &[u8]) -> bool {
        let prefixes = self.prefixes.load();
        covers(&prefixes.usable, key) && !prefixes.is_recovering
    }

    /// Waits until none of `keys` is between eventual and strong, and returns what remains of the timeout.
    ///
    /// Nodes learn at slightly different times that a switch has ended. Waiting makes a new namespace usable through
    /// every node as soon as one node reports it.
    pub(super) async fn await_switch(&self, keys: &[&[u8]], timeout_ms: u64) -> Result<u64, Failure> {
        let is_switching =
            || keys.iter().any(|key| !covers(&self.prefixes.load().usable, key) && self.of(key) == Consistency::Strong);
        if !is_switching() {
            return Ok(timeout_ms);
        }
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(timeout_ms / 2) {
            tokio::time::sleep(SWITCH_POLL_INTERVAL).await;
            if !is_switching() {
                return Ok(timeout_ms.saturating_sub(started.elapsed().as_millis() as u64));
            }
        }
        Err(Failure::NotReady)
    }
}

/// Returns the time at which the front end evaluates expiry. For a strong key only the core does, because this node's
/// clock could hide a value that another node still returns (strong-expiry rule).
pub(super) fn expiry_time(consistency: Consistency, now: WallTime) -> WallTime {
    match consistency {
        Consistency::Eventual => now,
        Consistency::Strong => WallTime(0),
    }
}

/// An interactive transaction, and the caller that uses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Session {
    id: TransactionId,
    user: String,
}

impl Session {
    pub(super) fn new(id: TransactionId, caller: &Caller) -> Session {
        Session { id, user: caller.name().to_owned() }
    }

    pub(super) async fn run(&self, core: &CoreHandle, operation: InteractiveOperation, timeout_ms: u64) -> Outcome {
        core.execute_strong(StrongCommand::new(self.operation(operation), timeout_ms)).await
    }

    /// Addresses an operation to this transaction.
    pub(super) fn operation(&self, operation: InteractiveOperation) -> StrongOperation {
        StrongOperation::Continue(InteractiveRequest { id: self.id, user: Some(self.user.clone()), operation })
    }
}

/// How a request for one key is executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Mode {
    Eventual,
    Strong,
    Transaction(Session),
}

impl Mode {
    /// Fails if the request has an option that does not apply to its key.
    pub(super) fn of(
        core: &CoreHandle,
        caller: &Caller,
        key: &Key,
        options: &RequestOptions,
    ) -> Result<Mode, ServiceError> {
        let map = core.consistency();
        Mode::with_schema(map.schema(&map.prefixes.load(), key.as_bytes()), caller, options)
    }

    /// Like [`Self::of`], for a key whose schema is known.
    #[inline]
    pub(super) fn with_schema(
        schema: KeySchema,
        caller: &Caller,
        options: &RequestOptions,
    ) -> Result<Mode, ServiceError> {
        let mode = match (options.transaction, schema.consistency) {
            (Some(_), _) if schema.is_counter => return Err(ServiceError::CounterInTransaction),
            (Some(id), _) => Mode::Transaction(Session::new(id, caller)),
            (None, Consistency::Strong) => Mode::Strong,
            (None, Consistency::Eventual) => return Ok(Mode::Eventual),
        };
        options.check_strong()?;
        Ok(mode)
    }

    pub(super) fn consistency(&self) -> Consistency {
        match self {
            Mode::Eventual => Consistency::Eventual,
            Mode::Strong | Mode::Transaction(_) => Consistency::Strong,
        }
    }

    /// Executes a command for a strong key.
    pub(super) async fn execute(&self, core: &CoreHandle, mut command: Box<Command>) -> Outcome {
        let switched = core.consistency().await_switch(&[command.key.as_bytes()], command.options.timeout_ms).await;
        command.options.timeout_ms = match switched {
            Ok(timeout_ms) => timeout_ms,
            Err(failure) => return Outcome::Failed(failure),
        };
        let Mode::Transaction(session) = self else { return core.execute(command).await };
        let Command { key, operation, options } = *command;
        let operation = session.operation(InteractiveOperation::Key(key, operation));
        core.execute_strong(StrongCommand { operation, timeout_ms: options.timeout_ms, explain: options.explain }).await
    }
}

/// Returns the error for an outcome that is not the success that a request expects.
pub(super) fn unexpected(outcome: Outcome, core: &CoreHandle) -> ServiceError {
    match outcome {
        Outcome::Failed(failure) => failed(failure, core, None),
        _ => ServiceError::UnexpectedOutcome { in_doubt: false },
    }
}
