//! The simulator's counterpart of the runtime: the state that surrounds one running process.

use super::log_queue::{FlushResult, LogQueue};
use crate::machine::{JOB_COMMITTED, JOB_DONE, JobStep, Process};
use dunlin_core::control::{AppendedRecords, Control, ControlEffect, ControlInput};
use dunlin_core::node::{Effect, Input};
use dunlin_model::base::{NodeId, Now, Random, Time};
use dunlin_model::ring::PartitionId;
use dunlin_store::DiskSpace;
use std::collections::{BTreeMap, BTreeSet};

/// A running process with its log queue, timers and control plane. It is dropped when the process exits.
pub(crate) struct Driver {
    process: Box<dyn Process>,
    log: LogQueue,
    tick: Timer,
    /// Present only in runs with real failure detectors.
    control: Option<Control>,
    control_tick: Timer,
    /// The connections last reported to the control plane.
    links: Option<BTreeMap<NodeId, u64>>,
    /// The durable records that the control plane has not been passed yet.
    appended: Option<AppendedRecords>,
    /// The free space last reported to the core.
    space: DiskSpace,
    /// The last step of the compaction in progress.
    compaction_step: Option<&'static str>,
    /// The last step of the scrub round in progress.
    scrub_step: Option<&'static str>,
    /// Partitions reported as corrupt. Their clocks are reset at the next actor rotation.
    corrupt_partitions: BTreeSet<PartitionId>,
    /// The time at which a sync failed in a log job whose result the log has not seen yet.
    job_failed_at: Option<Time>,
}

/// The time of the earliest scheduled tick. Later ticks in the event queue are obsolete.
pub(crate) struct Timer(Time);

impl Timer {
    /// Returns whether `at` is earlier than the scheduled tick, in which case the caller must schedule a new one.
    pub(super) fn arm(&mut self, at: Time) -> bool {
        let earlier = at < self.0;
        self.0 = self.0.min(at);
        earlier
    }

    /// Returns whether the timer is due, and disarms it if so.
    pub(crate) fn fire(&mut self, now: Time) -> bool {
        let due = self.0 <= now;
        if due {
            self.0 = Time::NEVER;
        }
        due
    }
}

impl Driver {
    pub(super) fn new(process: Box<dyn Process>, control: Option<Control>) -> Self {
        Self {
            process,
            log: LogQueue::default(),
            tick: Timer(Time::NEVER),
            control,
            control_tick: Timer(Time::NEVER),
            links: None,
            appended: None,
            space: DiskSpace::Available,
            compaction_step: None,
            scrub_step: None,
            corrupt_partitions: BTreeSet::new(),
            job_failed_at: None,
        }
    }

    pub(super) fn process(&self) -> &dyn Process {
        &*self.process
    }

    pub(super) fn process_mut(&mut self) -> &mut dyn Process {
        &mut *self.process
    }

    pub(super) fn control(&self) -> Option<&Control> {
        self.control.as_ref()
    }

    pub(crate) fn log(&mut self) -> &mut LogQueue {
        &mut self.log
    }

    pub(super) fn has_unstored_writes(&self) -> bool {
        self.log.has_unstored_writes()
    }

    pub(crate) fn appended(&mut self) -> &mut Option<AppendedRecords> {
        &mut self.appended
    }

    pub(crate) fn tick(&mut self) -> &mut Timer {
        &mut self.tick
    }

    pub(crate) fn control_tick(&mut self) -> &mut Timer {
        &mut self.control_tick
    }

    pub(crate) fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        if let Input::Corrupted(partitions) = &input {
            self.corrupt_partitions.extend(partitions);
        }
        self.process.handle(now, input, effects);
    }

    pub(crate) fn handle_control(&mut self, now: Now, input: ControlInput) -> Vec<ControlEffect> {
        let mut effects = Vec::new();
        if let Some(control) = &mut self.control {
            control.handle(now, input, &mut effects);
        }
        effects
    }

    pub(crate) fn flush(&mut self, random: &mut Random) -> FlushResult {
        self.log.flush(&mut *self.process, random)
    }

    /// Stores the current connections. Returns whether they have changed.
    pub(crate) fn update_links(&mut self, links: &BTreeMap<NodeId, u64>) -> bool {
        self.links.replace(links.clone()).as_ref() != Some(links)
    }

    /// Returns the state of the disk's free space if it has changed since the last call.
    pub(crate) fn update_space(&mut self) -> Option<DiskSpace> {
        let space = self.process.space();
        (std::mem::replace(&mut self.space, space) != space).then_some(space)
    }

    pub(super) fn is_full(&self) -> bool {
        self.space != DiskSpace::Available
    }

    pub(crate) fn take_corrupt_partitions(&mut self) -> Vec<PartitionId> {
        std::mem::take(&mut self.corrupt_partitions).into_iter().collect()
    }

    pub(super) fn compact(&mut self, seed: u64) -> JobStep {
        let step = self.process.maintain(seed);
        self.compaction_step = step.unfinished();
        if self.compaction_step == Some(JOB_COMMITTED) {
            // The log accepted the job, so a later failure of the log is a separate disk loss.
            self.job_failed_at = None;
        }
        step
    }

    /// Records that a sync failed in the last compaction step. If that step ran a log job, the log sees the failure
    /// only when it commits the job.
    pub(super) fn note_failed_sync(&mut self, now: Time) {
        if self.compaction_step == Some(JOB_DONE) {
            self.job_failed_at = Some(now);
        }
    }

    pub(crate) fn job_failed_at(&self) -> Option<Time> {
        self.job_failed_at
    }

    pub(super) fn scrub(&mut self) -> JobStep {
        let step = self.process.scrub();
        self.scrub_step = step.unfinished();
        step
    }

    /// Returns the last step of each background job in progress.
    pub(super) fn unfinished_steps(&self) -> impl Iterator<Item = &'static str> {
        [self.compaction_step, self.scrub_step].into_iter().flatten()
    }
}
