//! Runs a few seeds with every test run. Use `chaos sim --seeds` to run more.

use crate::sweep;
use dunlin_core::control::ActorGcMode;
use dunlin_core::node::NodeConfig;
use dunlin_model::base::Random;
use dunlin_sim::{Counters, DunlinMachine, Fault, Reduction, RunConfig, Verbosity, missing_coverage, run, run_reduced};
use dunlin_store::Durability;
use std::time::Duration;

#[test]
fn first_seeds_pass_and_cover_the_common_protocol_paths() {
    let mut counters = Counters::default();
    for seed in 0..sweep::size(2, 60) {
        let report = run(seed, &DunlinMachine::build, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
        counters.merge(&report.counters);
    }
    if !sweep::is_exhaustive() {
        return;
    }
    // These seeds are fixed, so they need no margin for chance and must cover as much as 100 arbitrary seeds.
    assert_eq!(missing_coverage(&counters, 100), Vec::<&str>::new(), "seen:\n{counters}");
}

#[test]
#[ignore = "slow tier"]
fn same_seed_gives_the_same_trace() {
    let reduction = Reduction { operations: sweep::size(Some(40), None), ..Reduction::default() };
    let trace = |seed| run_reduced(seed, &reduction, &DunlinMachine::build, Verbosity::Quiet).trace_hash;
    let other = trace(2);
    for seed in [1, 7, 11, 23].into_iter().take(sweep::size(1, 4)) {
        let first = trace(seed);
        assert_eq!(first, trace(seed));
        assert_ne!(first, other);
    }
}

/// Only one of several thousand seeds combines the slowest disks, the most contention, and the availability check.
#[test]
#[ignore = "slow tier"]
fn contended_transactions_are_available_on_slow_disks() {
    let is_selected = |seed: &u64| {
        let config = RunConfig::draw(&mut Random::from_seed(*seed));
        let is_contended = config.strong.is_some_and(|strong| strong.clients >= 5 && strong.transactions > 0.5);
        is_contended && config.is_fault_free() && config.flush_delay >= Duration::from_millis(50)
    };
    // A sample would hide the failures, so every run has all seeds.
    for seed in (0..).filter(is_selected).take(20) {
        let report = run(seed, &DunlinMachine::build, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
    }
}

#[test]
#[ignore = "slow tier"]
fn locks_and_idempotency_keys_keep_their_guarantees_under_faults() {
    let is_selected = |seed: &u64| {
        let config = RunConfig::draw(&mut Random::from_seed(*seed));
        config.lock_clients > 0 && config.repeating_clients > 0 && !config.faults.is_empty()
    };
    let mut counters = Counters::default();
    for seed in (0..).filter(is_selected).take(sweep::size(2, 20)) {
        let report = run(seed, &DunlinMachine::build, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
        counters.merge(&report.counters);
    }
    for name in ["lock: granted", "lock: renewed", "lock: long poll", "idempotency: applied"] {
        assert!(counters.get(name) > 0, "{name} is missing in:\n{counters}");
    }
}

#[test]
fn a_fifth_of_the_seeds_run_the_shipped_node_configuration_with_every_fault() {
    let draws = (0..500).map(|seed| RunConfig::draw(&mut Random::from_seed(seed)));
    let is_shipped =
        |run: &RunConfig| run.node_config() == NodeConfig::default() && run.durability == Durability::Fsync;
    let shipped: Vec<RunConfig> = draws.filter(is_shipped).collect();
    assert!(shipped.len() >= 100, "only {} of 500 seeds use the default configuration", shipped.len());
    for fault in Fault::ALL {
        assert!(shipped.iter().any(|run| run.faults.contains(&fault)), "{fault:?}");
    }
    assert!(shipped.iter().any(|run| run.layout_changes.is_some()));
}

#[test]
fn every_actor_gc_mode_is_drawn_and_only_with_valid_settings() {
    let draws: Vec<RunConfig> = (0..500).map(|seed| RunConfig::draw(&mut Random::from_seed(seed))).collect();
    for mode in [ActorGcMode::Never, ActorGcMode::OnRequest, ActorGcMode::Automatic] {
        assert!(draws.iter().any(|run| run.actor_gc == mode), "{mode:?}");
    }
    for run in draws.iter().filter(|run| run.actor_gc == ActorGcMode::Never) {
        assert_eq!(run.actor_gc_requests, None);
    }
}

#[test]
fn acknowledged_policy_is_in_force_on_responsive_nodes_and_survives_a_lost_disk() {
    let run = |seed| dunlin_sim::policy_durability(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let acknowledged: Vec<bool> = (0..sweep::size(10, 500)).map(run).collect();
    assert!(acknowledged.contains(&true) && acknowledged.contains(&false), "{acknowledged:?}");
}
