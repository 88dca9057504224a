//! Key distributions.

use rand::RngExt;
use rand::rngs::SmallRng;
use std::str::FromStr;

/// The Zipf exponent used by YCSB. With a million keys, the hottest gets about 7% of the requests.
const ZIPF_SKEW: f64 = 0.99;

/// How requests are distributed over the existing keys.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// Zipfian, with the hot keys scattered over the key space.
    Zipf,
    /// Zipfian, with the most recently inserted keys hottest.
    Latest,
    /// All requests go to one key.
    Single,
    /// `requests` percent of the requests go to a hot set of `keys` percent of the keys.
    HotSet {
        /// The percentage of the keys that are hot.
        keys: u32,
        /// The percentage of the requests that go to hot keys.
        requests: u32,
    },
}

/// Draws key numbers. Keys `0..count` exist, and each insert adds the next number.
#[derive(Debug, Clone)]
pub(crate) struct Keys {
    distribution: Distribution,
    ranks: Zipf,
    count: u64,
}

/// Draws Zipf-distributed ranks in constant time, like YCSB (Gray et al., "Quickly generating billion-record synthetic
/// databases", SIGMOD 1994).
#[derive(Debug, Clone)]
struct Zipf {
    ranks: u64,
    zeta: f64,
    eta: f64,
    alpha: f64,
}

impl Distribution {
    /// Returns the distribution in command-line syntax.
    pub(crate) fn text(self) -> String {
        match self {
            Distribution::Uniform => "uniform".into(),
            Distribution::Zipf => "zipf".into(),
            Distribution::Latest => "latest".into(),
            Distribution::Single => "single".into(),
            Distribution::HotSet { keys, requests } => format!("hot:{keys}:{requests}"),
        }
    }
}

/// The text is not a distribution.
#[derive(Debug, thiserror::Error)]
#[error("expected uniform, zipf, latest, single or hot:KEYS:REQUESTS (percentages from 1 to 99)")]
pub struct InvalidDistribution;

impl FromStr for Distribution {
    type Err = InvalidDistribution;

    fn from_str(text: &str) -> Result<Distribution, InvalidDistribution> {
        match text {
            "uniform" => return Ok(Distribution::Uniform),
            "zipf" => return Ok(Distribution::Zipf),
            "latest" => return Ok(Distribution::Latest),
            "single" => return Ok(Distribution::Single),
            _ => {}
        }
        let percents = text.strip_prefix("hot:").and_then(|rest| rest.split_once(':')).ok_or(InvalidDistribution)?;
        let percent = |text: &str| text.parse::<u32>().ok().filter(|percent| (1..100).contains(percent));
        match (percent(percents.0), percent(percents.1)) {
            (Some(keys), Some(requests)) => Ok(Distribution::HotSet { keys, requests }),
            _ => Err(InvalidDistribution),
        }
    }
}

impl Keys {
    pub(crate) fn new(distribution: Distribution, count: u64) -> Keys {
        let ranks = match distribution {
            Distribution::Zipf | Distribution::Latest => Zipf::new(count),
            Distribution::Uniform | Distribution::Single | Distribution::HotSet { .. } => Zipf::new(1),
        };
        Keys { distribution, ranks, count }
    }

    /// Returns the number of existing keys.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Draws an existing key.
    pub(crate) fn draw(&self, random: &mut SmallRng) -> u64 {
        let count = self.count.max(1);
        match self.distribution {
            Distribution::Uniform => random.random_range(0..count),
            Distribution::Single => 0,
            Distribution::Zipf => scattered(self.ranks.draw(random)) % count,
            Distribution::Latest => count - 1 - self.ranks.draw(random).min(count - 1),
            Distribution::HotSet { keys, requests } => {
                let hot = (count * u64::from(keys) / 100).max(1);
                match random.random_range(0..100) < requests {
                    true => scattered(random.random_range(0..hot)) % count,
                    false => random.random_range(0..count),
                }
            }
        }
    }

    /// Returns `total` distinct keys, or all keys if there are fewer: the keys `0..fixed`, followed by drawn ones.
    pub(crate) fn draw_distinct(&self, fixed: u64, total: u64, random: &mut SmallRng) -> Vec<u64> {
        let mut keys = Vec::from_iter(0..fixed);
        for _ in fixed..total {
            // Drawing again would never end with the distribution `single`, so a duplicate takes the next unused key.
            let drawn = self.draw(random);
            keys.extend((drawn..self.count).chain(0..drawn).find(|key| !keys.contains(key)));
        }
        keys
    }

