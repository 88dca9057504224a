//! The file `runs.json`, which holds this node's recent runs and the latest run of each peer.

use super::directory::DataDir;
use super::identity::NodeIdentity;
use super::layouts::{PersistStall, layouts_after_recovery, retry_while_full};
use super::state_files::{StateFile, table};
use crate::process::error::ServeError;
use dunlin_core::control::{LayoutState, RunHistory};
use dunlin_store::{Disk, Opened};
use serde::{Deserialize, Serialize};

const RUNS: StateFile<RunsFile> = StateFile::new(&table::RUNS);

#[derive(Serialize, Deserialize)]
struct RunsFile {
    history: RunHistory,
}

/// Durably records the start of the process `boot_id`. Returns the layout state and the history to start with.
pub fn start_run<D: Disk>(
    identity: &NodeIdentity,
    store: &Opened<D>,
    boot_id: u64,
) -> Result<(LayoutState, RunHistory), ServeError> {
    let directory = &identity.directory;
    // Without the file, peers find that the node lacks its earlier runs, and it resynchronizes.
    let (layouts, mut history) = match directory.load(&RUNS)? {
        Some(RunsFile { history }) => (identity.layouts.clone(), history),
        None => (layouts_after_recovery(identity, &store.recovered)?, RunHistory::default()),
    };
    if store.recovered.outcome.may_have_lost_unsynced_records() {
        history = history.assume_lost_records();
    }
    let history = history.start_run(boot_id, store.log.last_sequence().0);
    directory.files().record_plain_files().map_err(|error| directory.error(&error))?;
    directory.save(&RUNS, &RunsFile { history: history.clone() })?;
    Ok((layouts, history))
}

/// Saves the history, retrying for as long as the disk is full.
pub async fn save_runs_with_retry(directory: DataDir, history: RunHistory) -> Result<(), ServeError> {
    let save = move || directory.save(&RUNS, &RunsFile { history: history.clone() });
    retry_while_full("run history", save, &PersistStall::new(None)).await
}
