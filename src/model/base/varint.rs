//! Variable-length integers (unsigned LEB128) and related helpers for parsing byte slices.

/// Maximum encoded size of a `u64`.
const MAX_VARINT_BYTES: usize = 10;

/// Appends `number` as a varint.
#[inline]
pub fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Consumes a varint from the front of `bytes`. Returns `None` if it is truncated or exceeds 64 bits.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    // Most varints of a key file have one byte.
    if let [byte @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some(u64::from(*byte));
    }
    take_long_varint(bytes)
}

fn take_long_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for (at, byte) in bytes.iter().enumerate().take(MAX_VARINT_BYTES) {
        let seven = u64::from(byte & 0x7f);
        let shift = 7 * at as u32;
        if seven > u64::MAX >> shift {
            return None;
        }
        number |= seven << shift;
        if *byte < 0x80 {
            *bytes = bytes.get(at + 1..)?;
            return Some(number);
        }
    }
    None
}

/// Consumes `count` bytes from the front of `bytes`. Returns `None` if there are fewer.
#[inline]
pub fn take_bytes<'a>(bytes: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(count)?;
    *bytes = rest;
    Some(taken)
}

/// Consumes a little-endian `u64` from the front of `bytes`. Returns `None` if there are fewer than eight.
#[inline]
pub fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk::<8>()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_every_width_round_trip() {
        for number in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit, u64::MAX >> bit]) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, number);
            bytes.push(9);
            let mut rest = bytes.as_slice();
            assert_eq!(take_varint(&mut rest), Some(number));
            assert_eq!(rest, [9]);
        }
    }

    #[test]
    fn truncated_or_oversized_number_is_rejected() {
        let too_large = [[0xff; 9].as_slice(), &[2]].concat();
        for mut bytes in [[].as_slice(), &[0x80], &[0xff; 20], &too_large] {
            assert_eq!(take_varint(&mut bytes), None);
        }
    }
}
