//! The store's [`Disk`] trait implemented on a real file system.

use crate::platform::platform;
use crate::process::error::kind_of;
use dunlin_store::{Disk, DiskError, DiskErrorKind, FileName};
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Longer reads check the file length first, so that an oversized request does not allocate an oversized buffer.
const PLAIN_READ_BYTES: usize = 1 << 20;

/// Pause after each MiB of background writing, equal to the time to write it at 200 MiB/s. Zeroing a 64 MiB segment
/// then takes about 0.7 s. A log that fills half a segment faster than that sometimes uses segments that are not
/// zeroed.
const BACKGROUND_WRITE_PAUSE: Duration = Duration::from_millis(5);

/// With fewer free inodes than this, each counts as only so many free bytes. The reserve then also protects inodes.
const MIN_FREE_INODES: u64 = 256;
const BYTES_PER_INODE: u64 = 4 << 20;

/// A data directory. The lock taken by [`Disk::lock`] is held until this value is dropped.
#[derive(Debug)]
pub struct RealDisk {
    path: PathBuf,
    directory: File,
    access: Access,
    /// Whether the file system supports reads that do not wait for the disk.
    supports_nowait: AtomicBool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    ReadWrite,
    Read,
}

/// An open file, with its name for error messages.
#[derive(Debug)]
pub struct RealFile {
    file: File,
    name: String,
}

impl RealDisk {
    /// Opens an existing directory for reading and writing.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, DiskError> {
        RealDisk::open_for(Access::ReadWrite, path.into())
    }

    /// Opens an existing directory whose existing files are opened for reading only. Works on a read-only file system and
    /// while a node is running.
    pub fn open_read_only(path: impl Into<PathBuf>) -> Result<Self, DiskError> {
        RealDisk::open_for(Access::Read, path.into())
    }

    /// Returns whether another process holds the lock on the directory. Returns false if the directory does not exist.
    pub fn is_locked(path: &Path) -> bool {
        let locked = RealDisk::open_read_only(path).and_then(|disk| disk.lock());
        locked.is_err_and(|error| error.kind == DiskErrorKind::Locked)
    }

    fn open_for(access: Access, path: PathBuf) -> Result<Self, DiskError> {
        let directory = File::open(&path).map_err(|error| failure("open", &path.display().to_string(), &error))?;
        Ok(RealDisk { path, directory, access, supports_nowait: AtomicBool::new(true) })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn path_of(&self, name: &FileName) -> PathBuf {
        self.path.join(&name.0)
    }

    fn in_directory<T>(&self, operation: &'static str, result: io::Result<T>) -> Result<T, DiskError> {
        result.map_err(|error| failure(operation, &self.path.display().to_string(), &error))
    }
}

impl Drop for RealDisk {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread is spawning shares the descriptor until it executes. If
        // unlocking fails, the lock ends then.
        let _ = rustix::fs::flock(&self.directory, FlockOperation::Unlock);
    }
}

impl RealFile {
    fn check<T>(&self, operation: &'static str, result: io::Result<T>) -> Result<T, DiskError> {
        result.map_err(|error| failure(operation, &self.name, &error))
    }
}

impl Disk for RealDisk {
    type File = RealFile;

    fn create(&self, name: &FileName) -> Result<RealFile, DiskError> {
        // Owner-only, because the data directory and its backups contain secrets.
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(self.path_of(name));
        let file = file.map_err(|error| failure("create", &name.0, &error))?;
        Ok(RealFile { file, name: name.0.clone() })
    }

    fn open(&self, name: &FileName) -> Result<RealFile, DiskError> {
        let writes = self.access == Access::ReadWrite;
        let file = OpenOptions::new().read(true).write(writes).open(self.path_of(name));
        let file = file.map_err(|error| failure("open", &name.0, &error))?;
        Ok(RealFile { file, name: name.0.clone() })
    }

