//! The indexes of all segments, and their upkeep in the background.

use super::memory_index::{IndexError, IndexSource, MemoryIndex, has_live_records};
use super::merge::Merge;
use super::snapshot::Segment;
use super::{KeySnapshot, ListError};
use crate::disk::files::remove_if_exists;
use crate::format::names::parse_index_file_name;
use crate::format::sealed::SealedSegment;
use crate::index_file::{Definitions, IndexFile, IndexFiles};
use crate::key_file::{KeyCursor, KeyFile, KeyFileError, NewestEntry, Traversal};
use crate::merged::{Family, Sources};
use crate::{Disk, DiskError};
use dunlin_model::filter::{IndexDefinition, entry_header};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of a segment's latest records that a lookup indexes itself. With more, it scans the segment.
const MAX_LOOKUP_BACKLOG: u64 = 16_384;

/// Number of updates that skip a segment after it could not be indexed.
const RETRY_AFTER_UPDATES: u32 = 40;

/// Maximum number of key files in which one update looks for the keys of new definitions.
const MAX_CHECKS_PER_UPDATE: usize = 64;

/// The state of a store's indexes, and the result of an update.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexStatus {
    /// The number of sealed segments whose index file is missing, or is not yet updated for the definitions.
    pub missing_files: usize,
    /// The total size of the index files in bytes.
    pub file_bytes: u64,
    /// The number of files that this update has written: 0 or 1.
    pub written_files: u64,
    /// Whether this update has left work that the next one can do at once.
    pub has_more_work: bool,
    /// The errors of this update. The failed work is retried later.
    pub errors: Vec<String>,
}

/// Indexes are a cache: a segment that has none is scanned.
pub(super) struct Indexes<D: Disk> {
    disk: Arc<D>,
    state: Mutex<State<D>>,
}

struct State<D: Disk> {
    /// The definitions of the last update.
    defined: Vec<IndexDefinition>,
    files: IndexFiles<D>,
    in_memory: BTreeMap<u32, Arc<MemoryIndex>>,
    /// The remaining updates until a failed segment is tried again.
    postponed: BTreeMap<u32, u32>,
    is_loaded: bool,
}

/// The cost of updating the file of one segment.
enum FileUpdate {
    Unchanged,
    CheckedKeyFile,
    Written,
}

/// The parts of one index that cover a snapshot.
pub(super) struct IndexReader<'a, D: Disk> {
    id: u64,
    merged: &'a Sources<D>,
    files: Vec<KeyFile<D>>,
    in_memory: BTreeMap<u32, Arc<MemoryIndex>>,
    unindexed: Vec<Segment<'a>>,
}

impl<D: Disk> IndexReader<'_, D> {
    /// Returns the segments that have no index yet.
    pub(super) fn unindexed(&self) -> &[Segment<'_>] {
        &self.unindexed
    }

    /// Like [`Self::entries`], for a traversal whose prefix is `term`.
    pub(super) fn keys_of_term(&self, term: &[u8], traversal: &Traversal) -> Result<Merge<D>, KeyFileError> {
        let header = entry_header(self.id, term);
        let stored_term = [header.as_slice(), term].concat();
        self.merge(&traversal.within(&header), |file| file.may_contain(&stored_term))
    }

    pub(super) fn entries(&self, traversal: &Traversal) -> Result<Merge<D>, KeyFileError> {
        self.merge(&traversal.within(&entry_header(self.id, &[])), |_| true)
    }

    /// Records that a lookup has read an entry whose record is overwritten.
    pub(super) fn count_overwritten(&self, entry: &NewestEntry) {
        if let Some(index) = self.in_memory.get(&entry.location.segment) {
            index.count_overwritten();
        }
    }

    fn merge(&self, traversal: &Traversal, is_needed: impl Fn(&KeyFile<D>) -> bool) -> Result<Merge<D>, KeyFileError> {
        let mut merge = Merge::new(traversal.direction());
        let start = &traversal.span().start;
        // The opaque term sorts first, so the files that lack it cost no read.
        let starts_in_span = |cursor: &KeyCursor<D>| cursor.separator_before(&traversal.span().end).is_some();
        let mut cursors = Vec::from_iter(self.merged.merged_from(start).filter(starts_in_span));
        for file in &self.files {
            let cursor = file.iter_from(start);
            if starts_in_span(&cursor) && is_needed(file) {
                cursors.push(cursor);
            }
        }
        for cursor in cursors {
            merge.add_cursor(cursor, traversal)?;
        }
        for index in self.in_memory.values() {
            merge.add_run(index.run(), traversal)?;
        }
        Ok(merge)
    }
}

