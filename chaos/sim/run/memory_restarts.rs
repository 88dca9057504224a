//! Restarts the nodes of an in-memory cluster under load, first one at a time and then all together.

use super::actor_churn::{config, largest_clock, wait_until_stable};
use super::simulation::Simulation;
use crate::checkers::Violation;
use crate::config::{RunConfig, StrongWorkload};
use crate::engine::Verbosity;
use crate::faults::{restart_all_in_memory, restart_in_memory};
use crate::machine::DunlinMachine;
use dunlin_core::control::ActorGcMode;
use dunlin_model::base::Random;
use dunlin_store::Durability;
use std::time::Duration;

/// The time between two restarts. Every node writes with its new actor, and actor GC gets time for a round.
const LOAD_TIME: Duration = Duration::from_secs(12);

/// The result of [`memory_restarts`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartReport {
    /// The highest number of actors in any clock after a single restart.
    pub max_actors: usize,
    /// The violations that the checkers found.
    pub violations: Vec<Violation>,
}

/// Runs `nodes` nodes that all store every key, with eventual and strong clients. Restarts one node after the other,
/// `restarts` times in all, and then the whole cluster.
pub fn memory_restarts(seed: u64, nodes: usize, restarts: usize) -> RestartReport {
    let mut random = Random::from_seed(seed);
    let config = RunConfig {
        nodes,
        initial_nodes: nodes,
        replicas: nodes,
        max_replicas: nodes,
        durability: Durability::Memory,
        actor_gc: ActorGcMode::Automatic,
        clients: 2,
        think_time: Duration::from_secs(1),
        strong: Some(StrongWorkload { keys: 2, clients: 1, operations: usize::MAX, transactions: 0.2 }),
        ..config(&mut random)
    };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.start();
    simulation.run_for(LOAD_TIME);
    let mut max_actors = 0;
    for restart in 0..restarts {
        restart_in_memory(&mut simulation.world, restart % nodes);
        wait_until_stable(&mut simulation);
        run_load(&mut simulation);
        max_actors = max_actors.max(largest_clock(&simulation.world.nodes).entries);
    }
    restart_all_in_memory(&mut simulation.world);
    wait_until_stable(&mut simulation);
    simulation.run_for(LOAD_TIME);
    simulation.run_liveness_phase();
    RestartReport { max_actors, violations: simulation.world.cx.violations().to_vec() }
}

/// Runs the load for [`LOAD_TIME`], and again if the operator has forced a recovery, which cancels a round of actor GC.
fn run_load(simulation: &mut Simulation) {
    let generation = |simulation: &Simulation| simulation.world.nodes.newest_layout().strong_generation();
    let before = generation(simulation);
    simulation.run_for(LOAD_TIME);
    if generation(simulation) != before {
        simulation.run_for(LOAD_TIME);
    }
}
