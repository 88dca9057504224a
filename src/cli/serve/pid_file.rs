//! The node's PID file.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// A PID file that is removed on drop.
///
/// After a crash the file remains, and its PID may be reused. Only the lock on the data directory proves that a node is
/// running.
pub(super) struct PidFile(PathBuf);

impl PidFile {
    /// Atomically writes this process's PID to `path`.
    pub(super) fn write(path: &Path) -> io::Result<Self> {
        let mut fresh = path.as_os_str().to_owned();
        fresh.push(".new");
        fs::write(&fresh, own_line())?;
        fs::rename(&fresh, path)?;
        Ok(Self(path.into()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // Leave the file if another process has overwritten it. Errors are ignored because the process is exiting.
        if fs::read_to_string(&self.0).is_ok_and(|line| line == own_line()) {
            let _ = fs::remove_file(&self.0);
        }
    }
}

fn own_line() -> String {
    format!("{}\n", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_removed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pid");
        let file = PidFile::write(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), own_line());
        drop(file);
        assert!(!path.exists());
    }

    #[test]
    fn file_overwritten_by_another_process_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pid");
        let file = PidFile::write(&path).unwrap();
        fs::write(&path, "1\n").unwrap();
        drop(file);
        assert_eq!(fs::read_to_string(&path).unwrap(), "1\n");
    }
}
