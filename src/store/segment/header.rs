//! The header of a segment file.

use crate::Sequence;
use crate::format::bytes::{u32_at, u64_at};

/// Size of the header that precedes a segment's first frame.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 64;

const MAGIC: &[u8; 8] = b"DUNLINLG";
/// The magic number of pre-release segments. It is recognized so that they are not quarantined as corrupt.
const PRE_RELEASE_MAGIC: &[u8; 8] = b"DUNLINSG";
const FORMAT: u32 = 1;
const CHECKSUM_AT: usize = 60;

/// Header flag for [`Origin::Compacted`].
const COMPACTED: u8 = 1;

/// Identifies a segment and links it to its predecessor. Written once and never changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment number, as in the file name.
    pub(crate) segment: u32,
    /// A pseudo-random value included in every checksum of this file, so that stale blocks of other files are detected.
    pub(crate) generation: u64,
    /// The lowest sequence number in the segment.
    pub(crate) first: Sequence,
    /// All records up to this one were durable before the segment was created.
    pub(crate) durable_before: Sequence,
    /// The previously written segment, or 0.
    pub(crate) predecessor: u32,
    /// The end offset of the predecessor's valid data.
    pub(crate) predecessor_end: u32,
    /// The highest valid sequence number in older segments. Later records in them were discarded.
    pub(crate) cut_after: Sequence,
    pub(crate) origin: Origin,
    /// The data key of the frames, or 0 if they are not encrypted.
    pub(crate) data_key: u8,
}

/// How a segment was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Written by appends. It becomes part of the log when the manifest's `newest` reaches it.
    Appended,
    /// Written by compaction. It is part of the log only if the manifest lists it.
    Compacted,
}

/// The reason a segment header is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderError {
    /// The header is truncated, corrupt or belongs to another segment.
    Corrupt,
    /// The header is intact but has an unsupported format version.
    UnknownFormat(u32),
    /// The header is intact but was written by a pre-release version.
    PreRelease,
}

impl SegmentHeader {
    /// Serializes the header.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        bytes.extend(MAGIC);
        bytes.extend(FORMAT.to_le_bytes());
        bytes.extend(self.segment.to_le_bytes());
        bytes.extend(self.generation.to_le_bytes());
        bytes.extend(self.first.0.to_le_bytes());
        bytes.extend(self.durable_before.0.to_le_bytes());
        bytes.extend(self.predecessor.to_le_bytes());
        bytes.extend(self.predecessor_end.to_le_bytes());
        bytes.extend(self.cut_after.0.to_le_bytes());
        bytes.extend([if self.origin == Origin::Compacted { COMPACTED } else { 0 }, self.data_key, 0, 0]);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Parses and verifies the header of segment number `segment`.
    pub(crate) fn decode(bytes: &[u8], segment: u32) -> Result<SegmentHeader, HeaderError> {
        let checksum_matches = u32_at(bytes, CHECKSUM_AT) == bytes.get(..CHECKSUM_AT).map(crc32c::crc32c);
        if checksum_matches && bytes.starts_with(PRE_RELEASE_MAGIC) {
            return Err(HeaderError::PreRelease);
        }
        let intact = checksum_matches && bytes.starts_with(MAGIC);
        match u32_at(bytes, 8) {
            Some(FORMAT) if intact => {}
            Some(format) if intact => return Err(HeaderError::UnknownFormat(format)),
            _ => return Err(HeaderError::Corrupt),
        }
        let header = || {
            Some(SegmentHeader {
                segment: u32_at(bytes, 12)?,
                generation: u64_at(bytes, 16)?,
                first: Sequence(u64_at(bytes, 24)?),
                durable_before: Sequence(u64_at(bytes, 32)?),
                predecessor: u32_at(bytes, 40)?,
                predecessor_end: u32_at(bytes, 44)?,
                cut_after: Sequence(u64_at(bytes, 48)?),
                origin: if bytes.get(56)? & COMPACTED == 0 { Origin::Appended } else { Origin::Compacted },
                data_key: *bytes.get(57)?,
            })
        };
        header().filter(|header| header.segment == segment).ok_or(HeaderError::Corrupt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: SegmentHeader = SegmentHeader {
        segment: 7,
        generation: 1 << 60,
        first: Sequence(40),
        durable_before: Sequence(39),
        predecessor: 6,
        predecessor_end: 4096,
        cut_after: Sequence(41),
        origin: Origin::Compacted,
        data_key: 9,
    };

    #[test]
    fn header_round_trips_and_detects_every_bit_flip() {
        let bytes = HEADER.encode();
        assert_eq!(SegmentHeader::decode(&bytes, 7), Ok(HEADER));
        assert_eq!(SegmentHeader::decode(&bytes, 8), Err(HeaderError::Corrupt));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&flipped, 7), Err(HeaderError::Corrupt), "bit {bit}");
        }
    }

    #[test]
    fn unknown_format_is_not_reported_as_corruption() {
        let mut bytes = HEADER.encode();
        bytes[8] = 2;
        let sum = crc32c::crc32c(&bytes[..CHECKSUM_AT]).to_le_bytes();
        bytes[CHECKSUM_AT..].copy_from_slice(&sum);
        assert_eq!(SegmentHeader::decode(&bytes, 7), Err(HeaderError::UnknownFormat(2)));
    }
}
