//! Restarts the nodes one at a time, while watchers move between the nodes or conditional writes race.

use super::actor_churn::{config, wait_until_stable};
use super::simulation::Simulation;
use crate::checkers::Violation;
use crate::config::RunConfig;
use crate::engine::{Counters, Verbosity};
use crate::machine::DunlinMachine;
use dunlin_core::control::ActorGcMode;
use dunlin_model::base::Random;
use std::time::Duration;

/// The time before each restart, and the time for which the node is down.
const INTERVAL: Duration = Duration::from_secs(5);

const NODES: usize = 4;

/// Runs four nodes, and restarts one after the other with its change log, `restarts` times in all. Returns the counters of
/// the run, or the violations that the checkers found.
pub fn watched_restarts(seed: u64, restarts: usize) -> Result<Counters, Vec<Violation>> {
    let mut random = Random::from_seed(seed);
    let config = RunConfig {
        nodes: NODES,
        initial_nodes: NODES,
        actor_gc: ActorGcMode::Automatic,
        watchers: 4,
        watched_prefixes: &["key-0", "key-2"],
        ..config(&mut random)
    };
    restart_in_turn(config, random, restarts, INTERVAL)
}

/// Like [`watched_restarts`], for racing conditional writes of one key, which must have one winner.
pub fn racing_restarts(seed: u64, restarts: usize) -> Result<Counters, Vec<Violation>> {
    let mut random = Random::from_seed(seed);
    let config = RunConfig {
        nodes: NODES,
        initial_nodes: NODES,
        racing: true,
        keys: 1,
        think_time: Duration::from_millis(30),
        flush_delay: Duration::from_millis(20),
        ..config(&mut random)
    };
    restart_in_turn(config, random, restarts, Duration::from_secs(1))
}

fn restart_in_turn(
    config: RunConfig,
    random: Random,
    restarts: usize,
    interval: Duration,
) -> Result<Counters, Vec<Violation>> {
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.start();
    for node in (0..NODES).cycle().take(restarts) {
        simulation.run_for(interval);
        let world = &mut simulation.world;
        world.nodes[node].save_change_log(&mut world.cx);
        world.kill(node);
        world.nodes[node].storage.machine_mut().end_process();
        simulation.run_for(interval);
        simulation.world.restart(node);
        wait_until_stable(&mut simulation);
    }
    simulation.run_liveness_phase();
    let cx = &mut simulation.world.cx;
    if cx.has_failed() { Err(cx.violations().to_vec()) } else { Ok(cx.counters().clone()) }
}
