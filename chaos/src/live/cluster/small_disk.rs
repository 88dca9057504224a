//! A small tmpfs file system that can be filled with a ballast file. Mounting it requires root.

use super::run_error::RunError;
use std::io::{ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Size of each write to the ballast file.
const BLOCK_BYTES: usize = 64 << 10;

/// A mounted file system. Dropping it unmounts it.
#[derive(Debug)]
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates the directory `at` and mounts a file system of the given size on it.
    pub(crate) fn mount(at: &Path, mebibytes: u32) -> Result<SmallDisk, RunError> {
        std::fs::create_dir(at).map_err(|error| format!("{}: {error}", at.display()))?;
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "dunlin-chaos"])
            .arg(at)
            .stdin(Stdio::null())
            .output();
        match mounted {
            Ok(output) if output.status.success() => Ok(SmallDisk(at.to_owned())),
            Ok(output) => {
                let why = String::from_utf8_lossy(&output.stderr);
                Err(RunError::Skipped(format!("cannot mount a small file system: {}", why.trim())))
            }
            Err(error) => Err(RunError::Skipped(format!("cannot mount a small file system: mount: {error}"))),
        }
    }

    /// Returns the mount point.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Appends about `max_bytes` bytes to the ballast file, or fewer if the disk fills up. Returns the number written.
    pub(crate) fn fill(&self, max_bytes: usize) -> Result<usize, String> {
        let to_message = |error: std::io::Error| format!("{}: {error}", self.ballast().display());
        let mut file = std::fs::File::options().create(true).append(true).open(self.ballast()).map_err(to_message)?;
        let block = vec![b'b'; BLOCK_BYTES];
        let mut written = 0;
        while written < max_bytes {
            match file.write(&block) {
                Ok(0) => break,
                Ok(bytes) => written += bytes,
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => return Err(to_message(error)),
            }
        }
        Ok(written)
    }

    /// Deletes the ballast file.
    pub(crate) fn free(&self) -> Result<(), String> {
        std::fs::remove_file(self.ballast()).map_err(|error| format!("{}: {error}", self.ballast().display()))
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A separate process group keeps a second Ctrl-C from interrupting `umount`.
        if !Command::new("umount").arg(&self.0).process_group(0).status().is_ok_and(|status| status.success()) {
            eprintln!("chaos: cannot unmount {}", self.0.display());
        }
    }
}
