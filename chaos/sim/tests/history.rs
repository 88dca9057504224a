//! The history of a namespace. Use `chaos sim --history --seeds` to run more seeds.

use crate::sweep;
use dunlin_sim::{Counters, Verbosity, history};

#[test]
fn history_has_each_committed_write_once_and_in_order() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(3, 200) {
        let report = history(seed, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
        counters.merge(&report.counters);
    }
    let mut expected = vec!["acknowledged", "refused", "Put", "Delete", "Expire"];
    if sweep::is_exhaustive() {
        expected.push("unknown");
    }
    for event in expected {
        assert!(counters.get(&format!("history: {event}")) > 0, "{event} is missing from:\n{counters}");
    }
}
