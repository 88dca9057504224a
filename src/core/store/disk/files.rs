//! File operations shared by all parts of the store.

use super::{Disk, DiskError, DiskErrorKind, FileName};
use crate::base::{Mutation, broken};

/// Makes earlier file creations, renames and deletions durable.
pub(crate) fn sync_directory<D: Disk>(disk: &D) -> Result<(), DiskError> {
    if broken(Mutation::SkipDirectorySync) {
        return Ok(());
    }
    disk.sync_dir()
}

/// Durably creates an empty marker file if it does not exist.
pub(crate) fn put_marker<D: Disk>(disk: &D, name: &FileName) -> Result<(), DiskError> {
    if disk.open(name).is_err() {
        disk.create(name)?;
    }
    sync_directory(disk)
}

/// Deletes a file if it exists.
pub(crate) fn remove_if_exists<D: Disk>(disk: &D, name: &FileName) -> Result<(), DiskError> {
    match disk.remove(name) {
        Err(error) if error.kind != DiskErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
