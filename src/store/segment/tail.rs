//! The in-memory state of an unsealed segment.

use super::header::SEGMENT_HEADER_BYTES;
use crate::cipher::SegmentKey;
use crate::format::meta_state::MetaDelta;
use crate::format::sealed::{KeyFileStamp, SealedSegment};
use crate::key_file::{EntryKind, KeyEntry, KeyRun, Summary};
use crate::{Body, Record, RecordLocation, Sequence};
use dunlin_model::causal::{Object, entry_hash, is_deleted};
use dunlin_model::register::Change;

/// A summary of an unsealed segment's records, with everything needed to seal it.
#[derive(Debug)]
pub(crate) struct TailSegment {
    pub(crate) segment: u32,
    pub(crate) generation: u64,
    /// The end offset of the last valid record.
    pub(crate) end: u32,
    /// The lowest and highest sequence number.
    pub(crate) sequences: Option<(Sequence, Sequence)>,
    pub(crate) records: u64,
    /// The total size of the valid frames.
    pub(crate) bytes: u64,
    /// The entries of the future key file.
    pub(crate) run: KeyRun,
    /// The segment's effect on partition metadata and pending hints.
    pub(crate) delta: MetaDelta,
}

impl TailSegment {
    pub(crate) fn new(segment: u32, generation: u64, segment_key: SegmentKey) -> Self {
        TailSegment {
            segment,
            generation,
            end: SEGMENT_HEADER_BYTES as u32,
            sequences: None,
            records: 0,
            bytes: 0,
            run: KeyRun::new(segment, generation, segment_key),
            delta: MetaDelta::default(),
        }
    }

    /// Adds a record. Records must arrive in sequence order, and `actor` is the store's current actor.
    pub(crate) fn add_record(&mut self, sequence: Sequence, record: &Record, location: RecordLocation) {
        self.end = self.end.max(location.offset.saturating_add(location.length));
        let (lowest, highest) = self.sequences.unwrap_or((sequence, sequence));
        self.sequences = Some((lowest.min(sequence), highest.max(sequence)));
        self.records += 1;
        self.bytes += u64::from(location.length);
        if let Some(mut entry) = entry_of(sequence, record, location) {
            if entry.kind.is_live() && !entry.key.is_internal() {
                entry.summary = Summary::of(record.body.versions());
            }
            self.run.push(entry);
        }
        self.delta.add_record(sequence, record);
    }

    /// Returns the highest sequence number, or 0 if there are no records.
    pub(crate) fn highest(&self) -> Sequence {
        self.sequences.map_or(Sequence(0), |(_, highest)| highest)
    }

    /// Returns the manifest entry for this segment.
    pub(crate) fn sealed(&self, key_file: KeyFileStamp) -> SealedSegment {
        SealedSegment {
            segment: self.segment,
            generation: self.generation,
            end: self.end,
            sequences: self.sequences,
            records: self.records,
            bytes: self.bytes,
            key_file,
            data_key: self.run.segment_key().number,
        }
    }
}

/// Returns a record's key file entry, or `None` if the record has no key.
fn entry_of(sequence: Sequence, record: &Record, location: RecordLocation) -> Option<KeyEntry> {
    let (key, kind, entry_hash) = match &record.body {
        Body::Object { key, object, .. } => (key, kind_of(object), entry_hash(key, &object.versions)),
        Body::Hint(hint) => (&hint.key, EntryKind::Hint, 0),
        Body::Join { .. } | Body::Abort { .. } | Body::HintDone { .. } => return None,
        Body::Complete | Body::Reset { .. } | Body::Drop | Body::Vote(_) => return None,
    };
    let RecordLocation { offset, length, .. } = location;
    let counted = record.body.versions().iter().filter(|version| !Change::is_restored(key, &version.content));
    let sizes = counted.map(|version| version.content.total_bytes());
    let content_bytes = if is_deleted(record.body.versions()) { 0 } else { sizes.fold(0, u64::saturating_add).max(1) };
    Some(KeyEntry {
        partition: record.partition,
        key: key.clone(),
        sequence,
        offset,
        length,
        entry_hash,
        content_bytes,
        kind,
        summary: None,
    })
}

fn kind_of(object: &Object) -> EntryKind {
    match (object.versions.is_empty(), object.residual.is_empty()) {
        (false, true) => EntryKind::Live,
        (false, false) => EntryKind::LiveWithResidual,
        (true, true) => EntryKind::Tombstone,
        (true, false) => EntryKind::TombstoneWithResidual,
    }
}
