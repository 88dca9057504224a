//! Injects random faults during the safety phase, and ends them all for the liveness phase.

use super::disk_loss::DiskLossInjector;
use super::survivors::SurvivorSelector;
use super::{clock, corruption, disk, network, process};
use crate::config::Fault;
use crate::engine::{Context, Event, NO_NODE, Phase};
use crate::world::World;
use dunlin_store::Durability;
use std::time::Duration;

/// Chooses the time, class and target node of each fault.
pub(crate) struct FaultScheduler {
    faults: Vec<Fault>,
    mean_interval: Duration,
    disk_loss: DiskLossInjector,
    survivors: SurvivorSelector,
}

impl FaultScheduler {
    pub(crate) fn new(cx: &mut Context) -> Self {
        Self {
            faults: cx.config().faults.iter().copied().collect(),
            mean_interval: cx.config().fault_interval,
            disk_loss: DiskLossInjector::new(cx),
            survivors: SurvivorSelector::new(cx),
        }
    }

    /// Schedules the next fault, if the run has any.
    pub(crate) fn schedule_next(&self, cx: &mut Context) {
        if !self.faults.is_empty() {
            let delay = cx.up_to(self.mean_interval * 2);
            cx.after(delay, Event::InjectFault);
        }
    }

    /// Injects one fault and schedules the next.
    pub(crate) fn step(&mut self, world: &mut World) {
        if world.cx.phase() == Phase::Liveness {
            return;
        }
        if self.faults.contains(&Fault::DiskLoss) {
            self.disk_loss.maybe_back_up(world);
            self.disk_loss.maybe_roll_back(world);
        }
        if let Some(fault) = world.cx.random().pick(&self.faults).copied() {
            let node = world.cx.random().below(world.nodes.len() as u64) as usize;
            if self.inject(world, fault, node) {
                world.cx.count(&format!("fault: {fault:?}"));
                world.cx.record(node, "fault", fault as u64, 0);
            }
        }
        self.schedule_next(&mut world.cx);
    }

    /// Returns `false` if the fault is not applicable in the current state.
    fn inject(&mut self, world: &mut World, fault: Fault, node: usize) -> bool {
        match fault {
            Fault::Pause => return process::pause(world, node),
            Fault::DiskLoss => return self.disk_loss.inject(world, node),
            Fault::SyncError => return disk::fail_sync(world, node),
            Fault::Corruption => return corruption::inject(world, node),
            Fault::WrongDetection => return network::invert_detection(world, node),
            Fault::Crash if world.cx.config().durability == Durability::Memory => {
                return process::crash_in_memory(world, node);
            }
            Fault::Crash => process::crash(world, node),
            Fault::PowerCut => disk::cut_power_soon(world, node),
            Fault::Partition => network::partition(world),
            Fault::SlowLink => network::slow_down_link(world, node),
            Fault::DropMessageKind => network::drop_one_kind(world),
            Fault::ClockJump => clock::inject(world, node),
            Fault::DiskFull => disk::fill(world, node),
            Fault::ReadErrors => disk::fail_reads(world, node),
            Fault::SlowDisk => disk::slow_down(world, node),
        }
        true
    }

    /// Ends all faults, restarts the surviving nodes, and begins the liveness phase.
    pub(crate) fn heal(&mut self, world: &mut World) {
        world.cx.record(NO_NODE, "heal", 0, 0);
        world.cx.begin_liveness_phase();
        world.transport.network().heal();
        world.cx.events().cancel(|event| matches!(event, Event::HealPartitions | Event::RepairDisk { .. }));
        disk::finish_slow_io(world);
        self.survivors.stop_others(world);
        for node in 0..world.nodes.len() {
            let target = &mut world.nodes[node];
            target.storage.heal();
            target.clock.resume();
            target.detector.clear_overrides();
            process::resume(world, node);
            if world.nodes[node].storage.machine().is_powered_off() {
                // The power failed during a background job. The process would notice only at its next append.
                world.crash(node);
            }
            // Otherwise a node whose disk was full would reject writes until its next poll.
            world.check_space(node);
            world.cx.after(Duration::ZERO, Event::Restart { node });
        }
        // Update all views again once every node has restarted.
        for node in 0..world.nodes.len() {
            world.cx.after(Duration::from_millis(10), Event::Detect { node });
        }
    }
}
