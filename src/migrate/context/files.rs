//! Reads whole files.

use dunlin_store::{Disk, DiskError, DiskErrorKind, FileName};

/// No file of any release is longer, because offsets in segments have 32 bits.
const MAX_FILE_BYTES: usize = u32::MAX as usize;

/// Returns the contents of a file, or `None` if it does not exist.
pub(crate) fn read<D: Disk>(disk: &D, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
    match disk.open(&FileName(name.into())) {
        Ok(file) => disk.read_at(&file, 0, MAX_FILE_BYTES).map(Some),
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
