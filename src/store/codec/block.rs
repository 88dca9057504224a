//! Compressed blocks: the uncompressed length as a little-endian `u32`, followed by the compressed bytes.

use super::{Compression, zstd};
use crate::format::bytes::u32_at;

/// Size of the length prefix.
const LENGTH_BYTES: usize = 4;

/// Compresses `plain` into a block. Returns `None` for `Compression::None` or if the library fails.
pub(super) fn compress(compression: Compression, plain: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(plain.len()).ok()?;
    let body = match compression {
        Compression::None => return None,
        Compression::Lz4 => lz4_flex::block::compress(plain),
        Compression::Zstd => zstd::compress(plain)?,
    };
    Some([length.to_le_bytes().as_slice(), &body].concat())
}

/// Decompresses a block. Returns `None` if it is invalid or larger than `max_bytes`. Never allocates more than
/// `max_bytes`.
pub(super) fn decompress(compression: Compression, block: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
    let length = u32_at(block, 0).map(|length| length as usize).filter(|length| *length <= max_bytes)?;
    let body = block.get(LENGTH_BYTES..)?;
    let plain = match compression {
        Compression::None => return None,
        Compression::Lz4 => {
            let mut plain = vec![0; length];
            let written = lz4_flex::block::decompress_into(body, &mut plain).ok()?;
            plain.truncate(written);
            plain
        }
        Compression::Zstd => zstd::decompress(body, length)?,
    };
    (plain.len() == length).then_some(plain)
}
