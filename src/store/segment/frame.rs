//! Frames, the on-disk form of records: a checksummed header followed by a payload.

use super::checksum::PartialChecksum;
use crate::cipher::CipherPosition;
use crate::codec::{Codec, Encoding, Stored, Undecodable};
use crate::format::bytes::{u32_at, u64_at};
use crate::format::limits::{FRAME_ALIGNMENT, FRAME_HEADER_BYTES, MAX_FRAME_BYTES, MAX_RECORD_BYTES};
use crate::{Body, Record, RecordLocation, Sequence};
use dunlin_model::base::Key;
use std::borrow::Cow;

/// Offset from which the header is authenticated with an encrypted payload. The length and checksum precede it and are
/// excluded.
const BOUND_FROM: usize = 8;
const ASSOCIATED_DATA_BYTES: usize = 4 + FRAME_HEADER_BYTES - BOUND_FROM;

/// Checksumming a shorter payload together with its header is faster than preparing a [`PartialChecksum`].
const MIN_PARTIAL_CHECKSUM_BYTES: usize = 4 << 10;

/// The current format version.
const FORMAT: u8 = 1;

/// The position of a frame. It is part of the checksum, so a misdirected or stale frame fails verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FramePosition {
    pub(crate) segment: u32,
    pub(crate) generation: u64,
    pub(crate) offset: u32,
}

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) payload_bytes: u32,
    pub(crate) checksum: u32,
    pub(crate) format: u8,
    pub(crate) kind: u8,
    pub(crate) flags: u16,
    pub(crate) sequence: Sequence,
    /// The sync watermark: all records up to this sequence number were durable before this frame was written.
    pub(crate) durable_before: Sequence,
}

/// A record with its encoded payload, ready to be written as a frame.
#[derive(Debug, Clone)]
pub(crate) struct EncodedRecord<'a> {
    pub(crate) sequence: Sequence,
    pub(crate) record: &'a Record,
    payload: Cow<'a, Payload>,
}

/// The part of a frame that does not depend on its position or its sequence number.
#[derive(Debug, Clone)]
pub(crate) struct Payload {
    stored: Stored,
    checksum: Option<PartialChecksum>,
    is_too_long: bool,
}

/// A frame with a valid checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub(crate) header: FrameHeader,
    encoding: Encoding,
    position: FramePosition,
    bytes: &'a [u8],
    payload: &'a [u8],
}

/// The reason a frame failed verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// The bytes are corrupt or are not a frame.
    Corrupt,
    /// The checksum is valid, but the format or flags are not supported by this version.
    UnknownFormat(u8),
}

impl FramePosition {
    /// Returns segment, generation and offset in little-endian order. One buffer is faster than three checksum calls.
    fn bytes(self) -> [u8; 16] {
        let FramePosition { segment, generation, offset } = self;
        (u128::from(offset) << 96 | u128::from(generation) << 32 | u128::from(segment)).to_le_bytes()
    }

    fn cipher_position<'a>(&self, associated_data: &'a [u8]) -> CipherPosition<'a> {
        CipherPosition { generation: self.generation, offset: self.offset.into(), associated_data }
    }
}

impl FrameHeader {
    /// Parses a header without verifying the checksum. Cheap plausibility checks keep a scan from checksumming garbage.
    pub(crate) fn parse(bytes: &[u8]) -> Option<FrameHeader> {
        let header = FrameHeader {
            payload_bytes: u32_at(bytes, 0)?,
            checksum: u32_at(bytes, 4)?,
            format: *bytes.get(8)?,
            kind: *bytes.get(9)?,
            flags: u16_at(bytes, 10)?,
            sequence: Sequence(u64_at(bytes, 12)?),
            durable_before: Sequence(u64_at(bytes, 20)?),
        };
        let plausible = header.payload_bytes > 0
            && header.frame_bytes() <= MAX_FRAME_BYTES
            && header.durable_before < header.sequence
            && header.format > 0;
        plausible.then_some(header)
    }

    /// Returns the size of the whole frame, including padding.
    pub(crate) fn frame_bytes(&self) -> usize {
        frame_bytes(self.payload_bytes as usize)
    }

    /// Returns the payload's encoding, or `None` if this version does not support it.
    fn encoding(&self) -> Option<Encoding> {
        Encoding::of_flags(self.flags).filter(|_| self.format == FORMAT)
    }
}

impl Payload {
    /// Serializes, compresses, encrypts and checksums `record`, as far as that is possible without a position.
    pub(crate) fn of(codec: &Codec, record: &Record) -> Self {
        let mut stored = codec.encode(record);
        let is_too_long = stored.bytes.len() > MAX_RECORD_BYTES;
        codec.encrypt_with_stored_nonce(&mut stored);
        let is_long = stored.bytes.len() >= MIN_PARTIAL_CHECKSUM_BYTES;
        let checksum = is_long.then(|| PartialChecksum::of(&stored.bytes));
        Payload { stored, checksum, is_too_long }
    }
}

