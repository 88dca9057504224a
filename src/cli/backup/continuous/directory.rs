//! The files of a continuous backup. Each appears complete and durable, and never changes.

use crate::backup::restore_time::wall_time;
use dunlin_api::Timestamp;
use dunlin_model::base::WallTime;
use std::fmt;
use std::io;
use std::path::Path;

/// The name of a file, such as `changes-000000000002-2027-01-03T05-45-32.123Z`. Some file systems refuse colons.
///
/// Names are ordered by time. A copy of a directory has a number twice if the original went back to an earlier state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileName {
    /// The restore point has no later write.
    pub(super) ended_at: WallTime,
    /// Counts the restore points from 1.
    pub(super) number: u64,
    pub(super) kind: FileKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileKind {
    /// The differences from the previous restore point.
    Changes,
    /// All keys.
    Base,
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
