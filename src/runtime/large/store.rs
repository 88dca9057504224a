//! Gives the upload protocol access to the cluster.

use crate::cluster::clock::ClusterClock;
use crate::service::CoreHandle;
use dunlin_api::{Consistency, MemberState};
use dunlin_core::large::{CollectionDuty, ObjectStore};
use dunlin_core::replication::{Command, ListCommand, Outcome};
use dunlin_model::base::{Key, Now};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// For this long after a request did not fit, unused chunks get no grace period.
const RECLAIM_TIME: Duration = Duration::from_secs(30);

/// Executes commands through this node's shards, without access checks.
#[derive(Debug, Clone)]
pub struct ClusterStore {
    core: CoreHandle,
    clock: ClusterClock,
    /// Replaces the timeout of each command.
    timeout_ms: Option<u64>,
    /// When this node last refused a request that did not fit.
    refused_at: Arc<Mutex<Option<Instant>>>,
}

impl ClusterStore {
    pub(super) fn new(core: CoreHandle, clock: ClusterClock) -> ClusterStore {
        ClusterStore { core, clock, timeout_ms: None, refused_at: Arc::default() }
    }

    pub(super) fn with_timeout(&self, timeout_ms: Option<u64>) -> ClusterStore {
        ClusterStore { timeout_ms, ..self.clone() }
    }

    pub(super) fn key_commands(&self) -> u64 {
        self.core.key_commands()
    }

    /// Returns the number of internal keys on this node, and the number of members that are down.
    pub(super) fn collection_triggers(&self) -> (usize, usize) {
        let status = self.core.status();
        let down = status.members.iter().filter(|member| matches!(member.state, MemberState::Down | MemberState::Left));
        (status.local_partitions.iter().map(|partition| partition.internal_keys).sum(), down.count())
    }

    pub(super) fn needs_space(&self) -> bool {
        self.is_reclaiming() || !self.core.status().full_nodes.is_empty()
    }

    pub(super) fn start_reclaiming(&self) {
        *self.refused_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Returns whether this node collects in all partitions, because no other node knows that space is needed.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.refused_at.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at.elapsed() < RECLAIM_TIME)
    }
}

impl ObjectStore for ClusterStore {
    async fn execute(&self, mut command: Command) -> Outcome {
        command.options.timeout_ms = self.timeout_ms.unwrap_or(command.options.timeout_ms);
        self.core.execute(command).await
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

    fn is_strong(&self, key: &Key) -> bool {
        self.core.consistency().of(key.as_bytes()) == Consistency::Strong
    }

    fn collection_duty(&self, key: &Key) -> Option<CollectionDuty> {
        let status = self.core.status();
        let primaries = status.preferred(&status.rows.get(status.partition_of(key)?)?.primaries);
        let stable_layout =
            (status.live_layouts == 1 && primaries.iter().all(|node| node.up)).then_some(status.layout_version);
        let duty = CollectionDuty { stable_layout, needs_space: self.needs_space() };
        (primaries.iter().find(|node| node.up)?.id == status.node.id || self.is_reclaiming()).then_some(duty)
    }
}
