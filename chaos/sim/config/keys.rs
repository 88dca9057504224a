//! The names and the placement of the keys that clients use.

use super::run_config::RunConfig;
use dunlin_model::base::{Key, KeyPrefix, Random};
use dunlin_model::ring::{CounterKeys, PartitionKeys, PartitionRule, Partitioning};

/// The prefix of all strong keys.
pub(crate) const STRONG_PREFIX: &str = "strong/";

/// The prefixes of one group of eventual keys and one group of strong keys.
pub(crate) const EVENTUAL_GROUP: &str = "key-0/";
pub(crate) const STRONG_GROUP: &str = "strong/0/";

/// Returns the rules of the first layout.
pub(super) fn partition_keys(config: &RunConfig) -> PartitionKeys {
    if !config.partition_keys {
        return PartitionKeys::default();
    }
    let rule = |prefix| PartitionRule { prefix: KeyPrefix::new(prefix), segments: 1 };
    PartitionKeys::new(["key", "chunked/", "probe/", STRONG_PREFIX].map(rule).into())
}

/// Returns the counter namespaces of the first layout. Each has one key, and these follow the ordinary keys.
pub(super) fn counter_keys(config: &RunConfig) -> CounterKeys {
    let indexes = config.keys..config.keys + config.counters;
    CounterKeys::new(indexes.map(|index| KeyPrefix::new(eventual_prefix(config, index))).collect())
}

/// Returns the key that a node's service passes to the core for `name`.
pub(crate) fn placed_key(config: &RunConfig, name: &str) -> Key {
    let partitioning = Partitioning::new(config.partitions).expect("the partition count is a power of two");
    partition_keys(config).place(Key::new(name).expect("the key is short"), partitioning)
}

/// Returns an eventual key. Without partition keys, `salt` makes different seeds place it in different partitions.
pub(crate) fn eventual_key(config: &RunConfig, index: usize, salt: u64) -> Key {
    placed_key(config, &format!("{}{salt:016x}", eventual_prefix(config, index)))
}

/// Returns a prefix that only the eventual key with this index has.
fn eventual_prefix(config: &RunConfig, index: usize) -> String {
    let group = if config.partition_keys { ["0/", "0/", "1/", "2/", ""][index % 5] } else { "" };
    format!("key-{group}{index}-")
}

/// Returns a strong key. Two of three are in [`STRONG_GROUP`].
pub(crate) fn strong_key(config: &RunConfig, index: usize) -> Key {
    placed_key(config, &format!("{STRONG_PREFIX}{}/{index}", [0, 0, 1][index % 3]))
}

/// Draws all keys, one group, or several prefixes that overlap and have eventual and strong keys.
pub(super) fn draw_watched_prefixes(config: &RunConfig, random: &mut Random) -> &'static [&'static str] {
    let is_within_groups = config.partition_keys && random.chance(0.7);
    let has_several = random.chance(0.5);
    match (is_within_groups, has_several) {
        (true, true) => &[STRONG_GROUP, EVENTUAL_GROUP, "key-2/", "key-0/1"],
        (true, false) if config.strong.is_some() => &[STRONG_GROUP],
        (true, false) => &[EVENTUAL_GROUP],
        (false, true) => &[STRONG_GROUP, "key-0", "key-2", "key-3", "key-0"],
        (false, false) => &[""],
    }
}
