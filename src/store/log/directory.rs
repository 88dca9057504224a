//! The log's access to its directory, and its handling of I/O errors.

use crate::disk::files::put_marker;
use crate::format::names::poison_marker_name;
use crate::{Disk, DiskError, DiskErrorKind, Reader};
use std::sync::Arc;

/// An error from appending to the log or changing its manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// Disk space or file descriptors ran out, or a record or batch exceeds the format's size limits. Nothing was
    /// written, and later calls may succeed.
    #[error("not enough disk space or file descriptors, or the batch is too large")]
    Full,
    /// A write or sync failed, so the state of all unsynced data is unknown. The process must exit, and the next
    /// recovery switches to a new actor (fsync rule).
    #[error("the log is poisoned by an I/O error: {0}")]
    Poisoned(DiskError),
}

impl AppendError {
    /// Converts the error for callers that report only I/O errors.
    pub fn into_disk_error(self) -> DiskError {
        match self {
            AppendError::Poisoned(error) => error,
            AppendError::Full => DiskError {
                kind: DiskErrorKind::Full,
                operation: "sync",
                file: "log".into(),
                detail: "no space".into(),
            },
        }
    }
}

/// The disk and reader that the log's components share, and whether the log is poisoned.
pub(crate) struct LogDirectory<D: Disk> {
    disk: Arc<D>,
    reader: Reader<D>,
    failure: Option<DiskError>,
}

impl<D: Disk> LogDirectory<D> {
    pub(crate) fn new(disk: Arc<D>, reader: Reader<D>) -> Self {
        LogDirectory { disk, reader, failure: None }
    }

    pub(crate) fn disk(&self) -> &D {
        &self.disk
    }

    pub(crate) fn shared_disk(&self) -> Arc<D> {
        self.disk.clone()
    }

    pub(crate) fn reader(&self) -> &Reader<D> {
        &self.reader
    }

    pub(super) fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref()
    }

    /// Fails if the log is poisoned.
    pub(super) fn check(&self) -> Result<(), AppendError> {
        self.failure.as_ref().map_or(Ok(()), |error| Err(AppendError::Poisoned(error.clone())))
    }

    /// Rejects all further writes and leaves a marker file for the next recovery.
    pub(crate) fn poison(&mut self, error: DiskError) -> AppendError {
        // Best effort: the disk has just failed, and the process must exit either way.
        let _ = put_marker(&*self.disk, &poison_marker_name());
        self.failure = Some(error.clone());
        AppendError::Poisoned(error)
    }

    /// Poisons the log unless `error` only means that disk space or file descriptors ran out.
    pub(super) fn poison_unless_full(&mut self, error: DiskError) -> AppendError {
        if error.is_exhaustion() { AppendError::Full } else { self.poison(error) }
    }
}
