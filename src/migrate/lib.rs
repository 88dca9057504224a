//! Converts the data directory of a stopped node, as any release has written it, to the oldest supported cluster version.
//! See docs/internals/migration.md.
//!
//! ```text
//!  old files --read--> state, store, settings --write--> staged files --commit--> install
//! ```
//!
//! Nothing changes before the commit, and a repeated call finishes the installation. Only the command line depends on this
//! crate, so running nodes have none of its readers.

mod context;
pub mod settings;
mod staging;
mod state;
mod store;
#[cfg(test)]
mod tests;

pub use context::{MigrateError, Options, TARGET_VERSION};

use dunlin_store::{Disk, DiskErrorKind, OpenError};
use staging::Staging;
use state::OldState;
use std::sync::Arc;

/// Marks a node backup, or a restore of one, that was interrupted.
const UNFINISHED_BACKUP: &str = "backup-unfinished";

/// The result of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The directory needed no migration.
    Unchanged,
    /// The directory has been converted.
    Migrated,
    /// The directory has been converted without its corrupt records. The node copies them from its peers.
    MigratedWithCorruption,
}

/// Returns whether a node must not use the directory before [`migrate`] has succeeded. Changes nothing.
///
/// A damaged directory of a supported version needs no migration. The node reports the damage.
pub fn is_needed<D: Disk>(disk: &D) -> bool {
    staging::is_committed(disk) || state::is_old(disk)
}

/// Locks the directory and converts it, if that is needed. After any error or crash, the call can be repeated.
pub fn migrate<D: Disk>(disk: &Arc<D>, options: &Options) -> Result<Outcome, MigrateError> {
    // The directory may have been migrated without the configuration file that has the bans.
    if !is_needed(&**disk) && !state::lacks_revocations(&**disk, &options.banned) {
        return Ok(Outcome::Unchanged);
    }
    disk.lock().map_err(|error| match error.kind {
        DiskErrorKind::Locked => MigrateError::Running,
        _ => error.into(),
    })?;
    let staging = Arc::new(Staging::new(Arc::clone(disk)));
    let mut outcome = Outcome::Migrated;
    if !staging::is_committed(&**disk) {
        staging.discard()?;
        outcome = stage_and_commit(&**disk, &staging, options).inspect_err(|_| {
            // Return the space, in case the disk is full. If this fails, the next attempt removes the files.
            let _ = staging.discard();
        })?;
    }
    staging.install()?;
    Ok(outcome)
}

fn stage_and_commit<D: Disk>(disk: &D, staging: &Arc<Staging<D>>, options: &Options) -> Result<Outcome, MigrateError> {
    let names = disk.list()?;
    if names.iter().any(|name| name.0 == UNFINISHED_BACKUP) {
        return Err(OpenError::UnfinishedBackup.into());
    }
    let mut state = OldState::read(disk)?;
    let mut replaced = Vec::from_iter(names.iter().filter(|name| state::is_state_file(name)).cloned());
    let mut outcome = Outcome::Migrated;
    if let Some(copied) = store::rewrite(disk, state.cluster_version(), staging, options)? {
        replaced.extend(names.into_iter().filter(store::is_replaced));
        state.adapt_to(&copied);
        if copied.is_corrupt {
            outcome = Outcome::MigratedWithCorruption;
        }
    }
    state.write(staging, options)?;
    settings::stage_joined_settings(disk, &**staging)?;
    staging.commit(&replaced)?;
    Ok(outcome)
}
