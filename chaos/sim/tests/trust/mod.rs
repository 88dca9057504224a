//! Simulates peer trust: the core's decisions and the policy replicator, with modelled certificates and layouts.
//! `DUNLIN_TRUST_SEED` selects one seed.

mod certificate;
mod node;
mod operator;
mod oracle;
mod world;

use crate::sweep;
use operator::Operator;
use std::collections::BTreeSet;

#[test]
#[ignore = "slow tier"]
fn members_are_admitted_and_removed_nodes_are_refused() {
    if let Ok(seed) = std::env::var("DUNLIN_TRUST_SEED") {
        Operator::new(seed.parse().unwrap()).run();
        return;
    }
    let mut events = BTreeSet::new();
    for seed in 1..=sweep::size(100, 2_000) {
        println!("seed {seed}");
        events.extend(Operator::new(seed).run());
    }
    let commands = ["removal", "removal to a gateway", "death", "takeover", "revocation", "readmission", "rotation"];
    let faults = ["wipe", "rebuild", "restore", "restart", "partition", "absence", "remedy: append a CA"];
    for event in commands.into_iter().chain(faults) {
        assert!(events.contains(event), "no seed had the event {event:?}");
    }
}
