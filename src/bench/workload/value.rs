//! Generation of incompressible values, each tagged with the write that produced it.

use crate::base::Random;
use bytesize::ByteSize;
use std::str::FromStr;

/// Size of the pool of random bytes that values are copied from.
const POOL_BYTES: usize = 1 << 20;

/// Upper bound on `--value-size`. A node's default limit is 1 MiB.
pub(crate) const MAX_VALUE_BYTES: usize = 16 << 20;

/// Length of an encoded tag: the write number, the key number and a checksum, all in hexadecimal.
pub(crate) const TAG_BYTES: usize = 16 + 16 + 8;

/// The range of value sizes. Sizes are drawn uniformly from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Minimum size in bytes.
    pub(crate) from: usize,
    /// Maximum size in bytes, inclusive.
    pub(crate) to: usize,
}

/// A value generator.
#[derive(Debug)]
pub(crate) struct Values {
    pool: Vec<u8>,
    sizes: Sizes,
}

/// A prefix of a value that identifies its write and its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueTag {
    pub(crate) write: u64,
    pub(crate) key: u64,
}

impl Sizes {
    /// Returns the range in command-line syntax.
    pub(crate) fn text(self) -> String {
        if self.from == self.to { self.from.to_string() } else { format!("{}..{}", self.from, self.to) }
    }
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Sizes, String> {
        let allowed = || format!("expected SIZE or FROM..TO of at most {MAX_VALUE_BYTES} bytes, got {text:?}");
        let bytes = |text: &str| {
            let size = text.parse::<ByteSize>().ok()?;
            usize::try_from(size.0).ok().filter(|bytes| *bytes <= MAX_VALUE_BYTES)
        };
        let (from, to) = text.split_once("..").unwrap_or((text, text));
        match (bytes(from), bytes(to)) {
            (Some(from), Some(to)) if from <= to => Ok(Sizes { from, to }),
            _ => Err(allowed()),
        }
    }
}

impl Values {
    pub(crate) fn new(sizes: Sizes, random: &mut Random) -> Values {
        let mut pool = Vec::with_capacity(POOL_BYTES + sizes.to);
        while pool.len() < POOL_BYTES + sizes.to {
            pool.extend(random.u64().to_le_bytes());
        }
        Values { pool, sizes }
    }

    /// Appends a value of `bytes` bytes to `out`. The value starts with the tag if it is long enough to hold one.
    pub(crate) fn put(&self, out: &mut Vec<u8>, bytes: usize, tag: ValueTag, random: &mut Random) {
        let begin = out.len();
        let at = random.below(POOL_BYTES as u64) as usize;
        out.extend(self.pool.get(at..at + bytes).unwrap_or_default());
        if let Some(head) = out.get_mut(begin..begin + TAG_BYTES) {
            head.copy_from_slice(tag.text().as_bytes());
        }
    }

    /// Draws the size of the next value.
    pub(crate) fn draw_bytes(&self, random: &mut Random) -> usize {
        random.between(self.sizes.from as u64, self.sizes.to as u64) as usize
    }
}

impl ValueTag {
    /// Parses the tag of a value. Returns `None` if it is missing or corrupt.
    pub(crate) fn read(value: &[u8]) -> Option<ValueTag> {
        let text = std::str::from_utf8(value.get(..TAG_BYTES)?).ok()?;
        let number = |range| u64::from_str_radix(text.get(range)?, 16).ok();
        let tag = ValueTag { write: number(0..16)?, key: number(16..32)? };
        (tag.text() == text).then_some(tag)
    }

    fn text(self) -> String {
        let numbers = format!("{:016x}{:016x}", self.write, self.key);
        format!("{numbers}{:08x}", crc32c::crc32c(numbers.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_round_trips_and_detects_corruption() {
        let mut random = Random::from_seed(1);
        let values = Values::new("100".parse().unwrap(), &mut random);
        let (mut value, tag) = (Vec::new(), ValueTag { write: 1 << 40, key: 7 });
        values.put(&mut value, 100, tag, &mut random);
        assert_eq!((value.len(), ValueTag::read(&value)), (100, Some(tag)));
        for at in 0..TAG_BYTES {
            let mut torn = value.clone();
            torn[at] ^= 1;
            assert_eq!(ValueTag::read(&torn), None, "{at}");
        }
        assert_eq!(ValueTag::read(&value[..TAG_BYTES - 1]), None);
    }

    #[test]
    fn sizes_stay_within_the_range() {
        let mut random = Random::from_seed(1);
        let values = Values::new("10..12".parse().unwrap(), &mut random);
        let mut seen: Vec<usize> = (0..100).map(|_| values.draw_bytes(&mut random)).collect();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, [10, 11, 12]);
        for text in ["", "x", "9..3", "99999999"] {
            assert!(text.parse::<Sizes>().is_err(), "{text}");
        }
        assert_eq!("10..12".parse::<Sizes>().unwrap().text(), "10..12");
        assert_eq!("1KiB..4KiB".parse::<Sizes>().unwrap().text(), "1024..4096");
    }
}
