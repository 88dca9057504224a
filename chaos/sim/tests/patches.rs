//! Concurrent patches, with and without faults.

use crate::sweep;
use dunlin_sim::{Counters, conversion, patches};

#[test]
fn acknowledged_patch_is_applied_once_and_refused_patch_never() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(5, 40) {
        counters.merge(&patches(seed).unwrap_or_else(|violations| panic!("seed {seed}: {violations:?}")));
    }
    assert!(counters.get("patches: acknowledged") > 0 && counters.get("stock: taken") > 0);
    if sweep::is_exhaustive() {
        assert!(counters.get("stock: sold out") > 0);
        for event in ["refused", "unknown"] {
            assert!(counters.get(&format!("patches: {event}")) > 0, "{event} is missing from:\n{counters}");
        }
    }
}

#[test]
fn table_keeps_its_values_and_serves_while_it_becomes_strong() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(3, 60) {
        counters.merge(&conversion(seed).unwrap_or_else(|violations| panic!("seed {seed}: {violations:?}")));
    }
    assert!(counters.get("patches: acknowledged") > 0);
}
