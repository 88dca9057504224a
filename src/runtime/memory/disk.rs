//! The store's [`Disk`] trait implemented in the memory of the process.

use crate::store::{Disk, DiskError, DiskErrorKind, FileName, is_segment_file};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Files consist of blocks of one size, so that the allocator can reuse every freed block and no file is ever copied to
/// grow.
const BLOCK_BYTES: usize = 16 << 10;

/// A directory in memory. Space is taken when it is first written, and syncs do nothing.
#[derive(Debug, Default)]
pub struct RamDisk {
    files: Mutex<BTreeMap<FileName, RamFile>>,
    segment_bytes: Arc<AtomicU64>,
    other_bytes: Arc<AtomicU64>,
}

/// An open file. A removed file keeps its contents until its last handle is dropped.
#[derive(Debug, Clone)]
pub struct RamFile(Arc<RwLock<Contents>>);

#[derive(Debug)]
struct Contents {
    /// The start of the file. The rest, up to `length`, is zeros.
    blocks: Vec<Box<[u8]>>,
    length: usize,
    /// The total that includes the blocks, or `None` once the file is removed.
    total: Option<Arc<AtomicU64>>,
}

impl RamDisk {
    /// Returns the memory used by the segments of the log.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.segment_bytes.load(Ordering::Relaxed)
    }

    /// Returns the memory used by all other files, such as key files.
    pub(super) fn other_bytes(&self) -> u64 {
        self.other_bytes.load(Ordering::Relaxed)
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<FileName, RamFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RamFile {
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

impl Disk for RamDisk {
    type File = RamFile;

    fn create(&self, name: &FileName) -> Result<RamFile, DiskError> {
        let mut files = self.files();
        if files.contains_key(name) {
            return Err(failure(DiskErrorKind::Failed, "create", name, "the file exists"));
        }
        let total = Some(Arc::clone(if is_segment_file(name) { &self.segment_bytes } else { &self.other_bytes }));
        let file = RamFile(Arc::new(RwLock::new(Contents { blocks: Vec::new(), length: 0, total })));
        files.insert(name.clone(), file.clone());
        Ok(file)
    }

    fn open(&self, name: &FileName) -> Result<RamFile, DiskError> {
        self.files().get(name).cloned().ok_or_else(|| not_found("open", name))
    }

    fn allocate(&self, file: &RamFile, length: u64) -> Result<(), DiskError> {
        let mut contents = file.write();
        contents.length = contents.length.max(length as usize);
        Ok(())
    }

    fn write_at(&self, file: &RamFile, offset: u64, mut bytes: &[u8]) -> Result<(), DiskError> {
        let (mut contents, offset) = (file.write(), offset as usize);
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
            (bytes, start) = (rest, 0);
        }
        Ok(())
    }

    fn read_at(&self, file: &RamFile, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let (contents, offset) = (file.read(), offset as usize);
        let length = length.min(contents.length.saturating_sub(offset));
        let (mut bytes, mut start) = (Vec::with_capacity(length), offset % BLOCK_BYTES);
        for block in contents.blocks.iter().take((offset + length).div_ceil(BLOCK_BYTES)).skip(offset / BLOCK_BYTES) {
            let rest = block.split_at(std::mem::take(&mut start)).1;
            bytes.extend_from_slice(rest.get(..length - bytes.len()).unwrap_or(rest));
        }
        bytes.resize(length, 0);
        Ok(bytes)
    }

    fn sync(&self, _: &RamFile) -> Result<(), DiskError> {
        Ok(())
    }

    fn len(&self, file: &RamFile) -> Result<u64, DiskError> {
        Ok(file.read().length as u64)
    }

    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        Ok(self.files().keys().cloned().collect())
    }

    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        let file = self.files().remove(name);
        file.map(RamFile::unlink).ok_or_else(|| not_found("remove", name))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        let mut files = self.files();
        let file = files.remove(from).ok_or_else(|| not_found("rename", from))?;
        files.insert(to.clone(), file).into_iter().for_each(RamFile::unlink);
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn name(text: &str) -> FileName {
        FileName(text.into())
    }

    #[test]
    fn only_written_blocks_of_linked_files_are_counted() {
        let (disk, block) = (RamDisk::default(), BLOCK_BYTES as u64);
        let segment = disk.create(&name("segment-00000001.new")).unwrap();
        disk.allocate(&segment, 100 * block).unwrap();
        disk.write_at(&segment, block - 1, b"xy").unwrap();
        disk.rename(&name("segment-00000001.new"), &name("segment-00000001.log")).unwrap();
        for _ in 0..2 {
            disk.write_at(&disk.create(&name("manifest.new")).unwrap(), 0, b"m").unwrap();
            disk.rename(&name("manifest.new"), &name("manifest")).unwrap();
        }
        assert_eq!((disk.segment_bytes(), disk.other_bytes()), (2 * block, block));
        assert_eq!(disk.create(&name("manifest")).unwrap_err().kind, DiskErrorKind::Failed);
        disk.remove(&name("segment-00000001.log")).unwrap();
        assert_eq!(disk.open(&name("segment-00000001.log")).unwrap_err().kind, DiskErrorKind::NotFound);
        assert_eq!((disk.segment_bytes(), disk.read_at(&segment, block - 1, 3).unwrap()), (0, b"xy\0".to_vec()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn file_behaves_like_a_vector(
            allocated in 0..5 * BLOCK_BYTES,
            steps in proptest::collection::vec((0..4 * BLOCK_BYTES, 1..3 * BLOCK_BYTES, any::<bool>()), 1..12),
        ) {
            let (disk, mut model) = (RamDisk::default(), vec![0; allocated]);
            let file = disk.create(&name("a")).unwrap();
            disk.allocate(&file, allocated as u64).unwrap();
            for (offset, length, is_write) in steps {
                if is_write {
                    let bytes: Vec<u8> = (0..length).map(|at| ((at + offset * 7) % 251) as u8).collect();
                    model.resize(model.len().max(offset + length), 0);
                    model[offset..offset + length].copy_from_slice(&bytes);
                    disk.write_at(&file, offset as u64, &bytes).unwrap();
                } else {
                    let expected = &model[offset.min(model.len())..(offset + length).min(model.len())];
                    prop_assert_eq!(disk.read_at(&file, offset as u64, length).unwrap(), expected);
                }
            }
            prop_assert_eq!(disk.read_at(&file, 0, 1 << 30).unwrap(), model);
        }
    }
}
