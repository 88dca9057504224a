//! The indexes of all segments, and their upkeep in the background.

use super::memory_index::{IndexError, IndexSource, MemoryIndex};
use super::merge::Merge;
use super::snapshot::Segment;
use super::{KeySnapshot, ListError};
use crate::disk::files::remove_if_exists;
use crate::format::names::{index_file_name, is_index_file};
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyCursor, KeyFile, KeyFileError, NewestEntry, Traversal, write_key_file};
use crate::merged::Sources;
use crate::{Disk, DiskError, FileName};
use dunlin_model::filter::IndexDefinition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of a segment's latest records that a lookup indexes itself. With more, it scans the segment.
const MAX_LOOKUP_BACKLOG: u64 = 16_384;

/// Number of updates that skip a segment after it could not be indexed.
const RETRY_AFTER_UPDATES: u32 = 40;

/// A segment number and the id of an index definition.
type IndexId = (u32, u64);

/// The state of a store's indexes, and the result of an update.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexStatus {
    /// The number of index files that sealed segments still lack. Lookups scan those segments.
    pub missing_files: usize,
    /// The total size of the index files in bytes.
    pub file_bytes: u64,
    /// The number of files that this update has written: 0 or 1.
    pub written_files: u64,
    /// The errors of this update. The failed work is retried later.
    pub errors: Vec<String>,
}

/// Indexes are a cache: a segment that has none is scanned.
pub(super) struct Indexes<D: Disk> {
    disk: Arc<D>,
    state: Mutex<State<D>>,
}

struct State<D: Disk> {
    files: BTreeMap<IndexId, (FileName, KeyFile<D>)>,
    in_memory: BTreeMap<IndexId, Arc<MemoryIndex>>,
    /// The remaining updates until a failed index is tried again.
    postponed: BTreeMap<IndexId, u32>,
    /// The files that were needed when the directory was last cleaned. `None` before the first time.
    cleaned_for: Option<BTreeSet<FileName>>,
    inventory: Option<Inventory>,
}

/// The index files of one set of segments and definitions. While these are unchanged, an update visits only missing files.
struct Inventory {
    sealed: Arc<[SealedSegment]>,
    definitions: Vec<IndexDefinition>,
    missing: BTreeSet<IndexId>,
    file_bytes: u64,
}

impl Inventory {
    fn status(&self) -> IndexStatus {
        IndexStatus { missing_files: self.missing.len(), file_bytes: self.file_bytes, ..IndexStatus::default() }
    }

    fn is_segment_incomplete(&self, segment: u32) -> bool {
        self.missing.range((segment, 0)..=(segment, u64::MAX)).next().is_some()
    }
}

impl<D: Disk> State<D> {
    fn known_inventory(&self, snapshot: &KeySnapshot, definitions: &[IndexDefinition]) -> Option<&Inventory> {
        let known = self.inventory.as_ref()?;
        (Arc::ptr_eq(&known.sealed, &snapshot.sealed) && known.definitions == definitions).then_some(known)
    }

    fn new_inventory(&self, snapshot: &KeySnapshot, definitions: &[IndexDefinition]) -> Inventory {
        let mut missing = BTreeSet::new();
        let mut file_bytes = 0;
        for id in definitions.iter().map(IndexDefinition::id) {
            for sealed in snapshot.sealed.iter() {
                match self.files.get(&(sealed.segment, id)) {
                    Some((_, file)) => file_bytes += file.summary().bytes,
                    None => _ = missing.insert((sealed.segment, id)),
                }
            }
        }
        Inventory { sealed: Arc::clone(&snapshot.sealed), definitions: definitions.to_vec(), missing, file_bytes }
    }

    /// Returns the unsealed segments, and the sealed ones that may lack a file, oldest first.
    fn segments_to_update<'a>(&self, snapshot: &'a KeySnapshot) -> Vec<Segment<'a>> {
        let Some(inventory) = &self.inventory else { return snapshot.segments().collect() };
        let sealed: &[SealedSegment] = if inventory.missing.is_empty() { &[] } else { &snapshot.sealed };
        let incomplete = sealed.iter().filter(|sealed| inventory.is_segment_incomplete(sealed.segment));
        incomplete.map(Segment::Sealed).chain(snapshot.with_unsealed(&[])).collect()
    }
}

