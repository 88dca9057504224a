//! The indexer thread, which builds and deletes the indexes of values. See docs/internals/find.md.

use super::handle::{MaintenanceHandle, Stopped};
use crate::storage::listing_pool::NodeFinder;
use crate::telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between updates. Lookups index the records that arrive in between.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

/// Interval between checks for new definitions while there is no index.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the indexer thread. It writes no file that would leave less than `reserve_bytes` of the disk free.
pub(crate) fn start(
    handle: MaintenanceHandle,
    finder: Arc<NodeFinder>,
    reserve_bytes: u64,
    metrics: Arc<Metrics>,
) -> std::io::Result<()> {
    std::thread::Builder::new().name("indexer".into()).spawn(move || {
        // `run` returns only when the node shuts down.
        let _ = run(&handle, &finder, reserve_bytes, &metrics);
    })?;
    Ok(())
}

fn run(handle: &MaintenanceHandle, finder: &NodeFinder, reserve_bytes: u64, metrics: &Metrics) -> Result<(), Stopped> {
    // An earlier process may have left files of indexes that were removed since.
    let mut may_have_files = true;
    loop {
        let definitions = finder.definitions();
        if definitions.is_empty() && !may_have_files {
            handle.wait(IDLE_INTERVAL)?;
            continue;
        }
        let (started, snapshot) = (Instant::now(), handle.with_log(|log| log.key_snapshot())?);
        // An update can take a while, and a new index must not appear complete in the meantime.
        metrics.observe_indexes(&finder.keys().index_status(&snapshot, &definitions));
        let status = finder.keys().update_indexes(&snapshot, &definitions, reserve_bytes);
        drop(snapshot);
        if let Some(error) = status.errors.first() {
            tracing::warn!(
                error,
                errors = status.errors.len(),
                "cannot update an index; lookups scan the affected segments"
            );
        }
        metrics.observe_indexes(&status);
        may_have_files = !definitions.is_empty() || !status.errors.is_empty();
        // Existing data is indexed with half of one core.
        let is_building = status.written_files > 0 && status.missing_files > 0;
        handle.wait(if is_building { started.elapsed() } else { UPDATE_INTERVAL })?;
    }
}
