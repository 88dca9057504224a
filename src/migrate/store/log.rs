//! Finds the valid records of an old log, by the rules of the store's recovery, and reads them.

use super::manifest::Manifest;
use super::records::{self, OldRecord};
use super::segment::{self, Frame, Header, Location};
use crate::context::{MigrateError, files};
use dunlin_model::causal::Intervals;
use dunlin_store::{Compression, Disk, RawReader, Sequence};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The valid records of a log.
pub(super) struct OldLog<'a, D: Disk> {
    disk: &'a D,
    reader: &'a RawReader,
    /// The open file and the generation of each segment.
    segments: BTreeMap<u32, (D::File, u64)>,
    /// One copy of each record, in ascending order.
    records: Vec<(Sequence, Location)>,
    is_corrupt: bool,
}

impl<'a, D: Disk> OldLog<'a, D> {
    /// Scans all segments.
    pub(super) fn scan(disk: &'a D, reader: &'a RawReader, manifest: &Manifest) -> Result<Self, MigrateError> {
        let mut log = OldLog { disk, reader, segments: BTreeMap::new(), records: Vec::new(), is_corrupt: false };
        let lost = manifest.lost();
        log.scan_sealed(manifest)?;
        let last = log.scan_tail(manifest, &lost)?;
        log.records.retain(|(sequence, _)| *sequence <= last && !lost.contains(sequence.0));
        // Recovery and compaction copy records with their sequence numbers.
        log.records.sort_unstable_by_key(|(sequence, location)| (*sequence, Reverse(*location)));
        log.records.dedup_by_key(|(sequence, _)| *sequence);
        Ok(log)
    }

    pub(super) fn records(&self) -> &[(Sequence, Location)] {
        &self.records
    }

    /// Returns whether a durable record is missing.
    pub(super) fn is_corrupt(&self) -> bool {
        self.is_corrupt
    }

    /// Returns a record and the compression that it had.
    pub(super) fn read(&self, location: Location) -> Result<(OldRecord, Compression), MigrateError> {
        let Location { segment, offset, length } = location;
        let undecodable = |reason| MigrateError::Undecodable { file: segment::name(segment).0, offset, reason };
        let (file, generation) = self.segments.get(&segment).ok_or_else(|| undecodable("the segment is not open"))?;
        let bytes = self.disk.read_at(file, offset.into(), length as usize)?;
        let frame = Frame::parse(&bytes, segment, *generation, offset);
        let frame = frame.ok_or_else(|| undecodable("its bytes have changed during the migration"))?;
        let (payload, compression) = frame.with_raw(|raw| self.reader.payload(raw)).map_err(undecodable)?;
        let record = records::decode(&payload).ok_or_else(|| undecodable("no release has written this format"))?;
        Ok((record, compression))
    }

    fn scan_sealed(&mut self, manifest: &Manifest) -> Result<(), MigrateError> {
        for sealed in &manifest.sealed.segments {
            let Some((lowest, highest)) = sealed.sequences else { continue };
            let name = segment::name(sealed.segment);
            let mut bytes = files::read(self.disk, &name.0)?.ok_or(MigrateError::Damaged(name.0))?;
            bytes.truncate(sealed.end as usize);
            let mut frames = segment::frames(&bytes, sealed.segment, sealed.generation);
            frames.retain(|frame| (lowest..=highest).contains(&frame.sequence));
            self.is_corrupt |= frames.len() < sealed.records;
            self.add(sealed.segment, sealed.generation, &frames)?;
        }
        Ok(())
    }

    /// Scans the unsealed segments, and returns the end of the log. A gap at or below the highest sync watermark is
    /// corruption, and the first gap above it is a torn write.
    fn scan_tail(&mut self, manifest: &Manifest, lost: &Intervals) -> Result<Sequence, MigrateError> {
        let sealed = &manifest.sealed;
        let mut numbers = Vec::from_iter(self.disk.list()?.iter().filter_map(segment::number));
        numbers.retain(|number| *number >= sealed.first_tail && sealed.segments.iter().all(|s| s.segment != *number));
        let is_newest_unsealed =
            manifest.newest >= sealed.first_tail.max(1) && !self.segments.contains_key(&manifest.newest);
        if is_newest_unsealed && !numbers.contains(&manifest.newest) {
            return Err(MigrateError::Damaged(segment::name(manifest.newest).0));
        }
        let mut present = lost.clone();
        present.insert_range(1, sealed.through.0);
        let mut durable = manifest.durable;
        let mut cut = Sequence(u64::MAX);
        for number in numbers.into_iter().rev() {
            let bytes = files::read(self.disk, &segment::name(number).0)?.unwrap_or_default();
            let header = match Header::parse(&bytes, number) {
                Some(header) if !header.is_compacted => header,
                None if number <= manifest.newest => return Err(MigrateError::Damaged(segment::name(number).0)),
                _ => continue,
            };
            let mut frames = segment::frames(&bytes, number, header.generation);
            frames.retain(|frame| frame.sequence > sealed.through && frame.sequence <= cut);
            let watermark = frames.iter().map(|frame| frame.durable_before).fold(header.durable_before, Sequence::max);
            if number > manifest.newest {
                // No record of such a segment was acknowledged, unless the manifest is older than the log.
                if watermark > header.durable_before {
                    return Err(MigrateError::Damaged("the manifest".into()));
                }
                continue;
            }
            durable = durable.max(watermark);
            cut = cut.min(header.cut_after);
            for frame in &frames {
                present.insert(frame.sequence.0);
            }
            self.add(number, header.generation, &frames)?;
        }
        self.is_corrupt |= present.base() < durable.0;
        present.insert_range(1, durable.0);
        Ok(Sequence(present.base()))
    }

    fn add(&mut self, segment: u32, generation: u64, frames: &[Frame<'_>]) -> Result<(), MigrateError> {
        self.segments.insert(segment, (self.disk.open(&segment::name(segment))?, generation));
        self.records.extend(frames.iter().map(|frame| (frame.sequence, frame.location)));
        Ok(())
    }
}
