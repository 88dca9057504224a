//! Changes of schemas. Use `chaos sim --schemas --seeds` to run more seeds.

use crate::sweep;
use dunlin_sim::{Counters, Verbosity, schema_changes};

#[test]
fn change_hides_no_write_and_ends_after_any_crash() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(2, 60) {
        let report = schema_changes(seed, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
        counters.merge(&report.counters);
    }
    let mut expected = vec!["changed"];
    if sweep::is_exhaustive() {
        expected.extend(["racing put acknowledged", "refused because of a key", "completed without its request"]);
        expected.extend(["crashed at Proposing", "crashed at Freezing", "crashed at Frozen", "crashed at Ending"]);
    }
    for event in expected {
        assert!(counters.get(&format!("schema: {event}")) > 0, "{event} is missing from:\n{counters}");
    }
}
