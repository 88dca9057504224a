//! Loses at least half of the nodes under load, while the others lag behind, and forces a layout without them.

use super::lasting_faults::{REPAIR_TIMEOUT, await_exits, await_forced_change, force_layout, split_members};
use super::probes::{call, check_progress, command};
use super::report::Report;
use super::simulation::Simulation;
use crate::checkers::Property;
use crate::config::{Fault, NetworkFaults, RunConfig, StrongWorkload, pick};
use crate::engine::{NO_NODE, Verbosity};
use crate::machine::DunlinMachine;
use crate::node::Death;
use dunlin_core::replication::{Condition, NewContent, Operation, Outcome};
use dunlin_model::base::Random;
use std::time::Duration;

/// The longest duration of each step in which only the clients act.
const MAX_STEP: Duration = Duration::from_secs(3);

/// Every request gets its response within this time.
const RESPONSE_TIME: Duration = Duration::from_secs(6);

/// The number of writes that the lost nodes receive while they are cut off.
const DIVERGING_WRITES: usize = 4;

/// Runs one seed of a forced change under load. All checkers apply, and excuse only the writes that no survivor stored.
pub fn takeover(seed: u64, verbosity: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let config = config(&mut random);
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, verbosity);
    simulation.start();
    simulation.finish_strong_namespace();
    run_load(&mut simulation);
    let (survivors, lost) = split_members(&mut simulation.world);
    make_lag(&mut simulation, &survivors);
    lose(&mut simulation, &lost);
    take_over(&mut simulation, &survivors, &lost);
    run_load(&mut simulation);
    simulation.run_liveness_phase();
    check_progress(&mut simulation, &survivors, "after a forced change");
    simulation.into_report(seed, format!("--takeover --seed {seed}"))
}

/// Draws a configuration whose faults lose no data, so that the oracle has no other reason to excuse a loss.
fn config(random: &mut Random) -> RunConfig {
    let sizes = [(2, 2), (3, 3), (3, 3), (4, 2), (4, 3), (4, 3), (4, 4), (5, 3), (5, 3), (5, 5), (6, 3), (7, 3)];
    let (nodes, replicas) = pick(random, &sizes);
    let transactions = pick(random, &[0.0, 0.2, 0.7]);
    let strong = StrongWorkload { keys: pick(random, &[2, 4, 8]), clients: 3, operations: usize::MAX, transactions };
    RunConfig {
        partitions: pick(random, &[1, 2, 4]),
        keys: pick(random, &[3, 10]),
        clients: 3,
        operations: usize::MAX,
        think_time: Duration::from_millis(pick(random, &[200, 500])),
        listings: 0.1,
        zones: pick(random, &[1, 2]),
        padding: pick(random, &[0, 40]),
        flush_delay: Duration::from_millis(pick(random, &[1, 5, 20])),
        network: NetworkFaults {
            loss: pick(random, &[0.0, 0.01, 0.1]),
            duplication: pick(random, &[0.0, 0.02]),
            replay: pick(random, &[0.0, 0.02]),
            tail: pick(random, &[0.0, 0.01]),
            delay: Duration::from_millis(pick(random, &[1, 5, 20])),
        },
        faults: [Fault::SlowLink, Fault::DropMessageKind].into(),
        fault_interval: Duration::from_secs(pick(random, &[1, 5])),
        layout_changes: Some(RunConfig::SCRIPTED),
        strong: random.chance(0.8).then_some(strong),
        partition_keys: random.clone().fork().chance(0.5),
        ..RunConfig::scripted(random, nodes, replicas)
    }
}

fn run_load(simulation: &mut Simulation) {
    let duration = simulation.world.cx.up_to(MAX_STEP);
    simulation.run_for(duration);
}

/// Makes the survivors miss different messages, one after the other. They may then catch up in part.
fn make_lag(simulation: &mut Simulation, survivors: &[usize]) {
    let mut avoided = Vec::new();
    for &node in survivors {
        let world = &mut simulation.world;
        if world.cx.random().chance(0.5) {
            // The node's stored data falls behind its registers, or its registers behind its stored data.
            let kind = pick(world.cx.random(), &["replicate", "strong"]);
            world.transport.network().withhold(node, kind);
        } else if world.cx.random().chance(0.8) {
            world.cx.record(node, "cut off", 0, 0);
            world.transport.network().isolate(&[node], world.nodes.len());
            // Otherwise the clients spend most of their time waiting for this node.
            if world.cx.random().chance(0.5) {
                avoided.push(node);
                world.clients.avoid(&avoided);
            }
        }
        run_load(simulation);
    }
    simulation.world.transport.network().heal_partitions();
    let catch_up = simulation.world.cx.long_tailed(1, 500);
    simulation.run_for(catch_up);
}

/// Stops the `lost` nodes, or leaves them running behind a partition.
fn lose(simulation: &mut Simulation, lost: &[usize]) {
    let world = &mut simulation.world;
    world.cx.record(NO_NODE, "majority lost", 0, 0);
    world.transport.network().isolate(lost, world.nodes.len());
    for &node in lost {
        world.nodes[node].set_death(Some(Death::Returned));
    }
    world.clients.avoid(lost);
    world.clients.on_majority_lost(&mut world.cx, &world.nodes);
    if world.cx.random().chance(0.3) {
        return diverge(simulation, lost);
    }
    for &node in lost {
        world.kill(node);
        world.cut_power(node);
    }
    run_load(simulation);
}

/// Overwrites keys on the `lost` nodes with a value that is in no history, so that any read of it is a violation.
fn diverge(simulation: &mut Simulation, lost: &[usize]) {
    simulation.run_for(RESPONSE_TIME);
    let mut keys = simulation.world.clients.keys(simulation.world.cx.config());
    simulation.world.cx.random().shuffle(&mut keys);
    for key in keys.into_iter().take(DIVERGING_WRITES) {
        let content = Some(NewContent { value: "diverged".into(), ..NewContent::default() });
        let put = command(key, Operation::Write { content, seen: None, condition: Condition::Always });
        if let Some(Outcome::Written(_)) = call(simulation, lost, put) {
            simulation.world.cx.count("takeover: lost nodes acknowledged a later write");
        }
    }
}

/// Forces the change. The lost nodes return during or after it, and a survivor may crash.
fn take_over(simulation: &mut Simulation, survivors: &[usize], lost: &[usize]) {
    simulation.world.clients.on_takeover(simulation.world.cx.config());
    let is_adopted = |simulation: &mut Simulation| {
        force_layout(&mut simulation.world, survivors[0], lost);
        survivors.iter().all(|node| !simulation.world.nodes[*node].metadata.layouts().newest().fenced.is_empty())
    };
    if !simulation.wait_until(REPAIR_TIMEOUT, is_adopted) {
        let detail = format!("nodes {survivors:?} do not adopt a forced layout");
        return simulation.world.cx.fail(Property::SafeMembershipChanges, detail);
    }
    let world = &mut simulation.world;
    if world.cx.random().chance(0.3) {
        let node = pick(world.cx.random(), survivors);
        world.crash(node);
    }
    if world.cx.random().chance(0.5) {
        await_forced_change(simulation, survivors[0], lost);
    }
    simulation.world.transport.network().heal_partitions();
    for &node in lost {
        simulation.world.restart(node);
    }
    await_forced_change(simulation, survivors[0], lost);
    await_exits(simulation, lost);
}
