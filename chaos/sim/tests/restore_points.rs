//! Continuous backups. Use `chaos sim --restore-points --seeds` to run more seeds.

use crate::sweep;
use dunlin_sim::{Counters, Verbosity, restore_points};

#[test]
fn restore_points_have_all_acknowledged_writes_and_whole_transactions() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(2, 60) {
        let report = restore_points(seed, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
        counters.merge(&report.counters);
    }
    let mut expected = vec!["stored after comparing", "pause Start"];
    if sweep::is_exhaustive() {
        expected.extend(["stored after resuming", "changes missed"]);
    }
    for event in expected {
        assert!(counters.get(&format!("restore points: {event}")) > 0, "{event} is missing from:\n{counters}");
    }
}
