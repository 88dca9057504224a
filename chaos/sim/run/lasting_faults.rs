//! Faults that do not end by themselves, through which the cluster must keep serving or be repairable.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_core::replication::{Command, Condition, Failure, NewContent, Operation, Options, Outcome};
use dunlin_model::base::NodeId;
use dunlin_model::policy::Quorum;
use dunlin_model::register::revision_at;
use dunlin_store::Durability;

use super::probes::{call, check_progress, command, key};
use super::simulation::Simulation;
use crate::checkers::Property;
use crate::faults::choose_survivors;
use crate::node::{Death, NodeClock};
use crate::workload::{ClientRequest, STRONG_PREFIX};
use crate::world::World;

/// The space that each disk has for the values that fill it, and their size.
const WRITABLE_BYTES: u64 = 128 << 10;
const FILLER_BYTES: usize = 8 << 10;

/// More values than fit on the disks of the largest cluster, even after compaction.
const MAX_FILLERS: usize = 2_000;

/// The number of refused puts after which the cluster counts as full.
const REFUSALS: usize = 20;

/// The time for which hints may arrive after the values are deleted.
const HANDOFF_TIME: Duration = Duration::from_secs(20);

/// The time within which all replicas of a healthy cluster store a strong write.
const STORE_TIME: Duration = Duration::from_secs(5);

/// The time within which a repair must take effect.
pub(super) const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Leaves a minority of the nodes dead, stalled or cut off, and checks that the others make progress.
pub(super) fn faulty_minority(simulation: &mut Simulation) {
    let world = &mut simulation.world;
    let layout = world.nodes.newest_layout();
    let healthy = choose_survivors(&layout, layout.nodes.len() / 2 + 1, world.cx.random());
    let (healthy, faulty): (Vec<usize>, Vec<usize>) =
        world.nodes.living().into_iter().partition(|node| healthy.contains(&world.nodes[*node].id()));
    let mut faults = Vec::new();
    for &node in &faulty {
        let fault = match world.cx.random().below(3) {
            0 if world.cx.config().durability != Durability::Memory => {
                world.kill(node);
                world.nodes[node].storage.machine_mut().end_process();
                world.nodes[node].set_death(Some(Death::Missing));
                "dead"
            }
            1 => {
                world.nodes[node].storage.stall();
                "stalled"
            }
            _ => {
                world.transport.network().isolate(&[node], world.nodes.len());
                "cut off"
            }
        };
        world.cx.count(&format!("progress: node {fault}"));
        faults.push((node, fault));
    }
    check_progress(simulation, &healthy, &format!("with the faults {faults:?}"));
    faulty.into_iter().for_each(|node| simulation.world.nodes[node].set_death(None));
}

/// Fills disks of a fixed size and restarts a node. Checks that deleting the data makes the cluster writable again.
pub(super) fn full_disks(simulation: &mut Simulation) {
    let nodes = simulation.world.nodes.living();
    simulation.world.nodes.iter_mut().for_each(|node| node.storage.machine_mut().limit_space(Some(WRITABLE_BYTES)));
    let write = |number: usize, content| {
        command(
            key(&format!("filler/{number}")),
            Operation::Write { content, seen: None, condition: Condition::Always },
        )
    };
    let value: Bytes = (0..FILLER_BYTES).map(|_| simulation.world.cx.random().u64() as u8).collect();
    let content = NewContent { value, ..NewContent::default() };
    let mut fillers = 0;
    let mut refusals = 0;
    while refusals < REFUSALS && fillers < MAX_FILLERS {
        let outcome = call(simulation, &nodes, write(fillers, Some(content.clone())));
        refusals += usize::from(outcome == Some(Outcome::Failed(Failure::DiskFull)));
        fillers += 1;
    }
    let world = &mut simulation.world;
    world.cx.count(if refusals == REFUSALS { "progress: disks filled" } else { "progress: disks not filled" });
    world.cx.random().pick(&nodes).into_iter().for_each(|node| world.crash(*node));
    for number in 0..fillers {
        let is_deleted = |simulation: &mut Simulation| {
            matches!(call(simulation, &nodes, write(number, None)), Some(Outcome::Written(_)))
        };
        if !simulation.wait_until(REPAIR_TIMEOUT, is_deleted) {
            return simulation.world.cx.fail(Property::Availability, "a delete keeps failing on full disks".into());
        }
    }
    simulation.run_for(HANDOFF_TIME);
    check_progress(simulation, &nodes, "after deleting the data that filled the disks");
}

