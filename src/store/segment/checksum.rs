//! Computes the CRC-32C of some bytes before the bytes that precede them are known.
//!
//! A CRC is linear: `crc(a b) = crc(a) * x^(8 * len(b)) + crc(b)` modulo the polynomial. This module follows
//! `crc32_combine_gen` and `crc32_combine_op` of zlib. `crc32c::crc32c_combine` squares a matrix for each bit of the length
//! in every call, which costs more than checksumming a record.

/// Polynomials over GF(2) have the coefficient of x^0 in the highest bit.
const ONE: u32 = 1 << 31;
const CASTAGNOLI_POLYNOMIAL: u32 = 0x82f6_3b78;

/// The effect of some bytes on a checksum.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartialChecksum {
    sum: u32,
    factor: u32,
}

impl PartialChecksum {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut factor = ONE;
        let mut square = ONE >> 8;
        let mut length = bytes.len();
        while length > 0 {
            if length & 1 == 1 {
                factor = multiply(factor, square);
            }
            square = multiply(square, square);
            length >>= 1;
        }
        PartialChecksum { sum: crc32c::crc32c(bytes), factor }
    }

    /// Returns the result of `crc32c_append(before, bytes)` without reading the bytes.
    pub(super) fn append_to(self, before: u32) -> u32 {
        multiply(before, self.factor) ^ self.sum
    }
}

fn multiply(one: u32, mut other: u32) -> u32 {
    let mut product = 0;
    for bit in (0..u32::BITS).rev() {
        product ^= other * ((one >> bit) & 1);
        other = (other >> 1) ^ (CASTAGNOLI_POLYNOMIAL * (other & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_checksum_equals_appending_the_bytes() {
        let bytes: Vec<u8> = (0..70_000u32).map(|number| (number % 251) as u8).collect();
        for length in (0..70).chain([4095, 4096, 65_535, 70_000]) {
            let partial = PartialChecksum::of(&bytes[..length]);
            for before in [0, 1, 0x1234_5678, u32::MAX] {
                assert_eq!(partial.append_to(before), crc32c::crc32c_append(before, &bytes[..length]), "{length}");
            }
        }
    }
}
