//! The first, read-only step of recovery: reads the manifest, the segment headers and the frames of the unsealed
//! segments.

use crate::format::checkpoint::Checkpoint;
use crate::format::manifest::{Manifest, ManifestState};
use crate::format::names::{
    check_usable, genesis_name, is_evidence_of_log, manifest_name, poison_marker_name, segment_name, segment_of,
    verify_marker_name,
};
use crate::format::sealed::{SealedLog, SealedSegment};
use crate::segment::header::{HeaderError, Origin, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::identifiers::{Identifier, read_identifiers};
use crate::segment::scan::Scan;
use crate::{Disk, DiskError, DiskErrorKind, OpenError, Sequence};
use std::collections::{BTreeMap, BTreeSet};

/// The state of the data directory before recovery.
pub(crate) struct DirectoryScan {
    pub(crate) manifest: ManifestState,
    /// Whether any file shows that the directory once held a log.
    pub(crate) had_log: bool,
    /// Whether the poison marker exists.
    pub(crate) poisoned: bool,
    /// Whether the verification marker exists, because a record failed to read in the last process.
    pub(crate) needs_verification: bool,
    /// Whether the `genesis` marker of a new cluster exists.
    pub(crate) genesis: bool,
    /// The sealed segments and the checkpoint. `None` if the manifest or the checkpoint is unusable, in which case all
    /// segments are treated as unsealed.
    pub(crate) sealed: Option<(SealedLog, Option<Checkpoint>)>,
    /// Sealed segments whose files do not match the manifest.
    pub(crate) defects: BTreeMap<u32, SegmentDefect>,
    /// Unsealed segments with a valid header.
    pub(crate) segments: BTreeMap<u32, FoundSegment>,
    /// Unsealed segments with an invalid header.
    pub(crate) bad_headers: Vec<u32>,
    /// Inputs of finished compactions and outputs of interrupted ones.
    pub(crate) obsolete: Vec<u32>,
    /// The highest segment number in any file name or segment header.
    pub(crate) highest: u32,
}

/// An unsealed segment with a valid header.
pub(crate) struct FoundSegment {
    pub(crate) header: SegmentHeader,
    pub(crate) scan: Scan,
    identifiers: Vec<Identifier>,
}

/// A problem with a sealed segment that is visible without scanning it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentDefect {
    /// The file does not exist.
    Missing,
    /// The header is unreadable or belongs to another file.
    BadHeader,
    /// The file is shorter than the manifest records.
    Truncated,
}

/// A segment's header, if it is valid, and its file length.
type Head = (Option<SegmentHeader>, u64);

impl DirectoryScan {
    /// Lists the directory and scans all unsealed segments.
    pub(crate) fn take<D: Disk>(disk: &D) -> Result<DirectoryScan, OpenError> {
        let names = disk.list()?;
        check_usable(&names)?;
        let manifest = Manifest::read(disk)?;
        if let ManifestState::UnknownFormat(format) = manifest {
            return Err(OpenError::UnknownFormat { file: manifest_name().0, format });
        }
        let mut dir_scan = DirectoryScan {
            sealed: read_sealed(disk, &manifest)?,
            manifest,
            had_log: names.iter().any(is_evidence_of_log),
            poisoned: names.contains(&poison_marker_name()),
            needs_verification: names.contains(&verify_marker_name()),
            genesis: names.contains(&genesis_name()),
            defects: BTreeMap::new(),
            segments: BTreeMap::new(),
            bad_headers: Vec::new(),
            obsolete: Vec::new(),
            highest: 0,
        };
        let mut heads: BTreeMap<u32, Head> = BTreeMap::new();
        for segment in names.iter().filter_map(segment_of) {
            let file = disk.open(&segment_name(segment))?;
            heads.insert(segment, (read_header(disk, &file, segment)?, disk.len(&file)?));
        }
        dir_scan.highest = highest(&heads);
        dir_scan.check_sealed(&heads);
        dir_scan.scan_tail(disk, &heads)?;
        if dir_scan.sealed.is_some() && dir_scan.manifest_is_stale() {
            // The manifest is older than the log, so ignore it and scan every segment.
            dir_scan.sealed = None;
            dir_scan.defects.clear();
            dir_scan.obsolete.clear();
            dir_scan.bad_headers.clear();
            dir_scan.scan_tail(disk, &heads)?;
        }
        Ok(dir_scan)
    }

