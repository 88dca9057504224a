//! Which keys are strong, are counters or have partition keys.

use arc_swap::ArcSwap;
use dunlin_api::Consistency;
use dunlin_core::control::{LayoutFreshness, LiveLayouts};
use dunlin_core::replication::Failure;
use dunlin_model::base::{Key, KeyPrefix, PartitionKey};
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
    /// The prefixes that serve strong requests (switch rule).
    usable: Vec<KeyPrefix>,
    /// Whether the node has lost its layouts, and has not received the current ones yet.
    is_outdated: bool,
    /// The partition keys of the newest layout.
    partition_keys: PartitionKeys,
    partitioning: Partitioning,
    counters: CounterKeys,
    /// The lowest number of replicas in any live layout.
    replicas: Option<usize>,
}

/// The properties that a key has from the schemas of its prefixes.
#[derive(Debug, Clone, Copy)]
pub struct KeySchema {
    /// Whether the key is strong or eventual.
    pub consistency: Consistency,
    /// Whether the key is a convergent counter.
    pub is_counter: bool,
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
        let newest = layouts.newest();
        let usable = layouts.usable_strong_prefixes().to_vec();
        self.prefixes.store(Arc::new(Prefixes {
            strong: newest.strong.prefixes.clone(),
            usable,
            is_outdated: layouts.freshness == LayoutFreshness::Unknown,
            partition_keys: newest.partition_keys.clone(),
            partitioning: newest.partitioning,
            counters: newest.counters.clone(),
            replicas: layouts.versions.iter().map(|layout| layout.copies()).min(),
        }));
    }

    /// Returns whether prefixes can have schemas that this node does not know yet, because it has lost its layouts.
    pub fn is_outdated(&self) -> bool {
        self.prefixes.load().is_outdated
    }

    /// Returns how keys map to partitions.
    pub fn partitioning(&self) -> Partitioning {
        self.prefixes.load().partitioning
    }

    /// Limits a configured quorum to the number of replicas, which a forced change can lower.
    pub fn limit(&self, quorum: Quorum) -> Quorum {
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
    pub fn resolve(&self, key: Key) -> (Key, KeySchema) {
        let prefixes = self.prefixes.load();
        let schema = self.schema(&prefixes, key.as_bytes());
        (prefixes.partition_keys.place(key, prefixes.partitioning), schema)
    }

    /// Returns the schema of `key`.
    pub fn schema_of(&self, key: &[u8]) -> KeySchema {
        self.schema(&self.prefixes.load(), key)
    }

    fn schema(&self, prefixes: &Prefixes, key: &[u8]) -> KeySchema {
        let consistency = if covers(&prefixes.strong, key) { Consistency::Strong } else { self.configured };
        KeySchema { consistency, is_counter: prefixes.counters.covers(key) }
    }

    /// Returns the partition key that all keys which start with `prefix` share, if there is one.
    pub fn partition_key_of(&self, prefix: &[u8]) -> Option<PartitionKey> {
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

    /// Returns whether `key` is strong, but does not serve strong requests yet.
    pub fn is_switching(&self, key: &[u8]) -> bool {
        !covers(&self.prefixes.load().usable, key) && self.of(key) == Consistency::Strong
    }

    /// Waits until none of `keys` is between eventual and strong, and returns what remains of the timeout.
    ///
    /// Nodes learn at slightly different times that a switch has ended. Waiting makes a new namespace usable through
    /// every node as soon as one node reports it.
    pub async fn await_switch(&self, keys: &[&[u8]], timeout_ms: u64) -> Result<u64, Failure> {
        let is_switching = || keys.iter().any(|key| self.is_switching(key));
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
