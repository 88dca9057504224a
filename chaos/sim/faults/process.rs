//! Process faults: crashes and pauses.

use crate::world::World;
use dunlin_core::base::Time;

/// Share of the crashes that hit all nodes at once.
const WHOLE_CLUSTER: f64 = 0.1;

pub(super) fn crash(world: &mut World, node: usize) {
    let nodes = if world.cx.random().chance(WHOLE_CLUSTER) { 0..world.nodes.len() } else { node..node + 1 };
    nodes.for_each(|node| world.crash(node));
}

/// Pauses a process for up to two minutes. Returns `false` if the node is stopped or already paused.
pub(super) fn pause(world: &mut World, node: usize) -> bool {
    let duration = world.cx.long_tailed(10, 120_000);
    let is_active = world.nodes[node].is_running() && world.nodes[node].paused_until() <= world.cx.now();
    if is_active {
        world.pause(node, duration);
    }
    is_active
}

/// Ends a pause early and runs the events that were waiting for its end.
pub(super) fn resume(world: &mut World, node: usize) {
    let until = world.nodes[node].paused_until();
    world.nodes[node].set_paused_until(Time(0));
    if until > world.cx.now() {
        world.cx.events().expedite(|at, event| at == until && event.node() == Some(node));
    }
}