    fn allocate(&self, file: &RealFile, length: u64) -> Result<(), DiskError> {
        let reserved = platform().allocate(&file.file, length);
        if reserved.is_err() {
            // Release any partial allocation. The original error is the one to report.
            let _ = file.file.set_len(0);
        }
        file.check("allocate", reserved)
    }

    fn write_at(&self, file: &RealFile, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        file.check("write", file.file.write_all_at(bytes, offset))
    }

    fn read_at(&self, file: &RealFile, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        let mut length = length;
        if length > PLAIN_READ_BYTES {
            let rest = self.len(file)?.saturating_sub(offset);
            length = length.min(usize::try_from(rest).unwrap_or(usize::MAX));
        }
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match file.file.read_at(rest, offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(failure("read", &file.name, &error)),
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }

    /// Falls back to a blocking read if the system cannot read from the page cache alone.
    fn read_cached(&self, file: &RealFile, offset: u64, length: usize) -> Result<Option<Vec<u8>>, DiskError> {
        if !self.supports_nowait.load(Ordering::Relaxed) {
            return self.read_at(file, offset, length).map(Some);
        }
        let mut bytes = vec![0; length];
        match platform().read_cached(&file.file, &mut bytes, offset) {
            Ok(read) if read == length => Ok(Some(bytes)),
            // The range is only partly cached or extends past the end of the file. The caller falls back to a blocking
            // read.
            Ok(_) => Ok(None),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                self.supports_nowait.store(false, Ordering::Relaxed);
                self.read_at(file, offset, length).map(Some)
            }
            Err(error) => Err(failure("read", &file.name, &error)),
        }
    }

    fn yield_io(&self) {
        std::thread::sleep(BACKGROUND_WRITE_PAUSE);
    }

    fn sync(&self, file: &RealFile) -> Result<(), DiskError> {
        file.check("sync", file.file.sync_data())
    }

    fn len(&self, file: &RealFile) -> Result<u64, DiskError> {
        file.check("stat", file.file.metadata()).map(|metadata| metadata.len())
    }

    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        let mut names = Vec::new();
        for entry in self.in_directory("list", fs::read_dir(&self.path))? {
            // The store never creates names that are not UTF-8.
            names.extend(self.in_directory("list", entry)?.file_name().into_string().ok().map(FileName));
        }
        names.sort();
        Ok(names)
    }

    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        fs::remove_file(self.path_of(name)).map_err(|error| failure("remove", &name.0, &error))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        fs::rename(self.path_of(from), self.path_of(to)).map_err(|error| failure("rename", &from.0, &error))
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.in_directory("sync", self.directory.sync_all())
    }

    fn free_space(&self) -> Result<(u64, u64), DiskError> {
        let space = self.in_directory("statvfs", rustix::fs::fstatvfs(&self.directory).map_err(io::Error::from))?;
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        // A file system without a limit on inodes reports none at all.
        let lacks_inodes = space.f_files > 0 && space.f_favail < MIN_FREE_INODES;
        let usable = if lacks_inodes { space.f_favail * BYTES_PER_INODE } else { u64::MAX };
        Ok((bytes(space.f_bavail).min(usable), bytes(space.f_blocks)))
    }

    fn lock(&self) -> Result<(), DiskError> {
        match rustix::fs::flock(&self.directory, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => {
                let error = failure("lock", &self.path.display().to_string(), &io::Error::from(Errno::WOULDBLOCK));
                Err(DiskError { kind: DiskErrorKind::Locked, ..error })
            }
            result => self.in_directory("lock", result.map_err(io::Error::from)),
        }
    }
}

