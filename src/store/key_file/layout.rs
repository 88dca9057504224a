//! The header, footer and checksums of a key file.

use super::KeyFileError;
use super::filter::LINE_BYTES;
use crate::cipher::CipherPosition;
use crate::format::bytes::{u32_at, u64_at};
use crate::format::names::{index_file_name, key_file_name, merged_file_name};
use crate::{FileName, Sequence};
use dunlin_model::filter::split_stored_entry;

/// Size of the header that precedes the first block.
pub(super) const HEADER_BYTES: usize = 32;

/// Size of the footer that follows the filter.
pub(super) const FOOTER_BYTES: usize = 48;

/// Offset of the checksum within the footer.
pub(super) const FOOTER_CHECKSUM_AT: usize = 44;

const MAGIC: &[u8; 8] = b"DUNLINKY";
/// The current format version.
const FORMAT: u32 = 1;
const HEADER_CHECKSUM_AT: usize = 28;

/// The uses of the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum FileKind {
    /// The key file of a segment.
    #[default]
    Keys,
    /// An index file. Each key is preceded by the id of its definition and a term. The header has the file's stamp in
    /// place of the generation, and a list of the ids precedes the block index.
    Index,
    /// The merged key files or index files of several segments. Each entry names its segment. The header has segment 0
    /// and the file's stamp, a list of the segments precedes the block index, and the Bloom filter is empty.
    Merged { family: u64 },
}

impl FileKind {
    pub(super) fn name(self, segment: u32, generation: u64) -> FileName {
        match self {
            FileKind::Keys => key_file_name(segment),
            FileKind::Index => index_file_name(segment, generation),
            FileKind::Merged { family } => merged_file_name(family, generation),
        }
    }

    /// Returns the part of an entry's key that the Bloom filter holds.
    pub(super) fn filtered(self, key: &[u8]) -> &[u8] {
        match self {
            FileKind::Keys | FileKind::Merged { .. } => key,
            FileKind::Index => split_stored_entry(key).0,
        }
    }
}

/// The position of a part of a key file. It is part of the checksum, so a misdirected or stale part fails verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartPosition {
    pub(super) segment: u32,
    pub(super) generation: u64,
    pub(super) offset: u64,
}

/// The offsets of a key file's parts, and statistics of its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) index_at: u64,
    pub(super) filter_at: u64,
    pub(super) entries: u64,
    pub(super) lowest: Sequence,
    pub(super) highest: Sequence,
}

impl PartPosition {
    /// Returns the CRC-32C of the position and `bytes`.
    pub(super) fn checksum(self, bytes: &[u8]) -> u32 {
        let mut sum = crc32c::crc32c(&self.segment.to_le_bytes());
        sum = crc32c::crc32c_append(sum, &self.generation.to_le_bytes());
        sum = crc32c::crc32c_append(sum, &self.offset.to_le_bytes());
        crc32c::crc32c_append(sum, bytes)
    }

    /// Returns the position for encryption. `associated_data` must come from [`PartPosition::associated_data`].
    pub(super) fn cipher_position(self, associated_data: &[u8]) -> CipherPosition<'_> {
        CipherPosition { generation: self.generation, offset: self.offset, associated_data }
    }

    pub(super) fn associated_data(self) -> [u8; 12] {
        let mut associated_data = [0; 12];
        let bytes = self.segment.to_le_bytes().into_iter().chain(self.offset.to_le_bytes());
        associated_data.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
        associated_data
    }
}

/// Serializes a header.
pub(super) fn encode_header(segment: u32, generation: u64, data_key: u8) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES);
    bytes.extend(MAGIC);
    bytes.extend(FORMAT.to_le_bytes());
    bytes.extend(segment.to_le_bytes());
    bytes.extend(generation.to_le_bytes());
    bytes.push(data_key);
    bytes.resize(HEADER_CHECKSUM_AT, 0);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Checks that `bytes` is a valid header for this segment, generation and data key.
pub(super) fn check_header(bytes: &[u8], segment: u32, generation: u64, data_key: u8) -> Result<(), KeyFileError> {
    let sum = bytes.get(..HEADER_CHECKSUM_AT).map(crc32c::crc32c);
    let intact = bytes.starts_with(MAGIC) && sum.is_some() && u32_at(bytes, HEADER_CHECKSUM_AT) == sum;
    match u32_at(bytes, 8) {
        Some(FORMAT) if intact => {}
        Some(format) if intact => return Err(KeyFileError::UnknownFormat { segment, format }),
        _ => return Err(KeyFileError::Corrupt { segment, reason: "the header is invalid" }),
    }
    let ours =
        u32_at(bytes, 12) == Some(segment) && u64_at(bytes, 16) == Some(generation) && bytes.get(24) == Some(&data_key);
    if !ours {
        return Err(KeyFileError::Corrupt { segment, reason: "the file belongs to another segment or generation" });
    }
    Ok(())
}

impl Footer {
    /// Serializes the footer without its checksum.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FOOTER_BYTES);
        for number in [self.index_at, self.filter_at, self.entries, self.lowest.0, self.highest.0] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.resize(FOOTER_CHECKSUM_AT, 0);
        bytes
    }

    /// Parses a footer without verifying it. Returns `None` if `bytes` is too short.
    pub(super) fn decode(bytes: &[u8]) -> Option<Footer> {
        Some(Footer {
            index_at: u64_at(bytes, 0)?,
            filter_at: u64_at(bytes, 8)?,
            entries: u64_at(bytes, 16)?,
            lowest: Sequence(u64_at(bytes, 24)?),
            highest: Sequence(u64_at(bytes, 32)?),
        })
    }

    /// Returns whether the part offsets are consistent with a footer at `footer_at`.
    pub(super) fn fits(&self, footer_at: u64) -> bool {
        let filter_bytes = footer_at.checked_sub(self.filter_at);
        (HEADER_BYTES as u64..=self.filter_at).contains(&self.index_at)
            && filter_bytes.is_some_and(|bytes| bytes % LINE_BYTES as u64 == 0)
    }
}
