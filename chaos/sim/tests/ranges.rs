//! Ranges and partition keys. Use `chaos sim --ranges --seeds` to run more seeds.

use crate::sweep;
use dunlin_sim::{Counters, Verbosity, partition_key_costs, ranges};

#[test]
fn listings_agree_with_a_sorted_map() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(1, 60) {
        let report = ranges(seed, Verbosity::Quiet);
        assert!(report.passed() && report.succeeded > 0, "{report}");
        counters.merge(&report.counters);
    }
    let expect = |event: &str| {
        assert!(counters.get(&format!("ranges: {event}")) > 0, "{event} is missing from:\n{counters}");
    };
    let mut features = vec!["end", "reverse", "folders", "count", "comparison", "order_by"];
    if sweep::is_exhaustive() {
        features.extend(["siblings", "snapshot", "transaction"]);
        expect("listed with a stale replica");
    }
    for feature in features {
        expect(&format!("{feature}, exact"));
        expect(&format!("{feature}, beside writes"));
    }
}

#[test]
#[ignore = "slow tier"]
fn requests_within_a_partition_key_involve_only_its_replicas() {
    for prefix in ["probe/room/", "strong/room/"] {
        let [small, large] = sweep::size([6, 12], [12, 30]).map(|nodes| partition_key_costs(nodes, prefix).unwrap());
        for ((request, small), (_, large)) in small.into_iter().zip(large) {
            let is_bounded = large.messages <= 1.5 * small.messages && large.bytes <= 1.5 * small.bytes;
            assert!(small.bytes > 0.0 && is_bounded, "{request} of {prefix}: {small:?}, {large:?}");
        }
    }
}