impl<'a> EncodedRecord<'a> {
    /// Assigns a sequence number to a record and its payload.
    pub(crate) fn new(sequence: Sequence, record: &'a Record, payload: &'a Payload) -> Self {
        EncodedRecord { sequence, record, payload: Cow::Borrowed(payload) }
    }

    /// Encodes `record` for the given sequence number.
    pub(crate) fn of(codec: &Codec, sequence: Sequence, record: &'a Record) -> Self {
        EncodedRecord { sequence, record, payload: Cow::Owned(Payload::of(codec, record)) }
    }

    /// Returns the size of the record's frame.
    pub(crate) fn frame_bytes(&self) -> usize {
        frame_bytes(self.payload.stored.stored_bytes())
    }

    /// Returns whether the record exceeds [`MAX_RECORD_BYTES`].
    pub(crate) fn is_too_long(&self) -> bool {
        self.payload.is_too_long
    }

    /// Appends the frame to `out` and returns its location.
    pub(crate) fn put(
        &self,
        codec: &Codec,
        out: &mut Vec<u8>,
        position: FramePosition,
        durable_before: Sequence,
    ) -> RecordLocation {
        let header = (kind_of(&self.record.body), self.sequence, durable_before);
        put_frame(codec, out, position, header, &self.payload.stored, self.payload.checksum)
    }
}

/// Appends a copy of a frame for a new position, keeping its sequence number, and returns its location. The record and
/// all earlier ones must be durable.
pub(crate) fn put_copy(
    codec: &Codec,
    out: &mut Vec<u8>,
    position: FramePosition,
    header: &FrameHeader,
    payload: &Stored,
) -> RecordLocation {
    let before = Sequence(header.sequence.0.saturating_sub(1));
    put_frame(codec, out, position, (header.kind, header.sequence, before), payload, None)
}

fn put_frame(
    codec: &Codec,
    out: &mut Vec<u8>,
    position: FramePosition,
    (kind, sequence, durable_before): (u8, Sequence, Sequence),
    payload: &Stored,
    partial: Option<PartialChecksum>,
) -> RecordLocation {
    let Stored { encoding, bytes } = payload;
    let start = out.len();
    let length = frame_bytes(payload.stored_bytes());
    out.reserve(length);
    out.extend_from_slice(&(payload.stored_bytes() as u32).to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&[FORMAT, kind]);
    out.extend_from_slice(&encoding.flags().to_le_bytes());
    out.extend_from_slice(&sequence.0.to_le_bytes());
    out.extend_from_slice(&durable_before.0.to_le_bytes());
    out.extend_from_slice(bytes);
    if encoding.data_key > 0 {
        encrypt(codec, *encoding, position, out, start);
    }
    out.resize(start + length, 0);
    let frame = out.get_mut(start..).unwrap_or_default();
    let checksum = match partial {
        Some(partial) => {
            let (header, rest) = frame.split_at(FRAME_HEADER_BYTES);
            let (_, tag_and_padding) = rest.split_at(bytes.len());
            crc32c::crc32c_append(partial.append_to(checksum(position, header)), tag_and_padding)
        }
        None => checksum(position, frame),
    };
    frame.iter_mut().skip(4).zip(checksum.to_le_bytes()).for_each(|(to, from)| *to = from);
    RecordLocation { segment: position.segment, offset: position.offset, length: length as u32 }
}

/// Completes the encryption of the last frame in `out`, which begins at `start`, and appends the authentication tag.
fn encrypt(codec: &Codec, encoding: Encoding, position: FramePosition, out: &mut Vec<u8>, start: usize) {
    let Some((header, payload)) = out.get_mut(start..).and_then(|frame| frame.split_at_mut_checked(FRAME_HEADER_BYTES))
    else {
        return;
    };
    let tag = codec.encrypt(encoding, position.cipher_position(&associated_data(position, header)), payload);
    out.extend(tag.into_iter().flatten());
}

/// Returns a payload's associated data: the segment number and the header without its length and checksum.
fn associated_data(position: FramePosition, frame: &[u8]) -> [u8; ASSOCIATED_DATA_BYTES] {
    let mut associated_data = [0; ASSOCIATED_DATA_BYTES];
    let bytes = position.segment.to_le_bytes().into_iter().chain(frame.iter().copied().skip(BOUND_FROM));
    associated_data.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
    associated_data
}

