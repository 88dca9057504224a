//! The headers and frames of segments. Before cluster version 1, they had another magic number and two frame formats.

use dunlin_store::{FileName, RawFrame, Sequence};

const SEGMENT_HEADER_BYTES: usize = 64;
const FRAME_HEADER_BYTES: usize = 28;
const FRAME_ALIGNMENT: usize = 8;

/// The checksum does not cover itself, and encryption covers neither it nor the length before it.
const FRAME_CHECKSUM_END: usize = 8;

/// Header flag: compaction has written the segment.
const COMPACTED: u8 = 1;

/// The fields of a segment's header that tell which of its records are valid.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) generation: u64,
    /// All records up to this one were durable before the segment was created.
    pub(super) durable_before: Sequence,
    /// Records of older segments after this one were discarded.
    pub(super) cut_after: Sequence,
    pub(super) is_compacted: bool,
}

/// The place of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) length: u32,
}

/// A frame with a valid checksum.
#[derive(Debug, Clone, Copy)]
pub(super) struct Frame<'a> {
    pub(super) location: Location,
    pub(super) sequence: Sequence,
    /// All records up to this one were durable before the frame was written.
    pub(super) durable_before: Sequence,
    generation: u64,
    flags: u16,
    authenticated_header: &'a [u8],
    payload: &'a [u8],
}

pub(super) fn name(segment: u32) -> FileName {
    FileName(format!("segment-{segment:08x}.log"))
}

/// Returns the number of the segment that has this name.
pub(super) fn number(name: &FileName) -> Option<u32> {
    u32::from_str_radix(name.0.strip_prefix("segment-")?.strip_suffix(".log")?, 16).ok()
}

impl Header {
    /// Parses the start of segment number `segment`. Returns `None` if it is corrupt.
    pub(super) fn parse(bytes: &[u8], segment: u32) -> Option<Header> {
        let (covered, checksum) = bytes.get(..SEGMENT_HEADER_BYTES)?.split_last_chunk()?;
        if crc32c::crc32c(covered) != u32::from_le_bytes(*checksum) || u32::from_le_bytes(at(bytes, 12)?) != segment {
            return None;
        }
        Some(Header {
            generation: u64::from_le_bytes(at(bytes, 16)?),
            durable_before: sequence_at(bytes, 32)?,
            cut_after: sequence_at(bytes, 48)?,
            is_compacted: bytes.get(56)? & COMPACTED != 0,
        })
    }
}

impl<'a> Frame<'a> {
    /// Parses the frame at the start of `bytes`, which are at `offset` in their segment. Returns `None` if there is none.
    pub(super) fn parse(bytes: &'a [u8], segment: u32, generation: u64, offset: u32) -> Option<Frame<'a>> {
        let payload_bytes = u32::from_le_bytes(at(bytes, 0)?) as usize;
        let sequence = sequence_at(bytes, 12)?;
        let durable_before = sequence_at(bytes, 20)?;
        if payload_bytes == 0 || durable_before >= sequence {
            return None;
        }
        let payload_end = FRAME_HEADER_BYTES + payload_bytes;
        let frame = bytes.get(..payload_end.next_multiple_of(FRAME_ALIGNMENT))?;
        let position = u128::from(offset) << 96 | u128::from(generation) << 32 | u128::from(segment);
        let covered = [&position.to_le_bytes(), frame.get(..4)?, frame.get(FRAME_CHECKSUM_END..)?];
        if covered.into_iter().fold(0, crc32c::crc32c_append) != u32::from_le_bytes(at(frame, 4)?) {
            return None;
        }
        Some(Frame {
            location: Location { segment, offset, length: frame.len().try_into().ok()? },
            sequence,
            durable_before,
            generation,
            flags: u16::from_le_bytes(at(frame, 10)?),
            authenticated_header: frame.get(FRAME_CHECKSUM_END..FRAME_HEADER_BYTES)?,
            payload: frame.get(FRAME_HEADER_BYTES..payload_end)?,
        })
    }

    /// Calls `read` with the parts that decryption needs.
    pub(super) fn with_raw<T>(&self, read: impl FnOnce(RawFrame<'_>) -> T) -> T {
        let Frame { location, generation, flags, payload, .. } = *self;
        let associated_data = &[&location.segment.to_le_bytes(), self.authenticated_header].concat();
        read(RawFrame { generation, offset: location.offset, flags, associated_data, payload })
    }
}

/// Returns all valid frames in the `bytes` of a segment, also those after a corrupt one.
pub(super) fn frames(bytes: &[u8], segment: u32, generation: u64) -> Vec<Frame<'_>> {
    // Unused space consists of zeros, and no frame starts there.
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or_default();
    let mut frames = Vec::new();
    let mut offset = SEGMENT_HEADER_BYTES;
    while offset < used {
        let frame = bytes.get(offset..).and_then(|rest| Frame::parse(rest, segment, generation, offset as u32));
        offset += frame.map_or(FRAME_ALIGNMENT, |frame| frame.location.length as usize);
        frames.extend(frame);
    }
    frames
}

fn at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn sequence_at(bytes: &[u8], offset: usize) -> Option<Sequence> {
    Some(Sequence(u64::from_le_bytes(at(bytes, offset)?)))
}
