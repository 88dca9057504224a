//! Concurrent patches, with and without faults.

use crate::sweep;
use dunlin_sim::{Counters, patches};

#[test]
fn acknowledged_patch_is_applied_once_and_refused_patch_never() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(5, 40) {
        counters.merge(&patches(seed).unwrap_or_else(|violations| panic!("seed {seed}: {violations:?}")));
    }
    assert!(counters.get("patches: acknowledged") > 0);
    if sweep::is_exhaustive() {
        for event in ["refused", "unknown", "siblings"] {
            assert!(counters.get(&format!("patches: {event}")) > 0, "{event} is missing from:\n{counters}");
        }
    }
}
