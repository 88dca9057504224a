//! Why an opening stops half-way.

use super::key_file::{KeyFileError, key_file_name};
use super::verdict::VerifyLevel;
use super::{DiskError, DiskErrorKind, OpenError, ReadError};

/// Why an opening stops half-way.
#[derive(Debug)]
pub(super) enum RecoveryError {
    /// It cannot go on.
    Failed(OpenError),
    /// The sealed log is damaged: begin again with more care. The error stands for it if that is no use.
    Retry(VerifyLevel, OpenError),
}

impl RecoveryError {
    /// A record that the sealed log says is there cannot be read.
    pub(super) fn record(error: ReadError) -> RecoveryError {
        match error {
            ReadError::Disk(error) if error.kind != DiskErrorKind::Failed => RecoveryError::Failed(error.into()),
            error => RecoveryError::Retry(VerifyLevel::ResetClocks, error.into()),
        }
    }

    /// A key file cannot be read.
    pub(super) fn key_file(error: KeyFileError) -> RecoveryError {
        let corrupt = |error| RecoveryError::Retry(VerifyLevel::KeyFiles, OpenError::Disk(error));
        match error {
            KeyFileError::Disk(error) if is_corruption(&error) => corrupt(error),
            KeyFileError::Disk(error) => RecoveryError::Failed(error.into()),
            KeyFileError::Corrupt { segment, reason } => corrupt(DiskError {
                kind: DiskErrorKind::Failed,
                operation: "read",
                file: key_file_name(segment).0,
                detail: reason.into(),
            }),
            KeyFileError::UnknownFormat { segment, format } => {
                RecoveryError::Failed(OpenError::UnknownFormat { file: key_file_name(segment).0, format })
            }
        }
    }
}

/// Does the disk say that what was written is not there any more?
pub(super) fn is_corruption(error: &DiskError) -> bool {
    matches!(error.kind, DiskErrorKind::NotFound | DiskErrorKind::Failed)
}

impl<E: Into<OpenError>> From<E> for RecoveryError {
    fn from(error: E) -> Self {
        RecoveryError::Failed(error.into())
    }
}
