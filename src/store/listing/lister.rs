//! Builds pages of keys, caching open key files between requests.

use super::merge::Merge;
use super::page::Selection;
use super::snapshot::Segment;
use super::{KeyQuery, KeySnapshot};
use crate::format::sealed::SealedSegment;
use crate::key_file::{Descriptor, EntryPlacement, KeyFile, KeyFileError, NewestEntry, Traversal};
use crate::merged::{Family, MergedFiles, Sources};
use crate::{Disk, DiskErrorKind};
use dunlin_model::base::{Direction, PartitionKey, Span};
use dunlin_model::filter::{PatternError, split_stored_entry};
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of key files kept open, which covers 8 GiB of 64 MiB segments. The others are reopened for each block
/// read (about 5 µs).
pub const MAX_OPEN_KEY_FILES: usize = 128;

/// Lists keys from any thread. Use one per store, because it caches key files.
pub(super) struct KeyLister<D: Disk> {
    disk: Arc<D>,
    open: Mutex<BTreeMap<u32, Open<D>>>,
    max_open_files: usize,
    placement: EntryPlacement,
    pub(super) merged: MergedFiles<D>,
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
    /// Compaction has deleted a segment of the snapshot, or an index no longer covers it. Retry with a new snapshot.
    #[error("the key snapshot refers to data that has been deleted")]
    Stale,
    /// A key file is corrupt or unreadable. A scrub or the next recovery rebuilds it.
    #[error("{0}")]
    Unreadable(String),
    /// The query's filter does not compile.
    #[error(transparent)]
    Filter(#[from] PatternError),
    /// A page in the order of a field would have to read too many records.
    #[error("too many values must be sorted, because their index is not built yet or they share a long prefix")]
    TooManyToSort,
}

impl<D: Disk> KeyLister<D> {
    /// Creates a lister for the store on `disk`. It keeps at most `max_open_files` key files open, or
    /// [`MAX_OPEN_KEY_FILES`] if that is fewer.
    pub(super) fn new(disk: Arc<D>, max_open_files: usize) -> Self {
        KeyLister {
            disk,
            open: Mutex::default(),
            max_open_files: max_open_files.min(MAX_OPEN_KEY_FILES),
            placement: Arc::new(|_| None),
            merged: MergedFiles::new(),
        }
    }

    pub(super) fn with_placement(self, placement: EntryPlacement) -> Self {
        KeyLister { placement, ..self }
    }

    /// Returns the partition key that all keys which start with `bytes` share, if there is one.
    pub(super) fn partition_key_of(&self, bytes: &[u8]) -> Option<PartitionKey> {
        (self.placement)(bytes)
    }

    /// Selects `keys` from key files.
    pub(super) fn key_traversal(&self, keys: &Span, direction: Direction) -> Traversal {
        Traversal::new(&[], keys, direction, Arc::clone(&self.placement))
    }

    /// Selects the index entries that consist of `prefix` and a byte string in `span`. The reader of an index adds the
    /// header.
    pub(super) fn index_traversal(&self, prefix: &[u8], span: &Span, direction: Direction) -> Traversal {
        let placement = Arc::clone(&self.placement);
        Traversal::new(prefix, span, direction, Arc::new(move |entry| placement(split_stored_entry(entry).1)))
    }

    /// Returns the keys in `snapshot` that are in the range of `query` and belong to a `wanted` partition. The
    /// query's filter and order are ignored; [`KeyFinder`](super::KeyFinder) applies them.
    pub(super) fn select(
        &self,
        snapshot: &KeySnapshot,
        query: &KeyQuery,
        wanted: &dyn Fn(PartitionId) -> bool,
    ) -> Result<Selection, ListError> {
        let select =
            |entry: &NewestEntry| Ok((wanted(entry.partition) && snapshot.keeps(entry)).then(|| entry.clone()));
        let page = self.read(snapshot, |sources| {
            let mut page = Selection::default();
            self.merge(snapshot, sources, &query.keys(), query.direction)?.fill(&mut page, query, select, |_| false)?;
            Ok(page)
        });
        page.map_err(|error| self.failed(error))
    }

