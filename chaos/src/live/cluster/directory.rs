//! The temporary directory of a run, which holds node data, logs and the request history.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// A temporary directory that is removed on drop, unless it is kept.
#[derive(Debug)]
pub(crate) struct RunDirectory {
    path: PathBuf,
    keep: Keep,
}

/// Whether the directory is kept after the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keep {
    /// Remove the directory.
    Nothing,
    /// Keep the directory for inspection.
    Everything,
}

impl RunDirectory {
    /// Creates a directory that only the current user can access.
    pub(crate) fn create(keep: Keep) -> Result<RunDirectory, String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let path = std::env::temp_dir().join(format!("dunlin-chaos-{}-{now:x}", std::process::id()));
        let made = DirBuilder::new().mode(0o700).create(&path);
        made.map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(RunDirectory { path, keep })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the directory after the run.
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
