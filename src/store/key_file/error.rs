//! Key file errors.

use crate::format::names::key_file_name;
use crate::{DiskError, DiskErrorKind, OpenError};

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

impl KeyFileError {
    /// Returns whether the key file is missing or corrupt, so that rebuilding it would help.
    pub(crate) fn is_corruption(&self) -> bool {
        match self {
            KeyFileError::Disk(error) => error.is_corruption(),
            KeyFileError::Corrupt { .. } => true,
            KeyFileError::UnknownFormat { .. } => false,
        }
    }

    /// Converts the error for callers of `open` and `inspect`.
    pub(crate) fn into_open_error(self) -> OpenError {
        match self {
            KeyFileError::Disk(error) => error.into(),
            KeyFileError::Corrupt { segment, reason } => {
                let file = key_file_name(segment).0;
                DiskError { kind: DiskErrorKind::Failed, operation: "read", file, detail: reason.into() }.into()
            }
            KeyFileError::UnknownFormat { segment, format } => {
                OpenError::UnknownFormat { file: key_file_name(segment).0, format }
            }
        }
    }
}
