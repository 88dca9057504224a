//! The file `runs.json`, which holds this node's recent runs and the latest run of each peer.
//!
//! Backups omit the file, so a restored directory never claims to continue an earlier run.

use super::identity::{NodeIdentity, repair_files, write_durably};
use super::layouts::{PersistStall, layouts_after_recovery, retry_while_full};
use crate::process::error::ServeError;
use crate::settings::Settings;
use dunlin_core::control::{LayoutState, RunHistory};
use dunlin_store::{Disk, Opened};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub(crate) const RUNS_FILE: &str = "runs.json";

/// The file's format version.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct RunsFile {
    format: u32,
    history: RunHistory,
}

/// Durably records the start of the process `boot_id`. Returns the layout state and the history to start with.
pub fn start_run<D: Disk>(
    settings: &Settings,
    identity: &NodeIdentity,
    store: &Opened<D>,
    boot_id: u64,
) -> Result<(LayoutState, RunHistory), ServeError> {
    let directory = &settings.node.data_dir;
    repair_files(directory);
    let (layouts, mut history) = match load(directory)? {
        Some(history) => (identity.layouts.clone(), history),
        None => (layouts_after_recovery(directory, identity, &store.recovered)?, RunHistory::default()),
    };
    if store.recovered.outcome.may_have_lost_unsynced_records() {
        history = history.assume_lost_records();
    }
    let history = history.start_run(boot_id, store.log.last_sequence().0);
    save(directory, history.clone())?;
    Ok((layouts, history))
}

/// Saves the history, retrying for as long as the disk is full.
pub async fn save_runs_with_retry(directory: PathBuf, history: RunHistory) -> Result<(), ServeError> {
    let save = move || save(&directory, history.clone());
    retry_while_full("run history", save, &PersistStall::new(None)).await
}

/// Returns `None` if the file is missing or unreadable. Peers then find that the node lacks its earlier runs, and it
/// resynchronizes.
fn load(directory: &Path) -> Result<Option<RunHistory>, ServeError> {
    let path = directory.join(RUNS_FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    let file = serde_json::from_slice::<RunsFile>(&bytes).ok().filter(|file| file.format == FORMAT);
    if file.is_none() {
        tracing::warn!(path = %path.display(), "cannot read the record of earlier runs; the node will resynchronize");
    }
    Ok(file.map(|file| file.history))
}

fn save(directory: &Path, history: RunHistory) -> Result<(), ServeError> {
    let bytes = serde_json::to_vec(&RunsFile { format: FORMAT, history });
    write_durably(directory, RUNS_FILE, &bytes.map_err(|error| ServeError::Failed(error.to_string()))?)
}
