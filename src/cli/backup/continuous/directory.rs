//! The files of a continuous backup. Each appears complete and durable, and never changes.

use crate::backup::restore_time::wall_time;
use dunlin_api::Timestamp;
use dunlin_host::platform::platform;
use dunlin_model::base::WallTime;
use rustix::fs::{FlockOperation, flock};
use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use tempfile::NamedTempFile;

const PARTIAL_PREFIX: &str = ".partial-";

/// The name of a file, such as `changes-000000000002-2027-01-03T05-45-32.123Z`. Some file systems refuse colons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileName {
    /// Counts the restore points from 1.
    pub(super) number: u64,
    pub(super) kind: FileKind,
    /// The restore point has no later write.
    pub(super) ended_at: WallTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileKind {
    /// The differences from the previous restore point.
    Changes,
    /// All keys.
    Base,
}

/// A file that is being written.
pub(super) enum NewFile {
    /// A program that copies the directory cannot see this file, and so does not fail when it disappears.
    Unnamed(File),
    Named(NamedTempFile),
}

/// Returns the files of the backup, oldest first.
pub(super) fn list(directory: &Path) -> io::Result<Vec<FileName>> {
    let mut files = Vec::new();
    for entry in directory.read_dir()? {
        files.extend(entry?.file_name().to_str().and_then(FileName::parse));
    }
    files.sort_unstable();
    Ok(files)
}

/// Locks the directory until the result is dropped. Returns `None` if another process has a conflicting lock.
pub(super) fn try_lock(directory: &Path, operation: FlockOperation) -> io::Result<Option<File>> {
    let file = File::open(directory)?;
    match flock(&file, operation) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Removes the files that a killed process was writing.
pub(super) fn remove_partial_files(directory: &Path) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

impl FileName {
    fn parse(name: &str) -> Option<FileName> {
        let (kind, rest) = name.split_once('-')?;
        let (number, time) = rest.split_once('-')?;
        let (date, time) = time.split_once('T')?;
        let parsed = FileName {
            number: number.parse().ok()?,
            kind: if kind == "base" { FileKind::Base } else { FileKind::Changes },
            ended_at: wall_time(humantime::parse_rfc3339(&format!("{date}T{}", time.replace('-', ":"))).ok()?),
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind == FileKind::Base { "base" } else { "changes" };
        write!(f, "{kind}-{:012}-{}", self.number, Timestamp(self.ended_at).to_string().replace(':', "-"))
    }
}

impl NewFile {
    /// Creates a file that only its owner can read.
    pub(super) fn create(directory: &Path) -> io::Result<NewFile> {
        match platform().create_unnamed_file(directory) {
            Ok(file) => Ok(NewFile::Unnamed(file)),
            Err(_) => NamedTempFile::with_prefix_in(PARTIAL_PREFIX, directory).map(NewFile::Named),
        }
    }

    pub(super) fn file(&self) -> &File {
        match self {
            NewFile::Unnamed(file) => file,
            NewFile::Named(file) => file.as_file(),
        }
    }

    /// Gives the file its name, durably. Its contents must be durable already.
    pub(super) fn publish(self, directory: &Path, name: FileName) -> io::Result<()> {
        let path = directory.join(name.to_string());
        match self {
            NewFile::Unnamed(file) => {
                platform().name_file(&file, &path)?;
                file.sync_all()?;
            }
            NewFile::Named(file) => _ = file.persist(path)?,
        }
        File::open(directory)?.sync_all()
    }
}
