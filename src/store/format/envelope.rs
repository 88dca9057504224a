//! The container format of small files that are read and replaced whole: magic, format version, length, checksum,
//! payload.

use super::bytes::u32_at;

/// Size of the header that precedes the payload.
pub(crate) const ENVELOPE_BYTES: usize = 20;

/// Offset of the checksum, which covers the preceding header bytes and the payload.
const CHECKSUM_AT: usize = 16;

/// The contents of a file with a valid checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The format version of the payload.
    pub format: u32,
    /// The file's checksum. Distinguishes it from other valid files of the same name.
    pub checksum: u32,
    /// The bytes after the header.
    pub payload: &'a [u8],
}

/// Wraps `payload`, which must be shorter than 4 GiB, in an envelope.
pub(crate) fn encode(magic: &[u8; 8], format: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(ENVELOPE_BYTES + payload.len());
    bytes.extend(magic);
    bytes.extend(format.to_le_bytes());
    bytes.extend((payload.len() as u32).to_le_bytes());
    let sum = crc32c::crc32c_append(crc32c::crc32c(&bytes), payload);
    bytes.extend(sum.to_le_bytes());
    bytes.extend(payload);
    bytes
}

/// Verifies and parses an envelope. Returns `None` if it is corrupt or has a different magic number.
pub fn decode<'a>(magic: &[u8; 8], bytes: &'a [u8]) -> Option<Envelope<'a>> {
    let (header, payload) = bytes.split_at_checked(ENVELOPE_BYTES)?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(header.get(..CHECKSUM_AT)?), payload);
    let intact = header.starts_with(magic)
        && u32_at(header, 12)? as usize == payload.len()
        && u32_at(header, CHECKSUM_AT)? == checksum;
    intact.then_some(Envelope { format: u32_at(header, 8)?, checksum, payload })
}
