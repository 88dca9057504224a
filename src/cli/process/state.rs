//! The files in which commands keep what they need to continue, and the lock that gives each to one command at a time.

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The exclusive use of a file or directory, until this value is dropped or the process ends.
///
/// A command takes it before it reads its state. The lock belongs to the file and not to its name, so a file that replaces
/// it must be locked before it gets that name.
pub(crate) struct StateLock {
    file: File,
    path: PathBuf,
    /// Whether the file was created only to be locked.
    is_new: bool,
}

impl StateLock {
    /// Locks `path`, or fails with [`ErrorKind::ResourceBusy`] if another command has. A missing file is created, and
    /// removed again if it stays empty.
    pub(crate) fn acquire(path: &Path) -> io::Result<StateLock> {
        let is_new = !path.exists();
        // NFS locks only files that are open for writing, which a directory or a read-only file cannot be.
        let writable = File::options().read(true).append(true).create(true).open(path);
        let file = writable.or_else(|error| if is_new { Err(error) } else { File::open(path) })?;
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        // The previous holder may have replaced or removed the file since it was opened.
        if locked == Err(Errno::WOULDBLOCK) || !is_at(&file, path) {
            return Err(io::Error::new(ErrorKind::ResourceBusy, "another command is using it"));
        }
        if let Err(error) = locked {
            eprintln!("warning: cannot lock {} ({error}), so run only one command on it at a time", path.display());
        }
        Ok(StateLock { file, path: path.canonicalize()?, is_new })
    }

    /// Like [`Self::acquire`], for a file in a `folder` of Dunlin's directory in the user's XDG state directory.
    pub(crate) fn in_state_directory(folder: &str, name: blake3::Hash) -> io::Result<StateLock> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
        let directory = state.ok_or_else(|| io::Error::other("HOME is not set"))?.join("dunlin").join(folder);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        StateLock::acquire(&directory.join(name.to_hex().as_str()))
    }

    /// Returns whether a command has locked `path`.
    pub(crate) fn is_taken(path: &Path) -> bool {
        File::open(path).is_ok_and(|file| flock(file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK))
    }

    /// Returns the file. Writes append to it.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Returns the path, without symbolic links.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether `path` still names what was locked.
    pub(crate) fn covers(&self, path: &Path) -> bool {
        is_at(&self.file, path)
    }

    /// Continues with a locked `file` that has replaced the previous one.
    pub(crate) fn move_to(&mut self, file: File) {
        self.file = file;
    }

    /// Overwrites the file durably, and lets only its owner read it. A crash can leave it empty, unless it has the
    /// secret already.
    pub(crate) fn write_secret(&self, secret: &str) -> io::Result<()> {
        if fs::read(&self.path)? == secret.as_bytes() {
            return Ok(());
        }
        self.file.set_permissions(fs::Permissions::from_mode(0o600))?;
        self.file.set_len(0)?;
        self.file().write_all(secret.as_bytes())?;
        self.file.sync_all()
    }
}

impl Drop for StateLock {
    fn drop(&mut self) {
        if self.is_new && self.covers(&self.path) && self.file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
            // An empty file that remains means the same as a missing one.
            let _ = fs::remove_file(&self.path);
        }
        // A child process that is just starting shares the file, so closing it may not be enough.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let identity = |metadata: io::Result<Metadata>| metadata.ok().map(|metadata| (metadata.dev(), metadata.ino()));
    identity(path.metadata()).is_some_and(|current| Some(current) == identity(file.metadata()))
}
