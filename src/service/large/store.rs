//! Gives the upload protocol access to the cluster.

use super::pacing::{ChunkLatency, MAX_PERMITS, OtherTraffic};
use dunlin_api::{Consistency, MemberState};
use dunlin_core::large::{CollectionDuty, Entry, ObjectStore, PassScope};
use dunlin_core::replication::{Command, ListCommand, Operation, Outcome};
use dunlin_model::base::{Key, Now};
use dunlin_model::ring::{PartitionId, Partitioning};
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::fairness::lock;
use dunlin_runtime::handle::CoreHandle;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// For this long after a request did not fit, unused chunks get no grace period.
const RECLAIM_TIME: Duration = Duration::from_secs(30);

/// Executes commands through this node's shards, without access checks.
#[derive(Debug, Clone)]
pub struct ClusterStore {
    core: CoreHandle,
    clock: ClusterClock,
    /// Replaces the timeout of each command that transfers no chunk.
    timeout_ms: Option<u64>,
    /// When this node last refused a request that did not fit.
    refused_at: Arc<Mutex<Option<Instant>>>,
    chunk_reads: Arc<Mutex<ChunkLatency>>,
    chunk_writes: Arc<Mutex<ChunkLatency>>,
    traffic: Arc<Mutex<OtherTraffic>>,
}

impl ClusterStore {
    pub(super) fn new(core: CoreHandle, clock: ClusterClock) -> ClusterStore {
        ClusterStore {
            core,
            clock,
            timeout_ms: None,
            refused_at: Arc::default(),
            chunk_reads: Arc::default(),
            chunk_writes: Arc::default(),
            traffic: Arc::default(),
        }
    }

    pub(super) fn with_timeout(&self, timeout_ms: Option<u64>) -> ClusterStore {
        ClusterStore { timeout_ms, ..self.clone() }
    }

    pub(super) fn place(&self, key: Key) -> Key {
        self.core.consistency().place(key)
    }

    /// Returns the number of permits for reading a chunk ahead.
    pub(super) fn read_permits(&self) -> usize {
        lock(&self.chunk_reads).permits(Instant::now())
    }

    /// Returns the number of permits for writing a chunk. Small writes share the log with chunks, and would wait for the
    /// whole backlog of a saturated disk.
    pub(super) fn write_permits(&self) -> usize {
        let now = Instant::now();
        let is_shared = lock(&self.traffic).is_present(self.core.activity().key_requests(), now);
        if is_shared { MAX_PERMITS } else { lock(&self.chunk_writes).permits(now) }
    }

    async fn transfer_chunk(&self, mut command: Command, latency: &Mutex<ChunkLatency>) -> Outcome {
        let started = Instant::now();
        command.options.timeout_ms = command.options.timeout_ms.max(lock(latency).timeout_ms(started));
        let outcome = self.core.execute(command).await;
        lock(latency).record(started.elapsed(), Instant::now());
        outcome
    }

    /// Returns the number of internal keys on this node, and the number of members that are down.
    pub(super) fn collection_triggers(&self) -> (usize, usize) {
        let status = self.core.status();
        let down = status.members.iter().filter(|member| matches!(member.state, MemberState::Down | MemberState::Left));
        (status.local_partitions.iter().map(|partition| partition.internal_keys).sum(), down.count())
    }

    /// Returns the partitions in which this node stores internal keys, or the whole cluster if space is needed.
    pub(super) fn collection_scope(&self) -> PassScope {
        let status = self.core.status();
        let stored = status.local_partitions.iter().filter(|local| local.internal_keys > 0);
        let partitions: Vec<_> = stored.map(|local| PartitionId(local.partition)).collect();
        // A full node may have refused all objects of a partition that it must collect.
        if self.is_reclaiming() || (self.needs_space() && !partitions.is_empty()) {
            return PassScope::Cluster;
        }
        PassScope::Partitions(Partitioning::new(status.partitions).unwrap_or_default(), partitions)
    }

    pub(super) fn needs_space(&self) -> bool {
        self.is_reclaiming() || !self.core.status().full_nodes.is_empty()
    }

    pub(super) fn start_reclaiming(&self) {
        *lock(&self.refused_at) = Some(Instant::now());
    }

    /// Returns whether this node collects in all partitions, because no other node knows that space is needed.
    fn is_reclaiming(&self) -> bool {
        lock(&self.refused_at).is_some_and(|at| at.elapsed() < RECLAIM_TIME)
    }
}

impl ObjectStore for ClusterStore {
    async fn execute(&self, mut command: Command) -> Outcome {
        match (Entry::is_chunk(&command.key), &command.operation) {
            (true, Operation::Get) => self.transfer_chunk(command, &self.chunk_reads).await,
            (true, Operation::Write { content: Some(_), .. }) => self.transfer_chunk(command, &self.chunk_writes).await,
            _ => {
                command.options.timeout_ms = self.timeout_ms.unwrap_or(command.options.timeout_ms);
                self.core.execute(command).await
            }
        }
    }

    async fn list(&self, mut command: ListCommand) -> Outcome {
        command.options.timeout_ms = self.timeout_ms.unwrap_or(command.options.timeout_ms);
        self.core.list(command).await
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn now(&self) -> Now {
        Now { wall: self.clock.now(), ..self.clock.uncorrected() }
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn replicas(&self) -> usize {
        self.core.status().replicas
    }

    fn is_misplaced(&self, key: &Key) -> bool {
        self.core.consistency().is_misplaced(key)
    }

    fn is_strong(&self, key: &Key) -> bool {
        self.core.consistency().of(key.as_bytes()) == Consistency::Strong
    }

    fn collection_duty(&self, key: &Key) -> Option<CollectionDuty> {
        let status = self.core.status();
        let primaries = status.preferred(&status.rows.get(status.partition_of(key)?)?.primaries);
        let stable_layout =
            (status.live_layouts == 1 && primaries.iter().all(|node| node.up)).then_some(status.layout_version);
        let duty = CollectionDuty { stable_layout, needs_space: self.needs_space() };
        let first_up = primaries.iter().find(|node| node.up)?;
        (first_up.id == status.node.id || self.is_reclaiming()).then_some(duty)
    }
}
