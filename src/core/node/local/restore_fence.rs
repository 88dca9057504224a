//! How old is what a node has, compared with what others have? (PROTOCOL R8, R9; docs/sealing.md)
//!
//! ```text
//! a backup's clock -> a complete owner, or every other, has shown its own -> writes are taken -> filled
//!                 \-> an owner has sealed what this one does not know     -> the clock is void
//! ```
//!
//! A backup comes from a time that nobody tells it, and a node with an empty directory has forgotten which epochs were sealed. Until
//! its partitions are filled such a node mints under the last epoch, which never is; the actor is on the disk, so a restart
//! knows it, too.

use super::ActorGcMode;
use super::shard::{Shard, Turn};
use crate::base::{Mutation, NodeId, broken};
use crate::causal::{Actor, DotSet};
use crate::replication::ClockReport;
use crate::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// What a shard knows of its own time.
#[derive(Debug, Default)]
pub(super) struct Dating {
    /// Partitions that fill under a clock that may be a backup's.
    backups: BTreeMap<PartitionId, Compared>,
    /// The newest epoch that others have shown to mint in, or to have sealed everything before; none if none has shown a
    /// clock.
    heard: Option<u64>,
    time: OwnTime,
}

/// Who has shown its clock of a partition.
#[derive(Debug, Default)]
struct Compared {
    with: BTreeSet<NodeId>,
    complete: BTreeSet<NodeId>,
}

/// Does a node that has drawn an actor of the last epoch know by now which it is?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum OwnTime {
    #[default]
    Unknown,
    Known,
}

impl Dating {
    /// The partition fills, and its clock may be a backup's.
    pub(super) fn begins(&mut self, partition: PartitionId) {
        self.backups.insert(partition, Compared::default());
    }

    /// The partition's clock claims nothing that is not of now.
    pub(super) fn claims_nothing(&mut self, partition: PartitionId) {
        self.backups.remove(&partition);
    }

    /// Whether the node may go on under an actor of the newest epoch.
    pub(super) fn time(&self) -> OwnTime {
        self.time
    }
}

impl Shard {
    /// An owner shows its clock. If it has sealed what a backup's does not know, the replica may have a version that nobody else
    /// has, and know that one to have superseded what the others still show: merged, both would go. So its clock becomes
    /// void before anything is taken from anybody, and each version speaks for itself.
    pub(super) fn date(&mut self, turn: &mut Turn<'_>, from: NodeId, source: Actor, report: &ClockReport) {
        let epoch = if source.is_provisional() { 0 } else { source.epoch() };
        self.dating.heard = self.dating.heard.max(Some(epoch.max(report.clock.gc_watermark())));
        let partition = report.partition;
        if !self.fills_from_backup(partition) {
            return;
        }
        if report.clock.gc_watermark() > self.replica(partition).pending_clock().gc_watermark()
            && !broken(Mutation::SealedOverBackup)
        {
            return self.give_up(turn, partition);
        }
        let Some(compared) = self.dating.backups.get_mut(&partition) else { return };
        compared.with.insert(from);
        if report.complete {
            compared.complete.insert(from);
        }
    }

    fn fills_from_backup(&self, partition: PartitionId) -> bool {
        self.dating.backups.contains_key(&partition) && self.is_replica(partition) && self.fills(partition)
    }

    /// May the partition take writes? What a backup takes before it knows its time would count as lost with its clock. A complete
    /// owner knows it; where all have come from backups, they know it together.
    pub(super) fn is_dated(&self, partition: PartitionId) -> bool {
        let unsealed = self.timings.actor_gc == ActorGcMode::Never;
        if unsealed || !self.fills_from_backup(partition) || broken(Mutation::BackupUndated) {
            return true;
        }
        let Some(compared) = self.dating.backups.get(&partition) else { return true };
        let others = self.replicas(partition).into_iter();
        let mut others = others.filter(|node| *node != self.me.node && !self.view.layouts.declared_dead(*node));
        !compared.complete.is_empty() || others.all(|node| compared.with.contains(&node))
    }

    /// Does the context claim epochs that are still minted in? Then it is from before this cluster went back in time, and would
    /// supersede what nobody had seen.
    pub(super) fn is_of_later(&self, seen: &DotSet) -> bool {
        let epoch = self.view.layouts.newest().epoch.min(self.me.actor.epoch());
        seen.gc_watermark() > epoch && !broken(Mutation::ContextOfLater)
    }

    /// Does the node mint in the last epoch, since it does not know its own?
    pub(super) fn is_timeless(&self) -> bool {
        self.me.actor.is_provisional()
    }

    /// To be called now and then: a node of the last epoch knows its time once all that it owns counts, everyone goes by the
    /// newest version, and nobody has shown a newer epoch. Whoever seals had to wait for an actor of the epoch from
    /// all, so any of them shows it.
    pub(super) fn tell_the_time(&mut self) {
        if !self.is_timeless() {
            return;
        }
        let layouts = &self.view.layouts;
        let alone = layouts.active_members().into_iter().all(|node| node == self.me.node);
        let is_newest = self.dating.heard.map_or(alone, |heard| heard <= layouts.newest().epoch);
        let mut own = layouts.newest().partitioning.all().filter(|partition| self.is_replica(*partition));
        let whole = own.all(|partition| self.counting.counts(partition));
        let known = is_newest && whole && layouts.is_settled();
        self.dating.time = if known { OwnTime::Known } else { OwnTime::Unknown };
    }
}
