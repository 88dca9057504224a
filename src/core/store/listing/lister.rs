//! Builds pages of keys, caching open key files between requests.

use super::page::Merge;
use super::{KeyPage, KeyQuery, KeySnapshot};
use crate::ring::PartitionId;
use crate::store::format::sealed::SealedSegment;
use crate::store::key_file::{Descriptor, KeyFile, KeyFileError, KeyRun, NewestCursor, NewestEntry};
use crate::store::{Disk, DiskErrorKind};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of key files kept open, which covers 8 GiB of 64 MiB segments. The others are reopened for each block
/// read (about 5 µs).
pub const MAX_OPEN_KEY_FILES: usize = 128;

/// Lists keys from any thread. Use one per store, because it caches key files.
pub struct KeyLister<D: Disk> {
    disk: Arc<D>,
    open: Mutex<BTreeMap<u32, Open<D>>>,
    max_open_files: usize,
}

/// A cached key file.
struct Open<D: Disk> {
    generation: u64,
    descriptor: Descriptor,
    file: KeyFile<D>,
}

/// An error from listing keys. It must never be treated as an empty page.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// Compaction has deleted a segment of the snapshot. Retry with a new snapshot.
    #[error("the key snapshot refers to a segment that compaction has deleted")]
    Stale,
    /// A key file is corrupt or unreadable. A scrub or the next recovery rebuilds it.
    #[error("{0}")]
    Unreadable(String),
}

impl<D: Disk> KeyLister<D> {
    /// Creates a lister for the store on `disk`.
    pub fn new(disk: Arc<D>) -> Self {
        KeyLister { disk, open: Mutex::default(), max_open_files: MAX_OPEN_KEY_FILES }
    }

    /// Keeps at most `count` key files open, or [`MAX_OPEN_KEY_FILES`] if that is fewer.
    pub fn with_max_open_files(self, count: usize) -> Self {
        KeyLister { max_open_files: count.min(MAX_OPEN_KEY_FILES), ..self }
    }

    /// Returns the keys in `snapshot` that match `query` and belong to a `wanted` partition.
    pub fn page(
        &self,
        snapshot: &KeySnapshot,
        query: &KeyQuery,
        wanted: &dyn Fn(PartitionId) -> bool,
    ) -> Result<KeyPage, ListError> {
        self.evict_compacted(snapshot);
        let page = self.build_page(snapshot, query, wanted);
        page.map_err(|error| match error {
            KeyFileError::Disk(error) if error.kind == DiskErrorKind::NotFound => ListError::Stale,
            error => {
                // The failed file may be rebuilt, and the error does not always identify it, so clear the whole cache.
                self.lock().clear();
                ListError::Unreadable(error.to_string())
            }
        })
    }

    fn build_page(
        &self,
        snapshot: &KeySnapshot,
        query: &KeyQuery,
        wanted: &dyn Fn(PartitionId) -> bool,
    ) -> Result<KeyPage, KeyFileError> {
        let start = query.from.as_ref().max(query.prefix.as_ref());
        let mut cursors = Vec::new();
        for sealed in &snapshot.sealed {
            cursors.push(self.key_file(snapshot, sealed)?.iter_from(start));
        }
        cursors.extend(snapshot.runs.iter().flat_map(|run| run.closed_from(start)));
        let open = snapshot.runs.iter().flat_map(KeyRun::open);
        let open =
            open.filter(|entry| entry.key.as_bytes() >= start && entry.key.as_bytes().starts_with(&query.prefix));
        let counts = |partition, sequence| wanted(partition) && snapshot.keeps(partition, sequence);
        Merge::new(cursors.into_iter().map(NewestCursor::new).collect(), open.map(NewestEntry::from))?
            .page(query, &counts)
    }

    /// Opens a sealed segment's key file, or takes it from the cache, and checks it against the manifest.
    fn key_file(&self, snapshot: &KeySnapshot, sealed: &SealedSegment) -> Result<KeyFile<D>, KeyFileError> {
        let (descriptor, known) = {
            let open = self.lock();
            let kept = open.values().filter(|open| open.descriptor == Descriptor::Kept).count();
            let descriptor = if kept < self.max_open_files { Descriptor::Kept } else { Descriptor::PerRead };
            let known = open.get(&sealed.segment).filter(|open| open.generation == sealed.generation);
            (descriptor, known.map(|open| open.file.clone()))
        };
        // Ignore the cached file if it has been rebuilt with different contents.
        if let Some(file) = known.filter(|file| sealed.key_file == file.summary().into()) {
            return Ok(file);
        }
        let (segment, generation) = (sealed.segment, sealed.generation);
        // Open without holding the lock, so that other listings continue.
        let segment_key = snapshot.codec.keys().segment_key(sealed.data_key);
        let file = KeyFile::open_as(self.disk.clone(), segment, generation, segment_key, descriptor)?;
        if sealed.key_file != file.summary().into() {
            return Err(KeyFileError::Corrupt { segment, reason: "does not match the manifest" });
        }
        self.lock().insert(segment, Open { generation, descriptor, file: file.clone() });
        Ok(file)
    }

    /// Closes the key files of compacted segments. Keeps segments with higher numbers than the snapshot's, which belong
    /// to a newer snapshot.
    fn evict_compacted(&self, snapshot: &KeySnapshot) {
        let listed = |segment: &u32| snapshot.sealed.binary_search_by_key(segment, |sealed| sealed.segment).is_ok();
        let highest = snapshot.sealed.last().map_or(0, |sealed| sealed.segment);
        self.lock().retain(|segment, _| *segment > highest || listed(segment));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Open<D>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