    /// Checks that each sealed segment exists and has the expected header and length.
    fn check_sealed(&mut self, heads: &BTreeMap<u32, Head>) {
        let Some((sealed, _)) = &self.sealed else { return };
        for SealedSegment { segment, generation, end, .. } in &sealed.segments {
            let defect = match heads.get(segment) {
                None => SegmentDefect::Missing,
                Some((Some(header), length)) if header.generation == *generation => {
                    if *length >= u64::from(*end) {
                        continue;
                    }
                    SegmentDefect::Truncated
                }
                Some(_) => SegmentDefect::BadHeader,
            };
            self.defects.insert(*segment, defect);
        }
    }

    fn scan_tail<D: Disk>(&mut self, disk: &D, heads: &BTreeMap<u32, Head>) -> Result<(), OpenError> {
        let ends = self.valid_ends(heads.values().filter_map(|(header, _)| header.as_ref()));
        for (segment, (header, length)) in heads {
            if let Some((sealed, _)) = &self.sealed {
                if sealed.get(*segment).is_some() {
                    continue;
                }
                if header.is_some_and(|header| header.origin == Origin::Compacted) || *segment < sealed.first_tail {
                    self.obsolete.push(*segment);
                    continue;
                }
            }
            let Some(header) = header else {
                self.bad_headers.push(*segment);
                continue;
            };
            let file = disk.open(&segment_name(*segment))?;
            let length = u64::from(u32::MAX).min(*length);
            let limit = ends.get(segment).map_or(length, |end| length.min(u64::from(*end)));
            // Read them first, because a running node writes them after their records.
            let identifiers = read_identifiers(disk, *segment, header.generation)?;
            let scan = Scan::run(disk, &file, header, limit)?;
            self.segments.insert(*segment, FoundSegment { header: *header, scan, identifiers });
        }
        Ok(())
    }

