//! Keeps a data directory from switching between in-memory mode and the durable modes by accident.

use super::IN_MEMORY_FILE;
use super::identity::{GENESIS_FILE, NodeIdentity, write_durably};
use super::state_files::table;
use crate::process::error::ServeError;
use dunlin_model::causal::Actor;
use dunlin_store::{FileName, InitialState, is_segment_file, is_store_file};
use std::fs::{self, File};
use std::path::Path;

/// Fails if the locked `directory` belongs to an in-memory node, whose keys must not reach the disk.
pub fn check_durable(directory: &Path) -> Result<(), ServeError> {
    if !directory.join(IN_MEMORY_FILE).exists() {
        return Ok(());
    }
    Err(ServeError::Refused(format!(
        "{} belongs to a node in in-memory mode, and all nodes of a cluster must use the same mode; start it with \
         --memory or storage.durability = \"memory\". To store data on disk from now on, stop all nodes and delete the \
         file {IN_MEMORY_FILE} in each data directory",
        directory.display()
    )))
}

/// Marks the locked `directory`, which has the files `names`, as that of an in-memory node. Returns the state and the
/// actor that the empty store starts with, given a `fresh` actor of the saved layout's epoch.
///
/// Fails if the directory has a log. Its data would be hidden now, and outdated when it is used again.
pub fn claim_for_memory(
    directory: &Path,
    names: &[FileName],
    identity: &NodeIdentity,
    fresh: Actor,
) -> Result<(InitialState, Actor), ServeError> {
    if names.iter().any(is_segment_file) {
        return Err(ServeError::Refused(format!(
            "{} has data on disk, and all nodes of a cluster must use the same mode; start this node without --memory \
             and storage.durability = \"memory\". To move the data into memory, back it up and restore it into a new \
             cluster",
            directory.display()
        )));
    }
    let has = |file: &str| names.iter().any(|name| name.0 == file);
    if !has(IN_MEMORY_FILE) {
        write_durably(directory, IN_MEMORY_FILE, b"")?;
    }
    // This includes the genesis file, because only the first start of a new cluster has nothing to copy.
    let removed = names.iter().filter(|name| is_store_file(name)).try_for_each(|name| {
        fs::remove_file(directory.join(&name.0))?;
        File::open(directory)?.sync_all()
    });
    removed.map_err(|error| ServeError::from_io(directory, &error))?;
    if has(GENESIS_FILE) {
        return Ok((InitialState::Complete, fresh));
    }
    // The layouts survive a restart, so their epoch is as current as that of a durable node, and actor GC can collect
    // the actor. That does not hold for a directory that was lost or has just joined.
    let knows_epoch = has(table::RUNS.name) && !identity.layouts.is_recovering();
    Ok((InitialState::Bootstrapping, if knows_epoch { fresh } else { fresh.provisional() }))
}

/// Removes the mark of in-memory mode, because the cluster has turned out to be durable.
pub fn release_from_memory(directory: &Path) {
    // If the file remains, the error at the next start names it.
    let _ = fs::remove_file(directory.join(IN_MEMORY_FILE));
}
