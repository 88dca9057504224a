//! The errors that end a recovery attempt.

use super::plan::VerifyLevel;
use crate::key_file::KeyFileError;
use crate::{DiskErrorKind, OpenError, ReadError};

/// The reason a recovery attempt stopped.
#[derive(Debug)]
pub(super) enum RecoveryError {
    /// The store cannot be opened.
    Failed(OpenError),
    /// The sealed segments are corrupt, so recovery must restart at this level. The error is reported if that level
    /// has already been tried.
    Retry(VerifyLevel, OpenError),
}

impl RecoveryError {
    /// Converts an error from reading a record that a key file or the checkpoint refers to.
    pub(super) fn record(error: ReadError) -> RecoveryError {
        match error {
            ReadError::Disk(error) if error.kind != DiskErrorKind::Failed => RecoveryError::Failed(error.into()),
            error => RecoveryError::Retry(VerifyLevel::ResetClocks, error.into()),
        }
    }

    /// Converts an error from reading a key file.
    pub(super) fn key_file(error: KeyFileError) -> RecoveryError {
        if error.is_corruption() {
            RecoveryError::Retry(VerifyLevel::KeyFiles, error.into_open_error())
        } else {
            RecoveryError::Failed(error.into_open_error())
        }
    }
}

impl<E: Into<OpenError>> From<E> for RecoveryError {
    fn from(error: E) -> Self {
        RecoveryError::Failed(error.into())
    }
}
