//! Checks rolling and full restarts of clusters in in-memory mode.

use dunlin_sim::memory_restarts;

#[test]
#[ignore = "slow tier"]
fn clocks_stay_small_over_many_restarts() {
    let report = memory_restarts(1, 3, 30);
    assert_eq!(report.violations, []);
    // Actor GC starts at 19 entries. Without it, the clocks would have more than 30.
    assert!((10..=24).contains(&report.max_actors), "{report:?}");
}

#[test]
fn strong_keys_survive_a_rolling_restart_of_two_replicas() {
    assert_eq!(memory_restarts(2, 2, 6).violations, []);
}

#[test]
fn single_node_recovers_by_itself() {
    assert_eq!(memory_restarts(3, 1, 0).violations, []);
}
