//! The in-memory form of one index of one segment.

use super::snapshot::Segment;
use super::{KeyLister, KeySnapshot};
use crate::key_file::{EntryKind, KeyCursor, KeyEntry, KeyFileError, KeyRun};
use crate::segment::frame::FramePosition;
use crate::segment::scan::Window;
use crate::{Body, Disk, DiskError, ReadError, Reader, Record, RecordLocation, Sequence};
use dunlin_model::base::Key;
use dunlin_model::filter::{IndexDefinition, Term};
use std::collections::BTreeSet;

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
        MemoryIndex { run, entries: 0, through: Sequence(0), chunks: 0 }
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

    /// Returns a copy that covers all of `segment`. Fails if any record is unreadable, because its terms are unknown.
    pub(super) fn extended<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        definition: &IndexDefinition,
    ) -> Result<MemoryIndex, IndexError> {
        let mut index = MemoryIndex { entries: segment.entries(), ..self.clone() };
        if let Segment::Unsealed(run) = segment {
            index.chunks = run.chunks();
        }
        let locations = self.new_records(source, segment, definition.prefix())?;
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

    /// Returns the locations of the live objects with `prefix` that are not indexed yet, in the order of the segment.
    fn new_records<D: Disk>(
        &self,
        source: &IndexSource<'_, D>,
        segment: Segment<'_>,
        prefix: &[u8],
    ) -> Result<Vec<RecordLocation>, KeyFileError> {
        let (cursors, open): (Vec<KeyCursor<D>>, &[KeyEntry]) = match segment {
            Segment::Sealed(sealed) => (vec![source.lister.key_file(source.snapshot, sealed)?.iter_from(prefix)], &[]),
            Segment::Unsealed(run) => (run.closed_from(prefix).skip(self.chunks).collect(), run.open()),
        };
        let has_prefix = |entry: &KeyEntry| entry.key.as_bytes().starts_with(prefix);
        let location = |entry: &KeyEntry| {
            let is_new = entry.kind.is_live() && entry.sequence > self.through && !entry.key.is_internal();
            (is_new && has_prefix(entry)).then(|| entry.location(segment.number()))
        };
        let mut locations: Vec<RecordLocation> = open.iter().filter_map(location).collect();
        for mut cursor in cursors {
            while let Some(entry) = cursor.next()?.filter(has_prefix) {
                locations.extend(location(&entry));
            }
        }
        locations.sort_unstable();
        Ok(locations)
    }

    fn add(&mut self, definition: &IndexDefinition, record: &Record, sequence: Sequence, location: RecordLocation) {
        self.through = self.through.max(sequence);
        let Body::Object { key, object, .. } = &record.body else { return };
        let terms: BTreeSet<Term> =
            object.versions.iter().filter_map(|version| definition.term_of(version.content.inline_value()?)).collect();
        for term in terms {
            let key = Key::from_parts(&[term.as_bytes(), key.as_bytes()].concat(), key.partition_key());
            self.run.push(KeyEntry {
                partition: record.partition,
                key: key.expect("a stored key has room for a term before a client's key"),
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
