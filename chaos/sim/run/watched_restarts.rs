//! Restarts or throttles the nodes one at a time, while watchers move between the nodes or conditional writes race.

use super::actor_churn::{config, wait_until_stable};
use super::simulation::Simulation;
use crate::checkers::{Property, Violation};
use crate::config::RunConfig;
use crate::engine::{Counters, Verbosity};
use crate::machine::DunlinMachine;
use dunlin_core::control::ActorGcMode;
use dunlin_model::base::{NodeId, Random};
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
    restart_in_turn(racing_config(&mut random), random, restarts, Duration::from_secs(1))
}

/// Like [`racing_restarts`], but each node in turn gets 2% of the time. All nodes must agree that it is slow, and
/// later that it has recovered.
pub fn racing_slow_nodes(seed: u64) -> Result<Counters, Vec<Violation>> {
    let mut random = Random::from_seed(seed);
    let config = RunConfig { think_time: Duration::from_millis(200), ..racing_config(&mut random) };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.start();
    wait_until_stable(&mut simulation);
    for node in 0..NODES {
        for _ in 0..80 {
            simulation.world.pause(node, Duration::from_millis(88));
            simulation.run_for(Duration::from_millis(90));
        }
        let id = simulation.world.nodes[node].id();
        check_slow_nodes(&mut simulation, &[id]);
        simulation.run_for(Duration::from_secs(18));
        check_slow_nodes(&mut simulation, &[]);
    }
    finish(&mut simulation)
}

fn check_slow_nodes(simulation: &mut Simulation, expected: &[NodeId]) {
    let world = &mut simulation.world;
    for node in 0..NODES {
        let slow = world.nodes[node].view().map(|view| &view.slow);
        if !slow.is_some_and(|slow| slow.iter().eq(expected)) {
            world.cx.fail(Property::Availability, format!("node {node} considers {slow:?} slow, not {expected:?}"));
        }
    }
}

fn racing_config(random: &mut Random) -> RunConfig {
    RunConfig {
        nodes: NODES,
        initial_nodes: NODES,
        racing: true,
        keys: 1,
        think_time: Duration::from_millis(30),
        flush_delay: Duration::from_millis(20),
        ..config(random)
    }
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
    finish(&mut simulation)
}

fn finish(simulation: &mut Simulation) -> Result<Counters, Vec<Violation>> {
    simulation.run_liveness_phase();
    let cx = &mut simulation.world.cx;
    if cx.has_failed() { Err(cx.violations().to_vec()) } else { Ok(cx.counters().clone()) }
}
