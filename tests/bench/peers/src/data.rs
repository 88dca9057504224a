//! Keys, values and key distributions, identical for every engine.

/// Length of a key.
pub const KEY_BYTES: usize = 16;

/// Size of the random pool that values are sliced from. It exceeds typical compression windows, so values do not
/// compress.
const POOL_BYTES: usize = 1 << 20;

/// Skew of the Zipfian distribution, as in YCSB.
const ZIPF_THETA: f64 = 0.99;

/// A 16-byte key.
pub type Key = [u8; KEY_BYTES];

/// Returns the key for `number`. Keys are distinct, and their order is unrelated to their numbers.
pub fn key_of(number: u64) -> Key {
    let mut key = [0; KEY_BYTES];
    let (first, second) = key.split_at_mut(8);
    first.copy_from_slice(&mix(number).to_be_bytes());
    second.copy_from_slice(&number.to_be_bytes());
    key
}

/// The SplitMix64 mixing function, which is a bijection.
pub fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// A generator of values. Each value starts with its key's number in eight bytes, followed by random bytes.
#[derive(Debug, Clone)]
pub struct Values {
    pool: Vec<u8>,
    bytes: usize,
}

impl Values {
    /// Creates a generator of values that are `bytes` long, but at least eight.
    pub fn new(bytes: usize) -> Values {
        let pool = (0..(POOL_BYTES + bytes) as u64 / 8 + 1).flat_map(|at| mix(at).to_le_bytes()).collect();
        Values { pool, bytes: bytes.max(8) }
    }

    /// Returns the value for key `number`.
    pub fn of(&self, number: u64) -> Vec<u8> {
        let at = mix(number) as usize % POOL_BYTES;
        let mut value = self.pool[at..at + self.bytes].to_vec();
        value[..8].copy_from_slice(&number.to_le_bytes());
        value
    }

    /// Returns whether `value` has the length and the first eight bytes expected for key `number`.
    pub fn fits(&self, number: u64, value: &[u8]) -> bool {
        value.len() == self.bytes && value[..8] == number.to_le_bytes()
    }
}

/// A generator of uniformly distributed numbers.
#[derive(Debug, Clone)]
pub struct Draw {
    state: u64,
}

impl Draw {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Draw {
        Draw { state: mix(seed) }
    }

    /// Returns the next number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        (u128::from(self.next()) * u128::from(bound) >> 64) as u64
    }

    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(1);
        mix(self.state)
    }

    fn share(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// A generator of Zipfian numbers by the method of Gray et al., scattered over the key space as in YCSB.
#[derive(Debug, Clone)]
pub struct Zipf {
    draw: Draw,
    count: u64,
    zeta: f64,
    eta: f64,
}

impl Zipf {
    /// Creates a generator of numbers below `count`.
    pub fn new(count: u64, seed: u64) -> Zipf {
        let zeta = |count: u64| (1..=count).map(|rank| (rank as f64).powf(-ZIPF_THETA)).sum::<f64>();
        let all = zeta(count);
        let eta = (1.0 - (2.0 / count as f64).powf(1.0 - ZIPF_THETA)) / (1.0 - zeta(2) / all);
        Zipf { draw: Draw::new(seed), count, zeta: all, eta }
    }

    /// Returns the next number.
    pub fn next(&mut self) -> u64 {
        let share = self.draw.share();
        let scaled = share * self.zeta;
        let rank = if scaled < 1.0 {
            0
        } else if scaled < 1.0 + 0.5f64.powf(ZIPF_THETA) {
            1
        } else {
            (self.count as f64 * (self.eta * share - self.eta + 1.0).powf(1.0 / (1.0 - ZIPF_THETA))) as u64
        };
        mix(rank.min(self.count - 1)) % self.count
    }
}
