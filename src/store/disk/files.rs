//! File operations shared by all parts of the store.

use super::{Disk, DiskError, DiskErrorKind, FileName};

/// Durably creates an empty marker file if it does not exist.
pub(crate) fn put_marker<D: Disk>(disk: &D, name: &FileName) -> Result<(), DiskError> {
    if disk.open(name).is_err() {
        disk.create(name)?;
    }
    disk.sync_dir()
}

/// Deletes a file if it exists.
pub(crate) fn remove_if_exists<D: Disk>(disk: &D, name: &FileName) -> Result<(), DiskError> {
    match disk.remove(name) {
        Err(error) if error.kind != DiskErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
