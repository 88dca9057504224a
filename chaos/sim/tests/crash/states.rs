//! A short run of `chaos crash`.

use crate::sweep;
use dunlin_sim::crash::enumerate;

/// Enough to reach every step and file. A long run is `chaos crash --states 300000`.
const STATES: u64 = 14_000;

#[test]
fn no_crash_state_loses_or_resurrects_data() {
    let (states, broken) = enumerate(1, sweep::size(500, STATES));
    if let Some(broken) = broken {
        panic!("{broken:?}\n{states}");
    }
    if !sweep::is_exhaustive() {
        return;
    }
    assert!(states.total() >= STATES);
    let steps =
        ["job", "put", "overwrite", "delete", "batch", "hint", "hint done", "join", "abort", "drop", "crash recovery"];
    let compaction = ["compaction: copy, install", "compaction: retire"];
    for step in steps.into_iter().chain(compaction) {
        assert!(states.of_step(step) > 0, "no crash during step {step}:\n{states}");
    }
    for target in ["roll, output", "key file", "checkpoint", "manifest", "new segment", "names", "data keys"] {
        assert!(states.of_target(target) > 0, "no crash during a call on {target}:\n{states}");
    }
}

/// Regression test: the sync of a manifest that listed a new segment failed, the segment was renamed back, and recovery
/// reported it as lost.
#[test]
fn segment_keeps_its_name_if_the_manifest_may_list_it() {
    let (_, broken) = enumerate(3455, 200);
    assert!(broken.is_none(), "{broken:?}");
}

#[test]
fn same_seed_gives_same_states() {
    assert_eq!(enumerate(3, sweep::size(50, 500)).0, enumerate(3, sweep::size(50, 500)).0);
}