    /// Passes the files with the keys of all sealed segments to `read`. Starts over if a merged file fails.
    pub(super) fn read<T, E>(
        &self,
        snapshot: &KeySnapshot,
        read: impl Fn(&Sources<D>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.evict_unused(snapshot);
        self.merged.read(&Family::Keys, &snapshot.sealed, read)
    }

    /// Returns the `keys` of `sources` and of the unsealed segments.
    pub(super) fn merge(
        &self,
        snapshot: &KeySnapshot,
        sources: &Sources<D>,
        keys: &Span,
        direction: Direction,
    ) -> Result<Merge<D>, KeyFileError> {
        let traversal = self.key_traversal(keys, direction);
        let mut merge = Merge::new(direction);
        for cursor in sources.merged_from(&keys.start) {
            merge.add_cursor(cursor, &traversal)?;
        }
        for segment in snapshot.with_unsealed(&sources.unmerged) {
            self.add_keys(&mut merge, snapshot, segment, &traversal)?;
        }
        Ok(merge)
    }

    /// Adds the keys of one segment.
    pub(super) fn add_keys(
        &self,
        merge: &mut Merge<D>,
        snapshot: &KeySnapshot,
        segment: Segment<'_>,
        traversal: &Traversal,
    ) -> Result<(), KeyFileError> {
        match segment {
            Segment::Sealed(sealed) => {
                merge.add_cursor(self.key_file(snapshot, sealed)?.iter_from(&traversal.span().start), traversal)
            }
            Segment::Unsealed(run) => merge.add_run(run, traversal),
        }
    }

    /// Converts an error from reading key files.
    pub(super) fn failed(&self, error: KeyFileError) -> ListError {
        match error {
            KeyFileError::Disk(error) if error.kind == DiskErrorKind::NotFound => ListError::Stale,
            error => {
                // The failed file may be rebuilt, and the error does not always identify it, so clear the whole cache.
                self.lock().clear();
                ListError::Unreadable(error.to_string())
            }
        }
    }

    /// Opens a sealed segment's key file, or takes it from the cache, and checks it against the manifest.
    pub(super) fn key_file(&self, snapshot: &KeySnapshot, sealed: &SealedSegment) -> Result<KeyFile<D>, KeyFileError> {
        let known = self
            .lock()
            .get(&sealed.segment)
            .filter(|open| open.generation == sealed.generation)
            .map(|open| open.file.clone());
        // Ignore the cached file if it has been rebuilt with different contents.
        if let Some(file) = known.filter(|file| sealed.key_file == file.summary()) {
            return Ok(file);
        }
        let kept = self.lock().values().filter(|open| open.descriptor == Descriptor::Kept).count();
        let descriptor = if kept < self.max_open_files { Descriptor::Kept } else { Descriptor::PerRead };
        // Open without holding the lock, so that other listings continue.
        let file = KeyFile::open_sealed(self.disk.clone(), snapshot.codec.keys(), sealed, descriptor)?;
        self.lock().insert(sealed.segment, Open { generation: sealed.generation, descriptor, file: file.clone() });
        Ok(file)
    }

    /// Closes the key files of compacted and merged segments. Keeps segments with higher numbers than the snapshot's,
    /// which belong to a newer snapshot.
    pub(super) fn evict_unused(&self, snapshot: &KeySnapshot) {
        let sources = self.merged.sources(&Family::Keys, &snapshot.sealed);
        let listed = |segment: &u32| sources.unmerged.binary_search_by_key(segment, |sealed| sealed.segment).is_ok();
        let highest = snapshot.sealed.last().map_or(0, |sealed| sealed.segment);
        self.lock().retain(|segment, _| *segment > highest || listed(segment));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Open<D>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
