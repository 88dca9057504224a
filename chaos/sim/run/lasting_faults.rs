//! Faults that do not end by themselves, through which the cluster must keep serving or be repairable.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_core::replication::{Command, Condition, Failure, NewContent, Operation, Options, Outcome, Sloppiness};
use dunlin_model::base::NodeId;
use dunlin_model::policy::Quorum;
use dunlin_model::register::revision_at;
use dunlin_store::Durability;

use super::probes::{call, check_progress, command, key, list};
use super::simulation::Simulation;
use crate::checkers::Property;
use crate::faults::choose_survivors;
use crate::node::{Death, NodeClock};
use crate::workload::ClientRequest;
use crate::world::World;

/// The space that each disk has for the values that fill it, and their size.
const WRITABLE_BYTES: u64 = 128 << 10;
const FILLER_BYTES: usize = 8 << 10;

/// More values than fit on the disks of the largest cluster, even after compaction.
const MAX_FILLERS: usize = 2_000;

/// The number of refused puts after which the cluster counts as full.
const REFUSALS: usize = 20;

/// The number of times that the values are deleted, and the time for which hints may arrive after each.
const MAX_DELETE_PASSES: usize = 8;
const HANDOFF_TIME: Duration = Duration::from_secs(20);

/// The time within which a repair must take effect.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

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
    // A delete misses a sloppy put that exists only as hints, so the client deletes until no key is listed.
    for _ in 0..MAX_DELETE_PASSES {
        for number in 0..fillers {
            let is_deleted = |simulation: &mut Simulation| {
                matches!(call(simulation, &nodes, write(number, None)), Some(Outcome::Written(_)))
            };
            if !simulation.wait_until(REPAIR_TIMEOUT, is_deleted) {
                return simulation.world.cx.fail(Property::Availability, "a delete keeps failing on full disks".into());
            }
        }
        simulation.run_for(HANDOFF_TIME);
        if matches!(call(simulation, &nodes, list("filler/")), Some(Outcome::Listed(page)) if page.keys.is_empty()) {
            break;
        }
        simulation.world.cx.count("progress: keys left after deletes");
    }
    check_progress(simulation, &nodes, "after deleting the data that filled the disks");
}

/// Cuts off at least half of the nodes, and forces a layout without them. Checks that the others serve requests and
/// keep their data, and that the lost nodes exit when they return.
pub(super) fn lost_majority(simulation: &mut Simulation) {
    let layout = simulation.world.nodes.newest_layout();
    let mut lost = simulation.world.nodes.living();
    let kept = key("kept");
    let put = Operation::Write { content: Some(NewContent::default()), seen: None, condition: Condition::Always };
    let options = Options { w: Quorum::All, sloppiness: Sloppiness::Strict, ..Options::default() };
    let written =
        call(simulation, &lost, ClientRequest::Command(Command { key: kept.clone(), operation: put, options }));
    let world = &mut simulation.world;
    lost.retain(|node| layout.node(world.nodes[*node].id()).is_some());
    world.cx.random().shuffle(&mut lost);
    let survivors = lost.split_off(lost.len() - world.cx.random().between(1, lost.len() as u64 / 2) as usize);
    let dead: Vec<NodeId> = lost.iter().map(|node| world.nodes[*node].id()).collect();
    world.transport.network().isolate(&lost, world.nodes.len());
    lost.iter().for_each(|node| world.nodes[*node].set_death(Some(Death::Returned)));
    world.cx.count("progress: majority lost");
    if !simulation.wait_until(REPAIR_TIMEOUT, |simulation| force_layout(&mut simulation.world, survivors[0], &dead)) {
        return simulation
            .world
            .cx
            .fail(Property::SafeMembershipChanges, format!("nodes {survivors:?} cannot take over"));
    }
    simulation.world.transport.network().heal_partitions();
    if !simulation
        .wait_until(REPAIR_TIMEOUT, |simulation| lost.iter().all(|node| !simulation.world.nodes[*node].is_running()))
    {
        simulation
            .world
            .cx
            .fail(Property::SafeMembershipChanges, format!("one of the fenced nodes {lost:?} still runs"));
    }
    check_progress(simulation, &survivors, "after a forced change");
    let has_copy = layout.primaries(layout.partitioning.of(&kept)).iter().any(|owner| !dead.contains(owner));
    if let Some(Outcome::Read(read)) = call(simulation, &survivors, command(kept, Operation::Get))
        && has_copy
        && matches!(written, Some(Outcome::Written(_)))
        && read.state.versions.is_empty()
    {
        simulation.world.cx.fail(Property::Durability, "a forced change lost a value that a survivor had".into());
    }
}

/// Proposes a forced layout without the `dead` nodes at `node`. Returns whether that change has finished.
fn force_layout(world: &mut World, node: usize, dead: &[NodeId]) -> bool {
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
