//! The files of a continuous backup. Each appears complete and durable, and never changes.

use dunlin_api::Timestamp;
use dunlin_model::base::WallTime;
use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};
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
    #[cfg(target_os = "linux")]
    Unnamed(File),
    Named(NamedTempFile),
}

pub(super) fn wall_time(time: SystemTime) -> WallTime {
    WallTime(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

/// Returns whether `directory` has files of a continuous backup.
pub(in crate::backup) fn is_continuous_backup(directory: &Path) -> bool {
    list(directory).is_ok_and(|files| !files.is_empty())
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
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{Mode, OFlags};
            // Not every file system has unnamed files.
            let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
            if let Ok(file) = rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR) {
                return Ok(NewFile::Unnamed(file.into()));
            }
        }
        NamedTempFile::with_prefix_in(PARTIAL_PREFIX, directory).map(NewFile::Named)
    }

    pub(super) fn file(&self) -> &File {
        match self {
            #[cfg(target_os = "linux")]
            NewFile::Unnamed(file) => file,
            NewFile::Named(file) => file.as_file(),
        }
    }

    /// Gives the file its name, durably. Its contents must be durable already.
    pub(super) fn publish(self, directory: &Path, name: FileName) -> io::Result<()> {
        let path = directory.join(name.to_string());
        match self {
            #[cfg(target_os = "linux")]
            NewFile::Unnamed(file) => {
                use rustix::fs::{AtFlags, CWD};
                let source = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
                rustix::fs::linkat(CWD, source, CWD, path, AtFlags::SYMLINK_FOLLOW)?;
                file.sync_all()?;
            }
            NewFile::Named(file) => _ = file.persist(path)?,
        }
        File::open(directory)?.sync_all()
    }
}
