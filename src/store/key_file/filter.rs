//! A blocked Bloom filter, which rules out an absent key with one 64-byte read.

use super::layout::PartPosition;
use crate::cipher::SegmentKey;
use crate::format::bytes::u32_at;
use xxhash_rust::xxh3::xxh3_64;

/// Size of one filter line: its bits and their checksum. Lines are read and verified individually.
pub(super) const LINE_BYTES: usize = 64;

const BIT_BYTES: usize = 60;
const BITS: u64 = BIT_BYTES as u64 * 8;

/// With six bits set per key, this gives a false positive rate of about 1%.
const BITS_PER_KEY: u64 = 10;
const BITS_SET: u32 = 6;

/// Number of hash bits used to select one bit of a line.
const CHOICE_BITS: u32 = 10;

/// A filter under construction.
pub(super) struct Filter {
    lines: Vec<[u8; BIT_BYTES]>,
}

impl Filter {
    /// Creates an empty filter sized for `keys` distinct keys.
    pub(super) fn for_keys(keys: u64) -> Filter {
        let lines = (keys * BITS_PER_KEY).div_ceil(BITS);
        Filter { lines: vec![[0; BIT_BYTES]; lines as usize] }
    }

    /// Adds a key by its hash.
    pub(super) fn insert(&mut self, hash: u64) {
        let number = line_of(hash, self.lines.len() as u64);
        if let Some(line) = self.lines.get_mut(number as usize) {
            for (byte, mask) in bits_of(hash) {
                if let Some(byte) = line.get_mut(byte) {
                    *byte |= mask;
                }
            }
        }
    }

    /// Returns the checksummed lines of a filter that starts at `position`.
    pub(super) fn into_lines(self, position: PartPosition) -> impl Iterator<Item = [u8; LINE_BYTES]> {
        self.lines.into_iter().zip(0..).map(move |(bits, number)| {
            let sum = line_position(position, number).checksum(&bits);
            let mut line = [0; LINE_BYTES];
            let (body, end) = line.split_at_mut(BIT_BYTES);
            body.copy_from_slice(&bits);
            end.copy_from_slice(&sum.to_le_bytes());
            line
        })
    }
}

/// Returns the filter hash of `key`. Encrypted files use a keyed hash, because an attacker with the file could
/// otherwise test for guessed keys.
pub(super) fn key_hash(segment_key: &SegmentKey, key: &[u8]) -> u64 {
    segment_key.key.as_ref().map_or_else(|| xxh3_64(key), |data_key| data_key.filter_hash(key))
}

/// Returns the line for `hash` in a filter of `lines` lines. Uses the low bits, because the high bits select the
/// partition and take few distinct values on one node.
pub(super) fn line_of(hash: u64, lines: u64) -> u64 {
    ((hash & u64::from(u32::MAX)) * lines.min(u64::from(u32::MAX))) >> 32
}

/// Returns the position of line `number` in a filter that starts at `position`.
pub(super) fn line_position(position: PartPosition, number: u64) -> PartPosition {
    PartPosition { offset: position.offset + number * LINE_BYTES as u64, ..position }
}

/// Returns whether the line may contain `hash`, or `None` if the line is corrupt.
pub(super) fn line_allows(position: PartPosition, line: &[u8], hash: u64) -> Option<bool> {
    let bits = line.get(..BIT_BYTES)?;
    if u32_at(line, BIT_BYTES)? != position.checksum(bits) {
        return None;
    }
    Some(bits_of(hash).all(|(byte, mask)| bits.get(byte).is_some_and(|bits| bits & mask != 0)))
}

/// Returns the byte index and mask of each bit that `hash` sets in its line.
fn bits_of(hash: u64) -> impl Iterator<Item = (usize, u8)> {
    let mixed = mix(hash);
    (0..BITS_SET).map(move |choice| {
        let chosen = mixed >> (choice * CHOICE_BITS) & ((1 << CHOICE_BITS) - 1);
        let bit = (chosen * BITS) >> CHOICE_BITS;
        ((bit / 8) as usize, 1 << (bit % 8))
    })
}

/// The SplitMix64 finalizer, which makes every output bit depend on every input bit.
fn mix(hash: u64) -> u64 {
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Random;

    const POSITION: PartPosition = PartPosition { segment: 1, generation: 2, offset: 4096 };

    fn allows(lines: &[[u8; LINE_BYTES]], hash: u64) -> bool {
        let number = line_of(hash, lines.len() as u64);
        line_allows(line_position(POSITION, number), &lines[number as usize], hash).unwrap()
    }

    fn false_positives_in_ten_thousand(keys: u64, hash: impl Fn(&mut Random) -> u64) -> usize {
        let mut random = Random::from_seed(keys);
        let inserted: Vec<u64> = (0..keys).map(|_| hash(&mut random)).collect();
        let mut filter = Filter::for_keys(keys);
        inserted.iter().for_each(|hash| filter.insert(*hash));
        let lines: Vec<_> = filter.into_lines(POSITION).collect();
        assert!(inserted.iter().all(|hash| allows(&lines, *hash)));
        (0..10_000).filter(|_| allows(&lines, hash(&mut random))).count()
    }

    #[test]
    fn no_false_negatives_and_few_false_positives() {
        for keys in [100, 5_000, 100_000] {
            let wrong = false_positives_in_ten_thousand(keys, Random::u64);
            assert!(wrong <= 200, "{keys} keys: {wrong} false positives in 10,000");
        }
    }

    #[test]
    fn false_positive_rate_holds_within_one_partition() {
        let wrong = false_positives_in_ten_thousand(20_000, |random| random.u64() >> 16 | 77 << 48);
        assert!(wrong <= 200, "{wrong} in 10,000");
    }

    #[test]
    fn corrupt_or_misplaced_line_is_detected() {
        let mut filter = Filter::for_keys(3);
        filter.insert(5);
        let line = filter.into_lines(POSITION).next().unwrap();
        assert_eq!(line_allows(POSITION, &line, 5), Some(true));
        assert_eq!(line_allows(line_position(POSITION, 1), &line, 5), None);
        for bit in 0..LINE_BYTES * 8 {
            let mut flipped = line;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(line_allows(POSITION, &flipped, 5), None, "bit {bit}");
        }
    }
}
