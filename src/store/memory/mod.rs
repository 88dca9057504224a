//! The store's [`Disk`] trait implemented in the memory of the process, for in-memory mode and for unit tests.

#[cfg(test)]
pub(super) mod tests;

use crate::disk::{Disk, DiskError, DiskErrorKind, FileName};
use crate::format::names::is_segment_file;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Files consist of blocks of one size, so that the allocator can reuse every freed block and no file is ever copied to
/// grow.
const BLOCK_BYTES: usize = 16 << 10;

/// A directory in memory. Space is taken when it is first written, and syncs do nothing.
#[derive(Debug, Default)]
pub struct MemoryDisk {
    files: Mutex<BTreeMap<FileName, MemoryFile>>,
    segment_bytes: Arc<AtomicU64>,
    other_bytes: Arc<AtomicU64>,
}

/// An open file. A removed file keeps its contents until its last handle is dropped.
#[derive(Debug, Clone)]
pub struct MemoryFile(Arc<RwLock<Contents>>);

#[derive(Debug)]
struct Contents {
    /// The start of the file. The rest, up to `length`, is zeros.
    blocks: Vec<Box<[u8]>>,
    length: usize,
    /// The total that includes the blocks, or `None` once the file is removed.
    total: Option<Arc<AtomicU64>>,
}

impl MemoryDisk {
    /// Returns the memory used by the segments of the log.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes.load(Ordering::Relaxed)
    }

    /// Returns the memory used by all other files, such as key files.
    pub fn other_bytes(&self) -> u64 {
        self.other_bytes.load(Ordering::Relaxed)
    }

    /// Returns the contents of all files.
    #[cfg(test)]
    pub(crate) fn contents(&self) -> BTreeMap<FileName, Vec<u8>> {
        self.files().iter().map(|(name, file)| (name.clone(), self.read_at(file, 0, usize::MAX).unwrap())).collect()
    }

    /// Returns an independent copy of all files.
    #[cfg(test)]
    pub(crate) fn copied(&self) -> MemoryDisk {
        let copy = MemoryDisk::default();
        for (name, bytes) in self.contents() {
            copy.write_at(&copy.create(&name).unwrap(), 0, &bytes).unwrap();
        }
        copy
    }

    /// Hard-links a file into `other`, if it exists.
    #[cfg(test)]
    pub(crate) fn link_to(&self, other: &MemoryDisk, name: &FileName) {
        other.files().extend(self.open(name).map(|file| (name.clone(), file)));
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<FileName, MemoryFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemoryFile {
    /// Returns the number of open handles, plus one for each name of the file.
    #[cfg(test)]
    pub(crate) fn handles(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    fn read(&self) -> RwLockReadGuard<'_, Contents> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Contents> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn unlink(self) {
        let mut contents = self.write();
        if let Some(total) = contents.total.take() {
            total.fetch_sub((contents.blocks.len() * BLOCK_BYTES) as u64, Ordering::Relaxed);
        }
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;

    fn create(&self, name: &FileName) -> Result<MemoryFile, DiskError> {
        let mut files = self.files();
        if files.contains_key(name) {
            return Err(failure(DiskErrorKind::Failed, "create", name, "the file exists"));
        }
        let total = Some(Arc::clone(if is_segment_file(name) { &self.segment_bytes } else { &self.other_bytes }));
        let file = MemoryFile(Arc::new(RwLock::new(Contents { blocks: Vec::new(), length: 0, total })));
        files.insert(name.clone(), file.clone());
        Ok(file)
    }

    fn open(&self, name: &FileName) -> Result<MemoryFile, DiskError> {
        self.files().get(name).cloned().ok_or_else(|| not_found("open", name))
    }

    fn allocate(&self, file: &MemoryFile, length: u64) -> Result<(), DiskError> {
        let mut contents = file.write();
        contents.length = contents.length.max(length as usize);
        Ok(())
    }

    fn write_at(&self, file: &MemoryFile, offset: u64, mut bytes: &[u8]) -> Result<(), DiskError> {
        let mut contents = file.write();
        let offset = offset as usize;
        let Contents { blocks, length, total } = &mut *contents;
        let end = offset + bytes.len();
        *length = end.max(*length);
        let added = end.div_ceil(BLOCK_BYTES).saturating_sub(blocks.len());
        blocks.extend((0..added).map(|_| vec![0; BLOCK_BYTES].into_boxed_slice()));
        if let Some(total) = total {
            total.fetch_add((added * BLOCK_BYTES) as u64, Ordering::Relaxed);
        }
        let mut start = offset % BLOCK_BYTES;
        for block in blocks.iter_mut().take(end.div_ceil(BLOCK_BYTES)).skip(offset / BLOCK_BYTES) {
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - start));
            block.split_at_mut(start).1.split_at_mut(part.len()).0.copy_from_slice(part);
            bytes = rest;
            start = 0;
        }
        Ok(())
    }

    fn read_at(&self, file: &MemoryFile, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let contents = file.read();
        let offset = offset as usize;
        let length = length.min(contents.length.saturating_sub(offset));
        let mut bytes = Vec::with_capacity(length);
        let mut start = offset % BLOCK_BYTES;
        for block in contents.blocks.iter().take((offset + length).div_ceil(BLOCK_BYTES)).skip(offset / BLOCK_BYTES) {
            let rest = block.split_at(std::mem::take(&mut start)).1;
            bytes.extend_from_slice(rest.get(..length - bytes.len()).unwrap_or(rest));
        }
        bytes.resize(length, 0);
        Ok(bytes)
    }

    fn sync(&self, _: &MemoryFile) -> Result<(), DiskError> {
        Ok(())
    }

    fn len(&self, file: &MemoryFile) -> Result<u64, DiskError> {
        Ok(file.read().length as u64)
    }

    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        Ok(self.files().keys().cloned().collect())
    }

    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        let file = self.files().remove(name);
        file.map(MemoryFile::unlink).ok_or_else(|| not_found("remove", name))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        let mut files = self.files();
        let file = files.remove(from).ok_or_else(|| not_found("rename", from))?;
        if let Some(replaced) = files.insert(to.clone(), file) {
            replaced.unlink();
        }
        Ok(())
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        Ok(())
    }

    /// The disk itself has no limit, because deletes and compaction must always find space.
    fn free_space(&self) -> Result<(u64, u64), DiskError> {
        Ok((u64::MAX, u64::MAX))
    }

    fn lock(&self) -> Result<(), DiskError> {
        Ok(())
    }
}

fn not_found(operation: &'static str, name: &FileName) -> DiskError {
    failure(DiskErrorKind::NotFound, operation, name, "no such file")
}

fn failure(kind: DiskErrorKind, operation: &'static str, name: &FileName, detail: &str) -> DiskError {
    DiskError { kind, operation, file: name.0.clone(), detail: detail.into() }
}