/// The parts of one index that cover a snapshot.
pub(super) struct IndexReader<'a, D: Disk> {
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
        self.merge(traversal, |file| file.may_contain_term(term))
    }

    pub(super) fn entries(&self, traversal: &Traversal) -> Result<Merge<D>, KeyFileError> {
        self.merge(traversal, |_| true)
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

fn name_of(sealed: &SealedSegment, definition: &IndexDefinition) -> FileName {
    index_file_name(sealed.segment, sealed.stamp(definition.id()))
}

impl<D: Disk> Indexes<D> {
    pub(super) fn new(disk: Arc<D>) -> Self {
        let state = State {
            files: BTreeMap::new(),
            in_memory: BTreeMap::new(),
            postponed: BTreeMap::new(),
            cleaned_for: None,
            inventory: None,
        };
        Indexes { disk, state: Mutex::new(state) }
    }

    /// Collects the indexes of the segments that `merged` lacks. Fails if one has been purged of entries that are still
    /// current in the snapshot.
    pub(super) fn reader<'a>(
        &self,
        source: &IndexSource<'a, D>,
        merged: &'a Sources<D>,
        definition: &IndexDefinition,
    ) -> Result<IndexReader<'a, D>, ListError> {
        let mut reader = IndexReader { merged, files: Vec::new(), in_memory: BTreeMap::new(), unindexed: Vec::new() };
        for segment in source.snapshot.with_unsealed(&merged.unmerged) {
            if let Some(file) = self.file((segment.number(), definition.id())) {
                if matches!(segment, Segment::Unsealed(_)) {
                    return Err(ListError::Stale);
                }
                reader.files.push(file);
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

    /// Returns an index file, if it has been built.
    pub(super) fn file(&self, id: IndexId) -> Option<KeyFile<D>> {
        self.lock().files.get(&id).map(|(_, file)| file.clone())
    }

    /// Deletes the index file that caused `error`, if any, so that the next update rebuilds it.
    pub(super) fn discard_corrupt(&self, definition_id: u64, error: &KeyFileError) {
        let mut state = self.lock();
        state.inventory = None;
        state.files.retain(|id, (name, _)| {
            let is_corrupt = match error {
                KeyFileError::Disk(error) => error.is_corruption() && error.file.ends_with(&name.0),
                KeyFileError::Corrupt { segment, .. } | KeyFileError::UnknownFormat { segment, .. } => {
                    *id == (*segment, definition_id)
                }
            };
            // If the file cannot be deleted, the next lookup fails on it again, scans instead, and retries this.
            !(is_corrupt && remove_if_exists(&*self.disk, name).is_ok())
        });
    }

    /// Deletes obsolete indexes, indexes the new records of unsealed segments, opens existing files, and writes at most
    /// one missing file.
    pub(super) fn update(
        &self,
        source: &IndexSource<'_, D>,
        definitions: &[IndexDefinition],
        reserve_bytes: u64,
    ) -> IndexStatus {
        let mut status = IndexStatus::default();
        self.lock().postponed.retain(|_, updates| {
            *updates -= 1;
            *updates > 0
        });
        if let Err(error) = self.update_inventory(source.snapshot, definitions) {
            status.errors.push(format!("cannot delete obsolete index files: {error}"));
        }
        // Start with the newest segment, whose index is in memory and only needs to be written.
        let segments = self.lock().segments_to_update(source.snapshot);
        for segment in segments.into_iter().rev() {
            if status.written_files > 0 {
                break;
            }
            for definition in definitions {
                let id = (segment.number(), definition.id());
                let updated = match segment {
                    _ if self.lock().postponed.contains_key(&id) => Ok(()),
                    Segment::Unsealed(_) => self.update_in_memory(source, segment, definition),
                    Segment::Sealed(sealed) => self.write_file(source, sealed, definition, reserve_bytes, &mut status),
                };
                if let Err(error) = updated {
                    status.errors.push(format!("cannot index segment {:08x}: {error}", segment.number()));
                    let mut state = self.lock();
                    state.in_memory.remove(&id);
                    state.postponed.insert(id, RETRY_AFTER_UPDATES);
                }
            }
        }
        let IndexStatus { missing_files, file_bytes, .. } = self.status(source.snapshot, definitions);
        IndexStatus { missing_files, file_bytes, ..status }
    }

    /// Counts the open and the missing files.
    pub(super) fn status(&self, snapshot: &KeySnapshot, definitions: &[IndexDefinition]) -> IndexStatus {
        let state = self.lock();
        match state.known_inventory(snapshot, definitions) {
            Some(inventory) => inventory.status(),
            None => state.new_inventory(snapshot, definitions).status(),
        }
    }

    /// Deletes obsolete indexes and opens existing files, if the segments or the definitions have changed.
    fn update_inventory(&self, snapshot: &KeySnapshot, definitions: &[IndexDefinition]) -> Result<(), DiskError> {
        if self.lock().known_inventory(snapshot, definitions).is_some() {
            return Ok(());
        }
        self.lock().inventory = None;
        self.open_files(snapshot, definitions);
        self.remove_obsolete(snapshot, definitions)?;
        let mut state = self.lock();
        state.inventory = Some(state.new_inventory(snapshot, definitions));
        Ok(())
    }

    /// Opens the files that an earlier process has written.
    fn open_files(&self, snapshot: &KeySnapshot, definitions: &[IndexDefinition]) {
        for sealed in snapshot.sealed.iter() {
            for definition in definitions {
                if !self.lock().files.contains_key(&(sealed.segment, definition.id())) {
                    // A file that is missing or corrupt is written again.
                    let _ = self.open_file(snapshot, sealed, definition);
                }
            }
        }
    }

    fn open_file(
        &self,
        snapshot: &KeySnapshot,
        sealed: &SealedSegment,
        definition: &IndexDefinition,
    ) -> Result<(), KeyFileError> {
        let stamp = sealed.stamp(definition.id());
        let segment_key = snapshot.key_of(Segment::Sealed(sealed));
        let file = KeyFile::open_index(self.disk.clone(), sealed.segment, stamp, segment_key)?;
        let id = (sealed.segment, definition.id());
        let mut state = self.lock();
        if let Some(inventory) = &mut state.inventory
            && inventory.missing.remove(&id)
        {
            inventory.file_bytes += file.summary().bytes;
        }
        state.files.insert(id, (name_of(sealed, definition), file));
        state.in_memory.remove(&id);
        Ok(())
    }

    /// Writes a segment's index file if it is missing, unless this update has already written a file.
    fn write_file(
        &self,
        source: &IndexSource<'_, D>,
        sealed: &SealedSegment,
        definition: &IndexDefinition,
        reserve_bytes: u64,
        status: &mut IndexStatus,
    ) -> Result<(), IndexError> {
        if status.written_files > 0 || self.lock().files.contains_key(&(sealed.segment, definition.id())) {
            return Ok(());
        }
        // Most index files are about as large as the key file. Only long terms need the second check.
        self.check_space(sealed.key_file.bytes, reserve_bytes)?;
        let index = self.catch_up(source, Segment::Sealed(sealed), definition)?;
        let index = index.purged(source, Segment::Sealed(sealed), definition)?;
        self.check_space(index.file_bytes::<D>(), reserve_bytes)?;
        write_key_file(&*self.disk, &index.run().clone().into_index(sealed.stamp(definition.id())))?;
        status.written_files += 1;
        Ok(self.open_file(source.snapshot, sealed, definition)?)
    }

    fn check_space(&self, file_bytes: u64, reserve_bytes: u64) -> Result<(), IndexError> {
        if self.disk.free_space()?.0 < reserve_bytes.saturating_add(file_bytes) {
            return Err(IndexError::NoSpace);
        }
        Ok(())
    }

    /// Returns an in-memory index that covers the segment, if that takes little work. A sealed segment has one only
    /// until its file is written.
    fn current_in_memory(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Option<Arc<MemoryIndex>> {
        let id = (segment.number(), definition.id());
        let state = self.lock();
        let backlog = match (state.in_memory.get(&id), segment) {
            (Some(index), _) => index.backlog(segment),
            (None, Segment::Unsealed(_)) if !state.postponed.contains_key(&id) => segment.entries(),
            (None, _) => return None,
        };
        drop(state);
        // After an error the segment is scanned. The next update meets the same error and reports it.
        if backlog > MAX_LOOKUP_BACKLOG {
            return None;
        }
        self.catch_up(source, segment, definition).ok()
    }

    /// Extends the in-memory index to the whole segment. Works on a copy, so that lookups do not wait.
    fn catch_up(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Result<Arc<MemoryIndex>, IndexError> {
        let id = (segment.number(), definition.id());
        let known = self.lock().in_memory.get(&id).cloned();
        let known = known.unwrap_or_else(|| Arc::new(MemoryIndex::new(source.snapshot, segment)));
        if known.backlog(segment) == 0 {
            return Ok(known);
        }
        let index = Arc::new(known.extended(source, segment, definition)?);
        self.publish(id, Arc::clone(&index));
        Ok(index)
    }

    fn update_in_memory(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Result<(), IndexError> {
        let index = self.catch_up(source, segment, definition)?;
        if index.is_purge_due() {
            self.publish((segment.number(), definition.id()), Arc::new(index.purged(source, segment, definition)?));
        }
        Ok(())
    }

    /// Replaces an in-memory index, unless another thread has made more progress.
    fn publish(&self, id: IndexId, index: Arc<MemoryIndex>) {
        let progress = |index: &MemoryIndex| (index.purged_entries(), index.entries());
        let mut state = self.lock();
        let is_newest = state.in_memory.get(&id).is_none_or(|other| progress(other) < progress(&index));
        if is_newest && !state.files.contains_key(&id) {
            state.in_memory.insert(id, index);
        }
    }

    /// Discards the indexes of compacted segments and of removed definitions.
    fn remove_obsolete(&self, snapshot: &KeySnapshot, definitions: &[IndexDefinition]) -> Result<(), DiskError> {
        let mut ids = BTreeSet::new();
        let mut names = BTreeSet::new();
        for definition in definitions {
            ids.extend(snapshot.segments().map(|segment| (segment.number(), definition.id())));
            names.extend(snapshot.sealed.iter().map(|sealed| name_of(sealed, definition)));
        }
        let mut state = self.lock();
        state.files.retain(|_, (name, _)| names.contains(name));
        state.in_memory.retain(|id, _| ids.contains(id));
        if state.cleaned_for.as_ref() == Some(&names) {
            return Ok(());
        }
        drop(state);
        let mut obsolete = self.disk.list()?.into_iter().filter(|name| is_index_file(name) && !names.contains(name));
        obsolete.try_for_each(|name| remove_if_exists(&*self.disk, &name))?;
        self.lock().cleaned_for = Some(names);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State<D>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
