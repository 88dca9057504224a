//! Compaction errors.

use crate::key_file::KeyFileError;
use crate::{DiskError, Finding, FindingKind, ReadError};

/// An error that stops a compaction. The contents of the log are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompactionError {
    /// Disk space or file descriptors ran out. A later compaction may succeed.
    #[error("not enough disk space or file descriptors for compaction")]
    Full,
    /// A segment or its key file is corrupt. It is left unchanged.
    #[error("segment {:08x} is corrupt", .0.segment)]
    Corrupt(Finding),
    /// A write or sync failed. The process must exit, as after a failed append.
    #[error(transparent)]
    Failed(DiskError),
}

impl CompactionError {
    /// Converts an error from writing the output.
    pub(super) fn of_write(error: DiskError) -> CompactionError {
        if error.is_exhaustion() { CompactionError::Full } else { CompactionError::Failed(error) }
    }

    /// Converts an error from reading a record of `segment`.
    pub(super) fn of_read(segment: u32, error: ReadError) -> CompactionError {
        match error {
            ReadError::Disk(error) if error.is_exhaustion() => CompactionError::Full,
            ReadError::Disk(_) => CompactionError::about(FindingKind::UnreadableBytes, segment, 0, 0),
            ReadError::Corrupt { location, .. } => CompactionError::about(
                FindingKind::CorruptBytes,
                segment,
                u64::from(location.offset),
                u64::from(location.length),
            ),
        }
    }

    /// Converts an error from reading the key file of `segment`.
    pub(super) fn of_key_file(segment: u32, error: KeyFileError) -> CompactionError {
        match error {
            KeyFileError::Disk(error) if error.is_exhaustion() => CompactionError::Full,
            _ => CompactionError::about(FindingKind::CorruptKeyFile, segment, 0, 0),
        }
    }

    fn about(kind: FindingKind, segment: u32, offset: u64, bytes: u64) -> CompactionError {
        CompactionError::Corrupt(Finding { kind, segment, offset, bytes })
    }
}
