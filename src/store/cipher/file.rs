//! The `keys` file, which holds the directory's data keys wrapped by a master key. The contents are stored twice,
//! because no encrypted data can be read without them.

use crate::disk::files::remove_if_exists;
use crate::format::bytes::u32_at;
use crate::format::envelope;
use crate::format::names::{keys_name, new_keys_name};
use crate::{Disk, DiskError, DiskErrorKind, OpenError};
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"DUNLINDK";
const FORMAT: u32 = 1;

/// Size limit for one copy. Far more than 255 keys need.
const MAX_FILE_BYTES: usize = 1 << 20;

/// Number of copies in the file.
pub(super) const COPIES: usize = 2;

/// Each copy is padded to whole disk blocks, so that a bad block affects only one copy.
const COPY_ALIGNMENT: usize = 4096;

/// A data key encrypted with a master key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WrappedKey {
    /// The number, from 1 to 255, by which frames and headers refer to the key.
    pub(super) number: u8,
    #[serde(with = "serde_bytes")]
    pub(super) wrapped: Vec<u8>,
}

/// The contents of the `keys` file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FoundKeys {
    /// Oldest first.
    pub(super) keys: Vec<WrappedKey>,
    /// The number of intact copies, 1 or 2.
    pub(super) copies: usize,
}

/// Reads the wrapped keys. Returns `None` if the file does not exist.
pub(super) fn read<D: Disk>(disk: &D) -> Result<Option<FoundKeys>, OpenError> {
    let file = match disk.open(&keys_name()) {
        Ok(file) => file,
        Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let length = disk.len(&file)? as usize;
    let half = (length / COPIES).min(MAX_FILE_BYTES);
    let mut found: Option<FoundKeys> = None;
    for offset in [0, half] {
        // Read each copy separately, because the other one may be unreadable.
        let bytes = match disk.read_at(&file, offset as u64, half) {
            Err(error) if error.kind == DiskErrorKind::Failed => continue,
            read => read?,
        };
        match (decode(&bytes)?, &mut found) {
            (Some(_), Some(found)) => found.copies += 1,
            (Some(keys), none) => *none = Some(FoundKeys { keys, copies: 1 }),
            (None, _) => {}
        }
    }
    found.map(Some).ok_or(OpenError::CorruptKeys)
}

/// Returns the file's contents with both copies intact, or `None` if the file does not exist.
pub(crate) fn intact_keys<D: Disk>(disk: &D) -> Result<Option<Vec<u8>>, OpenError> {
    Ok(read(disk)?.map(|found| encode(&found.keys)))
}

/// Deletes the temporary file of an interrupted replacement.
pub(super) fn remove_unfinished<D: Disk>(disk: &D) -> Result<(), DiskError> {
    remove_if_exists(disk, &new_keys_name())
}

/// Atomically and durably replaces the file.
pub(super) fn replace<D: Disk>(disk: &D, keys: &[WrappedKey]) -> Result<(), DiskError> {
    remove_unfinished(disk)?;
    let file = disk.create(&new_keys_name())?;
    disk.write_at(&file, 0, &encode(keys))?;
    disk.sync(&file)?;
    disk.rename(&new_keys_name(), &keys_name())?;
    disk.sync_dir()
}

fn encode(keys: &[WrappedKey]) -> Vec<u8> {
    let payload = rmp_serde::to_vec(keys).expect("wrapped keys are always serializable");
    let mut copy = envelope::encode(MAGIC, FORMAT, &payload);
    copy.resize(copy.len().next_multiple_of(COPY_ALIGNMENT), 0);
    copy.repeat(COPIES)
}

/// Parses the copy at the start of `bytes`. Returns `None` if it is corrupt.
fn decode(bytes: &[u8]) -> Result<Option<Vec<WrappedKey>>, OpenError> {
    let length = u32_at(bytes, 12).map(|payload| envelope::ENVELOPE_BYTES.saturating_add(payload as usize));
    let copy = length.and_then(|length| bytes.get(..length)).and_then(|bytes| envelope::decode(MAGIC, bytes));
    match copy {
        Some(copy) if copy.format != FORMAT => {
            Err(OpenError::UnknownFormat { file: keys_name().0, format: copy.format })
        }
        Some(copy) => Ok(rmp_serde::from_slice(copy.payload).ok()),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    #[test]
    fn one_corrupt_copy_is_tolerated_and_two_are_an_error() {
        let disk = MemoryDisk::default();
        assert_eq!(read(&disk), Ok(None));
        let keys: Vec<WrappedKey> = (1..9).map(|number| WrappedKey { number, wrapped: vec![number; 48] }).collect();
        replace(&disk, &keys).unwrap();
        let intact = |copies| Ok(Some(FoundKeys { keys: keys.clone(), copies }));
        assert_eq!(read(&disk), intact(2));
        let file = disk.open(&keys_name()).unwrap();
        let length = disk.len(&file).unwrap();
        let bytes = disk.read_at(&file, 0, length as usize).unwrap();
        for byte in 0..bytes.len() {
            disk.write_at(&file, byte as u64, &[bytes[byte] ^ 0x10]).unwrap();
            let is_padding = bytes[byte] == 0 && read(&disk) == intact(2);
            assert!(is_padding || read(&disk) == intact(1), "byte {byte}");
            disk.write_at(&file, byte as u64, &bytes[byte..=byte]).unwrap();
        }
        disk.write_at(&file, 30, &[0xff]).unwrap();
        disk.write_at(&file, length / 2 + 50, &[0xff]).unwrap();
        assert_eq!(read(&disk), Err(OpenError::CorruptKeys));
    }
}
