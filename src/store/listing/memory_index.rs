//! The in-memory form of the index of one segment, which has the entries of all definitions.

use super::is_opaque;
use super::snapshot::Segment;
use super::{KeyLister, KeySnapshot};
use crate::index_file::{Coverage, Definitions, IndexFile};
use crate::key_file::{EntryKind, KeyCursor, KeyEntry, KeyFileError, KeyRun};
use crate::segment::frame::FramePosition;
use crate::segment::scan::Window;
use crate::{Body, Disk, DiskError, ReadError, Reader, Record, RecordLocation, Sequence};
use dunlin_model::base::{Key, Span};
use dunlin_model::causal::searchable_values;
use dunlin_model::filter::{IndexDefinition, OPAQUE_TERM, entry_header, index_id_of, scope_of, split_stored_entry};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The typical size of an entry in a file, apart from its key.
const ENTRY_OVERHEAD_BYTES: u64 = 20;

/// Minimum number of new records and of overwritten entries that lookups have read between two purges.
const MIN_PURGE_INTERVAL: u64 = 128;

/// The index entries of a segment's first records. An unsealed segment's index grows with the segment, and becomes the
/// index file after the segment is sealed.
#[derive(Debug, Clone)]
pub(super) struct MemoryIndex {
    /// The key of an entry is a header, a term and the record's key.
    run: KeyRun,
    coverage: Coverage,
    /// The number of the segment's key entries that have been indexed or skipped.
    entries: u64,
    /// The highest sequence number among the indexed records. An unsealed segment is in sequence order.
    through: Sequence,
    /// The number of chunks of the segment's [`KeyRun`] that hold no further record.
    chunks: usize,
    last_purge: Arc<Purge>,
}

/// The last removal of the entries whose records were overwritten or deleted within the segment.
#[derive(Debug, Default)]
struct Purge {
    /// The number of the segment's key entries at that time.
    entries: u64,
    /// The number of chunks of the segment's [`KeyRun`] at that time.
    chunks: usize,
    /// The number of index entries that remained.
    kept: u64,
    /// The number of times since then that a lookup has read the entry of an overwritten record.
    overwritten_reads: AtomicU64,
}

/// The reason that a segment could not be indexed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum IndexError {
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Record(#[from] ReadError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("too little disk space is free")]
    NoSpace,
}

/// The parts of a store that indexing reads.
pub(super) struct IndexSource<'a, D: Disk> {
    pub(super) disk: &'a D,
    pub(super) reader: &'a Reader<D>,
    pub(super) lister: &'a KeyLister<D>,
    pub(super) snapshot: &'a KeySnapshot,
}

impl MemoryIndex {
    pub(super) fn new(snapshot: &KeySnapshot, segment: Segment<'_>, definitions: &Arc<Definitions>) -> MemoryIndex {
        let run = KeyRun::new(segment.number(), 0, snapshot.key_of(segment));
        let coverage = Coverage::default().with_definitions(definitions);
        MemoryIndex { run, coverage, entries: 0, through: Sequence(0), chunks: 0, last_purge: Arc::default() }
    }

    /// Reads the index file of a sealed segment.
    pub(super) fn of_file<D: Disk>(
        snapshot: &KeySnapshot,
        segment: Segment<'_>,
        file: &IndexFile<D>,
    ) -> Result<MemoryIndex, KeyFileError> {
        let empty = MemoryIndex::new(snapshot, segment, file.coverage().definitions());
        let mut index = MemoryIndex { coverage: file.coverage().clone(), entries: segment.entries(), ..empty };
        let mut cursor = file.entries().iter_from(&[]);
        while let Some(entry) = cursor.next()? {
            index.run.push(entry);
        }
        Ok(index)
    }

    pub(super) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    pub(super) fn run(&self) -> &KeyRun {
        &self.run
    }

    pub(super) fn entries(&self) -> u64 {
        self.entries
    }

    /// Returns the number of the segment's entries that the index does not cover yet.
    pub(super) fn backlog(&self, segment: Segment<'_>) -> u64 {
        segment.entries().saturating_sub(self.entries)
    }

    /// Returns the number of key entries that a snapshot of the segment needs in order to use the index.
    pub(super) fn purged_entries(&self) -> u64 {
        self.last_purge.entries
    }

    /// Returns the approximate size of the index as a file, without the compression of common prefixes.
    pub(super) fn file_bytes<D: Disk>(&self) -> u64 {
        self.run.entries::<D>().map(|entry| ENTRY_OVERHEAD_BYTES + entry.key.as_bytes().len() as u64).sum()
    }

