//! The faults: what is done to the world, and for how long.

use super::machine::{Arming, DiskFaults};
use super::scrub::Rotten;
use super::station::WallClock;
use super::swarm::{Detection, Fault};
use super::trace::NO_NODE;
use super::world::{ANSWER_MARGIN, Happening, Phase, World};
use dunlin_core::base::Time;
use dunlin_core::node::{DiskLoss, LayoutState};
use dunlin_core::policy::Policies;
use dunlin_core::ring::PartitionId;
use dunlin_core::store::Durability;
use std::sync::Arc;
use std::time::Duration;

/// Most disks lost in one run: each takes a while to make good.
pub(super) const MOST_LOSSES: usize = 3;

/// How long a call of a slow disk takes, at most; a fifth of them are so slow that everyone has given up before.
const SLOW_DISK: Duration = Duration::from_secs(2);
const SLOWEST_DISK: Duration = Duration::from_secs(30);

impl World {
    /// One fault, then the next some time later.
    pub(super) fn disturb(&mut self) {
        if self.phase == Phase::Calm {
            return;
        }
        self.back_up();
        let faults: Vec<Fault> = self.swarm.faults.iter().copied().collect();
        if let Some(fault) = self.random.pick(&faults).copied() {
            self.inflict(fault);
        }
        self.plan_disturbance();
    }

    /// Plans the next fault, if the run has any.
    pub(super) fn plan_disturbance(&mut self) {
        if !self.swarm.faults.is_empty() {
            let delay = self.up_to(self.swarm.fault_interval * 2);
            self.after(delay, Happening::Disturb);
        }
    }

    fn inflict(&mut self, fault: Fault) {
        let node = self.random.below(self.swarm.nodes as u64) as usize;
        let done = match fault {
            Fault::Crash => self.crash(node),
            Fault::PowerCut => {
                let calls = self.random.below(12);
                self.break_disk(node, DiskFaults { calls_until_power_loss: Some(calls), ..DiskFaults::default() }, 10)
            }
            Fault::Pause => self.stand_still(node),
            Fault::DiskLoss => self.wipe(node),
            Fault::SyncError => self.fail_sync(node),
            Fault::Corruption => self.rot(node),
            Fault::Partition => self.partition(),
            Fault::SlowLink => {
                self.network.slow_down_link(self.now, self.swarm.nodes);
                if self.random.clone().fork().chance(0.3) {
                    self.reset_connection(node);
                }
                true
            }
            Fault::DropMessageKind => {
                let until = self.now + self.long_tailed(100, 10_000);
                let kind = self.network.drop_one_kind(until);
                self.note(NO_NODE, kind, until.0, 0);
                true
            }
            Fault::WrongDetection => self.mislead(node),
            Fault::ClockJump => self.jump(node),
            Fault::DiskFull => self.break_disk(node, DiskFaults { full: true, ..DiskFaults::default() }, 10_000),
            Fault::ReadErrors => {
                let read_errors = self.random.unit() * 0.5;
                self.break_disk(node, DiskFaults { read_errors, ..DiskFaults::default() }, 5_000)
            }
            Fault::SlowDisk => {
                self.stations[node].slow_until = self.now + self.long_tailed(100, 30_000);
                let slowest = self.random.clone().fork().chance(0.2);
                self.stations[node].slow_by = if slowest { SLOWEST_DISK } else { SLOW_DISK };
                true
            }
        };
        if done {
            self.tally.count(&format!("fault: {fault:?}"));
            self.note(node, "fault", fault as u64, 0);
        }
    }

    /// Between `low` and `high` milliseconds, short ones more often.
    fn long_tailed(&mut self, low: u64, high: u64) -> Duration {
        let factor = (high as f64 / low as f64).powf(self.random.unit());
        Duration::from_micros((low as f64 * factor * 1_000.0) as u64)
    }

    /// One machine stops, or now and then all of them at once.
    fn crash(&mut self, node: usize) -> bool {
        let all = self.random.chance(0.1);
        let nodes = if all { 0..self.swarm.nodes } else { node..node + 1 };
        nodes.for_each(|node| self.power_off(node));
        true
    }

