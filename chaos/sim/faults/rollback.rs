//! Disks that are replaced by older contents without any mark: snapshots, stale copies and first-day directories.
//!
//! Only the control plane detects these faults, so they occur only in runs that have one.

use super::disk_loss::may_lose_disk;
use crate::config::Detection;
use crate::engine::Event;
use crate::machine::Arming;
use crate::world::World;
use dunlin_core::replication::Run;
use dunlin_model::base::Random;

/// Fraction of the faults that are preceded by a snapshot.
const SNAPSHOTS: f64 = 0.2;

/// Fraction of the faults that are preceded by an attempt to revert a disk. Most attempts find the cluster too unhealthy.
const ATTEMPTS: f64 = 0.3;

/// Fraction of the attempts on a node with a snapshot that revert it to the snapshot.
const ROLLBACKS: f64 = 0.8;

/// Fraction of the remaining attempts that leave the directory which the node had before its first start.
const FIRST_DAY_DIRECTORIES: f64 = 0.3;

/// Fraction of these faults in which all other nodes crash too, so that only their durable records remain.
const CLUSTER_CRASHES: f64 = 0.3;

/// Occasionally takes a snapshot of a random node, or reverts the disk of one.
pub(super) fn step(world: &mut World, random: &mut Random) {
    if world.cx.config().detection != Detection::Real {
        return;
    }
    let node = random.below(world.nodes.len() as u64) as usize;
    if random.chance(SNAPSHOTS) {
        take_snapshot(world, node);
    } else if random.chance(ATTEMPTS) && may_lose_disk(world, node) && world.nodes[node].death().is_none() {
        maybe_revert(world, node, random);
    }
}

/// Takes a snapshot if the node is running and its disk is intact.
fn take_snapshot(world: &mut World, node: usize) {
    let node = &mut world.nodes[node];
    let machine = node.storage.machine();
    let is_intact = !node.storage.was_corrupted();
    let has_faults = node.arming() == Arming::Armed || machine.faults().calls_until_power_loss.is_some();
    if is_intact && !has_faults && node.take_snapshot() {
        world.cx.count("rollback: snapshot taken");
    }
}

/// May revert the disk of `node` to its snapshot or to its first-day directory.
fn maybe_revert(world: &mut World, node: usize, random: &mut Random) {
    let records = records_of(world, node);
    let metadata = &world.nodes[node].metadata;
    let behind: Option<Vec<bool>> = records.iter().map(|record| metadata.is_snapshot_behind(*record)).collect();
    let to_snapshot = if behind.is_some() && random.chance(ROLLBACKS) { behind } else { None };
    if to_snapshot.is_none() && !random.chance(FIRST_DAY_DIRECTORIES) {
        return;
    }
    // The node may reach any one peer first, so detection is certain only if each of them has the evidence.
    let is_certain = match &to_snapshot {
        Some(behind) => behind.iter().all(|behind| *behind),
        None => records.iter().all(Option::is_some),
    };
    let config = world.cx.config();
    if is_certain {
        world.record_disk_loss();
    } else if config.layout_changes.is_none() && config.actor_gc_requests.is_none() && config.strong.is_none() {
        // Reads may be stale, but no write may be lost that another replica has.
        world.nodes.count_disk_losses(1);
        world.clients.oracle_mut().forget_unsynced(world.cx.now());
        world.cx.count("rollback: some peer has no evidence");
    } else {
        return;
    }
    world.kill(node);
    world.nodes[node].storage.forget_corruption();
    if to_snapshot.is_some() {
        world.nodes[node].roll_back();
        world.cx.count("rollback: to a snapshot");
    } else {
        world.nodes.provision_again(node);
        world.cx.count("rollback: to the first-day directory");
    }
    // Peers discard their records of a node that leaves the cluster.
    if is_certain && world.cx.config().layout_changes.is_none() {
        world.nodes[node].metadata.require_rollback_detection();
    }
    if random.chance(CLUSTER_CRASHES) {
        for peer in 0..world.nodes.len() {
            world.crash(peer);
        }
    }
    let delay = world.cx.long_tailed(10, 10_000);
    world.cx.after(delay, Event::Restart { node });
}

/// Returns the durable record that each other node has of `node`.
fn records_of(world: &World, node: usize) -> Vec<Option<Run>> {
    let peers = world.nodes.iter().filter(|peer| peer.index() != node);
    peers.map(|peer| peer.metadata.runs().of_peer(world.nodes[node].id())).collect()
}