    pub(super) fn count_overwritten(&self) {
        self.last_purge.overwritten_reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether writes and lookups have done as much work since the last purge as another one would.
    pub(super) fn is_purge_due(&self) -> bool {
        let Purge { entries, kept, overwritten_reads, .. } = &*self.last_purge;
        let new = self.entries.saturating_sub(*entries);
        new > 0 && new + overwritten_reads.load(Ordering::Relaxed) >= MIN_PURGE_INTERVAL.max(*kept)
    }

    /// Returns a copy without the entries of removed definitions, and of records that have a newer one in `segment`, which
    /// the index must cover.
    pub(super) fn purged<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
    ) -> Result<MemoryIndex, KeyFileError> {
        let mut newest: BTreeMap<Key, Sequence> = BTreeMap::new();
        visit_objects(source, segment, self.coverage.definitions(), self.last_purge.chunks, |entry| {
            let sequence = newest.entry(entry.key.clone()).or_default();
            *sequence = entry.sequence.max(*sequence);
            ControlFlow::Continue(())
        })?;
        let mut run = KeyRun::new(segment.number(), 0, source.snapshot.key_of(segment));
        for entry in self.run.entries::<D>() {
            let is_defined = index_id_of(entry.key.as_bytes()).is_some_and(|id| self.coverage.uses(id));
            let key = Key::from_parts(split_stored_entry(entry.key.as_bytes()).1, entry.key.partition_key());
            if is_defined && !key.is_ok_and(|key| newest.get(&key) > Some(&entry.sequence)) {
                run.push(entry);
            }
        }
        let purge =
            Purge { entries: segment.entries(), chunks: segment.chunks(), kept: run.len() as u64, ..Purge::default() };
        Ok(MemoryIndex { run, coverage: self.coverage.clone(), last_purge: Arc::new(purge), ..*self })
    }

    /// Returns whether the backlog has no live record to which `definition` applies.
    pub(super) fn is_current_for<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Result<bool, KeyFileError> {
        if self.backlog(segment) == 0 {
            return Ok(true);
        }
        let is_new = |entry: &KeyEntry| entry.kind.is_live() && entry.sequence > self.through;
        Ok(!has_object(source, segment, &Definitions::new(0, [definition]), self.chunks, is_new)?)
    }

    /// Returns a copy that covers all of `segment`. Fails if any record is unreadable, because its terms are unknown.
    pub(super) fn extended<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
    ) -> Result<MemoryIndex, IndexError> {
        let mut index = MemoryIndex { entries: segment.entries(), chunks: segment.chunks(), ..self.clone() };
        index.add_records(source, segment, self.coverage.definitions(), self.chunks, self.through)?;
        Ok(index)
    }

    /// Returns a copy for other definitions, and reads only the records of the new ones. The index must have no backlog.
    pub(super) fn with_definitions<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definitions: &Arc<Definitions>,
    ) -> Result<MemoryIndex, IndexError> {
        let coverage = self.coverage.with_definitions(definitions);
        let mut index = MemoryIndex { coverage, entries: segment.entries(), chunks: segment.chunks(), ..self.clone() };
        // A lookup with a newer snapshot may have indexed later records, but not for the new definitions. Those records
        // return to the backlog. Readers skip the duplicate entries that result.
        if let Segment::Unsealed(run) = segment {
            index.through = self.through.min(last_sequence::<D>(run)?);
        }
        index.add_records(source, segment, &self.coverage.lacking(definitions), 0, Sequence(0))?;
        if index.run.len() > self.run.len() {
            // The next purge must visit all chunks to find the overwritten ones among these records.
            let Purge { entries, kept, .. } = *self.last_purge;
            index.last_purge = Arc::new(Purge { entries, kept, ..Purge::default() });
        }
        Ok(index)
    }

    /// Adds the entries of `definitions` for the records after the sequence number `after`. Reads each record once.
    fn add_records<D: Disk>(
        &mut self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definitions: &Definitions,
        skipped_chunks: usize,
        after: Sequence,
    ) -> Result<(), IndexError> {
        let mut locations = Vec::new();
        visit_objects(source, segment, definitions, skipped_chunks, |entry| {
            if entry.kind.is_live() && entry.sequence > after {
                locations.push(entry.location(segment.number()));
            }
            ControlFlow::Continue(())
        })?;
        locations.sort_unstable();
        let Some(last) = locations.last() else { return Ok(()) };
        let missing = ReadError::Corrupt { location: *last, reason: ReadError::NO_SEGMENT };
        let open = source.reader.file(segment.number())?.ok_or(missing)?;
        let mut window = Window::new(source.disk, &*open.file, u64::from(last.offset) + u64::from(last.length));
        for location in locations {
            let corrupt = || ReadError::Corrupt { location, reason: "the record cannot be read or decoded" };
            let RecordLocation { segment, offset, .. } = location;
            let frame = window.frame(FramePosition { segment, generation: open.generation, offset })?;
            let frame = frame.map_err(|_| corrupt())?;
            let record = frame.record(&source.snapshot.codec).map_err(|_| corrupt())?;
            self.add(definitions, &record, frame.header.sequence, location);
        }
        Ok(())
    }

    fn add(&mut self, definitions: &Definitions, record: &Record, sequence: Sequence, location: RecordLocation) {
        self.through = self.through.max(sequence);
        let Body::Object { key, object, .. } = &record.body else { return };
        let scope = key.partition_key().map(|partition_key| scope_of(partition_key.bytes_in(key.as_bytes())));
        let mut entries = BTreeSet::new();
        for (id, definition) in definitions.matching(key.as_bytes()) {
            self.coverage.mark_used(*id);
            let entry =
                |scope: &[u8], term: &[u8]| [entry_header(*id, term).as_slice(), scope, term, key.as_bytes()].concat();
            for term in searchable_values(&object.versions).filter_map(|value| definition.term_of(&value)) {
                entries.insert(entry(&[], &term));
                if let Some(scope) = &scope {
                    entries.insert(entry(scope, &term));
                }
            }
            if object.versions.iter().any(|version| is_opaque(&version.content)) {
                entries.insert(entry(&[], OPAQUE_TERM));
            }
        }
        for entry in entries {
            self.run.push(KeyEntry {
                partition: record.partition,
                key: Key::of_entry(&entry, key.partition_key())
                    .expect("an entry has room for a header, a scope, a term and a key"),
                sequence,
                offset: location.offset,
                length: location.length,
                entry_hash: 0,
                content_bytes: 0,
                kind: EntryKind::Live,
                summary: None,
            });
        }
    }
}

