//! The file system interface of the store.

pub(crate) mod files;
pub(crate) mod reserve;

use std::fmt;

/// The name of a file in the data directory. Contains only letters, digits, `-` and `.`, and is never derived from a
/// user's key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileName(pub String);

/// The categories of I/O error that the store handles differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// The file does not exist.
    NotFound,
    /// The file system is out of space. The call had no effect.
    Full,
    /// The process or the system is out of file descriptors. The call had no effect.
    TooManyOpenFiles,
    /// Another process has locked the directory.
    Locked,
    /// Permission was denied, or the file system is read-only.
    Refused,
    /// Any other error. After a failed write, the contents of the written range are unknown.
    Failed,
}

/// A failed file system call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{operation} {file}: {detail}")]
pub struct DiskError {
    /// The error category.
    pub kind: DiskErrorKind,
    /// The name of the failed operation.
    pub operation: &'static str,
    /// The file or directory that the operation was applied to.
    pub file: String,
    /// The error message from the operating system.
    pub detail: String,
}

impl DiskError {
    /// Returns whether the call failed without effect because disk space or file descriptors ran out.
    pub(crate) fn is_exhaustion(&self) -> bool {
        matches!(self.kind, DiskErrorKind::Full | DiskErrorKind::TooManyOpenFiles)
    }

    /// Returns whether this error, from reading a file that should exist, means that its data is lost.
    pub(crate) fn is_corruption(&self) -> bool {
        matches!(self.kind, DiskErrorKind::NotFound | DiskErrorKind::Failed)
    }
}

/// Blocking access to the files of one directory. Implemented in memory, by the runtime and by the simulator.
///
/// # Durability
///
/// When `sync` returns, all earlier writes to that file survive a crash. Creating, renaming or removing a file is
/// durable only after `sync_dir`. A crash may keep, drop or tear any unsynced change. After a failed `sync`, the state
/// of all unsynced writes is unknown.
pub trait Disk {
    /// An open file handle.
    type File;

    /// Creates a file. Fails if it already exists.
    fn create(&self, name: &FileName) -> Result<Self::File, DiskError>;
    /// Opens an existing file for reading and writing.
    fn open(&self, name: &FileName) -> Result<Self::File, DiskError>;
    /// Extends the file to `length` bytes of zeros and reserves disk space for them. Fails with `Full` if there is not
    /// enough.
    fn allocate(&self, file: &Self::File, length: u64) -> Result<(), DiskError>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;
    /// Reads `length` bytes at `offset`. Returns fewer only at the end of the file.
    fn read_at(&self, file: &Self::File, offset: u64, length: usize) -> Result<Vec<u8>, DiskError>;
    /// Like [`Disk::read_at`], but returns `None` instead of waiting for the device.
    fn read_cached(&self, file: &Self::File, offset: u64, length: usize) -> Result<Option<Vec<u8>>, DiskError> {
        self.read_at(file, offset, length).map(Some)
    }
    /// Pauses briefly between chunks of background I/O, so that foreground I/O can use the device.
    fn yield_io(&self) {}
    /// Flushes the file's data to the device (`fdatasync`).
    fn sync(&self, file: &Self::File) -> Result<(), DiskError>;
    /// Returns the file's length in bytes.
    fn len(&self, file: &Self::File) -> Result<u64, DiskError>;
    /// Returns the names of all files in the directory, sorted.
    fn list(&self) -> Result<Vec<FileName>, DiskError>;
    /// Deletes a file.
    fn remove(&self, name: &FileName) -> Result<(), DiskError>;
    /// Renames a file, replacing `to` if it exists.
    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError>;
    /// Makes earlier file creations, renames and deletions durable.
    fn sync_dir(&self) -> Result<(), DiskError>;
    /// Returns the free and the total bytes of the file system.
    fn free_space(&self) -> Result<(u64, u64), DiskError>;
    /// Locks the directory until this value is dropped. Fails with `Locked` if another process holds the lock.
    fn lock(&self) -> Result<(), DiskError>;
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