/// Verifies that `bytes` is exactly one frame written at `position`.
pub(crate) fn verify(position: FramePosition, bytes: &[u8]) -> Result<Frame<'_>, FrameError> {
    let header = FrameHeader::parse(bytes).ok_or(FrameError::Corrupt)?;
    if header.frame_bytes() != bytes.len() || checksum(position, bytes) != header.checksum {
        return Err(FrameError::Corrupt);
    }
    let encoding = header.encoding().ok_or(FrameError::UnknownFormat(header.format))?;
    let end = FRAME_HEADER_BYTES + header.payload_bytes as usize;
    let payload = bytes.get(FRAME_HEADER_BYTES..end).ok_or(FrameError::Corrupt)?;
    Ok(Frame { header, encoding, position, bytes, payload })
}

impl Frame<'_> {
    /// Decodes the frame's record.
    pub(crate) fn record(&self, codec: &Codec) -> Result<Record, Undecodable> {
        Codec::decode(self.encoding, &self.decrypted(codec)?)
    }

    /// Returns the payload re-encoded for a copy of this frame.
    pub(crate) fn payload_for_copy(&self, codec: &Codec, key: &Key) -> Result<Stored, Undecodable> {
        codec.reencode(key, self.encoding, self.decrypted(codec)?.into_owned())
    }

    fn decrypted(&self, codec: &Codec) -> Result<Cow<'_, [u8]>, Undecodable> {
        if self.encoding.data_key == 0 {
            return Ok(Cow::Borrowed(self.payload));
        }
        codec
            .decrypt(
                self.encoding,
                self.position.cipher_position(&associated_data(self.position, self.bytes)),
                self.payload,
            )
            .map(Cow::Owned)
    }
}

/// Returns the CRC-32C of the position and the frame, excluding the checksum field.
fn checksum(position: FramePosition, frame: &[u8]) -> u32 {
    let mut sum = crc32c::crc32c(&position.bytes());
    sum = crc32c::crc32c_append(sum, frame.get(..4).unwrap_or_default());
    crc32c::crc32c_append(sum, frame.get(8..).unwrap_or_default())
}

fn frame_bytes(payload: usize) -> usize {
    (FRAME_HEADER_BYTES + payload).next_multiple_of(FRAME_ALIGNMENT)
}

