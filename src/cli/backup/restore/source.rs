//! The state that a restore writes, whichever kind of backup it comes from.

use crate::backup::manifest::Manifest;
use crate::backup::marker::RestoreTimes;
use crate::backup::runs::{Runs, Scratch};
use std::io;

/// A backup file or a restore point.
pub(in crate::backup) struct Source<'a> {
    /// It is limited to the prefix of the restore.
    pub(in crate::backup) manifest: Manifest,
    /// `None` for a backup file.
    pub(in crate::backup) times: Option<RestoreTimes>,
    /// Starts to read the keys with that prefix. Only the last result may be used.
    pub(in crate::backup) records: &'a dyn Fn() -> io::Result<Runs>,
    pub(in crate::backup) scratch: &'a Scratch,
}

/// What happens to the keys and namespaces that the backup lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LaterKeys {
    Keep,
    Delete,
}

impl Source<'_> {
    pub(super) fn later_keys(&self) -> LaterKeys {
        if self.times.is_some() { LaterKeys::Delete } else { LaterKeys::Keep }
    }
}