    /// Allocates a new key.
    pub(crate) fn insert(&mut self) -> u64 {
        self.count += 1;
        self.count - 1
    }
}

impl Zipf {
    fn new(ranks: u64) -> Zipf {
        let ranks = ranks.max(1);
        let zeta_of = |count: u64| (1..=count).map(|rank| (rank as f64).powf(-ZIPF_SKEW)).sum::<f64>();
        let zeta = zeta_of(ranks);
        let eta = (1.0 - (2.0 / ranks as f64).powf(1.0 - ZIPF_SKEW)) / (1.0 - zeta_of(2.min(ranks)) / zeta);
        Zipf { ranks, zeta, eta, alpha: 1.0 / (1.0 - ZIPF_SKEW) }
    }

    fn draw(&self, random: &mut SmallRng) -> u64 {
        let unit = random.random::<f64>();
        let scaled = unit * self.zeta;
        if scaled < 1.0 || self.ranks == 1 {
            return 0;
        }
        if scaled < 1.0 + 0.5f64.powf(ZIPF_SKEW) || self.ranks == 2 {
            return 1;
        }
        let rank = self.ranks as f64 * (self.eta * unit - self.eta + 1.0).powf(self.alpha);
        (rank as u64).min(self.ranks - 1)
    }
}

/// Hashes a rank with the SplitMix64 finalizer, so that hot keys are not adjacent.
fn scattered(rank: u64) -> u64 {
    let mixed = (rank ^ (rank >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use std::collections::BTreeMap;

    fn drawn(distribution: Distribution, count: u64) -> BTreeMap<u64, u32> {
        let (keys, mut random) = (Keys::new(distribution, count), SmallRng::seed_from_u64(3));
        let mut drawn = BTreeMap::new();
        for _ in 0..50_000 {
            let key = keys.draw(&mut random);
            assert!(key < count);
            *drawn.entry(key).or_default() += 1;
        }
        drawn
    }

    fn hottest(drawn: &BTreeMap<u64, u32>) -> f64 {
        f64::from(*drawn.values().max().unwrap()) / 50_000.0
    }

    #[test]
    fn hot_key_fraction_matches_the_distribution() {
        assert!(hottest(&drawn(Distribution::Uniform, 1000)) < 0.003);
        // 1 / zeta(1000) is 0.132. Hash collisions between ranks can add a little.
        let zipf = hottest(&drawn(Distribution::Zipf, 1000));
        assert!((0.12..0.16).contains(&zipf), "{zipf}");
        let hot = drawn("hot:10:90".parse().unwrap(), 1000);
        let mut counts: Vec<u32> = hot.values().copied().collect();
        counts.sort_unstable_by(|a, b| b.cmp(a));
        let fraction = f64::from(counts[..100].iter().sum::<u32>()) / 50_000.0;
        assert!((0.85..0.95).contains(&fraction), "{fraction}");
    }

    #[test]
    fn transaction_keys_are_distinct_and_start_with_the_fixed_keys() {
        for distribution in [Distribution::Uniform, Distribution::Single] {
            let mut keys = Keys::new(distribution, 8).draw_distinct(2, 8, &mut SmallRng::seed_from_u64(1));
            keys[2..].sort_unstable();
            assert_eq!(keys, Vec::from_iter(0..8));
        }
    }

    #[test]
    fn latest_distribution_follows_inserts() {
        let mut keys = Keys::new(Distribution::Latest, 10);
        assert_eq!((keys.insert(), keys.insert(), keys.count()), (10, 11, 12));
        let mut random = SmallRng::seed_from_u64(1);
        let newest = (0..1000).filter(|_| keys.draw(&mut random) == 11).count();
        assert!(newest > 250, "{newest}");
    }

    #[test]
    fn distributions_work_with_very_few_keys() {
        for count in 1..4 {
            for distribution in
                [Distribution::Zipf, Distribution::Latest, Distribution::HotSet { keys: 1, requests: 1 }]
            {
                assert!(drawn(distribution, count).len() as u64 <= count);
            }
        }
    }

    #[test]
    fn invalid_distribution_error_lists_the_options() {
        for text in ["zipfian", "hot", "hot:0:50", "hot:10:100", "hot:a:b"] {
            assert!(text.parse::<Distribution>().unwrap_err().to_string().contains("hot:KEYS:REQUESTS"), "{text}");
        }
        assert_eq!("hot:10:90".parse::<Distribution>().unwrap().text(), "hot:10:90");
    }
}
