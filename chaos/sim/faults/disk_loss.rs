//! Loss of whole disks, backups, and restores of one node or of the whole cluster.

use super::rollback;
use crate::engine::{Context, Event, Stream};
use crate::machine::Arming;
use crate::node::SimNode;
use crate::world::World;
use dunlin_model::base::Random;
use std::time::Duration;

/// The maximum number of disks lost in one run. Each loss takes time to repair.
pub(super) const MAX_DISK_LOSSES: usize = 3;

/// Fraction of the faults that are preceded by a backup. It is low because a backup costs as much as 100 requests.
const BACKUPS: f64 = 0.1;

/// In runs with actor GC, the fraction of disk losses after which the whole cluster is restored from backups.
const CLUSTER_RESTORES: f64 = 0.3;

/// The maximum time that an operator needs to restore one node.
const MAX_RESTORE_TIME: Duration = Duration::from_secs(5);

/// Takes backups, and replaces disks with empty or restored ones.
pub(super) struct DiskLossInjector {
    random: Random,
}

impl DiskLossInjector {
    pub(super) fn new(cx: &mut Context) -> Self {
        Self { random: cx.stream(Stream::Backup).clone() }
    }

    /// Occasionally takes a snapshot of a disk, or reverts a disk without marking it.
    pub(super) fn maybe_roll_back(&mut self, world: &mut World) {
        rollback::step(world, &mut self.random);
    }

    /// Occasionally backs up a random node, whether it is running or not.
    pub(super) fn maybe_back_up(&mut self, world: &mut World) {
        if self.random.chance(BACKUPS) {
            let node = self.random.below(world.nodes.len() as u64) as usize;
            if world.nodes[node].back_up() {
                world.cx.count("backup: taken");
            }
        }
    }

    /// Replaces the disk of `node` with an empty one or with its last backup. Returns `false` if the cluster cannot
    /// tolerate the loss now.
    pub(super) fn inject(&mut self, world: &mut World, node: usize) -> bool {
        if !may_lose_disk(world, node) || world.nodes[node].death().is_some() {
            return false;
        }
        if world.cx.config().actor_gc_requests.is_some()
            && world.cx.stream(Stream::ActorGc).chance(CLUSTER_RESTORES)
            && world.nodes.iter().all(|node| node.storage.machine().has_backup())
        {
            restore_cluster(world);
            return true;
        }
        world.record_disk_loss();
        world.kill(node);
        world.nodes[node].storage.forget_corruption();
        if self.random.chance(0.5) && world.nodes[node].restore() {
            world.cx.count("backup: restored");
        } else {
            world.nodes.wipe(node);
        }
        let delay = world.cx.long_tailed(10, 10_000);
        world.cx.after(delay, Event::Restart { node });
        true
    }
}

/// Returns whether the cluster can repair the loss of the disk of `target`.
///
/// That requires three replicas. The first loss may strike in any state. For a later one, every living node must be
/// running, complete, free of undetected corruption, and not about to fail a sync.
pub(super) fn may_lose_disk(world: &mut World, target: usize) -> bool {
    if world.nodes.disk_losses() == 0 {
        return world.cx.config().replicas >= 3;
    }
    let living = world.nodes.living();
    living.iter().all(|node| world.nodes[*node].update_scrubbed())
        && living.iter().all(|node| world.nodes[*node].arming() == Arming::Safe)
        && living.iter().all(|node| world.nodes[*node].is_complete())
        && world.cx.config().replicas >= 3
        && world.nodes.disk_losses() < MAX_DISK_LOSSES
        && may_lose_votes(world, target)
}

/// Returns whether `target` may lose its votes on strong keys. Losing half of the votes needs a forced recovery.
///
/// A dead node stays a voter until it has left the layouts. A corrupt record that the scrubber has found to be obsolete
/// can still cost its node the votes at a later restart. So does a failed sync that the log has not noticed yet.
pub(super) fn may_lose_votes(world: &World, target: usize) -> bool {
    let nodes = &world.nodes;
    let config = world.cx.config();
    let is_member = |node: &SimNode| nodes.views().any(|(_, view)| view.layouts.members().contains(&node.id()));
    let is_at_risk =
        |node: &SimNode| if node.death().is_some() { is_member(node) } else { node.storage.was_corrupted() };
    let is_failing = |node: &SimNode| node.driver().is_some_and(|driver| driver.job_failed_at().is_some());
    let others = nodes.iter().filter(|node| node.index() != target && (is_at_risk(node) || is_failing(node))).count();
    let has_strong_keys = config.strong.is_some() || nodes.newest_layout().has_had_strong_keys();
    !has_strong_keys || others == 0 || 2 * (others + 1) < config.replicas
}

/// Restores every node from its own last backup.
///
/// No earlier write is guaranteed to survive. Clients lose their tokens, because the operator replaces the token
/// secret (docs/guide/backup.md).
pub(crate) fn restore_cluster(world: &mut World) {
    world.cx.count("backup: whole cluster restored");
    world.nodes.count_disk_losses(MAX_DISK_LOSSES);
    for _ in 0..=world.clients.oracle().replicas() {
        world.clients.oracle_mut().lose_disk(world.cx.now());
    }
    for node in 0..world.nodes.len() {
        world.kill(node);
    }
    world.cx.events().cancel(|event| matches!(event, Event::Deliver { .. } | Event::Gossip { .. }));
    world.clients.on_cluster_restore();
    world.monitor.forget_layouts();
    for node in 0..world.nodes.len() {
        world.nodes[node].restore();
        let delay = world.cx.up_to(MAX_RESTORE_TIME);
        world.cx.after(delay, Event::Restart { node });
    }
}
