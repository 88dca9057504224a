//! `dunlin backup --follow`, and restores to a point in time. See docs/internals/continuous-backup.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `directory` | The names of the files, and the lock of their directory |
//! | `points` | Writes and reads restore points |
//! | `digests` | Remembers the stored state of each key |
//! | `guard` | Notices changes of the files by other programs |
//! | `journal` | Collects the changes for the next restore point |
//! | `retention` | Merges files into bases, and implements `--keep` |
//! | `follow` | Drives [`dunlin_core::backup::ContinuousBackup`] |
//! | `restore` | Chooses a restore point and applies it |

mod digests;
mod directory;
mod follow;
mod guard;
mod journal;
mod points;
mod restore;
mod retention;
#[cfg(test)]
mod tests;

use crate::backup::{Backup, Restore, load_keys, master_keys};
use crate::process::block_on::block_on;
use crate::process::exit::usage;
use anyhow::Result;
use std::path::Path;

/// Runs `dunlin backup --follow`.
pub(crate) fn follow(options: &Backup) -> Result<()> {
    let keys = master_keys(load_keys(options.encryption_key_file.as_slice())?);
    let session = options.cluster.session().map_err(usage)?.reading_restores();
    block_on(follow::follow(options, session, keys))?
}

/// Runs `dunlin restore`, for a continuous backup or any other.
pub(crate) fn restore(options: &Restore) -> Result<()> {
    let directory = match &options.backup {
        Some(path) if is_continuous_backup(path)? => path,
        _ => return super::restore::run(options),
    };
    let keys = master_keys(load_keys(&options.encryption_key_file)?);
    block_on(restore::restore(options, directory, keys))?
}

/// Returns whether `path` is a directory with files of a continuous backup. Fails if it is an unreadable directory.
fn is_continuous_backup(path: &Path) -> Result<bool> {
    if !path.is_dir() {
        return Ok(false);
    }
    let files = directory::list(path).map_err(|error| usage(format!("cannot read {}: {error}", path.display())))?;
    Ok(!files.is_empty())
}

/// Runs `work` on a thread of its own. Unlike a blocking task, it does not delay the exit of the process.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work())))?;
    result.await.map_err(std::io::Error::other)?
}
