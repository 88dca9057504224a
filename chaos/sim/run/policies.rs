//! Changes a policy while some nodes have failed, and then destroys the disk of the node that made the change.

use super::simulation::{STARTUP_TIME, Simulation};
use crate::config::{NetworkFaults, RunConfig, pick};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::node::POLICY_NAMES;
use dunlin_model::base::Random;
use dunlin_model::policy::{PolicyEdit, PolicyError};
use std::time::Duration;

/// Longer than a change waits for other nodes, and than nodes need to synchronize after a restart.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Runs one seed. Returns whether the change was acknowledged, or the violated property.
pub fn policy_durability(seed: u64) -> Result<bool, String> {
    let mut random = Random::from_seed(seed);
    let nodes = pick(&mut random, &[3, 4, 5]);
    let config = config(&mut random, nodes);
    let mut simulation = Simulation::new(config, random.fork(), &DunlinMachine::build, Verbosity::Quiet);
    simulation.start_nodes();
    simulation.run_for(2 * STARTUP_TIME);
    let responsive = 1 + random.below(nodes as u64) as usize;
    for node in responsive..nodes {
        if random.chance(0.5) {
            simulation.world.kill(node);
        } else {
            simulation.world.pause(node, 2 * SETTLE_TIME);
        }
    }
    // The failure detector may or may not have noticed the failures.
    simulation.run_for(pick(&mut random, &[Duration::ZERO, SETTLE_TIME]));
    let response = change(&mut simulation).ok_or("the change got no response")?;
    if response.is_ok() != (2 * responsive > nodes) {
        return Err(format!("with {responsive} of {nodes} nodes, the response was {response:?}"));
    }
    expect_in_force(&simulation, responsive, "at the response")?;
    if response.is_ok() {
        for node in 0..nodes {
            simulation.world.kill(node);
        }
        simulation.world.record_disk_loss();
        simulation.world.nodes.wipe(0);
        for node in 0..nodes {
            simulation.world.restart(node);
        }
        simulation.run_for(3 * SETTLE_TIME);
        expect_in_force(&simulation, nodes, "after the loss of one disk")?;
    }
    match simulation.world.cx.violations().first() {
        Some(violation) => Err(violation.detail.clone()),
        None => Ok(response.is_ok()),
    }
}

fn config(random: &mut Random, nodes: usize) -> RunConfig {
    let network = NetworkFaults {
        loss: pick(random, &[0.0, 0.02]),
        duplication: pick(random, &[0.0, 0.2]),
        delay: Duration::from_millis(pick(random, &[1, 5, 50])),
        ..NetworkFaults::NONE
    };
    RunConfig { keys: 0, clients: 0, operations: 0, network, ..RunConfig::scripted(random, nodes, 3) }
}

/// Sets a policy at node 0, and stops the simulation at the event that delivers the response.
fn change(simulation: &mut Simulation) -> Option<Result<(), PolicyError>> {
    let world = &mut simulation.world;
    let request = world.next_admin_request();
    let edits = vec![(POLICY_NAMES[0].to_owned(), PolicyEdit::Set("changed".into()))];
    world.policy_clients.write(&mut world.cx, &world.nodes[0], request, edits);
    let deadline = simulation.now() + SETTLE_TIME;
    while simulation.step(deadline) {
        if let Some(response) = simulation.world.policy_clients.take_response() {
            return Some(response);
        }
    }
    None
}

/// Checks the first `count` nodes.
fn expect_in_force(simulation: &Simulation, count: usize, when: &str) -> Result<(), String> {
    for node in simulation.world.nodes.iter().take(count) {
        if node.control().is_none_or(|control| control.policies().get(POLICY_NAMES[0]).is_none()) {
            return Err(format!("{when}, the change is not in force on node {}", node.index()));
        }
    }
    Ok(())
}
