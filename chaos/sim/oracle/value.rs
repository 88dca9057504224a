//! Self-describing test values, which contain the id of their write and a checksum.

use super::write_set::WriteId;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// The size of a value without padding: the write id and the checksum.
pub(crate) const FRAME_BYTES: usize = 4 + 8;

/// Returns the value of a write: its id, `padding` bytes derived from the id, and a hash of both.
pub fn value_of(write: WriteId, padding: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(FRAME_BYTES + padding);
    bytes.extend(write.0.to_le_bytes());
    bytes.resize(4 + padding, write.0 as u8 ^ 0x5a);
    let hash = xxh3_64(&bytes);
    bytes.extend(hash.to_le_bytes());
    bytes.into()
}

/// Returns the write that produced `value`, or `None` if the checksum does not match.
pub fn write_of(value: &[u8]) -> Option<WriteId> {
    let (body, hash) = value.split_last_chunk::<8>()?;
    let number = body.first_chunk::<4>()?;
    (xxh3_64(body).to_le_bytes() == *hash).then(|| WriteId(u32::from_le_bytes(*number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_identifies_its_write() {
        assert_eq!(write_of(&value_of(WriteId(7), 0)), Some(WriteId(7)));
        assert_eq!(write_of(&value_of(WriteId(70_000), 500)), Some(WriteId(70_000)));
    }

    #[test]
    fn truncated_or_corrupt_value_identifies_no_write() {
        let whole = value_of(WriteId(7), 100);
        for cut in 0..whole.len() {
            assert_eq!(write_of(&whole[..cut]), None);
        }
        let mut flipped = whole.to_vec();
        flipped[20] ^= 1;
        assert_eq!(write_of(&flipped), None);
    }
}
