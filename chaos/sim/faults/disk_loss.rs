//! Whole clusters that go back in time: all nodes are stopped, and every disk is replaced by its last backup, with what the
//! node knew of the layouts then.

use super::checkers::KnownLayouts;
use super::disturb::MOST_LOSSES;
use super::world::{Happening, World};
use dunlin_core::node::DiskLoss;
use std::time::Duration;

/// Share of the lost disks, in runs that seal, with which all others are lost, too.
const REWINDS: f64 = 0.3;

/// How long the operator takes for one node, at most.
const RESTORED_WITHIN: Duration = Duration::from_secs(5);

impl World {
    /// A disk is to be lost: now and then that makes an operator go back with the whole cluster. Drawn only in runs that seal, so
    /// that the others are what they were.
    pub(super) fn goes_back(&mut self) -> bool {
        let has_backups = self.stations.iter().all(|station| station.machine.has_backup());
        self.swarm.actor_gc_requests.is_some() && self.seal_random.chance(REWINDS) && has_backups
    }

    /// Each node to the moment of its own last backup. What clients had been told is void, and so are their tokens: the
    /// operator makes a new secret (docs/backup.md).
    pub(super) fn go_back(&mut self) {
        self.tally.count("backup: whole cluster restored");
        self.losses = MOST_LOSSES;
        for _ in 0..=self.workload.oracle.replicas() {
            self.workload.oracle.lose_disk(self.now);
        }
        (0..self.swarm.nodes).for_each(|node| self.kill(node));
        self.queue.retain(|_, happening| !matches!(happening, Happening::Deliver { .. } | Happening::Hear { .. }));
        self.workload.forget_tokens();
        self.known_layouts = KnownLayouts::default();
        for node in 0..self.swarm.nodes {
            self.stations[node].machine.restore();
            self.restore_beside(node);
            self.stations[node].disk_lost = true;
            self.stations[node].incarnation = 0;
            let delay = self.up_to(RESTORED_WITHIN);
            self.after(delay, Happening::Restart { node });
        }
    }

    /// What a backup has beside the store: layouts and policies.
    pub(super) fn restore_beside(&mut self, node: usize) {
        let policies = self.stations[node].policies.backup.clone();
        self.replace_policies(node, policies);
        let station = &mut self.stations[node];
        if let Some(layouts) = station.layouts_backup.clone() {
            station.layouts = layouts.after_loss(DiskLoss::Restored);
            station.set_back = true;
        }
    }
}
