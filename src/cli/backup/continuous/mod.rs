//! `dunlin backup --follow`, and restores to a point in time. See docs/internals/continuous-backup.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `runs` | Sorted files of lines, and their merge |
//! | `directory` | The names of the files, and their atomic creation |
//! | `points` | Writes and reads restore points |
//! | `digests` | Remembers the stored state of each key |
//! | `journal` | Collects the changes for the next restore point |
//! | `retention` | Implements `--keep` |
//! | `follow` | Drives [`dunlin_core::backup::ContinuousBackup`] |
//! | `plan` | The differences between a restore point and a cluster |
//! | `restore` | Chooses a restore point and applies it |

mod digests;
mod directory;
mod follow;
mod journal;
mod plan;
mod points;
mod restore;
mod retention;
mod runs;
#[cfg(test)]
mod tests;

pub(super) use directory::is_continuous_backup;
pub(super) use follow::follow;
pub(super) use plan::Removals;
pub(super) use restore::{RestoreTime, restore};

/// Runs `work` on a thread of its own. Unlike a blocking task, it does not delay the exit of the process.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work())))?;
    result.await.map_err(std::io::Error::other)?
}