    /// A process stops, with its machine or alone, and comes back later.
    pub(super) fn power_off(&mut self, node: usize) {
        if self.stations[node].running.is_none() {
            return;
        }
        self.kill(node);
        self.stations[node].machine.set_faults(DiskFaults::default());
        if self.random.chance(0.5) {
            self.cut_power(node);
        } else {
            self.stations[node].machine.end_process();
        }
        let delay = if self.phase == Phase::Calm { Duration::ZERO } else { self.long_tailed(10, 20_000) };
        self.after(delay, Happening::Restart { node });
    }

    /// A machine stops: what was not synced may be gone. Where nobody waits for syncs, that is what others count on, too.
    pub(super) fn cut_power(&mut self, node: usize) {
        self.stations[node].machine.crash(&mut self.random);
        if self.swarm.durability == Durability::Os {
            self.workload.oracle.forget_unsynced(self.now);
        }
    }

    fn break_disk(&mut self, node: usize, faults: DiskFaults, longest_ms: u64) -> bool {
        self.stations[node].machine.set_faults(faults);
        if faults.calls_until_power_loss.is_none()
            && faults.failing_sync.is_none()
            && faults.failing_directory_call.is_none()
        {
            let length = self.long_tailed(10, longest_ms);
            self.after(length, Happening::RepairDisk { node });
        }
        true
    }

    fn stand_still(&mut self, node: usize) -> bool {
        let length = self.long_tailed(10, 120_000);
        let runs = self.stations[node].running.is_some() && self.stations[node].paused_until <= self.now;
        if runs {
            self.pause(node, length);
        }
        runs
    }

    /// May another disk be lost? Only if the others can make it good: three replicas, every node running
    /// and complete, no fault pending that costs a disk.
    fn may_lose(&mut self) -> bool {
        if !self.living().into_iter().all(|node| self.is_scrubbed(node)) {
            return false;
        }
        let mut stations = self.stations.iter_mut().filter(|station| station.grave.is_none());
        let whole = stations
            .all(|s| s.machine.arming() == Arming::Safe && s.running.as_mut().is_some_and(|r| r.process.is_complete()));
        whole && self.swarm.replicas >= 3 && self.losses < MOST_LOSSES
    }

    pub(super) fn lose(&mut self) {
        self.losses += 1;
        self.workload.oracle.lose_disk(self.now);
    }

    /// A sync was asked to fail and has: the disk is lost now, not when it was asked to.
    pub(super) fn note_strike(&mut self, node: usize, before: Arming) {
        if self.has_struck(node, before) {
            self.lose_clocks(node);
        }
    }

    /// Has a sync failed that was to fail `before`?
    pub(super) fn has_struck(&self, node: usize, before: Arming) -> bool {
        before == Arming::Armed && self.stations[node].machine.arming() == Arming::Safe
    }

    /// The log gives up, and its process ends. If that is for a job that failed a while ago, the one loss is of now: the next
    /// opening voids also what was acknowledged meanwhile (seed 18099865).
    pub(super) fn poisoned(&mut self, node: usize) {
        if let Some(failed_at) = self.stations[node].running.as_ref().and_then(|running| running.job_failed_at) {
            self.workload.oracle.postpone_loss(failed_at, self.now);
        }
        self.tally.count("disk: log poisoned");
        self.power_off(node);
    }

    /// A damaged disk counts as lost, though versions on it may survive (PROTOCOL R8).
    pub(super) fn lose_clocks(&mut self, node: usize) {
        self.workload.oracle.lose_disk(self.now);
        self.void(node, &self.layout.partitioning.all().collect::<Vec<_>>());
    }

    /// What a node alone knew of these partitions is known no more.
    pub(super) fn void(&mut self, node: usize, partitions: &[PartitionId]) {
        partitions.iter().for_each(|partition| self.copies.void(node, *partition));
        self.workload.mark_orphans(|key, dot| {
            let partition = self.layout.partitioning.of(key);
            partitions.contains(&partition) && self.copies.is_orphan(partition, dot)
        });
    }

