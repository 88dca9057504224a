//! Where a run keeps what it makes: data, logs, the history of requests.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// A new directory; unless kept, it goes with this value.
#[derive(Debug)]
pub(crate) struct RunDirectory {
    path: PathBuf,
    keep: Keep,
}

/// What becomes of the directory at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keep {
    /// It is removed.
    Nothing,
    /// It stays: somebody wants to look.
    Everything,
}

impl RunDirectory {
    /// Makes one that only this user can read.
    pub(crate) fn create(keep: Keep) -> Result<RunDirectory, String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let path = std::env::temp_dir().join(format!("dunlin-chaos-{}-{now:x}", std::process::id()));
        let made = DirBuilder::new().mode(0o700).create(&path);
        made.map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(RunDirectory { path, keep })
    }

    /// Where it is.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves it behind.
    pub(crate) fn keep(&mut self) {
        self.keep = Keep::Everything;
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        if self.keep == Keep::Everything {
            eprintln!("chaos: kept {}", self.path.display());
        } else if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("chaos: cannot remove {}: {error}", self.path.display());
        }
    }
}
