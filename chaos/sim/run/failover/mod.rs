//! Checks that a failed node fails no request at the other nodes, and that slow nodes are not taken for failed ones.

mod load;

use super::scaling;
use super::script::run_script;
use super::simulation::{STARTUP_TIME, Simulation};
use crate::config::{RunConfig, StrongWorkload, placed_key};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use dunlin_core::node::NodeEvent;
use dunlin_model::base::Random;
use load::{BUSY_KEYS, Load, SHARED_KEYS};
use std::time::Duration;

const PARTITIONS: u32 = 8;

/// The time between two rounds of requests.
const INTERVAL: Duration = Duration::from_millis(100);

/// The longest time between two rounds of a burst. It is about one step of a transaction.
const BURST_INTERVAL: Duration = Duration::from_micros(600);

/// The duration of the load before and after an outage.
const HEALTHY_TIME: Duration = Duration::from_millis(500);

/// The node returns when the first requests to it time out, before that, or after the failure detector has noticed.
const OUTAGES: [Duration; 3] = [Duration::from_secs(2), Duration::from_millis(400), Duration::from_secs(12)];

/// Connections survive a shorter cut, and QUIC then retransmits their messages.
const RETRANSMITTED_OUTAGE: Duration = Duration::from_secs(1);

/// The duration of the load in a run without a fault.
const SLOW_LOAD_TIME: Duration = Duration::from_secs(3);

/// The time for the last responses, and for late messages to take effect.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// The way in which a node fails.
#[derive(Debug, Clone, Copy)]
pub enum NodeFault {
    /// The process exits, and restarts later.
    Kill,
    /// The process pauses, and later receives the messages that were sent to it.
    Freeze,
    /// All links of the node are cut for some time.
    CutOff,
}

/// The reason why all nodes of a healthy cluster respond slowly.
#[derive(Debug, Clone, Copy)]
pub enum Slowness {
    /// A disk operation takes up to this long.
    Disks(Duration),
    /// Each node is a site, with this round-trip time to the others.
    Sites(Duration),
}

/// Fails one of `nodes` nodes under load, with the default settings on a local network. Returns the violations.
pub fn failover(seed: u64, nodes: usize, fault: NodeFault) -> Vec<String> {
    let mut random = Random::from_seed(seed);
    let mut simulation = start(scaling::config(&mut random, nodes, PARTITIONS), random, Duration::ZERO);
    let outage = OUTAGES[seed as usize % OUTAGES.len()];
    let victim = first_primary(&simulation, BUSY_KEYS[seed as usize % BUSY_KEYS.len()]);
    let survivors: Vec<usize> = (0..nodes).filter(|node| *node != victim).collect();
    let mut load = Load::default();
    run_load(&mut simulation, &mut load, &survivors, HEALTHY_TIME);
    // The victim fails while it coordinates transactions at different stages, whose keys the next burst needs.
    run_burst(&mut simulation, &mut load, &[victim]);
    let failed_at = simulation.now();
    match fault {
        NodeFault::Kill => simulation.world.kill(victim),
        NodeFault::Freeze => simulation.world.pause(victim, outage),
        NodeFault::CutOff if outage < RETRANSMITTED_OUTAGE => {
            simulation.world.transport.network().stall_links(victim, nodes, failed_at + outage)
        }
        NodeFault::CutOff => simulation.world.transport.network().isolate(&[victim], nodes),
    }
    run_burst(&mut simulation, &mut load, &survivors);
    run_load(&mut simulation, &mut load, &survivors, outage);
    simulation.world.restart(victim);
    simulation.world.transport.network().heal_partitions();
    run_load(&mut simulation, &mut load, &survivors, HEALTHY_TIME);
    let mut violations = finish(&mut simulation, &load);
    violations.extend(load.failed_or_slow_requests(victim, failed_at));
    violations
}

/// Runs the same load on three slow nodes without a fault, where no consensus round may fail. Returns the violations.
pub fn slow_cluster(seed: u64, slowness: Slowness) -> Vec<String> {
    let mut random = Random::from_seed(seed);
    let config = scaling::config(&mut random, 3, PARTITIONS);
    let mut simulation = match slowness {
        Slowness::Disks(flush_delay) => start(RunConfig { flush_delay, ..config }, random, Duration::ZERO),
        Slowness::Sites(round_trip) => start(RunConfig { zones: 3, ..config }, random, round_trip / 2),
    };
    // The rounds that create the namespace do not count.
    *simulation.world.cx.counters() = Default::default();
    let mut load = Load::default();
    run_load(&mut simulation, &mut load, &[0, 1, 2], SLOW_LOAD_TIME);
    let mut violations = finish(&mut simulation, &load);
    let counters = simulation.world.cx.counters();
    let failed = counters.get(&format!("{:?}", NodeEvent::StrongRoundFailed));
    let chosen = counters.get(&format!("{:?}", NodeEvent::StrongRoundChosen));
    if failed > 0 || chosen == 0 {
        violations.push(format!("{failed} consensus rounds failed, and {chosen} succeeded"));
    }
    violations
}

fn start(config: RunConfig, random: Random, link_latency: Duration) -> Simulation {
    let strong = Some(StrongWorkload { keys: 0, clients: 0, operations: 0, transactions: 0.0 });
    let config = RunConfig { strong, partition_keys: false, ..config };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.world.transport.network().set_latency(link_latency);
    simulation.start_nodes();
    simulation.finish_strong_namespace();
    simulation.run_for(STARTUP_TIME);
    simulation
}

fn first_primary(simulation: &Simulation, name: &str) -> usize {
    let world = &simulation.world;
    let layout = world.nodes.newest_layout();
    let partition = layout.partitioning.of(&placed_key(world.cx.config(), name));
    world.nodes.index_of(layout.primaries(partition)[0]).expect("a primary is a node")
}

fn run_load(simulation: &mut Simulation, load: &mut Load, nodes: &[usize], duration: Duration) {
    for _ in 0..duration.as_millis() / INTERVAL.as_millis() {
        load.start_round(&mut simulation.world, nodes);
        simulation.run_for(INTERVAL);
    }
}

/// Sends a request for each of the shared keys, almost at the same time.
fn run_burst(simulation: &mut Simulation, load: &mut Load, nodes: &[usize]) {
    for _ in 0..SHARED_KEYS {
        load.start_round(&mut simulation.world, nodes);
        let pause = simulation.world.cx.up_to(BURST_INTERVAL);
        simulation.run_for(pause);
    }
}

/// Returns the wrong final values, and the violations of the simulator's checkers, which include missing responses.
fn finish(simulation: &mut Simulation, load: &Load) -> Vec<String> {
    simulation.run_for(SETTLE_TIME);
    let load = load.clone();
    let wrong = run_script(simulation, "final reads", async move |cluster| load.wrong_values(&cluster).await);
    let mut violations = wrong.unwrap_or_default();
    violations.extend(simulation.world.cx.violations().iter().map(ToString::to_string));
    violations
}
