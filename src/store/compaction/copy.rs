//! The copy phase: decides which input records to keep and writes them to the output.

use super::CompactionError;
use super::output::Output;
use super::source::{RecordRef, Source};
use super::work::CurrentCheck;
use crate::codec::{Codec, Stored, Undecodable};
use crate::format::sealed::SealedSegment;
use crate::key_file::{EntryKind, KeyEntry, KeyFileError, Merge, SeenObjects};
use crate::segment::frame::{self, EncodedRecord, Frame, FrameHeader, FramePosition};
use crate::{Body, Disk, ReadError, Record, Sequence};
use dunlin_model::causal::{DotSet, Object};
use std::collections::{BTreeSet, VecDeque};

/// Number of entries per call of `is_current`, which may wait for another thread.
const BATCH_ENTRIES: usize = 256;

/// A frame's header and its payload, re-encoded for copying.
type CopiedFrame = (FrameHeader, Result<Stored, Undecodable>);

/// Budget charged per entry checked, even if it is dropped. A step must use up its budget, because the rate limiter
/// assumes that it did.
const ENTRY_COST_BYTES: usize = 128;

/// The state of the copy phase, which visits the entries of all inputs in key order.
pub(super) struct Copying<D: Disk> {
    pub(super) inputs: BTreeSet<u32>,
    number: (u32, u64),
    merge: Merge<D>,
    objects: SeenObjects,
    /// The most recently seen hint.
    hint: Option<KeyEntry>,
    /// Entries selected for copying but not yet copied.
    kept: VecDeque<(u32, KeyEntry)>,
    output: Option<Output<D::File>>,
    pub(super) dropped_deletes: u64,
    /// The budget used by the last step.
    pub(super) spent_bytes: u64,
}

impl<D: Disk> Copying<D> {
    pub(super) fn begin(
        source: &mut Source<D>,
        inputs: BTreeSet<u32>,
        number: (u32, u64),
    ) -> Result<Self, CompactionError> {
        let mut sources = Vec::new();
        for segment in &inputs {
            sources.push(source.key_file(*segment)?.iter_from(&[]));
        }
        let merge = Merge::new(sources).map_err(key_file_failed)?;
        Ok(Copying {
            inputs,
            number,
            merge,
            objects: SeenObjects::default(),
            hint: None,
            kept: VecDeque::new(),
            output: None,
            dropped_deletes: 0,
            spent_bytes: 0,
        })
    }

    /// Checks and copies about `budget_bytes`. Returns `None` while work remains, `Some(Some(output))` once the output
    /// is durable, and `Some(None)` if no record was kept.
    pub(super) fn step(
        &mut self,
        source: &mut Source<D>,
        budget_bytes: usize,
        is_current: CurrentCheck<'_>,
    ) -> Result<Option<Option<SealedSegment>>, CompactionError> {
        let mut spent = 0;
        while spent < budget_bytes {
            if let Some((segment, entry)) = self.kept.pop_front() {
                spent += entry.length as usize;
                self.copy(source, segment, &entry)?;
                continue;
            }
            match self.check_batch(source, is_current)? {
                0 if spent > 0 => break,
                0 => {
                    let output = self.output.take();
                    return output.map(|output| output.finish(&*source.disk)).transpose().map(Some);
                }
                checked => spent += checked * ENTRY_COST_BYTES,
            }
        }
        self.spent_bytes = spent as u64;
        Ok(None)
    }

    /// Checks the next batch of entries and queues those to keep. Returns the number checked, or 0 at the end.
    fn check_batch(&mut self, source: &mut Source<D>, is_current: CurrentCheck<'_>) -> Result<usize, CompactionError> {
        let mut candidates = Vec::new();
        for _ in 0..BATCH_ENTRIES {
            let Some((segment, entry)) = self.merge.next().map_err(key_file_failed)? else { break };
            let is_newest = self.is_newest(&entry);
            candidates.push((segment, entry, is_newest));
        }
        let checked = candidates.len();
        let to_check = candidates.iter().filter(|(_, entry, _)| entry.kind.may_be_indexed());
        let records: Vec<RecordRef> = to_check.map(|(segment, entry, _)| RecordRef::about(*segment, entry)).collect();
        let results = if records.is_empty() { Vec::new() } else { is_current(&records) };
        let mut results = results.into_iter();
        for (segment, entry, is_newest) in candidates {
            // Keep a record if there is no result for it. That only wastes space.
            let current = entry.kind.may_be_indexed() && results.next().unwrap_or(true);
            if current || (is_newest && source.is_kept_unindexed(&entry, &self.inputs)) {
                self.kept.push_back((segment, entry));
            } else if entry.kind == EntryKind::Tombstone {
                self.dropped_deletes += 1;
            }
        }
        Ok(checked)
    }

    /// Returns whether `entry` is the newest for its key. Of two copies of one record, only the first counts as newest.
    fn is_newest(&mut self, entry: &KeyEntry) -> bool {
        if entry.kind != EntryKind::Hint {
            return self.objects.insert(entry);
        }
        self.hint.replace(entry.clone()).is_none_or(|hint| hint.sequence != entry.sequence || hint.key != entry.key)
    }

    fn copy(&mut self, source: &Source<D>, segment: u32, entry: &KeyEntry) -> Result<(), CompactionError> {
        let location = entry.location(segment);
        let corrupt = |error| CompactionError::of_read(segment, error);
        let reencoded = |frame: &Frame<'_>, codec: &Codec| (frame.header, frame.payload_for_copy(codec, &entry.key));
        let (header, payload) = match source.reader.read_frame(location, reencoded) {
            Err(ReadError::Corrupt { .. }) if entry.kind == EntryKind::Tombstone => {
                rewritten_delete(source.reader.codec(), entry)
            }
            read => read.map_err(corrupt)?,
        };
        let payload = payload.map_err(|error| corrupt(ReadError::Corrupt { location, reason: error.reason() }))?;
        if header.sequence != entry.sequence {
            let reason = "the sequence number does not match the key file";
            return Err(corrupt(ReadError::Corrupt { location, reason }));
        }
        let disk = &*source.disk;
        let output = match &mut self.output {
            Some(output) => output,
            none => none.insert(Output::create(source, self.number)?),
        };
        output.put(disk, entry, header, &payload)
    }
}

/// Rebuilds a corrupt tombstone from its key file entry. Its dots are not needed, because the checkpoint has them.
fn rewritten_delete(codec: &Codec, entry: &KeyEntry) -> CopiedFrame {
    let key = entry.key.clone();
    let body = Body::Object { key, object: Object::default(), dots: DotSet::EMPTY };
    let record = Record { partition: entry.partition, body };
    let position = FramePosition { segment: 0, generation: 0, offset: 0 };
    let mut bytes = Vec::new();
    let before = Sequence(entry.sequence.0.saturating_sub(1));
    EncodedRecord::of(codec, entry.sequence, &record).put(codec, &mut bytes, position, before);
    let frame = frame::verify(position, &bytes).expect("a frame that was just encoded is valid");
    (frame.header, frame.payload_for_copy(codec, &entry.key))
}

/// Converts an error from a merge. I/O errors do not identify their key file, so they are reported for segment 0.
pub(super) fn key_file_failed(error: KeyFileError) -> CompactionError {
    let segment = match &error {
        KeyFileError::Corrupt { segment, .. } | KeyFileError::UnknownFormat { segment, .. } => *segment,
        KeyFileError::Disk(_) => 0,
    };
    CompactionError::of_key_file(segment, error)
}
