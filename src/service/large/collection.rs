//! Runs the chunk collector in the background.

use super::store::ClusterStore;
use dunlin_core::large::{Collector, Pass};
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
pub(super) async fn run(store: ClusterStore, grace: Duration, metrics: Arc<Metrics>) {
    let free_bytes = || metrics.disk_free_bytes();
    let metrics = metrics.large_values();
    let mut earlier = (Instant::now(), free_bytes());
    let mut collector = Collector::new(store.clone(), grace);
    let mut idle_pause = Duration::ZERO;
    let pause = (grace / 4).clamp(MIN_PAUSE, MAX_PAUSE);
    let mut triggers = (0, 0);
    let mut has_active = false;
    loop {
        let due = Instant::now() + pause;
        sleep(pause.min(SHORT_PAUSE).max(idle_pause)).await;
        while Instant::now() < due && !has_active && !store.needs_space() && store.collection_triggers() == triggers {
            sleep(SHORT_PAUSE).await;
        }
        // Overwritten values count toward no quota, so they must go before they can fill the disk.
        if free_bytes() < earlier.1 / 2 {
            store.start_reclaiming();
        }
        if free_bytes() > earlier.1 || earlier.0.elapsed() >= grace {
            earlier = (Instant::now(), free_bytes());
        }
        triggers = store.collection_triggers();
        let Pass { uploads, active, deleted, waiting, failed } = collector.pass(&store.collection_scope()).await;
        has_active = active > 0 || (has_active && failed > 0);
        metrics.collected_objects.inc_by(deleted);
        metrics.collection_failures.inc_by(failed);
        metrics.uploads_awaiting_collection.set(waiting as i64);
        idle_pause = if deleted == 0 { IDLE_PAUSE_PER_UPLOAD * uploads } else { Duration::ZERO };
    }
}
