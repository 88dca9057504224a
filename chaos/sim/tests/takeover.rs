//! Forced changes under load. Use `chaos sim --takeover --seeds` to run more seeds.

use crate::sweep;
use dunlin_sim::{Counters, Verbosity, takeover};

#[test]
fn takeover_under_load_keeps_the_writes_that_survivors_stored() {
    let mut counters = Counters::default();
    // Only about one seed in sixty ends with a chosen write that survives in a register alone.
    for seed in 1..=sweep::size(3, 300) {
        let report = takeover(seed, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
        counters.merge(&report.counters);
    }
    let mut expected = vec!["acknowledged write remains OnReplica"];
    if sweep::is_exhaustive() {
        expected.extend([
            "acknowledged write remains InHint",
            "acknowledged write remains Nowhere",
            "strong key has one possible value",
            "strong key has several possible values",
            "lost nodes acknowledged a later write",
        ]);
    }
    for event in expected {
        assert!(counters.get(&format!("takeover: {event}")) > 0, "{event} is missing from:\n{counters}");
    }
}
