//! A file that gets its name only when it is complete, and leaves nothing behind if its process is killed.

use dunlin_host::platform::platform;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// Starts the name of a temporary file.
const PARTIAL_PREFIX: &str = ".partial-";

/// The number of random characters in the name of a temporary file.
const RANDOM_CHARACTERS: usize = 6;

/// A file that is being written. It is locked meanwhile, so that [`remove_partial_files`] spares it.
pub(crate) struct NewFile {
    directory: PathBuf,
    file: Temporary,
}

enum Temporary {
    /// A program that copies the directory cannot see this file, and so does not fail when it disappears.
    Unnamed(File),
    Named(NamedTempFile),
}

impl NewFile {
    /// Creates a file that only its owner can read.
    pub(crate) fn create(directory: &Path) -> io::Result<NewFile> {
        let file = match platform().create_unnamed_file(directory) {
            Ok(file) => Temporary::Unnamed(file),
            Err(_) => Temporary::Named(NamedTempFile::with_prefix_in(PARTIAL_PREFIX, directory)?),
        };
        let new = NewFile { directory: directory.into(), file };
        // On a file system without locks, no other process can lock the file and remove it either.
        let _ = flock(new.file(), FlockOperation::NonBlockingLockExclusive);
        Ok(new)
    }

    pub(crate) fn file(&self) -> &File {
        match &self.file {
            Temporary::Unnamed(file) => file,
            Temporary::Named(file) => file.as_file(),
        }
    }

    /// Gives the file a name in its directory, durably. Its contents must be durable already. Fails if the name exists.
    pub(super) fn publish(self, name: impl AsRef<Path>) -> io::Result<()> {
        let path = self.directory.join(name);
        match self.file {
            Temporary::Unnamed(file) => {
                platform().name_file(&file, &path)?;
                file.sync_all()?;
            }
            Temporary::Named(file) => _ = file.persist_noclobber(path)?,
        }
        File::open(&self.directory)?.sync_all()
    }

    /// Like [`Self::publish`], but atomically replaces an existing file.
    pub(crate) fn replace(self, name: impl AsRef<Path>) -> io::Result<()> {
        let path = self.directory.join(name);
        match self.file {
            Temporary::Unnamed(file) => {
                let link = |temporary: &Path| platform().name_file(&file, temporary);
                let linked = tempfile::Builder::new().prefix(PARTIAL_PREFIX).make_in(&self.directory, link)?;
                file.sync_all()?;
                linked.persist(path)?;
            }
            Temporary::Named(file) => _ = file.persist(path)?,
        }
        File::open(&self.directory)?.sync_all()
    }
}

/// Removes the files that killed backups were writing.
pub(super) fn remove_partial_files(directory: &Path) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_random =
            |text: &str| text.len() == RANDOM_CHARACTERS && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if name.strip_prefix(PARTIAL_PREFIX).is_some_and(is_random)
            && entry.file_type()?.is_file()
            && let Ok(file) = File::open(entry.path())
            && flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok()
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
