//! Measures the size of a counter over many increments and restarts.

use super::requests::{expect, increment, send, start};
use crate::config::RunConfig;
use crate::faults::restart_in_memory;
use crate::run::actor_churn::{config, wait_until_stable};
use crate::run::probes::key;
use crate::run::simulation::Simulation;
use dunlin_core::control::ActorGcMode;
use dunlin_core::replication::Quorum;
use dunlin_model::base::Random;
use dunlin_model::causal::bytes_of_all;
use dunlin_store::Durability;
use std::time::Duration;

const NODES: usize = 3;

/// The time from the recovery of a node to the next restart. A restart interrupts actor GC, and so prevents folds.
const UPTIME: Duration = Duration::from_secs(5);
const IN_MEMORY_UPTIME: Duration = Duration::from_secs(12);

/// The bytes of all versions of a counter after each round, in which every node increments it once.
#[derive(Debug, Clone, Default)]
pub struct CounterSizes {
    /// The rounds before the first restart.
    pub without_restarts: Vec<usize>,
    /// The rounds that each follow the restart of one node.
    pub with_restarts: Vec<usize>,
}

/// Runs `rounds` rounds of each kind on three nodes. Fails if a request fails or the counter has a wrong value.
pub fn counter_sizes(durability: Durability, rounds: usize) -> Result<CounterSizes, String> {
    let mut random = Random::from_seed(1);
    let config = RunConfig {
        nodes: NODES,
        initial_nodes: NODES,
        partitions: 1,
        shards: 1,
        segment_bytes: 8 << 10,
        durability,
        actor_gc: ActorGcMode::Automatic,
        ..config(&mut random)
    };
    let mut simulation = start(config, random);
    wait_until_stable(&mut simulation);
    let mut sizes = CounterSizes::default();
    for round in 1..=rounds {
        sizes.without_restarts.push(run_round(&mut simulation, round)?);
    }
    for round in rounds + 1..=2 * rounds {
        let node = round % NODES;
        if durability == Durability::Memory {
            restart_in_memory(&mut simulation.world, node);
        } else {
            simulation.world.kill(node);
            simulation.world.cut_power(node);
            simulation.world.restart(node);
        }
        wait_until_stable(&mut simulation);
        simulation.run_for(if durability == Durability::Memory { IN_MEMORY_UPTIME } else { UPTIME });
        sizes.with_restarts.push(run_round(&mut simulation, round)?);
    }
    Ok(sizes)
}

fn run_round(simulation: &mut Simulation, round: usize) -> Result<usize, String> {
    let key = key("counter");
    for node in 0..NODES {
        send(simulation, node, &key, increment(1), Quorum::Majority)?;
    }
    let state = expect(simulation, &key, Some(&(round * NODES).to_string()))?;
    Ok(bytes_of_all(&state.versions))
}
