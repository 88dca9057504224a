//! Permanent node failures during layout changes. Operators declare such nodes dead, and some restart anyway.

use super::disk_loss::{MAX_DISK_LOSSES, may_lose_votes};
use crate::engine::{Event, Phase, Stream};
use crate::machine::Arming;
use crate::node::{Death, Nodes, SimNode};
use crate::world::World;
use dunlin_core::control::{LiveLayouts, StoreCheck};
use dunlin_model::base::NodeId;
use dunlin_model::ring::{Layout, LayoutNode};
use std::time::Duration;

/// Fraction of the layout changes that are preceded by a permanent failure.
const DEATHS: f64 = 0.5;

/// The probability that an operator who finds a dead node in a layout declares it dead.
const DECLARATIONS: f64 = 0.3;

/// The maximum delay before a dead node restarts.
const MAX_RETURN_DELAY: Duration = Duration::from_secs(30);

/// Occasionally fails a random node permanently, if the other nodes can replace its data.
pub(super) fn maybe_kill_node(world: &mut World) {
    if !world.cx.stream(Stream::Layout).chance(DEATHS) || !may_lose_node(world) {
        return;
    }
    let victim = world.cx.stream(Stream::Layout).pick(&world.nodes.living()).copied();
    let Some(node) = victim.filter(|node| may_lose_votes(world, *node)) else { return };
    world.monitor.node_died(world.nodes[node].id());
    world.record_disk_loss();
    world.kill(node);
    let death = if world.cx.stream(Stream::Layout).chance(0.5) { Death::Final } else { Death::MayReturn };
    let machine = world.nodes[node].storage.machine_mut();
    machine.end_process();
    if death == Death::Final {
        machine.wipe();
    }
    world.nodes[node].set_death(Some(death));
    world.cx.record(node, "permanent failure", death as u64, 0);
    world.cx.count("layout: node failed permanently");
    if world.nodes.views().any(|(_, view)| view.layouts.versions.len() > 1) {
        world.cx.count("layout: node failed permanently during a change");
    }
}

/// Returns whether earlier dead nodes have left all layouts, enough nodes remain, and all of them are healthy.
fn may_lose_node(world: &mut World) -> bool {
    let nodes = &world.nodes;
    let living = world.nodes.living();
    let dead: Vec<NodeId> = nodes.iter().filter(|node| node.death().is_some()).map(SimNode::id).collect();
    let dead_have_left = nodes.views().all(|(_, view)| dead.iter().all(|id| !view.layouts.members().contains(id)));
    dead_have_left
        && living.len() > world.cx.config().replicas
        && nodes.disk_losses() < MAX_DISK_LOSSES
        && living.into_iter().all(|node| world.nodes[node].update_scrubbed() && is_healthy(&world.nodes[node]))
}

/// Returns whether the node is running, is not about to fail a sync, has passed the rollback check, and has its votes
/// and all partitions that reads expect of it.
fn is_healthy(node: &SimNode) -> bool {
    let Some((process, view)) = node.process().zip(node.view()) else { return false };
    let layout = view.layout();
    let mut owned = layout.partitioning.all().filter(|partition| layout.is_primary(*partition, node.id()));
    node.arming() == Arming::Safe
        && view.store_check == StoreCheck::Confirmed
        && process.has_all_votes()
        && owned.all(|partition| process.replica_state(partition).is_some_and(|replica| replica.complete))
}

/// Acts on each dead node as an operator would who sees the `layouts` of node `at`.
pub(super) fn handle_dead_nodes(world: &mut World, at: usize, layouts: &LiveLayouts) {
    // A node cannot declare itself dead.
    for dead in (0..world.nodes.len()).filter(|dead| *dead != at) {
        let id = world.nodes[dead].id();
        match world.nodes[dead].death() {
            None | Some(Death::Missing) => {}
            Some(_) if layouts.active_members().contains(&id) => remove_or_replace(world, at, layouts, dead),
            Some(Death::ReturnedUnaware) if is_forgotten(&world.nodes, dead) => world.nodes[dead].set_death(None),
            Some(Death::MayReturn) if world.cx.phase() == Phase::Safety => restart_with_old_disk(world, dead),
            Some(_) => {}
        }
    }
}

/// Declares a member dead or, if no layout change is possible, restarts it with the same id and an empty disk.
fn remove_or_replace(world: &mut World, at: usize, layouts: &LiveLayouts, dead: usize) {
    let nodes = &world.nodes;
    let id = world.nodes[dead].id();
    if has_living_majority(nodes, layouts.newest()) {
        if world.cx.stream(Stream::Layout).chance(DECLARATIONS) {
            declare_dead(world, at, layouts.newest(), id);
        }
        return;
    }
    // If any view no longer contains the node, it may already have been declared dead.
    if nodes[dead].stays_down() && nodes.views().all(|(_, view)| view.layouts.active_members().contains(&id)) {
        world.cx.count("layout: dead node restarted with an empty disk");
        world.nodes.wipe(dead);
        world.nodes[dead].set_death(None);
        let delay = world.cx.up_to(MAX_RETURN_DELAY);
        world.cx.after(delay, Event::Restart { node: dead });
    }
}

fn has_living_majority(nodes: &Nodes, layout: &Layout) -> bool {
    let living = nodes.living().into_iter().filter(|node| layout.node(nodes[*node].id()).is_some());
    living.count() > layout.nodes.len() / 2
}

/// Proposes a layout that removes or replaces the dead node. The node may already be absent from `newest` while an
/// older live layout still waits for it.
fn declare_dead(world: &mut World, at: usize, newest: &Layout, dead: NodeId) {
    let mut nodes: Vec<LayoutNode> = newest.nodes.iter().filter(|node| node.id != dead).cloned().collect();
    let random = world.cx.stream(Stream::Layout);
    if nodes.len() < newest.replicas || random.chance(0.5) {
        nodes.extend(random.pick(&world.nodes.spares(newest)).cloned());
    }
    if nodes.len() < newest.replicas {
        return;
    }
    if let Ok(layout) = newest.change(nodes, newest.replicas).and_then(|next| next.declaring_dead([dead])) {
        world.cx.count("layout: node declared dead");
        world.propose_layout(at, newest.version, layout);
    }
}

/// Returns whether the dead node has the newest layout, and no layout on its disk or a living node's disk contains it.
fn is_forgotten(nodes: &Nodes, dead: usize) -> bool {
    let id = nodes[dead].id();
    let newest = nodes[dead].metadata.layouts().newest().version;
    let mut layouts = nodes.living().into_iter().chain([dead]).flat_map(|n| nodes[n].metadata.layouts().versions());
    layouts.all(|layout| layout.version <= newest && layout.node(id).is_none())
}

fn restart_with_old_disk(world: &mut World, dead: usize) {
    let node = &mut world.nodes[dead];
    let layouts = node.metadata.layouts();
    let death = match layouts.versions().iter().rfind(|layout| layout.node(node.id()).is_some()) {
        None => Death::ReturnedUnaware,
        Some(layout) if layout.version >= layouts.read_version() => Death::Returned,
        // The node had already left. Its peers may or may not reject it, so neither outcome could be checked.
        Some(_) => Death::Final,
    };
    node.set_death(Some(death));
    if death != Death::Final {
        let delay = world.cx.stream(Stream::Layout).below(MAX_RETURN_DELAY.as_micros() as u64);
        world.cx.after(Duration::from_micros(delay), Event::Restart { node: dead });
    }
}
