//! Full verification of a sealed segment and its key file. Used by scrubbing, recovery and inspection.

use super::cipher::DataKeys;
use super::identity::sync_directory;
use super::key_file::{KeyFile, write_key_file};
use super::reader::OpenSegment;
use super::scan::{FrameRef, Scan, Span, Window};
use super::sealed::SealedSegment;
use super::segment::{Origin, SegmentHeader};
use super::setback::RecoveryError;
use super::tail::TailSegment;
use super::verdict::{VerifyLevel, lost_of, lost_records};
use super::{Disk, DiskError, DiskErrorKind, Finding, FindingKind, Log, OpenError, Reader, Record, Sequence};
use crate::causal::{Actor, Intervals};
use std::sync::Arc;

/// The valid frames of a sealed segment, checksummed but not decoded.
pub(super) struct SealedFrames {
    pub(super) frames: Vec<FrameRef>,
    /// Corrupt or unreadable byte ranges.
    pub(super) findings: Vec<Finding>,
}

impl SealedFrames {
    /// Scans a whole segment, skipping the sequence numbers in `lost`.
    pub(super) fn read<D: Disk>(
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
        let bad = scan.bad.iter().map(|span| finding(FindingKind::DamagedBytes, span));
        Ok(SealedFrames { findings: unreadable.chain(bad).collect(), frames: scan.frames })
    }

    /// Returns a `LostRecords` finding if there are fewer records than the manifest lists.
    pub(super) fn missing(&self, sealed: &SealedSegment) -> Option<Finding> {
        missing(sealed, self.frames.len() as u64)
    }

    /// Returns whether the frames match the counts in the manifest.
    pub(super) fn match_manifest(&self, sealed: &SealedSegment) -> bool {
        let bytes: u64 = self.frames.iter().map(|frame_ref| u64::from(frame_ref.location.length)).sum();
        let sequences = self.frames.iter().map(|frame_ref| frame_ref.sequence);
        let sequences = sequences.clone().min().zip(sequences.max());
        (self.frames.len() as u64, bytes, sequences) == (sealed.records, sealed.bytes, sealed.sequences)
    }
}

/// A sealed segment's state, rebuilt by decoding its records.
pub(super) struct DecodedSegment {
    pub(super) found: TailSegment,
    /// The sequence numbers of the decoded records.
    pub(super) sequences: Intervals,
    /// Corrupt or unreadable byte ranges.
    pub(super) findings: Vec<Finding>,
}

impl DecodedSegment {
    /// Decodes every valid record of a segment and passes it to `visit`, skipping the sequence numbers in `lost`.
    pub(super) fn read<D: Disk>(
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
            // The actor only affects counters, which are irrelevant to the key file.
            decoded.found.finding(Actor(0), frame_ref.sequence, &record, frame_ref.location);
            decoded.sequences.insert(frame_ref.sequence.0);
        }
        Ok(decoded)
    }

    /// Returns a `LostRecords` finding if there are fewer records than the manifest lists.
    pub(super) fn missing(&self, sealed: &SealedSegment) -> Option<Finding> {
        missing(sealed, self.found.records)
    }
}

fn missing(sealed: &SealedSegment, found: u64) -> Option<Finding> {
    let count = sealed.records.checked_sub(found).filter(|count| *count > 0)?;
    let from = sealed.sequences.map_or(0, |(lowest, _)| lowest.0);
    Some(Finding { segment: sealed.segment, ..lost_records(from, from + count - 1) })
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
pub(super) fn key_file_is_intact<D: Disk>(
    disk: &Arc<D>,
    keys: &DataKeys,
    sealed: &SealedSegment,
) -> Result<bool, OpenError> {
    let read = || {
        let (disk, segment_key) = (disk.clone(), keys.segment_key(sealed.data_key));
        if segment_key.is_locked() {
            let summary = KeyFile::summary_of_locked(disk, sealed.segment, sealed.generation, segment_key)?;
            return Ok(sealed.key_file == summary.into());
        }
        let file = KeyFile::open(disk, sealed.segment, sealed.generation, segment_key)?;
        let mut cursor = file.iter_from(&[]);
        while cursor.next()?.is_some() {}
        Ok(sealed.key_file == file.summary().into())
    };
    match read().map_err(RecoveryError::key_file) {
        Ok(intact) => Ok(intact),
        Err(RecoveryError::Retry(..)) => Ok(false),
        Err(RecoveryError::Failed(error)) => Err(error),
    }
}

impl<D: Disk> Log<D> {
    /// Verifies the sealed segments as thoroughly as the level requires. Rebuilds corrupt key files. Missing records
    /// are accepted only at `ResetClocks`; at lower levels recovery restarts.
    pub(super) fn verify_sealed(&mut self, level: VerifyLevel) -> Result<Vec<Finding>, RecoveryError> {
        let mut findings = Vec::new();
        if level == VerifyLevel::Minimal {
            return Ok(findings);
        }
        for sealed in self.manifest.sealed.segments.clone() {
            let intact = key_file_is_intact(&self.disk, self.reader.codec().keys(), &sealed)?;
            if intact && level < VerifyLevel::AllRecords {
                continue;
            }
            let decoded = DecodedSegment::read(&*self.disk, &self.reader, &sealed, &lost_of(&self.manifest), |_| {})?;
            let missing = decoded.missing(&sealed);
            if missing.is_some() && level < VerifyLevel::ResetClocks {
                return Err(RecoveryError::Retry(VerifyLevel::ResetClocks, OpenError::Disk(incomplete(&sealed))));
            }
            if !intact {
                findings.push(Finding::of_segment(FindingKind::DamagedKeyFile, sealed.segment));
            }
            findings.extend(decoded.findings.iter().cloned());
            if missing.is_some() {
                self.mark_lost(&sealed, &decoded);
            }
            if !intact || missing.is_some() {
                self.replace_key_file(&decoded.found)?;
            }
            findings.extend(missing);
        }
        Ok(findings)
    }

    /// Records a segment's missing sequence numbers as lost. Skips compacted segments, whose many gaps would bloat the
    /// manifest.
    fn mark_lost(&mut self, sealed: &SealedSegment, decoded: &DecodedSegment) {
        if sealed.sequences.is_some_and(|(lowest, highest)| highest.0 - lowest.0 >= sealed.records) {
            return;
        }
        let mut lost = lost_of(&self.manifest);
        lost.union(&self.manifest.sealed.only_in(sealed).difference(&decoded.sequences));
        self.manifest.lost = lost.ranges().collect();
    }

    /// Rebuilds a key file from decoded records. The manifest is written later; until then, the old one matches the new
    /// file only if the contents are identical.
    fn replace_key_file(&mut self, found: &TailSegment) -> Result<(), DiskError> {
        let summary = write_key_file(&*self.disk, &found.run)?;
        sync_directory(&*self.disk)?;
        self.manifest.sealed.put(found.sealed(summary.into()));
        Ok(())
    }
}

fn incomplete(sealed: &SealedSegment) -> DiskError {
    DiskError {
        kind: DiskErrorKind::Failed,
        operation: "read",
        file: super::segment::segment_name(sealed.segment).0,
        detail: "records of a sealed segment are missing".into(),
    }
}
