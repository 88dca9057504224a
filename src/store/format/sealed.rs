//! The manifest's description of the sealed segments.

use super::finding::Finding;
use super::location::Sequence;
use dunlin_model::causal::Intervals;
use serde::{Deserialize, Serialize};

/// The sealed part of the log, which recovery loads from key files and the checkpoint without scanning.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct SealedLog {
    /// Every record up to this one is in a sealed segment, was removed by compaction or is lost.
    pub(crate) through: Sequence,
    /// The lowest number that an unsealed segment can have.
    pub(crate) first_tail: u32,
    /// Sorted by segment number.
    pub(crate) segments: Vec<SealedSegment>,
    /// `None` until the first segment is sealed.
    pub(crate) checkpoint: Option<CheckpointStamp>,
}

/// An immutable segment with a key file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SealedSegment {
    pub(crate) segment: u32,
    pub(crate) generation: u64,
    /// The end offset of the last valid record.
    pub(crate) end: u32,
    /// The lowest and highest sequence number, or `None` if there is no valid record.
    pub(crate) sequences: Option<(Sequence, Sequence)>,
    /// The number of valid records.
    pub(crate) records: u64,
    /// The total size of the valid records' frames.
    pub(crate) bytes: u64,
    pub(crate) key_file: KeyFileStamp,
    /// The data key of the segment and its key file, or 0 if they are not encrypted.
    pub(crate) data_key: u8,
}

/// A fingerprint that identifies a segment's key file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyFileStamp {
    /// The number of entries.
    pub(crate) entries: u64,
    /// The file size.
    pub(crate) bytes: u64,
    /// The footer checksum. It covers the whole file, because it includes the checksum of every block.
    pub(crate) checksum: u32,
}

/// A fingerprint that identifies the current checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckpointStamp {
    /// The last record that the checkpoint covers. Part of its file name.
    pub(crate) sequence: Sequence,
    pub(crate) checksum: u32,
    /// The number of the data key that encrypts the checkpoint's votes, or 0 if there is none.
    #[serde(default)]
    pub(crate) data_key: u8,
}

impl SealedSegment {
    /// Returns a number that changes with `seed` and with the contents of the segment, so that a file derived from
    /// another segment is never used. It also separates the nonces of such a file from those of the key file.
    pub(crate) fn stamp(&self, seed: u64) -> u64 {
        let contents = u128::from(self.generation) << 32 | u128::from(self.key_file.checksum);
        xxhash_rust::xxh3::xxh3_64_with_seed(&contents.to_le_bytes(), seed)
    }

    /// Returns a `LostRecords` finding if fewer records were `found` than the manifest lists.
    pub(crate) fn missing_records(&self, found: u64) -> Option<Finding> {
        let count = self.records.checked_sub(found).filter(|count| *count > 0)?;
        let from = self.sequences.map_or(0, |(lowest, _)| lowest.0);
        Some(Finding { segment: self.segment, ..Finding::lost_records(from, from + count - 1) })
    }
}

impl SealedLog {
    /// Returns the entry for `segment`.
    pub(crate) fn get(&self, segment: u32) -> Option<&SealedSegment> {
        let at = self.segments.binary_search_by_key(&segment, |sealed| sealed.segment).ok()?;
        self.segments.get(at)
    }

    /// Adds or replaces a segment's entry.
    pub(crate) fn put(&mut self, sealed: SealedSegment) {
        match self.segments.binary_search_by_key(&sealed.segment, |other| other.segment) {
            Ok(at) => {
                if let Some(entry) = self.segments.get_mut(at) {
                    *entry = sealed;
                }
            }
            Err(at) => self.segments.insert(at, sealed),
        }
    }

    /// Returns the part of a segment's sequence range that no other segment's range covers. Ranges can overlap after
    /// compaction.
    pub(crate) fn only_in(&self, sealed: &SealedSegment) -> Intervals {
        let others = self.segments.iter().filter(|other| other.segment != sealed.segment);
        let mut elsewhere = Intervals::default();
        for (from, to) in others.filter_map(|other| other.sequences) {
            elsewhere.insert_range(from.0, to.0);
        }
        let mut own = Intervals::default();
        if let Some((from, to)) = &sealed.sequences {
            own.insert_range(from.0, to.0);
        }
        own.difference(&elsewhere)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(segment: u32, from: u64, to: u64) -> SealedSegment {
        SealedSegment {
            segment,
            generation: 0,
            end: 64,
            sequences: Some((Sequence(from), Sequence(to))),
            records: 1,
            bytes: 1,
            key_file: KeyFileStamp { entries: 0, bytes: 0, checksum: 0 },
            data_key: 0,
        }
    }

    #[test]
    fn segments_stay_sorted_and_unique() {
        let mut log = SealedLog::default();
        for segment in [4, 2, 9, 4] {
            log.put(sealed(segment, 1, u64::from(segment)));
        }
        assert_eq!(log.segments.iter().map(|sealed| sealed.segment).collect::<Vec<_>>(), [2, 4, 9]);
        assert_eq!((log.get(4), log.get(3)), (Some(&sealed(4, 1, 4)), None));
    }

    #[test]
    fn only_in_excludes_the_ranges_of_other_segments() {
        let mut log = SealedLog::default();
        log.put(sealed(1, 1, 9));
        log.put(sealed(2, 5, 20));
        let own = log.only_in(&sealed(3, 8, 23));
        assert_eq!(own.ranges().collect::<Vec<_>>(), [(21, 23)]);
    }
}
