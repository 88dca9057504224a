//! Measures the disk space of the data directory, on its own thread because a disk can hang.

use super::handle::{MaintenanceHandle, Stopped};
use crate::storage::ballast;
use dunlin_api::{DirectoryBytes, StoredBytes};
use dunlin_store::{FileName, is_segment_file, is_store_file};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::sync::watch;

/// Minimum pause between two measurements.
const MIN_PAUSE: Duration = Duration::from_secs(2);

/// Maximum pause between two measurements.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Between those limits, a pause is this many times as long as the measurement, which grows with the number of files.
const PAUSE_RATIO: u32 = 100;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The last measurement. It counts all records as reclaimable, because only the shards know which ones are live.
pub(crate) struct DirectorySize(watch::Receiver<DirectoryBytes>);

impl DirectorySize {
    /// Starts the thread that measures `directory`.
    pub(crate) fn start(handle: MaintenanceHandle, directory: PathBuf) -> io::Result<Self> {
        let (sender, receiver) = watch::channel(DirectoryBytes::default());
        std::thread::Builder::new()
            .name("directory-size".into())
            .spawn(move || _ = run(&handle, &directory, &sender))?;
        Ok(Self(receiver))
    }

    /// Returns the size of a directory whose live records are `stored`.
    pub(crate) fn with_live_records(&self, stored: StoredBytes) -> DirectoryBytes {
        let measured = *self.0.borrow();
        // The sizes of live records are rounded up, and in in-memory mode they are not on the disk.
        let live_records = measured.reclaimable.min(stored.by_kind().iter().map(|(_, bytes)| bytes).sum());
        DirectoryBytes { live_records, reclaimable: measured.reclaimable - live_records, ..measured }
    }
}

fn run(handle: &MaintenanceHandle, directory: &Path, sender: &watch::Sender<DirectoryBytes>) -> Result<(), Stopped> {
    loop {
        let unwritten = handle.with_log(|log| log.unwritten_bytes())?;
        let started = Instant::now();
        match measure(directory, unwritten) {
            Ok(bytes) => _ = sender.send_replace(bytes),
            Err(error) => tracing::debug!(%error, "cannot measure the data directory"),
        }
        handle.wait((started.elapsed() * PAUSE_RATIO).clamp(MIN_PAUSE, MAX_PAUSE))?;
    }
}

/// Adds up the files of `directory`, whose active segment has `unwritten` bytes left.
fn measure(directory: &Path, unwritten: u64) -> io::Result<DirectoryBytes> {
    let mut bytes = DirectoryBytes::default();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // The store may have deleted the file by now.
        let Ok(metadata) = entry.metadata() else { continue };
        let name = FileName(entry.file_name().to_string_lossy().into_owned());
        let kind = if is_segment_file(&name) {
            if name.0.ends_with(".new") { &mut bytes.preallocated } else { &mut bytes.reclaimable }
        } else if is_store_file(&name) && !name.0.starts_with("corrupt-") {
            &mut bytes.indexes
        } else if name == ballast::name() {
            &mut bytes.reserve
        } else {
            &mut bytes.other
        };
        *kind += metadata.blocks() * BLOCK_BYTES;
        bytes.total += metadata.blocks() * BLOCK_BYTES;
    }
    let unwritten = unwritten.min(bytes.reclaimable);
    bytes.reclaimable -= unwritten;
    bytes.preallocated += unwritten;
    Ok(bytes)
}
