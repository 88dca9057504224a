//! The in-memory form of one index of one segment.

use super::is_opaque;
use super::snapshot::Segment;
use super::{KeyLister, KeySnapshot};
use crate::key_file::{EntryKind, KeyCursor, KeyEntry, KeyFileError, KeyRun};
use crate::segment::frame::FramePosition;
use crate::segment::scan::Window;
use crate::{Body, Disk, DiskError, ReadError, Reader, Record, RecordLocation, Sequence};
use dunlin_model::base::{Key, Span};
use dunlin_model::causal::searchable_values;
use dunlin_model::filter::{IndexDefinition, OPAQUE_TERM, scope_of, split_entry};
use std::collections::{BTreeMap, BTreeSet};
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
    /// The key of an entry is a term followed by the record's key.
    run: KeyRun,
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
    pub(super) fn new(snapshot: &KeySnapshot, segment: Segment<'_>) -> MemoryIndex {
        let run = KeyRun::new(segment.number(), 0, snapshot.key_of(segment));
        MemoryIndex { run, entries: 0, through: Sequence(0), chunks: 0, last_purge: Arc::default() }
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

    /// Returns a copy without the entries of records that have a newer one in `segment`, which the index must cover.
    pub(super) fn purged<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Result<MemoryIndex, KeyFileError> {
        let mut newest: BTreeMap<Key, Sequence> = BTreeMap::new();
        visit_objects(source, segment, definition.prefix(), self.last_purge.chunks, |entry| {
            let sequence = newest.entry(entry.key.clone()).or_default();
            *sequence = entry.sequence.max(*sequence);
        })?;
        let mut run = MemoryIndex::new(source.snapshot, segment).run;
        for entry in self.run.entries::<D>() {
            let key = Key::from_parts(split_entry(entry.key.as_bytes()).1, entry.key.partition_key());
            if !key.is_ok_and(|key| newest.get(&key) > Some(&entry.sequence)) {
                run.push(entry);
            }
        }
        let purge =
            Purge { entries: segment.entries(), chunks: segment.chunks(), kept: run.len() as u64, ..Purge::default() };
        Ok(MemoryIndex { run, last_purge: Arc::new(purge), ..*self })
    }

    /// Returns a copy that covers all of `segment`. Fails if any record is unreadable, because its terms are unknown.
    pub(super) fn extended<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Result<MemoryIndex, IndexError> {
        let mut index = MemoryIndex { entries: segment.entries(), chunks: segment.chunks(), ..self.clone() };
        let mut locations = Vec::new();
        visit_objects(source, segment, definition.prefix(), self.chunks, |entry| {
            if entry.kind.is_live() && entry.sequence > self.through {
                locations.push(entry.location(segment.number()));
            }
        })?;
        locations.sort_unstable();
        let Some(last) = locations.last() else { return Ok(index) };
        let missing = ReadError::Corrupt { location: *last, reason: ReadError::NO_SEGMENT };
        let open = source.reader.file(segment.number())?.ok_or(missing)?;
        let mut window = Window::new(source.disk, &*open.file, u64::from(last.offset) + u64::from(last.length));
        for location in locations {
            let corrupt = || ReadError::Corrupt { location, reason: "the record cannot be read or decoded" };
            let RecordLocation { segment, offset, .. } = location;
            let frame = window.frame(FramePosition { segment, generation: open.generation, offset })?;
            let frame = frame.map_err(|_| corrupt())?;
            let record = frame.record(&source.snapshot.codec).map_err(|_| corrupt())?;
            index.add(definition, &record, frame.header.sequence, location);
        }
        Ok(index)
    }

    fn add(&mut self, definition: &IndexDefinition, record: &Record, sequence: Sequence, location: RecordLocation) {
        self.through = self.through.max(sequence);
        let Body::Object { key, object, .. } = &record.body else { return };
        let mut entries = BTreeSet::new();
        for term in searchable_values(&object.versions).filter_map(|value| definition.term_of(&value)) {
            entries.insert([&term, key.as_bytes()].concat());
            if let Some(partition_key) = key.partition_key() {
                entries.insert([&scope_of(partition_key.bytes_in(key.as_bytes())), &*term, key.as_bytes()].concat());
            }
        }
        if object.versions.iter().any(|version| is_opaque(&version.content)) {
            entries.insert([OPAQUE_TERM, key.as_bytes()].concat());
        }
        for entry in entries {
            self.run.push(KeyEntry {
                partition: record.partition,
                key: Key::of_entry(&entry, key.partition_key())
                    .expect("an entry has room for a scope, a term and a key"),
                sequence,
                offset: location.offset,
                length: location.length,
                entry_hash: 0,
                content_bytes: 0,
                kind: EntryKind::Live,
            });
        }
    }
}

/// Visits the key entries of the clients' objects with `prefix`, except for the first chunks of an unsealed segment.
fn visit_objects<D: Disk>(
    source: &IndexSource<'_, D>,
    segment: Segment<'_>,
    prefix: &[u8],
    skipped_chunks: usize,
    mut visit: impl FnMut(&KeyEntry),
) -> Result<(), KeyFileError> {
    let (cursors, open): (Vec<KeyCursor<D>>, &[KeyEntry]) = match segment {
        Segment::Sealed(sealed) => (vec![source.lister.key_file(source.snapshot, sealed)?.iter_from(prefix)], &[]),
        Segment::Unsealed(run) => (run.closed_from(prefix).skip(skipped_chunks).collect(), run.open()),
    };
    let keys = Span::of_prefix(prefix);
    for entry in open {
        if entry.kind != EntryKind::Hint && keys.contains(entry.key.as_bytes()) {
            visit(entry);
        }
    }
    for mut cursor in cursors {
        while let Some(entry) = cursor.next()?
            && keys.contains(entry.key.as_bytes())
        {
            if entry.kind != EntryKind::Hint {
                visit(&entry);
            }
        }
    }
    Ok(())
}
