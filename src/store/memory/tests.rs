//! Tests of the in-memory disk, and a wrapper with which other unit tests inject faults.

use super::*;
use proptest::prelude::*;

/// Receives a call's operation, and its file name if it has one. Returns the error to inject, if any.
type Interceptor = Box<dyn FnMut(&str, &str) -> Option<DiskErrorKind> + Send>;

/// Counts the bytes read from a [`MemoryDisk`] and fails chosen calls. Only the simulator's disk models crashes.
#[derive(Default)]
pub(crate) struct FaultyDisk {
    inner: Arc<MemoryDisk>,
    interceptor: Mutex<Option<Interceptor>>,
    bytes_read: AtomicU64,
}

impl FaultyDisk {
    pub(crate) fn inner(&self) -> &Arc<MemoryDisk> {
        &self.inner
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// Replaces the [`Interceptor`].
    pub(crate) fn intercept(&self, interceptor: impl FnMut(&str, &str) -> Option<DiskErrorKind> + Send + 'static) {
        *self.interceptor.lock().unwrap() = Some(Box::new(interceptor));
    }

    /// Fails the calls with these numbers. The next call has number 0.
    pub(crate) fn fail_calls(&self, calls: std::ops::Range<u64>, kind: DiskErrorKind) {
        let mut numbers = 0..;
        self.intercept(move |_, _| calls.contains(&numbers.next()?).then_some(kind));
    }

    fn before(&self, operation: &'static str, file: &str) -> Result<(), DiskError> {
        let injected = self.interceptor.lock().unwrap().as_mut().and_then(|intercept| intercept(operation, file));
        injected.map_or(Ok(()), |kind| Err(failure(kind, operation, &name(file), "injected failure")))
    }
}

impl Disk for FaultyDisk {
    type File = MemoryFile;

    fn create(&self, name: &FileName) -> Result<Self::File, DiskError> {
        assert!(self.inner.open(name).is_err(), "the file already exists");
        self.before("create", &name.0)?;
        self.inner.create(name)
    }
    fn open(&self, name: &FileName) -> Result<Self::File, DiskError> {
        self.before("open", &name.0)?;
        self.inner.open(name)
    }
    fn allocate(&self, file: &Self::File, length: u64) -> Result<(), DiskError> {
        self.before("allocate", "")?;
        self.inner.allocate(file, length)
    }
    fn write_at(&self, file: &Self::File, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.before("write", "")?;
        self.inner.write_at(file, offset, bytes)
    }
    fn read_at(&self, file: &Self::File, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        self.before("read", "")?;
        self.inner
            .read_at(file, offset, length)
            .inspect(|bytes| _ = self.bytes_read.fetch_add(bytes.len() as u64, Ordering::Relaxed))
    }
    fn sync(&self, file: &Self::File) -> Result<(), DiskError> {
        self.before("sync", "")?;
        self.inner.sync(file)
    }
    fn len(&self, file: &Self::File) -> Result<u64, DiskError> {
        self.before("len", "")?;
        self.inner.len(file)
    }
    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        self.inner.list()
    }
    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        self.before("remove", &name.0)?;
        self.inner.remove(name)
    }
    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        self.inner.rename(from, to)
    }
    fn sync_dir(&self) -> Result<(), DiskError> {
        self.before("sync_dir", "")?;
        self.inner.sync_dir()
    }
    fn free_space(&self) -> Result<(u64, u64), DiskError> {
        self.inner.free_space()
    }
    fn lock(&self) -> Result<(), DiskError> {
        self.inner.lock()
    }
}

fn name(text: &str) -> FileName {
    FileName(text.into())
}

#[test]
fn only_written_blocks_of_linked_files_are_counted() {
    let (disk, block) = (MemoryDisk::default(), BLOCK_BYTES as u64);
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
        let (disk, mut model) = (MemoryDisk::default(), vec![0; allocated]);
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
