//! The disk of a running node, which is its data directory or memory.

use super::ballast;
use dunlin_host::data_dir::disk::{RealDisk, RealFile};
use dunlin_store::{Disk, DiskError, DiskErrorKind, FileName, MemoryDisk, MemoryFile, Reserve};
use std::path::PathBuf;
use std::sync::Arc;

/// Holds the files of a node's store.
#[derive(Debug)]
pub struct NodeDisk {
    /// The data directory. It is locked in either mode.
    directory: RealDisk,
    /// If present, all files of the store are here.
    memory: Option<Arc<MemoryDisk>>,
}

/// An open file on a [`NodeDisk`].
#[derive(Debug)]
pub enum NodeFile {
    /// A file in the data directory.
    Real(RealFile),
    /// A file in memory.
    Memory(MemoryFile),
}

/// Calls a method of [`Disk`] that takes names on the disk that holds the store.
macro_rules! by_name {
    ($disk:ident.$method:ident($($argument:expr),*)) => {
        match &$disk.memory {
            None => $disk.directory.$method($($argument),*),
            Some(memory) => memory.$method($($argument),*),
        }
    };
}

/// Calls a method of [`Disk`] that takes an open file on the disk that holds the file.
macro_rules! by_file {
    ($disk:ident.$method:ident($file:ident $(, $argument:expr)*)) => {
        match ($file, &$disk.memory) {
            (NodeFile::Real(file), _) => $disk.directory.$method(file $(, $argument)*),
            (NodeFile::Memory(file), Some(memory)) => memory.$method(file $(, $argument)*),
            (NodeFile::Memory(_), None) => Err(foreign_file(stringify!($method))),
        }
    };
}

impl NodeDisk {
    /// Opens an existing directory, which also holds the store.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, DiskError> {
        Ok(Self { directory: RealDisk::open(path)?, memory: None })
    }

    /// Replaces the store's files by an empty set in memory.
    pub(crate) fn in_memory(self) -> Self {
        Self { memory: Some(Arc::default()), ..self }
    }

    /// Runs an operation that needs space, and repeats it without the ballast if the disk is full.
    fn with_space<T>(&self, operation: impl Fn() -> Result<T, DiskError>) -> Result<T, DiskError> {
        match operation() {
            Err(error) if error.kind == DiskErrorKind::Full && ballast::release(&self.directory) => operation(),
            result => result,
        }
    }

    /// Creates the ballast if the disk is filling up. Releases it if the disk is full and was so at the previous call, because
    /// a program that is still writing would take the space. Returns the free bytes, for the next call.
    pub(crate) fn update_ballast(&self, reserve: Reserve, previous_free: u64) -> u64 {
        let free = self.directory.free_space().map_or(u64::MAX, |(free, _)| free);
        if ballast::is_wanted(reserve, free) && ballast::bytes(&self.directory) == 0 {
            ballast::create(&self.directory, reserve);
        } else if free.max(previous_free) < ballast::MIN_FREE_BYTES {
            ballast::release(&self.directory);
        }
        free
    }

    pub(crate) fn directory(&self) -> &RealDisk {
        &self.directory
    }

    pub(crate) fn memory(&self) -> Option<&Arc<MemoryDisk>> {
        self.memory.as_ref()
    }
}

impl Disk for NodeDisk {
    type File = NodeFile;

    fn create(&self, name: &FileName) -> Result<NodeFile, DiskError> {
        match &self.memory {
            None => self.with_space(|| self.directory.create(name)).map(NodeFile::Real),
            Some(memory) => memory.create(name).map(NodeFile::Memory),
        }
    }

    fn open(&self, name: &FileName) -> Result<NodeFile, DiskError> {
        match &self.memory {
            None => Disk::open(&self.directory, name).map(NodeFile::Real),
            Some(memory) => memory.open(name).map(NodeFile::Memory),
        }
    }

    fn allocate(&self, file: &NodeFile, length: u64) -> Result<(), DiskError> {
        self.with_space(|| by_file!(self.allocate(file, length)))
    }

    fn write_at(&self, file: &NodeFile, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.with_space(|| by_file!(self.write_at(file, offset, bytes)))
    }

    fn read_at(&self, file: &NodeFile, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        by_file!(self.read_at(file, offset, length))
    }

    fn read_cached(&self, file: &NodeFile, offset: u64, length: usize) -> Result<Option<Vec<u8>>, DiskError> {
        by_file!(self.read_cached(file, offset, length))
    }

    fn yield_io(&self) {
        by_name!(self.yield_io());
    }

    fn sync(&self, file: &NodeFile) -> Result<(), DiskError> {
        by_file!(self.sync(file))
    }

    fn len(&self, file: &NodeFile) -> Result<u64, DiskError> {
        by_file!(self.len(file))
    }

    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        by_name!(self.list())
    }

    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        by_name!(self.remove(name))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        by_name!(self.rename(from, to))
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        by_name!(self.sync_dir())
    }

    fn free_space(&self) -> Result<(u64, u64), DiskError> {
        self.directory.free_space().map(|(free, total)| (free + ballast::bytes(&self.directory), total))
    }

    fn lock(&self) -> Result<(), DiskError> {
        self.directory.lock()
    }
}

fn foreign_file(operation: &'static str) -> DiskError {
    let detail = "the file belongs to another disk".into();
    DiskError { kind: DiskErrorKind::Failed, operation, file: "a file in memory".into(), detail }
}
