//! Process faults: crashes and pauses.

use crate::engine::Event;
use crate::world::World;
use dunlin_model::base::Time;
use std::time::Duration;

/// Fraction of the crashes that hit all nodes at once.
const WHOLE_CLUSTER: f64 = 0.1;

/// In runs with watchers, the fraction of the process exits that first save the change log, as a clean shutdown does.
const ORDERLY: f64 = 0.5;

/// The maximum number of full restarts in one in-memory run. Each voids the guarantees for all earlier writes.
const MAX_FULL_RESTARTS: usize = 2;

/// The longest downtime of an in-memory node. It exceeds the time after which a starting node stops waiting for its peers.
const MAX_DOWNTIME: Duration = Duration::from_secs(8);

pub(super) fn crash(world: &mut World, node: usize) {
    let nodes = if world.cx.random().chance(WHOLE_CLUSTER) { 0..world.nodes.len() } else { node..node + 1 };
    for node in nodes {
        if world.cx.config().watchers > 0 && world.cx.random().chance(ORDERLY) {
            world.nodes[node].save_change_log(&mut world.cx);
        }
        world.crash(node);
    }
}

/// Crashes `node`, or occasionally all nodes, which lose their stores but keep their other files. Returns `false` if neither is possible now.
pub(super) fn crash_in_memory(world: &mut World, node: usize) -> bool {
    if world.cx.random().chance(WHOLE_CLUSTER) && world.clients.cluster_restores() < MAX_FULL_RESTARTS {
        restart_all_in_memory(world);
        return true;
    }
    // As in a rolling restart, the previous node must have its data and its votes again.
    let is_tolerated = world.cx.config().replicas >= 2 && world.nodes.iter_mut().all(|node| node.is_complete());
    if is_tolerated {
        restart_in_memory(world, node);
    }
    is_tolerated
}

/// Stops one node, and schedules its start with an empty store.
pub(crate) fn restart_in_memory(world: &mut World, node: usize) {
    world.cx.count("memory: one node restarted");
    world.record_disk_loss();
    lose_store(world, node);
}

/// Stops all nodes, and schedules their starts at different times. No earlier write survives.
pub(crate) fn restart_all_in_memory(world: &mut World) {
    world.cx.count("memory: all nodes restarted");
    for _ in 0..=world.clients.oracle().replicas() {
        world.record_disk_loss();
    }
    for node in 0..world.nodes.len() {
        lose_store(world, node);
    }
    world.cx.events().cancel(|event| matches!(event, Event::Deliver { .. } | Event::Gossip { .. }));
    world.clients.on_cluster_restore();
}

fn lose_store(world: &mut World, node: usize) {
    world.kill(node);
    world.nodes[node].storage.clear_faults();
    world.nodes[node].storage.wipe();
    let delay = world.cx.up_to(MAX_DOWNTIME);
    world.cx.after(delay, Event::Restart { node });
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
