//! The indexer thread, which maintains the indexes of values and the merged files. See docs/internals/find.md and
//! docs/internals/listing.md.

use dunlin_host::settings::Settings;
use dunlin_store::{Durability, MergeOptions, indexes_of};

use super::handle::{MaintenanceHandle, Stopped};
use crate::storage::listing_pool::NodeFinder;
use crate::telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between updates. Lookups index the records that arrive in between.
const UPDATE_INTERVAL: Duration = Duration::from_millis(250);

/// Interval between checks for new definitions and segments while there is no index.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Entries merged between pauses: about 4 MB, and some tens of milliseconds of work.
const MERGE_STEP_ENTRIES: usize = 1 << 17;

/// Starts the indexer thread. It writes no file into the disk reserve.
pub(crate) fn start(
    handle: MaintenanceHandle,
    finder: Arc<NodeFinder>,
    settings: &Settings,
    metrics: Arc<Metrics>,
) -> std::io::Result<()> {
    let reserve_bytes = settings.storage.reserve_bytes.0;
    let durability = settings.storage.durability;
    std::thread::Builder::new().name("indexer".into()).spawn(move || {
        // `run` returns only when the node shuts down.
        let _ = run(&handle, &finder, reserve_bytes, durability, &metrics);
    })?;
    Ok(())
}

fn run(
    handle: &MaintenanceHandle,
    finder: &NodeFinder,
    reserve_bytes: u64,
    durability: Durability,
    metrics: &Metrics,
) -> Result<(), Stopped> {
    let mut namespaces = finder.namespaces();
    let mut definitions = indexes_of(namespaces.iter());
    loop {
        let previous = std::mem::replace(&mut namespaces, finder.namespaces());
        let mut has_new_definitions = false;
        if !Arc::ptr_eq(&previous, &namespaces) {
            let current = indexes_of(namespaces.iter());
            has_new_definitions = current != definitions;
            definitions = current;
        }
        let started = Instant::now();
        let snapshot = handle.with_log(|log| log.key_snapshot())?;
        // An update can take a while, and a new index must not appear complete in the meantime.
        metrics.observe_indexes(&finder.keys().index_status(&snapshot, &definitions));
        let status = finder.keys().update_indexes(&snapshot, &definitions, reserve_bytes);
        if let Some(error) = status.errors.first() {
            tracing::warn!(
                error,
                errors = status.errors.len(),
                "cannot update an index; lookups scan the affected segments"
            );
        }
        metrics.observe_indexes(&status);
        let mut is_busy = status.has_more_work;
        // In in-memory mode, a second copy of the keys would reduce the capacity.
        if durability != Durability::Memory {
            let options = MergeOptions { entries: MERGE_STEP_ENTRIES, reserve_bytes };
            match finder.keys().merge_files(&snapshot, &definitions, options) {
                Ok(has_merged) => is_busy |= has_merged,
                Err(error) if error.is_missing_file() => tracing::debug!(%error, "an input of a merge was deleted"),
                Err(error) => tracing::warn!(%error, "cannot merge key files; listings may be slower until a retry"),
            }
        }
        drop(snapshot);
        if has_new_definitions {
            // More changes are likely to follow, and one rewrite of a file serves all of them.
            handle.wait(UPDATE_INTERVAL.max(started.elapsed()))?;
        } else if is_busy {
            // A backlog is processed with half of one core.
            handle.wait(started.elapsed())?;
        } else if definitions.is_empty() {
            handle.wait(IDLE_INTERVAL)?;
        } else {
            handle.wait(UPDATE_INTERVAL)?;
        }
    }
}
