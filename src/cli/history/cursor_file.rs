//! The file of `--cursor-file`.

use crate::backup::new_file::NewFile;
use crate::process::state::StateLock;
use anyhow::{Result, anyhow, ensure};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// No cursor is this long, so a larger file was named by mistake.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// A file with the cursor that follows the last delivered page.
pub(super) struct CursorFile {
    lock: StateLock,
    directory: PathBuf,
    name: OsString,
    cursor: String,
}

impl CursorFile {
    /// Reads the file. Fails if it is in use, has other contents or cannot be replaced, before anything has been printed.
    pub(super) fn open(path: &Path) -> Result<CursorFile> {
        Self::read(path).map_err(|error| anyhow!("cannot use the cursor file {}: {error}", path.display()))
    }

    fn read(path: &Path) -> Result<CursorFile> {
        ensure!(path.is_file() || !path.exists(), "it is not a regular file");
        let lock = StateLock::acquire(path)?;
        ensure!(lock.file().metadata()?.len() <= MAX_FILE_BYTES, "it is too large for a cursor");
        // The target of a symbolic link is replaced, not the link.
        let path = lock.path().to_owned();
        let cursor = parse(&fs::read(&path)?)?;
        let (directory, name) = path.parent().zip(path.file_name()).ok_or_else(|| anyhow!("it has no name"))?;
        NewFile::create(directory)?;
        Ok(CursorFile { lock, directory: directory.into(), name: name.into(), cursor })
    }

    /// Returns the cursor. It is empty if the file is missing or empty.
    pub(super) fn cursor(&self) -> &str {
        &self.cursor
    }

    /// Returns a descriptor through which child processes share the lock. A worker that outlives a killed command then keeps
    /// the next one from starting beside it.
    pub(super) fn inheritable_lock(&self) -> io::Result<OwnedFd> {
        Ok(rustix::io::dup(self.lock.file())?)
    }

    /// Replaces the cursor atomically and durably. Standard output must have been flushed.
    pub(super) fn store(&mut self, cursor: String) -> Result<()> {
        if cursor != self.cursor {
            let path = self.directory.join(&self.name);
            sync_stdout().map_err(|error| anyhow!("cannot sync standard output: {error}"))?;
            self.replace(&cursor).map_err(|error| anyhow!("cannot store the cursor in {}: {error}", path.display()))?;
            self.cursor = cursor;
        }
        Ok(())
    }

    fn replace(&mut self, cursor: &str) -> io::Result<()> {
        let new = NewFile::create(&self.directory)?;
        writeln!(new.file(), "{cursor}")?;
        new.file().sync_all()?;
        // A new file is locked from the start.
        let file = new.file().try_clone()?;
        new.replace(&self.name)?;
        self.lock.move_to(file);
        Ok(())
    }
}

/// Returns whether another program reads standard output. Some shells and runtimes connect programs with sockets.
pub(super) fn is_stdout_piped() -> io::Result<bool> {
    let kind = stdout()?.metadata()?.file_type();
    Ok(kind.is_fifo() || kind.is_socket())
}

fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// After a power failure, the cursor must not be ahead of the file to which the output is redirected.
fn sync_stdout() -> io::Result<()> {
    let stdout = stdout()?;
    if stdout.metadata()?.is_file() { stdout.sync_data() } else { Ok(()) }
}

fn parse(contents: &[u8]) -> Result<String> {
    let text = String::from_utf8_lossy(contents);
    let cursor = text.trim_start_matches('\u{feff}').trim();
    let is_base64url = cursor.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    ensure!(is_base64url, "it must be empty, or contain only one cursor as UTF-8 text");
    Ok(cursor.to_owned())
}