fn failure(operation: &'static str, file: &str, error: &io::Error) -> DiskError {
    DiskError { kind: kind_of(error), operation, file: file.to_owned(), detail: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::{Actor, Dot, DotSet};
    use dunlin_model::ring::PartitionId;
    use dunlin_store::{
        Body, CodecOptions, Durability, InitialState, OpenError, OpenOptions, OpenOutcome, Record, open,
    };
    use std::sync::Arc;

    fn options(actor: u64) -> OpenOptions {
        OpenOptions {
            reserve: Default::default(),
            fresh_actor: Actor(actor),
            segment_bytes: 8192,
            durability: Durability::Fsync,
            boot: 1,
            initial_state: InitialState::Bootstrapping,
            codec: CodecOptions::default(),
        }
    }

    fn record(counter: u64) -> Record {
        let dots = DotSet::from(Dot { actor: Actor(7), counter });
        Record { partition: PartitionId(counter as u32 % 4), body: Body::Abort { dots } }
    }

    fn disk(path: &Path) -> Arc<RealDisk> {
        Arc::new(RealDisk::open(path).unwrap())
    }

    #[test]
    fn store_recovers_after_clean_and_unclean_shutdown() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("genesis"), "").unwrap();
        let mut expected = Vec::new();
        for round in 0..6u64 {
            let mut store = open(disk(directory.path()), options(7 + round)).unwrap();
            assert_eq!(store.recovered.outcome, if round == 0 { OpenOutcome::New } else { OpenOutcome::SameActor });
            assert!(store.recovered.complete_by_default);
            assert!(!directory.path().join("genesis").exists());
            assert_eq!(store.recovered.findings, []);
            let seen: u64 = store.recovered.tables.values().map(|table| table.clock.len()).sum();
            assert_eq!(seen, expected.len() as u64);
            for n in 0..100 {
                let record = record(round * 100 + n + 1);
                let locations = store.log.append(std::slice::from_ref(&record)).unwrap();
                expected.push((locations[0].0, record));
            }
            for (location, record) in expected.iter().rev().take(100) {
                assert_eq!(&store.reader.read(*location).unwrap(), record);
            }
            if round % 2 == 0 {
                store.log.close().unwrap();
            }
        }
    }

    #[test]
    fn log_is_send_and_reader_is_sync() {
        fn moves<T: Send>() {}
        fn shared<T: Clone + Send + Sync>() {}
        moves::<dunlin_store::Log<RealDisk>>();
        shared::<dunlin_store::Reader<RealDisk>>();
    }

    #[test]
    fn directory_lock_ends_although_the_descriptor_is_shared() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(directory.path()).unwrap();
        disk.lock().unwrap();
        let _inherited = disk.directory.try_clone().unwrap();
        assert!(RealDisk::is_locked(directory.path()));
        drop(disk);
        assert!(!RealDisk::is_locked(directory.path()));
    }

    #[test]
    fn directory_lock_is_exclusive() {
        let directory = tempfile::tempdir().unwrap();
        let opened = open(disk(directory.path()), options(1)).unwrap();
        assert_eq!(open(disk(directory.path()), options(2)).err(), Some(OpenError::Locked));
        drop(opened);
        assert!(open(disk(directory.path()), options(3)).is_ok());
    }

    #[test]
    fn copied_directory_opens_like_the_original() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut store = open(disk(from.path()), options(7)).unwrap();
        store.log.append(&[record(1)]).unwrap();
        store.log.close().unwrap();
        for entry in fs::read_dir(from.path()).unwrap() {
            let entry = entry.unwrap();
            fs::copy(entry.path(), to.path().join(entry.file_name())).unwrap();
        }
        let copy = open(disk(to.path()), options(8)).unwrap();
        assert_eq!((copy.recovered.outcome, copy.log.last_sequence().0), (OpenOutcome::SameActor, 1));
    }

    #[test]
    fn read_only_disk_rejects_writes() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a"), "abc").unwrap();
        let disk = RealDisk::open_read_only(directory.path()).unwrap();
        let file = disk.open(&FileName("a".into())).unwrap();
        assert_eq!(disk.read_at(&file, 1, 9).unwrap(), b"bc");
        assert!(disk.write_at(&file, 0, b"x").is_err());
        assert_eq!(fs::read(directory.path().join("a")).unwrap(), b"abc");
    }

    #[test]
    fn real_disk_follows_the_disk_contract() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(directory.path()).unwrap();
        let name = |text: &str| FileName(text.into());
        let file = disk.create(&name("a")).unwrap();
        assert_eq!(disk.create(&name("a")).unwrap_err().kind, DiskErrorKind::Failed);
        assert_eq!(disk.open(&name("b")).unwrap_err().kind, DiskErrorKind::NotFound);
        disk.allocate(&file, 10_000).unwrap();
        assert_eq!(disk.len(&file).unwrap(), 10_000);
        disk.write_at(&file, 9_998, b"xyz").unwrap();
        disk.sync(&file).unwrap();
        assert_eq!(disk.read_at(&file, 9_997, 1 << 21).unwrap(), b"\0xyz");
        assert!(matches!(disk.read_cached(&file, 9_998, 3).unwrap().as_deref(), None | Some(b"xyz")));
        disk.rename(&name("a"), &name("b")).unwrap();
        disk.sync_dir().unwrap();
        assert_eq!(disk.list().unwrap(), [name("b")]);
        let (free, size) = disk.free_space().unwrap();
        assert!(free > 0 && free <= size);
    }

    /// Returns the offset of the first hole in a file.
    fn unwritten_from(path: &Path) -> u64 {
        rustix::fs::seek(File::open(path).unwrap(), rustix::fs::SeekFrom::Hole(0)).unwrap()
    }

    #[test]
    fn segments_are_zeroed_before_use() {
        let directory = tempfile::tempdir().unwrap();
        let options = OpenOptions { segment_bytes: 1 << 20, ..options(7) };
        let mut log = open(disk(directory.path()), options).unwrap().log;
        (1..=10_000).map(record).collect::<Vec<_>>().chunks(1000).for_each(|batch| drop(log.append(batch).unwrap()));
        log.run_jobs().unwrap();
        for name in ["segment-00000001.log", "segment-00000002.new"] {
            let path = directory.path().join(name);
            assert_eq!(unwritten_from(&path), fs::metadata(&path).unwrap().len(), "{name}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn zeroing_is_skipped_after_large_batches() {
        let directory = tempfile::tempdir().unwrap();
        let options = OpenOptions { segment_bytes: 1 << 20, ..options(7) };
        let mut log = open(disk(directory.path()), options).unwrap().log;
        log.append(&(1..=10_000).map(record).collect::<Vec<_>>()).unwrap();
        log.run_jobs().unwrap();
        assert_eq!(unwritten_from(&directory.path().join("segment-00000002.new")), 0);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "other systems allocate space by writing zeros")]
    fn zeroing_is_skipped_when_the_log_grows_too_fast() {
        let directory = tempfile::tempdir().unwrap();
        let options = OpenOptions { segment_bytes: 2 << 20, ..options(7) };
        let mut log = open(disk(directory.path()), options).unwrap().log;
        let mut counters = (1..).map(record);
        let mut append = |log: &mut dunlin_store::Log<RealDisk>, count| {
            let records: Vec<_> = counters.by_ref().take(count).collect();
            records.chunks(1000).map(|batch| log.append(batch).unwrap()[0].0.segment).max().unwrap()
        };
        append(&mut log, 20_000);
        let mut job = log.next_job().unwrap();
        log.expedite_job();
        job.run();
        let unwritten = unwritten_from(&directory.path().join("segment-00000002.new"));
        assert!((1 << 20..2 << 20).contains(&unwritten), "{unwritten}");
        log.finish_job(job).unwrap();
        // From the third segment on, no job runs until a batch needs its segment.
        while append(&mut log, 1000) < 3 {}
        append(&mut log, 20_000);
        let mut job = log.next_job().unwrap();
        job.run();
        assert_eq!(unwritten_from(&directory.path().join("segment-00000004.new")), 0);
    }
}