    /// Where disks are lost, backups are taken now and then: of running nodes, and of those that stand still. Seldom, for of
    /// three hundred one is ever restored, and each costs as much as a hundred requests.
    fn back_up(&mut self) {
        if self.swarm.faults.contains(&Fault::DiskLoss) && self.backup_random.chance(0.1) {
            let node = self.backup_random.below(self.swarm.nodes as u64) as usize;
            if self.stations[node].machine.back_up() {
                self.tally.count("backup: taken");
                let station = &mut self.stations[node];
                station.policies.backup = station.policies.kept.clone();
                station.layouts_backup = Some(station.layouts.clone());
            }
        }
    }

    /// The disk is lost; what replaces it is empty, or as the last backup was.
    fn wipe(&mut self, node: usize) -> bool {
        if !self.may_lose() || self.stations[node].grave.is_some() {
            return false;
        }
        if self.goes_back() {
            self.go_back();
            return true;
        }
        self.lose();
        self.kill(node);
        self.stations[node].has_rotted = false;
        if self.backup_random.chance(0.5) && self.stations[node].machine.restore() {
            self.restore_beside(node);
            self.tally.count("backup: restored");
            self.stations[node].disk_lost = true;
            self.stations[node].incarnation = 0;
        } else {
            self.empty_disk(node);
        }
        let delay = self.long_tailed(10, 10_000);
        self.after(delay, Happening::Restart { node });
        true
    }

    /// A new disk in place of the old one: of the layouts the node knows the first, which its configuration names.
    pub(super) fn empty_disk(&mut self, node: usize) {
        self.replace_policies(node, Policies::default());
        let first = LayoutState::new(Arc::clone(&self.first)).after_loss(DiskLoss::Empty);
        let station = &mut self.stations[node];
        station.machine.wipe();
        station.set_back = true;
        station.layouts = first;
        station.disk_lost = true;
        station.incarnation = 0;
    }

    /// A sync will fail, or a call that makes, changes or syncs a name: the node must take its disk for damaged, so it counts as
    /// lost when that happens.
    fn fail_sync(&mut self, node: usize) -> bool {
        if !self.may_lose() {
            return false;
        }
        self.losses += 1;
        let failing_sync = Some(self.random.below(4));
        let faults = if self.random.clone().fork().chance(0.3) {
            // The next one: there are few.
            DiskFaults { failing_directory_call: Some(0), ..DiskFaults::default() }
        } else {
            DiskFaults { failing_sync, ..DiskFaults::default() }
        };
        self.break_disk(node, faults, 10)
    }

    /// Some bits flip, while the machine runs or while it stands still. An opening that is not told to verify
    /// leaves what is sealed to the scrub.
    fn rot(&mut self, node: usize) -> bool {
        if !self.may_lose() {
            return false;
        }
        if self.swarm.scrub.is_some() {
            if self.scrub_random.chance(0.7) {
                return self.rot_under_way(node);
            }
            self.stations[node].rotten = Some(Rotten { boot: 0, rounds: 1 });
            self.stations[node].has_rotted = true;
            self.losses += 1;
        } else {
            self.lose();
        }
        self.kill(node);
        self.stations[node].machine.end_process();
        let rotten = self.stations[node].machine.corrupt(&mut self.random);
        if rotten && (self.swarm.scrub.is_none() || self.scrub_random.chance(0.3)) {
            self.stations[node].machine.verify_on_next_open();
        } else if rotten {
            self.rotten_tails.insert(node);
        }
        let delay = self.long_tailed(10, 10_000);
        self.after(delay, Happening::Restart { node });
        rotten
    }

    /// A process was made to stand still: its commands have longer.
    pub(super) fn pause(&mut self, node: usize, length: Duration) {
        let until = self.now + length;
        self.stations[node].paused_until = until;
        self.requests.extend_deadlines(node, until, Duration::from_secs(5) + ANSWER_MARGIN);
    }

    /// A process goes on before its time: what waited for that comes now.
    fn resume(&mut self, node: usize) {
        let until = std::mem::replace(&mut self.stations[node].paused_until, Time(0));
        if until > self.now {
            let moment = self.queue.range((until, 0)..=(until, u64::MAX));
            let waiting = moment.filter(|(_, happening)| happening.node() == Some(node)).map(|(at, _)| *at);
            for at in waiting.collect::<Vec<_>>() {
                if let Some(happening) = self.queue.remove(&at) {
                    self.schedule(self.now, happening);
                }
            }
        }
    }