impl<D: Disk> Indexes<D> {
    pub(super) fn new(disk: Arc<D>) -> Self {
        let state = State {
            defined: Vec::new(),
            files: IndexFiles::new(),
            in_memory: BTreeMap::new(),
            postponed: BTreeMap::new(),
            is_loaded: false,
        };
        Indexes { disk, state: Mutex::new(state) }
    }

    /// Returns the family of the current index files.
    pub(super) fn family(&self) -> Family {
        self.lock().files.family()
    }

    /// Returns the family, and those of its segments whose files do not cover `definition`.
    pub(super) fn family_for(&self, definition: &IndexDefinition) -> (Family, Vec<u32>) {
        let state = self.lock();
        (state.files.family(), state.files.not_covering(definition.id()))
    }

    /// Collects the indexes of the segments that `merged` lacks. `merged` and `uncovered` must stem from one call of
    /// [`Self::family_for`]. Fails if an index has been purged of entries that are still current in the snapshot.
    pub(super) fn reader<'a>(
        &self,
        source: &IndexSource<'a, D>,
        merged: &'a Sources<D>,
        uncovered: &[u32],
        definition: &IndexDefinition,
    ) -> Result<IndexReader<'a, D>, ListError> {
        let id = definition.id();
        let mut reader =
            IndexReader { id, merged, files: Vec::new(), in_memory: BTreeMap::new(), unindexed: Vec::new() };
        for segment in uncovered {
            if merged.unmerged.binary_search_by_key(segment, |sealed| sealed.segment).is_err()
                && let Some(sealed) = source.snapshot.sealed_segment(*segment)
            {
                reader.unindexed.push(Segment::Sealed(sealed));
            }
        }
        for segment in source.snapshot.with_unsealed(&merged.unmerged) {
            if let Some(file) = self.file(segment.number()) {
                if matches!(segment, Segment::Unsealed(_)) {
                    return Err(ListError::Stale);
                }
                if file.coverage().uses(id) {
                    reader.files.push(file.entries().clone());
                } else if !file.coverage().covers(id) {
                    reader.unindexed.push(segment);
                }
            } else if let Some(index) = self.current_in_memory(source, segment, definition) {
                if index.purged_entries() > segment.entries() {
                    return Err(ListError::Stale);
                }
                reader.in_memory.insert(segment.number(), index);
            } else {
                reader.unindexed.push(segment);
            }
        }
        Ok(reader)
    }

    /// Returns the index file of a segment, if it has been built.
    pub(super) fn file(&self, segment: u32) -> Option<Arc<IndexFile<D>>> {
        self.lock().files.get(segment)
    }

    /// Discards the index file that caused `error`, if any, so that the next update rebuilds it.
    pub(super) fn discard_corrupt(&self, error: &KeyFileError) {
        self.lock().files.discard_corrupt(error);
    }

    /// Indexes the new records of unsealed segments, writes at most one file, and deletes obsolete files.
    pub(super) fn update(
        &self,
        source: &IndexSource<'_, D>,
        defined: &[IndexDefinition],
        reserve_bytes: u64,
    ) -> IndexStatus {
        let snapshot = source.snapshot;
        if let Err(error) = self.load(snapshot) {
            let errors = vec![format!("cannot list the index files: {error}")];
            return IndexStatus { errors, ..self.status(snapshot, defined) };
        }
        let mut status = IndexStatus::default();
        let definitions = self.begin_update(snapshot, defined);
        // The next file may need the space.
        self.remove_obsolete(&mut status);
        if definitions.is_empty() {
            return status;
        }
        for segment in snapshot.with_unsealed(&[]) {
            self.attempt(segment.number(), &mut status, || self.update_in_memory(source, segment, &definitions));
        }
        let pending = self.lock().files.pending();
        let mut checks = 0;
        for sealed in pending.into_iter().filter_map(|segment| snapshot.sealed_segment(segment)) {
            if status.written_files > 0 || checks == MAX_CHECKS_PER_UPDATE {
                status.has_more_work = true;
                break;
            }
            match self
                .attempt(sealed.segment, &mut status, || self.update_file(source, sealed, &definitions, reserve_bytes))
            {
                Some(FileUpdate::Written) => status.written_files += 1,
                Some(FileUpdate::CheckedKeyFile) => checks += 1,
                Some(FileUpdate::Unchanged) | None => {}
            }
        }
        self.remove_obsolete(&mut status);
        let IndexStatus { missing_files, file_bytes, .. } = self.status(snapshot, defined);
        IndexStatus { missing_files, file_bytes, ..status }
    }

    /// Counts the open and the missing files.
    pub(super) fn status(&self, snapshot: &KeySnapshot, defined: &[IndexDefinition]) -> IndexStatus {
        if defined.is_empty() {
            return IndexStatus::default();
        }
        let state = self.lock();
        let missing_files =
            if state.defined == defined { state.files.count_pending(&snapshot.sealed) } else { snapshot.sealed.len() };
        IndexStatus { missing_files, file_bytes: state.files.bytes(), ..IndexStatus::default() }
    }

    /// Opens the files that an earlier process has written, once. Those that cannot be opened are obsolete. A crash can
    /// leave two files of one segment, and either is valid.
    pub(super) fn load(&self, snapshot: &KeySnapshot) -> Result<(), DiskError> {
        if self.lock().is_loaded {
            return Ok(());
        }
        for name in self.disk.list()? {
            let Some((segment, stamp)) = parse_index_file_name(&name) else { continue };
            if let Some(sealed) = snapshot.sealed_segment(segment)
                && let Ok(file) = IndexFile::open(&self.disk, sealed, stamp, snapshot.key_of(Segment::Sealed(sealed)))
            {
                self.lock().files.insert(segment, file);
            } else {
                self.lock().files.add_obsolete(name);
            }
        }
        self.lock().is_loaded = true;
        Ok(())
    }

    /// Adopts the segments and the definitions, and discards the indexes that are no longer needed.
    fn begin_update(&self, snapshot: &KeySnapshot, defined: &[IndexDefinition]) -> Arc<Definitions> {
        let mut state = self.lock();
        state.postponed.retain(|_, updates| {
            *updates -= 1;
            *updates > 0
        });
        let mut definitions = Arc::clone(state.files.definitions());
        if state.defined != defined {
            state.defined = defined.to_vec();
            definitions = Arc::new(Definitions::new(definitions.version() + 1, defined));
        }
        state.files.set_target(&snapshot.sealed, &definitions);
        state.in_memory.retain(|segment, _| !defined.is_empty() && snapshot.has_segment(*segment));
        definitions
    }

    /// Calls `update` unless the segment is postponed. After an error, reports it and postpones the segment.
    fn attempt<T>(
        &self,
        segment: u32,
        status: &mut IndexStatus,
        update: impl FnOnce() -> Result<T, IndexError>,
    ) -> Option<T> {
        if self.lock().postponed.contains_key(&segment) {
            return None;
        }
        let result = update();
        if let Err(error) = &result {
            status.errors.push(format!("cannot index segment {segment:08x}: {error}"));
            let mut state = self.lock();
            state.in_memory.remove(&segment);
            state.postponed.insert(segment, RETRY_AFTER_UPDATES);
        }
        result.ok()
    }

    /// Writes a segment's file, unless the existing one has exactly the entries of `definitions`.
    fn update_file(
        &self,
        source: &IndexSource<'_, D>,
        sealed: &SealedSegment,
        definitions: &Arc<Definitions>,
        reserve_bytes: u64,
    ) -> Result<FileUpdate, IndexError> {
        let old = self.file(sealed.segment);
        let has_removed_entries = old.as_ref().is_some_and(|file| !file.coverage().uses_only(definitions));
        if let Some(file) = old
            && !has_removed_entries
        {
            let lacking = file.coverage().lacking(definitions);
            if !has_live_records(source, Segment::Sealed(sealed), &lacking)? {
                let file = file.with_definitions(definitions);
                self.lock().files.insert(sealed.segment, file);
                return Ok(if lacking.is_empty() { FileUpdate::Unchanged } else { FileUpdate::CheckedKeyFile });
            }
        }
        let written = self.write_file(source, sealed, definitions, reserve_bytes);
        // Removing a definition must free its space on a full disk too.
        if has_removed_entries && written == Err(IndexError::NoSpace) {
            self.lock().files.discard(sealed.segment);
        }
        written.map(|()| FileUpdate::Written)
    }

    /// Reads only the records that the segment's previous file or in-memory index does not cover.
    fn write_file(
        &self,
        source: &IndexSource<'_, D>,
        sealed: &SealedSegment,
        definitions: &Arc<Definitions>,
        reserve_bytes: u64,
    ) -> Result<(), IndexError> {
        // Most index files are about as large as the key file. Only long or many terms need the second check.
        self.check_space(sealed.key_file.bytes, reserve_bytes)?;
        let segment = Segment::Sealed(sealed);
        let known = match self.file(sealed.segment) {
            Some(file) => {
                let index = MemoryIndex::of_file(source.snapshot, segment, &file);
                Arc::new(index.inspect_err(|error| self.discard_corrupt(error))?)
            }
            None => self.catch_up(source, segment, self.in_memory(source.snapshot, segment))?,
        };
        let index = known.with_definitions(source, segment, definitions)?.purged(source, segment)?;
        self.check_space(index.file_bytes::<D>(), reserve_bytes)?;
        let file = IndexFile::write(&self.disk, sealed, index.run(), index.coverage())?;
        let mut state = self.lock();
        state.files.insert(sealed.segment, file);
        state.in_memory.remove(&sealed.segment);
        Ok(())
    }

    fn check_space(&self, file_bytes: u64, reserve_bytes: u64) -> Result<(), IndexError> {
        if self.disk.free_space()?.0.saturating_sub(reserve_bytes) < file_bytes {
            return Err(IndexError::NoSpace);
        }
        Ok(())
    }

    /// Returns the in-memory index of a segment, or an empty one for the current definitions.
    fn in_memory(&self, snapshot: &KeySnapshot, segment: Segment<'_>) -> Arc<MemoryIndex> {
        let state = self.lock();
        let known = state.in_memory.get(&segment.number()).cloned();
        known.unwrap_or_else(|| Arc::new(MemoryIndex::new(snapshot, segment, state.files.definitions())))
    }

    /// Returns an in-memory index with all of the segment's entries for `definition`, if that takes little work. A sealed
    /// segment has one only until its file is written.
    fn current_in_memory(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Option<Arc<MemoryIndex>> {
        let index = match segment {
            _ if self.lock().postponed.contains_key(&segment.number()) => return None,
            Segment::Sealed(sealed) => self.lock().in_memory.get(&sealed.segment).cloned()?,
            Segment::Unsealed(_) => self.in_memory(source.snapshot, segment),
        };
        if !index.coverage().covers(definition.id()) {
            return None;
        }
        // After an error the segment is scanned. The next update meets the same error and reports it.
        if index.is_current_for(source, segment, definition).ok()? {
            return Some(index);
        }
        if index.backlog(segment) > MAX_LOOKUP_BACKLOG {
            return None;
        }
        self.catch_up(source, segment, index).ok()
    }

    /// Extends an in-memory index to the whole segment. Works on a copy, so that lookups do not wait.
    fn catch_up(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        known: Arc<MemoryIndex>,
    ) -> Result<Arc<MemoryIndex>, IndexError> {
        if known.backlog(segment) == 0 {
            return Ok(known);
        }
        let index = Arc::new(known.extended(source, segment)?);
        self.publish(segment.number(), Arc::clone(&index));
        Ok(index)
    }

    fn update_in_memory(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definitions: &Arc<Definitions>,
    ) -> Result<(), IndexError> {
        let mut index = self.catch_up(source, segment, self.in_memory(source.snapshot, segment))?;
        if index.coverage().version() != definitions.version() {
            index = Arc::new(index.with_definitions(source, segment, definitions)?);
            self.publish(segment.number(), Arc::clone(&index));
        }
        if index.is_purge_due() {
            self.publish(segment.number(), Arc::new(index.purged(source, segment)?));
        }
        Ok(())
    }

    /// Replaces an in-memory index, unless another thread has made more progress.
    fn publish(&self, segment: u32, index: Arc<MemoryIndex>) {
        let progress = |index: &MemoryIndex| (index.coverage().version(), index.purged_entries(), index.entries());
        let mut state = self.lock();
        let is_newest = state.in_memory.get(&segment).is_none_or(|other| progress(other) < progress(&index));
        if is_newest && state.files.get(segment).is_none() {
            state.in_memory.insert(segment, index);
        }
    }

    fn remove_obsolete(&self, status: &mut IndexStatus) {
        let names = self.lock().files.take_obsolete();
        for name in names {
            if let Err(error) = remove_if_exists(&*self.disk, &name) {
                status.errors.push(format!("cannot delete an obsolete index file: {error}"));
                self.lock().files.add_obsolete(name);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<D>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
