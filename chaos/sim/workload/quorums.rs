//! Draws the options of requests, and translates their quorums for the oracle.

use dunlin_core::replication::{Options, Overlap, Quorum, Sloppiness};
use dunlin_model::base::Random;

use crate::config::RunConfig;

/// Draws the quorums and the timeout of a request to a key with `replicas` replicas.
pub(super) fn draw_options(config: &RunConfig, replicas: usize, random: &mut Random) -> Options {
    let sloppiness = if random.chance(config.strict) { Sloppiness::Strict } else { Sloppiness::Sloppy };
    let timeout_ms = [500, 2_000, 2_000, 5_000][random.below(4) as usize];
    let is_local = config.zones > 1 && random.chance(config.local_quorums);
    let kinds = if config.zones > 1 { 4 } else { 3 };
    let mut quorum = || match random.chance(config.other_quorums).then(|| random.below(kinds)) {
        _ if is_local => Quorum::LocalMajority,
        None => Quorum::Majority,
        Some(0) => Quorum::All,
        Some(3) => Quorum::LocalMajority,
        Some(_) => Quorum::Count(random.between(1, replicas as u64) as u8),
    };
    let r = quorum();
    let w = quorum();
    let overlap = match (r, w) {
        (Quorum::Majority, Quorum::Majority) => Overlap::Majority,
        (Quorum::Majority, Quorum::LocalMajority) => Overlap::LocalMajority,
        _ => Overlap::Unknown,
    };
    Options { r, w, sloppiness, timeout_ms, overlap, ..Options::default() }
}

/// Returns the size of the quorum of a read or listing for the oracle.
pub(super) fn read_size(config: &RunConfig, replicas: usize, options: &Options) -> usize {
    if options.overlap == Overlap::Majority && !config.changes_replicas() {
        return replicas.div_ceil(2);
    }
    size(config, replicas, options.r)
}

/// Returns the quorum whose local writes a read or listing must see, if it is a local one.
pub(super) fn read_quorum(options: &Options) -> Quorum {
    if options.overlap == Overlap::LocalMajority { Quorum::LocalMajority } else { options.r }
}

/// Returns the size of a quorum for the oracle. A local quorum can be as small as 1.
///
/// If N changes, `Majority` and `All` count as a majority of the largest N, because they overlap every majority
/// write. An explicit count does so only if it is such a majority, and otherwise counts as 1.
pub(super) fn size(config: &RunConfig, replicas: usize, quorum: Quorum) -> usize {
    match quorum {
        Quorum::LocalMajority => 1,
        Quorum::Count(count) if config.changes_replicas() && usize::from(count) <= config.max_replicas / 2 => 1,
        _ if config.changes_replicas() => config.max_replicas / 2 + 1,
        _ => quorum.of(replicas).unwrap_or(replicas),
    }
}

/// Returns `zone` if `quorum` is local to it.
pub(super) fn zone_of(quorum: Quorum, zone: Option<u8>) -> Option<u8> {
    zone.filter(|_| quorum == Quorum::LocalMajority)
}
