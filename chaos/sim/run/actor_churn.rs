//! Measures how clocks and tokens grow as disks and nodes are replaced, and how actor GC shrinks them again.

use super::convergence::unfinished_changes;
use super::simulation::{CHECK_INTERVAL, STARTUP_TIME, Simulation};
use crate::checkers::{Property, Violation};
use crate::config::{Encoding, RunConfig};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::node::{Nodes, SimNode};
use dunlin_core::control::{ActorGcMode, ControlInput};
use dunlin_model::base::{Key, Random};
use dunlin_model::causal::{DotSet, Token, TokenSecret};
use std::time::Duration;

/// A bootstrap, a node replacement or a round of actor GC must complete within this time.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The time between two replacements. It is long enough for every node to write with its new actor.
const LOAD_TIME: Duration = Duration::from_secs(4);

/// The size of the largest clock of any replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockSize {
    /// The number of actors in the clock.
    pub entries: usize,
    /// The length of a token that contains the clock.
    pub token_bytes: usize,
}

/// The result of [`actor_churn`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChurnReport {
    /// The size before the first replacement.
    pub initial: ClockSize,
    /// The size after the last replacement.
    pub after_churn: ClockSize,
    /// The size after a final round of actor GC.
    pub after_gc: ClockSize,
    /// The number of rounds that the nodes started by themselves before the final one.
    pub automatic_rounds: u64,
    /// The violations that the checkers found.
    pub violations: Vec<Violation>,
}

/// Runs four nodes and one spare under light load, and alternately replaces a disk and a node, `losses` times in all.
pub fn actor_churn(seed: u64, losses: usize, actor_gc: ActorGcMode) -> ChurnReport {
    let mut random = Random::from_seed(seed);
    let config = RunConfig { actor_gc, ..config(&mut random) };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.start();
    simulation.run_for(LOAD_TIME * 4);
    let initial = largest_clock(&simulation.world.nodes);
    for loss in 0..losses {
        if loss % 2 == 0 {
            replace_member_disk(&mut simulation)
        } else {
            replace_node(&mut simulation)
        }
        simulation.run_for(LOAD_TIME);
    }
    let after_churn = largest_clock(&simulation.world.nodes);
    let automatic_rounds = simulation.world.nodes.newest_layout().epoch;
    collect_actors(&mut simulation);
    simulation.run_for(LOAD_TIME * 4);
    let after_gc = largest_clock(&simulation.world.nodes);
    simulation.run_liveness_phase();
    let violations = simulation.world.cx.violations().to_vec();
    ChurnReport { initial, after_churn, after_gc, automatic_rounds, violations }
}

pub(super) fn config(random: &mut Random) -> RunConfig {
    RunConfig {
        initial_nodes: 4,
        partitions: 2,
        shards: 2,
        keys: 8,
        clients: 4,
        operations: usize::MAX,
        think_time: Duration::from_millis(300),
        plain: 1.0,
        deletes: 0.2,
        reads: 0.3,
        other_quorums: 0.0,
        local_quorums: 0.0,
        padding: 0,
        encoding: Encoding::Direct,
        flush_delay: Duration::from_millis(1),
        compaction: None,
        layout_changes: Some(RunConfig::SCRIPTED),
        ..RunConfig::scripted(random, 5, 3)
    }
}

/// Runs until every node is running and complete, and no layout change is in progress.
pub(super) fn wait_until_stable(simulation: &mut Simulation) {
    simulation.run_for(STARTUP_TIME);
    let end = simulation.now() + TIMEOUT;
    loop {
        simulation.run_for(CHECK_INTERVAL);
        let nodes = &mut simulation.world.nodes;
        let unfinished = unfinished_changes(nodes);
        if unfinished.is_empty() && nodes.iter_mut().all(SimNode::is_complete) {
            return;
        }
        if simulation.now() >= end || simulation.has_failed() {
            let detail = format!("the cluster did not stabilize: {unfinished:?}");
            return simulation.world.cx.fail(Property::Convergence, detail);
        }
    }
}

pub(super) fn replace_disk(simulation: &mut Simulation, node: usize) {
    let world = &mut simulation.world;
    world.record_disk_loss();
    world.kill(node);
    world.nodes[node].storage.wipe();
    world.restart(node);
    wait_until_stable(simulation);
}

fn replace_member_disk(simulation: &mut Simulation) {
    let world = &mut simulation.world;
    let layout = world.nodes.newest_layout();
    let member = world.nodes.iter().position(|node| layout.node(node.id()).is_some() && world.cx.random().chance(0.5));
    replace_disk(simulation, member.unwrap_or_default());
}

fn replace_node(simulation: &mut Simulation) {
    let newest = simulation.world.nodes.newest_layout();
    let Some(spare) = simulation.world.nodes.iter().position(|node| newest.node(node.id()).is_none()) else { return };
    replace_disk(simulation, spare);
    let world = &mut simulation.world;
    let mut nodes = newest.nodes.clone();
    let leaving = world.cx.random().below(nodes.len() as u64) as usize;
    nodes[leaving] = world.nodes.full_layout().nodes[spare].clone();
    let layout = newest.change(nodes, newest.replicas).expect("a replacement keeps the number of nodes");
    world.propose_layout(spare, newest.version, layout);
    wait_until_stable(simulation);
}

pub(super) fn collect_actors(simulation: &mut Simulation) {
    let epoch = simulation.world.nodes.newest_layout().epoch + 1;
    simulation.world.send_control(0, ControlInput::StartActorGc);
    let end = simulation.now() + TIMEOUT;
    while simulation.now() < end && clocks(&simulation.world.nodes).iter().any(|clock| clock.gc_watermark() != epoch) {
        simulation.run_for(CHECK_INTERVAL);
    }
}

/// Returns the clock of every partition on each of its running primaries.
fn clocks(nodes: &Nodes) -> Vec<DotSet> {
    let layout = &nodes.newest_layout();
    let of_partition = |partition| {
        let primaries = nodes.iter().filter(move |node| layout.is_primary(partition, node.id()));
        primaries.filter_map(move |node| Some(node.process()?.clock(partition)))
    };
    layout.partitioning.all().flat_map(of_partition).collect()
}

pub(super) fn largest_clock(nodes: &Nodes) -> ClockSize {
    let secret = TokenSecret::new([1; 32]);
    let key = Key::new("k").expect("the key is valid");
    let size = |clock: DotSet| ClockSize {
        entries: clock.iter().count(),
        token_bytes: Token { context: clock, live_hash: 0 }.sign(&secret, &key, &DotSet::EMPTY).len(),
    };
    clocks(nodes).into_iter().map(size).max_by_key(|size| size.entries).unwrap_or_default()
}