    fn partition(&mut self) -> bool {
        let shape = self.network.partition(self.swarm.nodes);
        self.tally.count(&format!("partition: {shape}"));
        self.note(NO_NODE, shape, 0, 0);
        let length = self.long_tailed(100, 30_000);
        self.after(length, Happening::Mend);
        true
    }

    /// A connection breaks: whatever is on its way between two nodes is lost.
    fn reset_connection(&mut self, node: usize) {
        let peer = self.random.clone().fork().fork().below(self.swarm.nodes as u64) as usize;
        let before = self.queue.len();
        let breaks = |to: usize, from: usize| (to, from) == (node, peer) || (from, to) == (node, peer);
        self.queue
            .retain(|_, happening| !matches!(happening, Happening::Deliver { to, from, .. } if breaks(*to, *from)));
        if self.queue.len() < before {
            self.tally.count("connection: reset, with messages on their way");
        }
    }

    /// A node believes the opposite of the truth about another.
    fn mislead(&mut self, node: usize) -> bool {
        let peer = self.random.below(self.swarm.nodes as u64) as usize;
        if peer == node || self.swarm.detection == Detection::Real {
            return false;
        }
        let (opposite, length) = (self.stations[node].told[peer].is_none(), self.long_tailed(100, 20_000));
        let until = self.now + length;
        self.stations[node].wrong.insert(peer, (opposite, until));
        self.detect(node);
        true
    }

    /// By milliseconds, by minutes, or by a century.
    fn jump(&mut self, node: usize) -> bool {
        let size = 1.5_f64.powi(self.random.between(6, 31) as i32) as i64;
        let size = if self.random.chance(0.05) { 3_155_760_000_000 } else { size };
        let sign = if self.random.chance(0.5) { 1 } else { -1 };
        let mut beside = self.random.clone().fork();
        let station = &mut self.stations[node];
        let (before, shown) = (station.skew_ms, station.now(self.now).wall.0 as i64);
        (station.skew_ms, station.clock) = match beside.below(5) {
            0 => (sign * size, WallClock::Stands(shown)),
            1 => (before, WallClock::Strobes(sign * size)),
            _ => (sign * size, WallClock::Runs),
        };
        self.tally.count(match station.clock {
            WallClock::Runs => "clock: jumps",
            WallClock::Stands(_) => "clock: stands still",
            WallClock::Strobes(_) => "clock: strobes",
        });
        true
    }

    /// What a disk was asked for when it was slowest is done now: nobody waits for it in the calm.
    fn finish_slow_calls(&mut self) {
        let later = self.queue.range((self.now + SLOW_DISK * 2, 0)..);
        let slow = later.filter(|(_, happening)| happening.is_of_disk()).map(|(at, _)| *at).collect::<Vec<_>>();
        for at in slow {
            if let Some(happening) = self.queue.remove(&at) {
                self.schedule(self.now, happening);
            }
        }
    }

    /// Every fault ends, every node that comes back runs, every verdict is right.
    pub(super) fn heal(&mut self) {
        self.note(NO_NODE, "heal", 0, 0);
        self.phase = Phase::Calm;
        self.network.heal();
        self.finish_slow_calls();
        self.leave_behind();
        for node in 0..self.swarm.nodes {
            let station = &mut self.stations[node];
            station.machine.set_faults(DiskFaults::default());
            station.machine.clear_pending_faults();
            station.slow_until = Time(0);
            station.clock = WallClock::Runs;
            station.wrong.clear();
            self.resume(node);
            if self.stations[node].machine.is_powered_off() {
                // A job in the background was cut off. Else the process would find out with its next record.
                self.power_off(node);
            }
            // One that goes on refusing until its next look says nothing about the core.
            self.measure(node);
            self.after(Duration::ZERO, Happening::Restart { node });
        }
        // A second look, when all that can be booted has been.
        for node in 0..self.swarm.nodes {
            self.after(Duration::from_millis(10), Happening::Detect { node });
        }
    }
}