/// Cuts off at least half of the nodes, and forces a layout without them. Checks that the others serve requests and
/// keep their data, and that the lost nodes exit when they return.
///
/// The cluster is idle, but has been through all kinds of faults. [`takeover`](super::takeover()) adds load and lag.
pub(super) fn lost_majority(simulation: &mut Simulation) {
    let layout = simulation.world.nodes.newest_layout();
    let (survivors, lost) = split_members(&mut simulation.world);
    let mut keys = vec![key("kept")];
    if simulation.world.cx.config().strong.is_some() {
        keys.push(key(&format!("{STRONG_PREFIX}kept")));
    }
    for key in &keys {
        let operation =
            Operation::Write { content: Some(NewContent::default()), seen: None, condition: Condition::Always };
        let options = Options { w: Quorum::All, ..Options::default() };
        let put = Command { key: key.clone(), operation, options };
        let is_written = |simulation: &mut Simulation| {
            matches!(call(simulation, &lost, ClientRequest::Command(put.clone())), Some(Outcome::Written(_)))
        };
        if !simulation.wait_until(REPAIR_TIMEOUT, is_written) {
            return simulation.world.cx.fail(Property::Availability, format!("a healthy cluster cannot write {key:?}"));
        }
    }
    simulation.run_for(STORE_TIME);
    let world = &mut simulation.world;
    world.transport.network().isolate(&lost, world.nodes.len());
    lost.iter().for_each(|node| world.nodes[*node].set_death(Some(Death::Returned)));
    world.cx.count("progress: majority lost");
    await_forced_change(simulation, survivors[0], &lost);
    simulation.world.transport.network().heal_partitions();
    await_exits(simulation, &lost);
    check_progress(simulation, &survivors, "after a forced change");
    for key in keys {
        if simulation.has_failed() {
            return;
        }
        let owners = layout.primaries(layout.partitioning.of(&key));
        let has_copy = survivors.iter().any(|node| owners.contains(&simulation.world.nodes[*node].id()));
        let outcome = call(simulation, &survivors, command(key.clone(), Operation::Get));
        let detail = format!("after a forced change, a read of {key:?} returned {outcome:?}");
        match outcome {
            Some(Outcome::Read(read)) if has_copy && read.state.versions.is_empty() => {
                simulation.world.cx.fail(Property::Durability, detail);
            }
            Some(Outcome::Read(_)) => {}
            _ => simulation.world.cx.fail(Property::Availability, detail),
        }
    }
}

/// Divides the nodes of the layout at random. Returns the survivors, which are at most half, and the others.
pub(super) fn split_members(world: &mut World) -> (Vec<usize>, Vec<usize>) {
    let layout = world.nodes.newest_layout();
    let mut survivors = world.nodes.living();
    survivors.retain(|node| layout.node(world.nodes[*node].id()).is_some());
    world.cx.random().shuffle(&mut survivors);
    // Several survivors can disagree with each other, so the largest number is the most likely.
    let half = survivors.len() / 2;
    let count = if world.cx.random().chance(0.5) { half } else { world.cx.random().between(1, half as u64) as usize };
    let lost = survivors.split_off(count);
    (survivors, lost)
}

/// Forces a layout without the `lost` nodes at `node`, and checks that the change finishes.
pub(super) fn await_forced_change(simulation: &mut Simulation, node: usize, lost: &[usize]) {
    if !simulation.wait_until(REPAIR_TIMEOUT, |simulation| force_layout(&mut simulation.world, node, lost)) {
        simulation
            .world
            .cx
            .fail(Property::SafeMembershipChanges, format!("node {node} cannot take over from {lost:?}"));
    }
}

/// Checks that the `lost` nodes exit, now that they can reach the survivors.
pub(super) fn await_exits(simulation: &mut Simulation, lost: &[usize]) {
    let have_exited = |simulation: &mut Simulation| lost.iter().all(|node| !simulation.world.nodes[*node].is_running());
    if !simulation.wait_until(REPAIR_TIMEOUT, have_exited) {
        let detail = format!("one of the fenced nodes {lost:?} still runs");
        simulation.world.cx.fail(Property::SafeMembershipChanges, detail);
    }
}

/// Proposes a forced layout without the `lost` nodes at `node`. Returns whether that change has finished.
pub(super) fn force_layout(world: &mut World, node: usize, lost: &[usize]) -> bool {
    let dead: Vec<NodeId> = lost.iter().map(|node| world.nodes[*node].id()).collect();
    let Some(layouts) = world.nodes[node].view().map(|view| Arc::clone(&view.layouts)) else { return false };
    let newest = layouts.newest();
    if !newest.fenced.is_empty() {
        return layouts.versions.len() == 1;
    }
    let nodes = newest.nodes.iter().filter(|node| !dead.contains(&node.id)).cloned().collect();
    let next = newest.change(nodes, newest.replicas).and_then(|next| next.declaring_dead(dead.iter().copied()));
    let base_revision = revision_at(NodeClock::default().read(world.cx.now()).wall);
    let next = layouts.with_needed_recovery(next.expect("a node survives"), base_revision);
    world.propose_layout(node, newest.version, next.forced());
    false
}
