//! Errors from opening a store and from reading records.

use super::location::{RecordLocation, Sequence};
use crate::DiskError;

/// An error from opening a store. A failed attempt loses nothing that a later one needs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Another process has locked the directory.
    #[error("the data directory is in use by another process")]
    Locked,
    /// The directory is an interrupted backup.
    #[error("the directory is an incomplete backup or restore; repeat `dunlin backup` or `dunlin restore`")]
    UnfinishedBackup,
    /// A file was written by a newer version of Dunlin.
    #[error("{file} has unsupported format version {format}; use the version of Dunlin that wrote it")]
    UnknownFormat {
        /// The file name.
        file: String,
        /// The format version found in the file.
        format: u32,
    },
    /// The directory has the format from before cluster version 1, which only the migration reads.
    #[error("the data directory has a pre-release format; run `dunlin migrate`")]
    PreReleaseFormat,
    /// The directory is encrypted, but no master key was given.
    #[error("the data directory is encrypted; set storage.encryption_key_file")]
    KeyNeeded,
    /// None of the given master keys can unwrap one of the directory's data keys.
    #[error("no key in storage.encryption_key_file can decrypt data key {number} of this data directory")]
    WrongKey {
        /// The number of the first data key that could not be unwrapped.
        number: u8,
    },
    /// Some segments are encrypted with a data key that is not in the `keys` file.
    #[error("segments are encrypted with data key {number}, which is missing from the file `keys`; restore that file")]
    MissingKey {
        /// The number of the missing data key.
        number: u8,
    },
    /// Both copies of the data keys in the file `keys` are corrupt.
    #[error("both copies of the data keys in the file `keys` are corrupt; restore that file")]
    CorruptKeys,
    /// All 255 data key numbers are in use.
    #[error(
        "all 255 data keys are in use; let compaction re-encrypt old segments before rotating the master key again"
    )]
    TooManyKeys,
    /// A record has a valid checksum but cannot be decoded.
    #[error(
        "record {} in segment {:08x} at offset {} has a valid checksum but cannot be decoded",
        sequence.0, location.segment, location.offset
    )]
    UndecodableRecord {
        /// The record's sequence number.
        sequence: Sequence,
        /// The record's location.
        location: RecordLocation,
    },
    /// A record that recovery needs could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// An error from reading a record. It never means that the key is absent, because the record is known to have been
/// written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The read failed with an I/O error.
    #[error(transparent)]
    Disk(DiskError),
    /// The bytes on disk differ from the record that was written.
    #[error(
        "corrupt record in segment {:08x} at offset {} ({} bytes): {reason}",
        location.segment, location.offset, location.length
    )]
    Corrupt {
        /// The record's location.
        location: RecordLocation,
        /// The check that failed.
        reason: &'static str,
    },
}

impl ReadError {
    /// The reason in [`ReadError::Corrupt`] if the store has no such segment. After a compaction this is harmless, and
    /// the caller looks up the record's new location.
    pub const NO_SEGMENT: &str = "segment does not exist";
}
