//! Keeps nodes down in the liveness phase, to check that a bare quorum of each partition makes progress.

use crate::config::Survivors;
use crate::engine::{Context, Event, Stream};
use crate::node::Death;
use crate::world::World;
use dunlin_model::base::{NodeId, Random};
use dunlin_model::ring::Layout;
use std::collections::BTreeSet;

/// Chooses the nodes that take part in the liveness phase.
pub(super) struct SurvivorSelector {
    mode: Survivors,
    random: Random,
}

impl SurvivorSelector {
    pub(super) fn new(cx: &mut Context) -> Self {
        Self { mode: cx.config().survivors, random: cx.stream(Stream::Survivors).clone() }
    }

    /// Permanently stops all nodes outside a minimal set that has a quorum of each partition.
    ///
    /// All nodes survive after a disk loss, because a bootstrap needs more replicas than a quorum (complete-replica
    /// rule).
    pub(super) fn stop_others(&mut self, world: &mut World) {
        if self.mode == Survivors::All || world.nodes.disk_losses() > 0 || world.clients.oracle().lost_any_disk() {
            return;
        }
        let survivors = choose_survivors(world.nodes.full_layout(), 1, &mut self.random);
        let survivors: Vec<usize> = survivors.into_iter().filter_map(|id| world.nodes.index_of(id)).collect();
        for node in (0..world.nodes.len()).filter(|node| !survivors.contains(node)) {
            world.kill(node);
            world.nodes[node].storage.machine_mut().end_process();
            world.nodes[node].set_death(Some(Death::Missing));
            world.cx.record(node, "stays down", 0, 0);
            world.cx.count("liveness: node stays down");
        }
        world.clients.oracle_mut().set_missing_nodes(world.nodes.len() - survivors.len());
        // A delayed message can carry a write that only its stopped sender has. The final reads must wait for it.
        let carries_data = |event: &Event| matches!(event, Event::Deliver { from, kind: "replicate" | "pull response", .. } if !survivors.contains(from));
        if let Some(at) = world.cx.events().last_time_of(carries_data) {
            world.transport.expect_late_write(at);
        }
    }
}

/// Removes nodes in random order as long as `min_nodes` remain, and every partition keeps a majority of its primaries.
pub(crate) fn choose_survivors(layout: &Layout, min_nodes: usize, random: &mut Random) -> BTreeSet<NodeId> {
    let mut order: Vec<NodeId> = layout.nodes.iter().map(|node| node.id).collect();
    random.shuffle(&mut order);
    let mut survivors: BTreeSet<NodeId> = order.iter().copied().collect();
    for node in order {
        survivors.remove(&node);
        let count = |partition| layout.primaries(partition).iter().filter(|id| survivors.contains(id)).count();
        if survivors.len() < min_nodes
            || layout.partitioning.all().any(|partition| 2 * count(partition) <= layout.copies())
        {
            survivors.insert(node);
        }
    }
    survivors
}