fn kind_of(body: &Body) -> u8 {
    match body {
        Body::Object { .. } => 1,
        Body::Join { .. } => 2,
        Body::Abort { .. } => 3,
        Body::Hint(_) => 4,
        Body::HintDone { .. } => 5,
        Body::Complete => 6,
        Body::Reset { .. } => 7,
        Body::Drop => 8,
        Body::Vote(_) => 9,
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..at + 2)?.try_into().ok().map(u16::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cipher::DataKeys;
    use crate::{Compression, Encryption, MemoryDisk, SecretKey};
    use dunlin_model::causal::{Actor, Dot};
    use dunlin_model::ring::PartitionId;
    use std::collections::BTreeSet;
    use std::sync::Arc;

    const POSITION: FramePosition = FramePosition { segment: 3, generation: 9, offset: 64 };

    fn codec(compression: Compression) -> Codec {
        Codec::new(Arc::new(compression), DataKeys::default())
    }

    fn frame_ref(compression: Compression) -> (Record, Vec<u8>) {
        let dots = (1..99).map(|below| Dot { actor: Actor(u64::MAX - below), counter: 1 }).collect();
        let record = Record { partition: PartitionId(5), body: Body::Join { dots } };
        let mut bytes = Vec::new();
        let codec = codec(compression);
        EncodedRecord::of(&codec, Sequence(4), &record).put(&codec, &mut bytes, POSITION, Sequence(2));
        (record, bytes)
    }

    #[test]
    fn frame_round_trips() {
        for (compression, flags) in [(Compression::None, 0), (Compression::Lz4, 1)] {
            let (record, bytes) = frame_ref(compression);
            let frame = verify(POSITION, &bytes).unwrap();
            let FrameHeader { sequence, durable_before, flags: found, .. } = frame.header;
            assert_eq!((sequence, durable_before, found), (Sequence(4), Sequence(2), flags));
            assert_eq!(frame.record(&codec(Compression::None)), Ok(record));
            assert_eq!(bytes.len() % FRAME_ALIGNMENT, 0);
        }
    }

    #[test]
    fn every_bit_flip_is_detected() {
        for bytes in [frame_ref(Compression::None).1, frame_ref(Compression::Lz4).1] {
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(verify(POSITION, &flipped), Err(FrameError::Corrupt), "bit {bit}");
            }
        }
    }

    /// Returns the codec of a process whose random data key consists of the byte `random`.
    fn encrypting(disk: &MemoryDisk, random: u8) -> Codec {
        let encryption =
            Encryption { master_keys: vec![SecretKey::new([1; 32])], fresh_data_key: SecretKey::new([random; 32]) };
        let keys = DataKeys::open(disk, Some(&encryption), &BTreeSet::new()).unwrap();
        Codec::new(Arc::new(Compression::Lz4), keys)
    }

    #[test]
    fn long_payload_is_encrypted_and_checksummed_without_a_position() {
        let mut random = dunlin_model::base::Random::from_seed(1);
        let dots = (0..999).map(|_| Dot { actor: Actor(random.u64()), counter: 1 }).collect();
        let record = Record { partition: PartitionId(5), body: Body::Join { dots } };
        let disk = MemoryDisk::default();
        for (codec, expected) in [(codec(Compression::None), (false, true)), (encrypting(&disk, 2), (true, true))] {
            let payload = Payload::of(&codec, &record);
            assert_eq!((payload.stored.encoding.has_stored_nonce, payload.checksum.is_some()), expected);
            let mut bytes = Vec::new();
            EncodedRecord::new(Sequence(4), &record, &payload).put(&codec, &mut bytes, POSITION, Sequence(2));
            assert_eq!(verify(POSITION, &bytes).unwrap().record(&codec).as_ref(), Ok(&record));
        }
    }

    #[test]
    fn equal_records_have_different_ciphertexts_within_and_across_processes() {
        let (record, _) = frame_ref(Compression::None);
        let disk = MemoryDisk::default();
        let [first, second] = [2, 3].map(|random| encrypting(&disk, random));
        let starts = [&first, &first, &second].map(|codec| Payload::of(codec, &record).stored.bytes[..16].to_vec());
        assert_eq!(BTreeSet::from(starts).len(), 3);
    }

    #[test]
    fn decryption_fails_for_modified_or_moved_frame() {
        check_authentication(Payload::of);
        // A compaction encrypts its copies with their positions.
        check_authentication(|codec, record| Payload {
            stored: codec.encode(record),
            checksum: None,
            is_too_long: false,
        });
    }

    fn check_authentication(encode: fn(&Codec, &Record) -> Payload) {
        let codec = encrypting(&MemoryDisk::default(), 2);
        let (record, plain) = frame_ref(Compression::None);
        let mut bytes = Vec::new();
        EncodedRecord::new(Sequence(4), &record, &encode(&codec, &record)).put(
            &codec,
            &mut bytes,
            POSITION,
            Sequence(2),
        );
        let opened = |position, mut bytes: Vec<u8>| {
            let sum = checksum(position, &bytes).to_le_bytes();
            bytes[4..8].copy_from_slice(&sum);
            verify(position, &bytes).ok().and_then(|frame| frame.record(&codec).ok())
        };
        assert_eq!(opened(POSITION, bytes.clone()), Some(record));
        assert!(bytes.len() < plain.len(), "the payload must be compressed before it is encrypted");
        // Flip each authenticated bit and recompute the checksum. The length, checksum and padding are not
        // authenticated.
        let end = FRAME_HEADER_BYTES + FrameHeader::parse(&bytes).unwrap().payload_bytes as usize;
        for bit in (8 * 8)..(end * 8) {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(opened(POSITION, flipped), None, "bit {bit}");
        }
        for position in [
            FramePosition { segment: 4, ..POSITION },
            FramePosition { generation: 8, ..POSITION },
            FramePosition { offset: 72, ..POSITION },
        ] {
            assert_eq!(opened(position, bytes.clone()), None);
        }
    }

    #[test]
    fn unknown_format_or_flags_are_not_reported_as_corruption() {
        for (at, value, format) in [(8, 2, 2), (8, 3, 3), (10, 3, FORMAT)] {
            let (_, mut bytes) = frame_ref(Compression::None);
            bytes[at] = value;
            let sum = checksum(POSITION, &bytes).to_le_bytes();
            bytes[4..8].copy_from_slice(&sum);
            assert_eq!(verify(POSITION, &bytes), Err(FrameError::UnknownFormat(format)));
        }
        let (_, mut bytes) = frame_ref(Compression::Lz4);
        bytes[10] |= 0x40;
        let sum = checksum(POSITION, &bytes).to_le_bytes();
        bytes[4..8].copy_from_slice(&sum);
        assert_eq!(verify(POSITION, &bytes), Err(FrameError::UnknownFormat(FORMAT)));
    }

    #[test]
    fn frame_is_valid_only_at_its_position() {
        let (_, bytes) = frame_ref(Compression::Lz4);
        for position in [
            FramePosition { segment: 4, ..POSITION },
            FramePosition { generation: 8, ..POSITION },
            FramePosition { offset: 72, ..POSITION },
        ] {
            assert_eq!(verify(position, &bytes), Err(FrameError::Corrupt));
        }
    }
}
