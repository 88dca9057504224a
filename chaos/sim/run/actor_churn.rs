//! What many lost disks and replacements do to clocks and tokens, and what a seal makes of it.

use super::checkers::Violation;
use super::cluster::full_layout;
use super::dunlin::DunlinMachine;
use super::run::{FIRST_MEETING, LOOK};
use super::swarm::{Detection, Encoding, NetworkFaults, RunConfig, Survivors};
use super::trace::Verbosity;
use super::world::World;
use dunlin_core::base::{Key, Random};
use dunlin_core::causal::{DotSet, Token, TokenSecret};
use dunlin_core::node::{ActorGcMode, ControlInput, NodeConfig};
use dunlin_core::ring::{LayoutNode, PartitionId};
use dunlin_core::store::Durability;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A lost disk is filled, a node replaced, or everything sealed within less of virtual time.
const PATIENCE: Duration = Duration::from_secs(120);

/// How long clients go on between two losses: every node writes under its new actor.
const BETWEEN: Duration = Duration::from_secs(4);

/// The largest clock of all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClockSize {
    /// Actors in it.
    pub entries: usize,
    /// How long a token is that carries it.
    pub token_bytes: usize,
}

/// How clocks and tokens fare.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChurnReport {
    /// With all disks the first.
    pub initial: ClockSize,
    /// After the losses.
    pub after_churn: ClockSize,
    /// After a seal.
    pub after_gc: ClockSize,
    /// How often nodes sealed of themselves before that.
    pub automatic_rounds: u64,
    /// Promises that did not hold.
    pub violations: Vec<Violation>,
}

/// Four nodes and one to spare, under light load, whose nodes may seal of themselves. In turn a disk is lost, and a node is replaced by one with a new disk.
pub fn actor_churn(seed: u64, losses: usize, sealing: ActorGcMode) -> ChurnReport {
    let mut random = Random::from_seed(seed);
    let swarm = swarm(&mut random);
    let layout = full_layout(&swarm, &mut random);
    let machines = layout.nodes.iter().map(|node| DunlinMachine::build(node.id, &mut random)).collect();
    let mut world = World::new(swarm, layout, random, machines, Verbosity::Quiet);
    world.sealing = sealing;
    world.begin();
    // Changes are asked for here alone, and judged as in other runs.
    world.swarm.layout_changes = Some(PATIENCE);
    world.go_on_for(BETWEEN * 4);
    let new = world.largest_clock();
    for loss in 0..losses {
        if loss % 2 == 0 {
            world.lose_a_disk()
        } else {
            world.replace_a_node()
        }
        world.go_on_for(BETWEEN);
    }
    let (worn, seals) = (world.largest_clock(), world.newest_layout().epoch);
    world.seal_now();
    world.go_on_for(BETWEEN * 4);
    let sealed = world.largest_clock();
    world.calm();
    ChurnReport { initial: new, after_churn: worn, after_gc: sealed, automatic_rounds: seals, violations: world.broken }
}

fn swarm(random: &mut Random) -> RunConfig {
    let drawn = RunConfig::draw(random);
    RunConfig {
        nodes: 5,
        replicas: 3,
        max_replicas: 3,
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
        listings: 0.0,
        other_quorums: 0.0,
        padding: 0,
        // Not quite fair: requests may fail while a disk is lost.
        network: NetworkFaults { delay: Duration::from_millis(1), ..NetworkFaults::NONE },
        encoding: Encoding::Direct,
        detection: Detection::Real,
        flush_delay: Duration::from_millis(1),
        compaction: None,
        scrub: None,
        layout_changes: None,
        actor_gc_requests: None,
        faults: BTreeSet::new(),
        hint_bytes: NodeConfig::default().hint_bytes,
        durability: Durability::Fsync,
        survivors: Survivors::All,
        ..drawn
    }
}

impl World {
    /// Until every node runs and is complete, and no change is under way.
    fn come_to_rest(&mut self) {
        let end = self.now + PATIENCE;
        loop {
            self.go_on_for(LOOK);
            let complete =
                |s: &mut super::station::Station| s.running.as_mut().is_some_and(|r| r.process.is_complete());
            if self.stations.iter_mut().all(complete) && self.unfinished_changes().is_empty() {
                return;
            }
            if self.now >= end || !self.broken.is_empty() {
                return self.breaks("P4 converges", format!("not at rest: {:?}", self.unfinished_changes()));
            }
        }
    }

    fn new_disk(&mut self, node: usize) {
        self.losses += 1;
        self.workload.oracle.lose_disk(self.now);
        self.kill(node);
        self.stations[node].machine.wipe();
        self.stations[node].disk_lost = true;
        self.restart(node);
        self.go_on_for(FIRST_MEETING);
        self.come_to_rest();
    }

    fn lose_a_disk(&mut self) {
        let members = self.newest_layout();
        let inside =
            self.layout.nodes.iter().position(|node| members.node(node.id).is_some() && self.random.chance(0.5));
        self.new_disk(inside.unwrap_or_default());
    }

    fn replace_a_node(&mut self) {
        let newest = self.newest_layout();
        let Some(outside) = self.layout.nodes.iter().position(|node| newest.node(node.id).is_none()) else { return };
        self.new_disk(outside);
        let mut nodes: Vec<LayoutNode> = newest.nodes.clone();
        let leaves = self.random.below(nodes.len() as u64) as usize;
        nodes[leaves] = self.layout.nodes[outside].clone();
        let layout = Arc::new(newest.change(nodes, newest.replicas).expect("one node for another is possible"));
        self.next_change += 1;
        let (request, expected) = (self.next_change, newest.version);
        self.control(outside, ControlInput::Apply { request, expected, layout });
        self.go_on_for(FIRST_MEETING);
        self.come_to_rest();
    }

    fn seal_now(&mut self) {
        let epoch = self.newest_layout().epoch + 1;
        self.control(0, ControlInput::StartActorGc);
        let end = self.now + PATIENCE;
        while self.now < end && !self.clocks().all(|clock| clock.gc_watermark() == epoch) {
            self.go_on_for(LOOK);
        }
    }

    fn clocks(&self) -> impl Iterator<Item = DotSet> {
        let layout = self.newest_layout();
        let partitions = (0..self.swarm.partitions).map(PartitionId);
        let owners = partitions.flat_map(move |partition| {
            layout.primaries(partition).iter().map(|node| (partition, *node)).collect::<Vec<_>>()
        });
        owners.filter_map(|(partition, owner)| {
            let node = self.layout.nodes.iter().position(|node| node.id == owner)?;
            Some(self.stations[node].running.as_ref()?.process.clock(partition))
        })
    }

    fn largest_clock(&self) -> ClockSize {
        let (secret, key) = (TokenSecret::new([1; 32]), Key::new("k").expect("a short key"));
        let size = |clock: DotSet| ClockSize {
            entries: clock.iter().count(),
            token_bytes: Token { context: clock, live_hash: 0 }.sign(&secret, &key, &DotSet::EMPTY).len(),
        };
        self.clocks().map(size).max_by_key(|size| size.entries).unwrap_or_default()
    }
}
