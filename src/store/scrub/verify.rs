//! Full verification of a sealed segment and its key file. Used by scrubbing, recovery and inspection.

use crate::cipher::DataKeys;
use crate::format::sealed::SealedSegment;
use crate::key_file::{Descriptor, KeyFile, KeyFileError};
use crate::segment::header::{Origin, SegmentHeader};
use crate::segment::reader::OpenSegment;
use crate::segment::scan::{FrameRef, Scan, Span, Window};
use crate::segment::tail::TailSegment;
use crate::{Disk, Finding, FindingKind, OpenError, Reader, Record, Sequence};
use dunlin_model::causal::Intervals;
use std::sync::Arc;

/// The valid frames of a sealed segment, checksummed but not decoded.
pub(crate) struct SealedFrames {
    pub(crate) frames: Vec<FrameRef>,
    /// Corrupt or unreadable byte ranges.
    pub(crate) findings: Vec<Finding>,
}

impl SealedFrames {
    /// Scans a whole segment, skipping the sequence numbers in `lost`.
    pub(crate) fn read<D: Disk>(
        disk: &D,
        reader: &Reader<D>,
        sealed: &SealedSegment,
        lost: &Intervals,
    ) -> Result<SealedFrames, OpenError> {
        let none = SealedFrames { frames: Vec::new(), findings: Vec::new() };
        let Some(OpenSegment { file, .. }) = reader.file(sealed.segment)? else { return Ok(none) };
        let limit = disk.len(&file)?.min(u64::from(sealed.end));
        let mut scan = Scan::run(disk, &file, &header_of(sealed), limit)?;
        scan.frames.retain(|frame_ref| {
            let in_range = sealed.sequences.is_some_and(|(from, to)| (from..=to).contains(&frame_ref.sequence));
            in_range && !lost.contains(frame_ref.sequence.0)
        });
        let segment = sealed.segment;
        let finding = |kind, span: &Span| Finding { kind, segment, offset: span.offset, bytes: span.bytes };
        let unreadable = scan.unreadable.iter().map(|span| finding(FindingKind::UnreadableBytes, span));
        let bad = scan.bad.iter().map(|span| finding(FindingKind::CorruptBytes, span));
        Ok(SealedFrames { findings: unreadable.chain(bad).collect(), frames: scan.frames })
    }

    /// Returns whether the frames match the counts in the manifest.
    pub(crate) fn match_manifest(&self, sealed: &SealedSegment) -> bool {
        let bytes: u64 = self.frames.iter().map(|frame_ref| u64::from(frame_ref.location.length)).sum();
        let sequences = self.frames.iter().map(|frame_ref| frame_ref.sequence);
        let sequences = sequences.clone().min().zip(sequences.max());
        (self.frames.len() as u64, bytes, sequences) == (sealed.records, sealed.bytes, sealed.sequences)
    }
}

/// A sealed segment's state, rebuilt by decoding its records.
pub(crate) struct DecodedSegment {
    pub(crate) found: TailSegment,
    /// The sequence numbers of the decoded records.
    pub(crate) sequences: Intervals,
    /// Corrupt or unreadable byte ranges.
    pub(crate) findings: Vec<Finding>,
}

impl DecodedSegment {
    /// Decodes every valid record of a segment and passes it to `visit`, skipping the sequence numbers in `lost`.
    pub(crate) fn read<D: Disk>(
        disk: &D,
        reader: &Reader<D>,
        sealed: &SealedSegment,
        lost: &Intervals,
        mut visit: impl FnMut(&Record),
    ) -> Result<DecodedSegment, OpenError> {
        let SealedSegment { segment, generation, end, data_key, .. } = *sealed;
        let SealedFrames { frames, findings } = SealedFrames::read(disk, reader, sealed, lost)?;
        let mut decoded = DecodedSegment {
            found: TailSegment::new(segment, generation, reader.codec().keys().segment_key(data_key)),
            sequences: Intervals::default(),
            findings,
        };
        let Some(OpenSegment { file, .. }) = reader.file(segment)? else { return Ok(decoded) };
        let mut window = Window::new(disk, &file, disk.len(&file)?.min(u64::from(end)));
        for frame_ref in &frames {
            let record = window.record(reader.codec(), frame_ref, generation)?;
            let record = record
                .ok_or(OpenError::UndecodableRecord { sequence: frame_ref.sequence, location: frame_ref.location })?;
            visit(&record);
            decoded.found.add_record(frame_ref.sequence, &record, frame_ref.location);
            decoded.sequences.insert(frame_ref.sequence.0);
        }
        Ok(decoded)
    }
}

/// Builds a header with only the fields needed to verify frames.
fn header_of(sealed: &SealedSegment) -> SegmentHeader {
    SegmentHeader {
        segment: sealed.segment,
        generation: sealed.generation,
        first: Sequence(0),
        durable_before: Sequence(0),
        predecessor: 0,
        predecessor_end: 0,
        cut_after: Sequence(0),
        origin: Origin::Appended,
        data_key: sealed.data_key,
    }
}

/// Reads a whole key file and returns whether it is intact and matches the manifest. Without the data key, its blocks
/// are not verified.
pub(crate) fn key_file_is_intact<D: Disk>(
    disk: &Arc<D>,
    keys: &DataKeys,
    sealed: &SealedSegment,
) -> Result<bool, OpenError> {
    let read = || {
        let disk = disk.clone();
        let segment_key = keys.segment_key(sealed.data_key);
        if segment_key.is_locked() {
            let summary = KeyFile::summary_of_locked(disk, sealed.segment, sealed.generation, segment_key)?;
            return Ok(sealed.key_file == summary);
        }
        let file = KeyFile::open(disk, sealed.segment, sealed.generation, segment_key, Descriptor::Kept)?;
        let mut cursor = file.iter_from(&[]);
        while cursor.next()?.is_some() {}
        Ok(sealed.key_file == file.summary())
    };
    read().or_else(|error: KeyFileError| if error.is_corruption() { Ok(false) } else { Err(error.into_open_error()) })
}
