//! Runs the chunk collector in the background.

use crate::client::LocalClient;
use dunlin_api::MemberState;
use dunlin_core::client::NodeClient;
use dunlin_core::large::{Collector, Pass, PassScope, Reclaim};
use dunlin_model::ring::PartitionId;
use dunlin_runtime::telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between two passes is a quarter of the grace period, within these bounds.
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The longest pause while uploads are in progress, after a node has failed, and while a node is full.
const SHORT_PAUSE: Duration = Duration::from_secs(2);

/// After a pass that deleted nothing, the pause is at least this long for each upload. It limits the cost of
/// checking values that are still in use to 200 reads per second.
const IDLE_PAUSE_PER_UPLOAD: Duration = Duration::from_millis(10);

/// Collects chunks for as long as the node runs. A node without internal keys sends no request.
pub(super) async fn run(store: LocalClient, reclaim: Reclaim, grace: Duration, metrics: Arc<Metrics>) {
    let free_bytes = || metrics.disk_free_bytes();
    let metrics = metrics.large_values();
    let mut earlier = (Instant::now(), free_bytes());
    let mut collector = Collector::new(store.clone(), grace, reclaim.clone());
    let mut idle_pause = Duration::ZERO;
    let pause = (grace / 4).clamp(MIN_PAUSE, MAX_PAUSE);
    let mut triggers = (0, 0);
    let mut has_active = false;
    let needs_space = || reclaim.is_active(&store) || !store.view().full.is_empty();
    loop {
        let due = Instant::now() + pause;
        sleep(pause.min(SHORT_PAUSE).max(idle_pause)).await;
        while Instant::now() < due && !has_active && !needs_space() && collection_triggers(&store) == triggers {
            sleep(SHORT_PAUSE).await;
        }
        // Overwritten values count toward no quota, so they must go before they can fill the disk.
        if free_bytes() < earlier.1 / 2 {
            reclaim.start(&store);
        }
        if free_bytes() > earlier.1 || earlier.0.elapsed() >= grace {
            earlier = (Instant::now(), free_bytes());
        }
        triggers = collection_triggers(&store);
        let Pass { uploads, active, deleted, waiting, failed } = collector.pass(&scope(&store, &reclaim)).await;
        has_active = active > 0 || (has_active && failed > 0);
        metrics.collected_objects.inc_by(deleted);
        metrics.collection_failures.inc_by(failed);
        metrics.uploads_awaiting_collection.set(waiting as i64);
        idle_pause = if deleted == 0 { IDLE_PAUSE_PER_UPLOAD * uploads } else { Duration::ZERO };
    }
}

/// Returns the number of internal keys on this node, and the number of members that are down.
pub(super) fn collection_triggers(store: &LocalClient) -> (usize, usize) {
    let status = store.core().status();
    let down = status.members.iter().filter(|member| matches!(member.state, MemberState::Down | MemberState::Left));
    (status.local_partitions.iter().map(|partition| partition.internal_keys).sum(), down.count())
}

/// Returns the partitions in which this node stores internal keys, or the whole cluster if space is needed.
fn scope(store: &LocalClient, reclaim: &Reclaim) -> PassScope {
    let status = store.core().status();
    let view = store.view();
    let stored = status.local_partitions.iter().filter(|local| local.internal_keys > 0);
    let partitions: Vec<_> = stored.map(|local| PartitionId(local.partition)).collect();
    // A full node may have refused all objects of a partition that it must collect.
    if reclaim.is_active(store) || (!view.full.is_empty() && !partitions.is_empty()) {
        return PassScope::Cluster;
    }
    PassScope::Partitions(view.layout().partitioning, partitions)
}
