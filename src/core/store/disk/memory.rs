//! An in-memory disk for unit tests. It can only simulate a full disk; the simulator's disk injects other faults.

use super::{Disk, DiskError, DiskErrorKind, FileName};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type Bytes = Arc<Mutex<Vec<u8>>>;

/// A directory held in memory.
#[derive(Default)]
pub(crate) struct MemoryDisk {
    interruption: Mutex<Option<Interruption>>,
    files: Mutex<BTreeMap<FileName, Bytes>>,
    bytes_read: AtomicU64,
    directory_syncs_fail: AtomicBool,
    next_sync_fails: AtomicBool,
}

/// A callback that simulates another process acting just before the named file is opened.
type Interruption = (FileName, Box<dyn FnOnce() + Send>);

impl MemoryDisk {
    /// Makes every later `sync_dir` fail with `Full`.
    pub(crate) fn fail_directory_syncs(&self) {
        self.directory_syncs_fail.store(true, Ordering::Relaxed);
    }

    /// Makes the next `sync` fail with `Full`.
    pub(crate) fn fail_next_sync(&self) {
        self.next_sync_fails.store(true, Ordering::Relaxed);
    }

    /// Runs `action` once, just before `name` is next opened.
    pub(crate) fn interrupt(&self, name: FileName, action: impl FnOnce() + Send + 'static) {
        *self.interruption.lock().unwrap_or_else(PoisonError::into_inner) = Some((name, Box::new(action)));
    }

    /// Returns an independent copy of all files.
    pub(crate) fn copied(&self) -> MemoryDisk {
        let copy = |(name, file): (&FileName, &Bytes)| (name.clone(), Arc::new(Mutex::new(locked(file).clone())));
        MemoryDisk { files: Mutex::new(self.files().iter().map(copy).collect()), ..MemoryDisk::default() }
    }

    /// Hard-links a file into `other`.
    pub(crate) fn link_to(&self, other: &MemoryDisk, name: &FileName) {
        let file = self.files().get(name).cloned();
        file.into_iter().for_each(|file| drop(other.files().insert(name.clone(), file)));
    }

    /// Returns the contents of all files.
    pub(crate) fn contents(&self) -> BTreeMap<FileName, Vec<u8>> {
        self.files().iter().map(|(name, file)| (name.clone(), locked(file).clone())).collect()
    }

    /// Returns the total number of bytes read.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<FileName, Bytes>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn locked(file: &Bytes) -> MutexGuard<'_, Vec<u8>> {
    file.lock().unwrap_or_else(PoisonError::into_inner)
}

fn missing(name: &FileName) -> DiskError {
    DiskError { kind: DiskErrorKind::NotFound, operation: "open", file: name.0.clone(), detail: "no such file".into() }
}

fn full() -> DiskError {
    DiskError { kind: DiskErrorKind::Full, operation: "sync", file: ".".into(), detail: "no space".into() }
}

impl Disk for MemoryDisk {
    type File = Bytes;

    fn create(&self, name: &FileName) -> Result<Bytes, DiskError> {
        Ok(self.files().entry(name.clone()).or_default().clone())
    }

    fn open(&self, name: &FileName) -> Result<Bytes, DiskError> {
        let interruption =
            self.interruption.lock().unwrap_or_else(PoisonError::into_inner).take_if(|(at, _)| at == name);
        if let Some((_, action)) = interruption {
            action();
        }
        self.files().get(name).cloned().ok_or_else(|| missing(name))
    }

    fn allocate(&self, file: &Bytes, length: u64) -> Result<(), DiskError> {
        locked(file).resize(length as usize, 0);
        Ok(())
    }

    fn write_at(&self, file: &Bytes, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let (mut file, offset) = (locked(file), offset as usize);
        let length = file.len().max(offset + bytes.len());
        file.resize(length, 0);
        file[offset..offset + bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn read_at(&self, file: &Bytes, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let file = locked(file);
        let start = file.len().min(offset as usize);
        let bytes = file[start..file.len().min(start + length)].to_vec();
        self.bytes_read.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    fn sync(&self, _: &Bytes) -> Result<(), DiskError> {
        if self.next_sync_fails.swap(false, Ordering::Relaxed) { Err(full()) } else { Ok(()) }
    }

    fn len(&self, file: &Bytes) -> Result<u64, DiskError> {
        Ok(locked(file).len() as u64)
    }

    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        Ok(self.files().keys().cloned().collect())
    }

    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        self.files().remove(name).map(|_| ()).ok_or_else(|| missing(name))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        let file = self.files().remove(from).ok_or_else(|| missing(from))?;
        self.files().insert(to.clone(), file);
        Ok(())
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        if self.directory_syncs_fail.load(Ordering::Relaxed) { Err(full()) } else { Ok(()) }
    }

    fn free_space(&self) -> Result<(u64, u64), DiskError> {
        Ok((u64::MAX, u64::MAX))
    }

    fn lock(&self) -> Result<(), DiskError> {
        Ok(())
    }
}