/// Returns the highest sequence number in the run of an unsealed segment.
pub(super) fn last_sequence<D: Disk>(run: &KeyRun) -> Result<Sequence, KeyFileError> {
    let mut last = Sequence(0);
    for mut cursor in run.cursors_from::<D>(&[]).skip(run.chunks().saturating_sub(1)) {
        while let Some(entry) = cursor.next()? {
            last = last.max(entry.sequence);
        }
    }
    Ok(last)
}

/// Returns whether one of `definitions` applies to a live record of `segment`. Reads only keys.
pub(super) fn has_live_records<D: Disk>(
    source: &IndexSource<'_, D>,
    segment: Segment<'_>,
    definitions: &Definitions,
) -> Result<bool, KeyFileError> {
    has_object(source, segment, definitions, 0, |entry| entry.kind.is_live())
}

/// Returns whether [`visit_objects`] meets a wanted entry.
fn has_object<D: Disk>(
    source: &IndexSource<'_, D>,
    segment: Segment<'_>,
    definitions: &Definitions,
    skipped_chunks: usize,
    is_wanted: impl Fn(&KeyEntry) -> bool,
) -> Result<bool, KeyFileError> {
    let mut is_found = false;
    visit_objects(source, segment, definitions, skipped_chunks, |entry| {
        is_found = is_wanted(entry);
        if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(is_found)
}

/// Visits the key entries of the clients' objects to which one of `definitions` applies, except for the first chunks of
/// an unsealed segment.
fn visit_objects<D: Disk>(
    source: &IndexSource<'_, D>,
    segment: Segment<'_>,
    definitions: &Definitions,
    skipped_chunks: usize,
    mut visit: impl FnMut(&KeyEntry) -> ControlFlow<()>,
) -> Result<(), KeyFileError> {
    let Some(start) = definitions.first_prefix_from(&[]) else { return Ok(()) };
    let (cursors, open): (Vec<KeyCursor<D>>, &[KeyEntry]) = match segment {
        Segment::Sealed(sealed) => (vec![source.lister.key_file(source.snapshot, sealed)?.iter_from(start)], &[]),
        Segment::Unsealed(run) => (run.closed_from(start).skip(skipped_chunks).collect(), run.open()),
    };
    let client_keys = Span::of_prefix(&[]);
    let is_indexed = |key: &[u8]| client_keys.contains(key) && definitions.matching(key).next().is_some();
    for entry in open {
        if entry.kind != EntryKind::Hint && is_indexed(entry.key.as_bytes()) && visit(entry).is_break() {
            return Ok(());
        }
    }
    for mut cursor in cursors {
        while let Some(entry) = cursor.next()? {
            if !is_indexed(entry.key.as_bytes()) {
                let Some(prefix) = definitions.first_prefix_from(entry.key.as_bytes()) else { break };
                cursor.skip_to(prefix);
            } else if entry.kind != EntryKind::Hint && visit(&entry).is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}
