//! Generation of incompressible values.

use bytesize::ByteSize;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::str::FromStr;

/// Size of the pool of random bytes that values are copied from.
const POOL_BYTES: usize = 1 << 20;

/// Upper bound on `--value-size`. A node's default limit is 1 MiB.
const MAX_VALUE_BYTES: usize = 16 << 20;

/// The range of value sizes. Sizes are drawn uniformly from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// Minimum size in bytes.
    from: usize,
    /// Maximum size in bytes, inclusive.
    to: usize,
}

/// A value generator.
#[derive(Debug)]
pub(crate) struct Values {
    pool: Vec<u8>,
    sizes: Sizes,
}

impl Sizes {
    /// Returns the range in command-line syntax.
    pub(crate) fn text(self) -> String {
        if self.from == self.to { self.from.to_string() } else { format!("{}..{}", self.from, self.to) }
    }
}

/// The text is not a range of sizes.
#[derive(Debug, thiserror::Error)]
#[error("expected SIZE or FROM..TO of at most {MAX_VALUE_BYTES} bytes")]
pub struct InvalidSizes;

impl FromStr for Sizes {
    type Err = InvalidSizes;

    fn from_str(text: &str) -> Result<Sizes, InvalidSizes> {
        let bytes = |text: &str| {
            let size = text.parse::<ByteSize>().ok()?;
            usize::try_from(size.0).ok().filter(|bytes| *bytes <= MAX_VALUE_BYTES)
        };
        let (from, to) = text.split_once("..").unwrap_or((text, text));
        match (bytes(from), bytes(to)) {
            (Some(from), Some(to)) if from <= to => Ok(Sizes { from, to }),
            _ => Err(InvalidSizes),
        }
    }
}

impl Values {
    pub(crate) fn new(sizes: Sizes, random: &mut SmallRng) -> Values {
        let mut pool = Vec::with_capacity(POOL_BYTES + sizes.to);
        while pool.len() < POOL_BYTES + sizes.to {
            pool.extend(random.random::<u64>().to_le_bytes());
        }
        Values { pool, sizes }
    }

    /// Draws the next value.
    pub(crate) fn draw(&self, random: &mut SmallRng) -> &[u8] {
        let at = random.random_range(0..POOL_BYTES);
        self.pool.get(at..at + random.random_range(self.sizes.from..=self.sizes.to)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn sizes_stay_within_the_range() {
        let mut random = SmallRng::seed_from_u64(1);
        let values = Values::new("10..12".parse().unwrap(), &mut random);
        let mut seen: Vec<usize> = (0..100).map(|_| values.draw(&mut random).len()).collect();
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