    /// Returns the end of each segment's valid data, as recorded in its successor's header. Successors newer than the
    /// manifest are ignored.
    fn valid_ends<'a>(&self, headers: impl Iterator<Item = &'a SegmentHeader>) -> BTreeMap<u32, u32> {
        let newest = self.newest();
        headers
            .filter(|header| header.segment <= newest)
            .map(|header| (header.predecessor, header.predecessor_end))
            .collect()
    }

    /// Returns the newest segment that may hold acknowledged records.
    fn newest(&self) -> u32 {
        self.manifest.known().map_or(u32::MAX, |manifest| manifest.newest)
    }

    /// Returns the unsealed segments after `newest`. They never held an acknowledged record.
    pub(crate) fn unsealed_after(&self, newest: u32) -> Vec<u32> {
        let known = self.segments.keys().chain(&self.bad_headers);
        known.copied().filter(|segment| *segment > newest).collect()
    }

    /// Returns the identifiers of the records in the unsealed segments up to `newest`.
    pub(super) fn identifiers(&self, newest: u32) -> impl Iterator<Item = &Identifier> {
        let segments = self.segments.range(..=newest).zip(self.cuts(newest).into_values());
        segments.flat_map(|((_, found), cut)| found.identifiers.iter().filter(move |record| record.sequence <= cut))
    }

    /// Returns the data keys needed to read the log.
    pub(crate) fn data_keys(&self) -> BTreeSet<u8> {
        let sealed = self.sealed.iter().flat_map(|(sealed, _)| &sealed.segments).map(|sealed| sealed.data_key);
        let tail = self.segments.values().map(|found| found.header.data_key);
        let checkpoint = self.sealed.iter().filter_map(|(sealed, _)| Some(sealed.checkpoint?.data_key));
        sealed.chain(tail).chain(checkpoint).filter(|number| *number > 0).collect()
    }

    /// Returns whether the manifest is out of date, which shows as synced records in a segment newer than it lists.
    pub(crate) fn manifest_is_stale(&self) -> bool {
        let newest = self.newest();
        let used = |found: &FoundSegment| found.scan.durable > found.header.durable_before;
        self.segments.range(newest.saturating_add(1)..).any(|(segment, found)| *segment > newest && used(found))
    }

    /// Returns whether `segment` is accounted for: it has a file, is sealed, or was compacted away.
    pub(crate) fn accounts_for(&self, segment: u32) -> bool {
        let was_sealed = |sealed: &SealedLog| sealed.get(segment).is_some() || segment < sealed.first_tail;
        let sealed = self.sealed.as_ref().is_some_and(|(sealed, _)| was_sealed(sealed));
        sealed || self.segments.contains_key(&segment) || self.bad_headers.contains(&segment)
    }

    /// Returns the sequence number up to which compaction may have left gaps in the scanned segments. It is 0 unless a
    /// lost manifest or checkpoint forced a scan of compacted segments.
    pub(crate) fn compacted_through(&self) -> Sequence {
        let compacted = self.segments.values().filter(|found| found.header.origin == Origin::Compacted);
        compacted.map(|found| found.header.durable_before).max().unwrap_or_default()
    }

    /// Returns the last sequence number synced in an unsealed segment according to its first successor, or 0 if it has
    /// none.
    pub(crate) fn synced_through(&self, segment: u32) -> Sequence {
        let successor = self.segments.values().find(|found| found.header.predecessor == segment);
        successor.map(|found| found.header.durable_before).unwrap_or_default()
    }

    /// Returns the highest valid sequence number of each unsealed segment up to `newest`, as limited by the headers of
    /// newer segments.
    pub(crate) fn cuts(&self, newest: u32) -> BTreeMap<u32, Sequence> {
        let mut lowest = Sequence(u64::MAX);
        let mut cuts = BTreeMap::new();
        for (segment, found) in self.segments.range(..=newest).rev() {
            cuts.insert(*segment, lowest);
            lowest = lowest.min(found.header.cut_after);
        }
        cuts
    }
}

/// Returns the manifest's sealed segments and the checkpoint. Returns `None` if either file is unusable, because the
/// clocks must then be rebuilt from all records.
fn read_sealed<D: Disk>(
    disk: &D,
    manifest: &ManifestState,
) -> Result<Option<(SealedLog, Option<Checkpoint>)>, OpenError> {
    let ManifestState::Known(manifest) = manifest else { return Ok(None) };
    let Some(stamp) = manifest.sealed.checkpoint else { return Ok(Some((manifest.sealed.clone(), None))) };
    let checkpoint = Checkpoint::read(disk, stamp)?;
    Ok(checkpoint.map(|checkpoint| (manifest.sealed.clone(), Some(checkpoint))))
}

fn highest(heads: &BTreeMap<u32, Head>) -> u32 {
    let predecessors = heads.values().filter_map(|(header, _)| header.as_ref()).map(|header| header.predecessor);
    heads.keys().copied().chain(predecessors).max().unwrap_or(0)
}

fn read_header<D: Disk>(disk: &D, file: &D::File, segment: u32) -> Result<Option<SegmentHeader>, OpenError> {
    let bytes = match disk.read_at(file, 0, SEGMENT_HEADER_BYTES) {
        Ok(bytes) => bytes,
        Err(DiskError { kind: DiskErrorKind::Failed, .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    match SegmentHeader::decode(&bytes, segment) {
        Ok(header) => Ok(Some(header)),
        Err(HeaderError::Corrupt) => Ok(None),
        Err(HeaderError::PreRelease) => Err(OpenError::PreReleaseFormat),
        Err(HeaderError::UnknownFormat(format)) => {
            Err(OpenError::UnknownFormat { file: segment_name(segment).0, format })
        }
    }
}
