//! Key file errors.

use crate::store::DiskError;

/// An error from reading a key file. A missing or corrupt key file can be rebuilt from its segment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum KeyFileError {
    /// An I/O error. The kind is `NotFound` if the file does not exist.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file is corrupt or belongs to another segment or generation.
    #[error("corrupt key file for segment {segment:08x}: {reason}")]
    Corrupt {
        segment: u32,
        /// The check that failed.
        reason: &'static str,
    },
    /// The file is intact but has an unsupported format version.
    #[error("key file for segment {segment:08x} has unsupported format version {format}")]
    UnknownFormat { segment: u32, format: u32 },
}
