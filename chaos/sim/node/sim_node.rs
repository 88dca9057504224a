//! One simulated node.

use super::clock::NodeClock;
use super::driver::Driver;
use super::metadata::Metadata;
use super::scripted_detector::ScriptedDetector;
use super::storage::Storage;
use crate::engine::{Context, Event, Job, Phase, ProcessEvent, Stream};
use crate::machine::{Arming, BootOptions, JobStep, Machine, Process, StoredState};
use dunlin_core::control::{Control, ControlInput, StoreCheck, View};
use dunlin_core::node::{Input, StoreResponse};
use dunlin_model::base::{Key, NodeId, NodeVersions, Now, Time, VersionRange};
use dunlin_model::causal::Actor;
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::{KeyQuery, Record, RecordLocation};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The minimum delay of a tick, so that virtual time advances even if a deadline is in the past.
const MIN_TICK_DELAY: Duration = Duration::from_micros(10);

/// The mean time between scrub steps in the liveness phase, where a round must end soon even if the log is long.
const FAST_SCRUB_STEP: Duration = Duration::from_millis(2);

/// The mean time between compaction steps on a full disk.
const URGENT_COMPACTION_STEP: Duration = Duration::from_millis(10);

/// Fraction of the reads that complete immediately, as if served from the page cache.
const CACHED_READS: f64 = 0.7;

/// The state of a node that has failed permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Death {
    /// The node never restarts.
    Final,
    /// The disk is intact, and the node may restart after it has been declared dead.
    MayReturn,
    /// The node restarts after it was declared dead, and its peers must notify it.
    Returned,
    /// The node restarts, and none of the layouts on its disk contains it. If a live layout declares it dead, its peers
    /// notify it. Otherwise it is a member without partitions again.
    ReturnedUnaware,
    /// The node stays down in the liveness phase and is never declared dead.
    Missing,
}

/// A node of the simulated cluster, with or without a running process.
pub(crate) struct SimNode {
    pub(crate) clock: NodeClock,
    pub(crate) storage: Storage,
    pub(crate) metadata: Metadata,
    pub(crate) detector: ScriptedDetector,
    index: usize,
    id: NodeId,
    /// The number of start attempts so far, which identifies the current process.
    boot: u64,
    /// The cluster versions that the installed binary supports.
    binary: VersionRange,
    driver: Option<Driver>,
    paused_until: Time,
    death: Option<Death>,
    /// Whether an earlier process exited with coordinated writes that were not in its log.
    lost_writes: bool,
}

impl SimNode {
    pub(super) fn new(index: usize, all: &Layout, first: &Arc<Layout>, machine: Box<dyn Machine>) -> Self {
        Self {
            clock: NodeClock::default(),
            storage: Storage::new(machine),
            metadata: Metadata::new(first),
            detector: ScriptedDetector::new(all.nodes.len()),
            index,
            id: all.nodes[index].id,
            boot: 0,
            binary: VersionRange::SUPPORTED,
            driver: None,
            paused_until: Time(0),
            death: None,
            lost_writes: false,
        }
    }

    pub(crate) fn index(&self) -> usize {
        self.index
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn boot(&self) -> u64 {
        self.boot
    }

    pub(crate) fn versions(&self) -> NodeVersions {
        NodeVersions { supported: self.binary, current: self.metadata.layouts().newest().cluster_version }
    }

    pub(crate) fn set_binary(&mut self, binary: VersionRange) {
        self.binary = binary;
    }

    pub(crate) fn is_running(&self) -> bool {
        self.driver.is_some()
    }

    pub(crate) fn driver(&self) -> Option<&Driver> {
        self.driver.as_ref()
    }

    pub(crate) fn driver_mut(&mut self) -> Option<&mut Driver> {
        self.driver.as_mut()
    }

    pub(crate) fn process(&self) -> Option<&dyn Process> {
        self.driver().map(Driver::process)
    }

    pub(crate) fn control(&self) -> Option<&Control> {
        self.driver()?.control()
    }

    /// Returns the view of the node's control plane, if it is running one.
    pub(crate) fn view(&self) -> Option<&View> {
        self.control().map(|control| &**control.view())
    }

    /// Returns the node's monotonic time and its estimate of the cluster time.
    pub(crate) fn cluster_time(&self, now: Time) -> Now {
        let now = self.clock.read(now);
        self.view().map_or(now, |view| view.time.correct(now))
    }

    /// Returns whether a write that this node coordinated has not reached its log. If no peer has it either, its dot
    /// remains a gap in all clocks.
    pub(crate) fn has_lost_writes(&self) -> bool {
        self.lost_writes || self.driver().is_some_and(Driver::has_unstored_writes)
    }

    pub(crate) fn paused_until(&self) -> Time {
        self.paused_until
    }

    pub(crate) fn set_paused_until(&mut self, until: Time) {
        self.paused_until = until;
    }

    pub(crate) fn death(&self) -> Option<Death> {
        self.death
    }

    pub(crate) fn set_death(&mut self, death: Option<Death>) {
        self.death = death;
    }

    /// Returns whether the node has failed permanently and must not be restarted.
    pub(crate) fn stays_down(&self) -> bool {
        self.death.is_some_and(|death| !matches!(death, Death::Returned | Death::ReturnedUnaware))
    }

    pub(crate) fn arming(&self) -> Arming {
        self.storage.machine().arming()
    }

    /// See [`Process::save_change_log`]. An armed fault is meant for the log, so it prevents this.
    pub(crate) fn save_change_log(&mut self, cx: &mut Context) {
        if self.arming() == Arming::Safe
            && let Some(driver) = self.driver_mut()
            && driver.process_mut().save_change_log()
        {
            cx.count("watch: change log saved");
        }
    }

    pub(super) fn begin_boot(&mut self) {
        self.boot += 1;
    }

    /// Opens the store. Returns `None` if recovery fails.
    pub(super) fn open(&mut self, options: &BootOptions) -> Option<Box<dyn Process>> {
        self.clock.set_offset(options.boot_id % 1_000_000_000);
        self.storage.machine_mut().boot(options)
    }

    pub(super) fn run(&mut self, process: Box<dyn Process>, control: Option<Control>) {
        self.driver = Some(Driver::new(process, control));
        self.storage.restart_scrub();
    }

    /// Drops the process with its queued appends. Returns `false` if none was running.
    pub(crate) fn stop(&mut self, cx: &mut Context) -> bool {
        let Some(driver) = self.driver.take() else { return false };
        if driver.has_unstored_writes() {
            self.lost_writes = true;
        }
        for step in driver.unfinished_steps() {
            cx.count(&format!("{step}, then process exit"));
        }
        cx.record(self.index, "process exit", self.boot, 0);
        self.paused_until = Time(0);
        true
    }

    /// Backs up the store and the metadata. Returns `false` if the store cannot be backed up now.
    pub(crate) fn back_up(&mut self) -> bool {
        let taken = self.storage.machine_mut().back_up();
        if taken {
            self.metadata.back_up();
        }
        taken
    }

    /// Restores the store and the metadata from the last backup. Returns `false` if there is none.
    pub(crate) fn restore(&mut self) -> bool {
        let restored = self.storage.restore();
        if restored {
            self.metadata.restore();
        }
        restored
    }

    /// Takes a snapshot of the disk of a running node. Returns `false` if there is no process or no snapshot support.
    pub(crate) fn take_snapshot(&mut self) -> bool {
        let Some(log) = self.process().map(Process::last_sequence) else { return false };
        let taken = self.storage.machine_mut().take_snapshot();
        if taken {
            self.metadata.take_snapshot(log);
        }
        taken
    }

    /// Reverts the disk of a stopped node to its last snapshot.
    pub(crate) fn roll_back(&mut self) {
        self.storage.machine_mut().roll_back();
        self.metadata.roll_back();
    }

    /// Schedules an event for the current process.
    pub(crate) fn after(&self, cx: &mut Context, delay: Duration, event: ProcessEvent) {
        self.schedule(cx, cx.now() + delay, event);
    }

    /// Schedules an event for the current process after one disk operation.
    pub(crate) fn after_io(&self, cx: &mut Context, event: ProcessEvent) {
        let delay = self.storage.latency(cx);
        self.after(cx, delay, event);
    }

    /// Passes an input to the control plane in a separate event.
    pub(crate) fn send_control(&self, cx: &mut Context, input: ControlInput) {
        self.after(cx, Duration::ZERO, ProcessEvent::Control(Box::new(input)));
    }

    fn schedule(&self, cx: &mut Context, at: Time, event: ProcessEvent) {
        cx.schedule(at, Event::Process { node: self.index, boot: self.boot, event });
    }

    pub(crate) fn schedule_tick(&mut self, cx: &mut Context) {
        let Some(driver) = &mut self.driver else { return };
        let at = self.clock.to_virtual(driver.process().deadline()).max(cx.now() + MIN_TICK_DELAY);
        if driver.tick().arm(at) {
            self.schedule(cx, at, ProcessEvent::Tick);
        }
    }

    pub(crate) fn schedule_control_tick(&mut self, cx: &mut Context) {
        let Some(deadline) = self.control().map(Control::deadline) else { return };
        let at = self.clock.to_virtual(deadline).max(cx.now() + MIN_TICK_DELAY);
        if self.driver_mut().is_some_and(|driver| driver.control_tick().arm(at)) {
            self.schedule(cx, at, ProcessEvent::ControlTick);
        }
    }

    pub(crate) fn schedule_flush(&mut self, cx: &mut Context) {
        let delay = self.storage.latency(cx);
        if self.driver_mut().is_some_and(|driver| driver.log().begin_flush()) {
            self.after(cx, delay, ProcessEvent::Flush);
        }
    }

    /// Schedules the next step of `job` after `slowdown` times the usual interval, unless the run disables the job.
    pub(crate) fn schedule_job(&self, cx: &mut Context, job: Job, slowdown: u32) {
        let (stream, mean) = match (job, cx.phase()) {
            (Job::Compaction, _) if self.driver().is_some_and(Driver::is_full) => {
                (Stream::Compaction, cx.config().compaction.map(|_| URGENT_COMPACTION_STEP))
            }
            (Job::Compaction, _) => (Stream::Compaction, cx.config().compaction),
            (Job::Scrub, Phase::Safety) => (Stream::Scrub, cx.config().scrub),
            (Job::Scrub, Phase::Liveness) => (Stream::Scrub, cx.config().scrub.map(|_| FAST_SCRUB_STEP)),
        };
        if let Some(mean) = mean
            && self.is_running()
        {
            let delay = cx.interval(stream, mean * slowdown);
            self.after(cx, delay, ProcessEvent::Job(job));
        }
    }

    /// Runs one step of a background job.
    pub(crate) fn run_job(&mut self, cx: &mut Context, job: Job) -> JobStep {
        let arming = self.arming();
        let Some(driver) = &mut self.driver else { return JobStep::Idle };
        if job == Job::Scrub {
            return driver.scrub();
        }
        let step = driver.compact(cx.stream(Stream::Compaction).u64());
        if self.storage.sync_failed_since(arming) {
            driver.note_failed_sync(cx.now());
        }
        step
    }

    pub(crate) fn append(&mut self, cx: &mut Context, shard: usize, id: u64, record: Record) {
        if self.driver_mut().is_some_and(|driver| driver.log().push_append(shard, id, record)) {
            cx.record(self.index, "append", id, shard as u64);
            self.schedule_flush(cx);
        }
    }

    /// Queues an actor rotation behind all earlier appends.
    pub(crate) fn rotate_actor(&mut self, cx: &mut Context, actor: Actor) {
        let Some(driver) = &mut self.driver else { return };
        driver.log().push_rotation(actor);
        cx.record(self.index, "rotate actor", 0, 0);
        self.schedule_flush(cx);
    }

    /// Starts to read a record. Returns the result if the read completes immediately, and schedules it otherwise.
    pub(crate) fn begin_read(
        &mut self,
        cx: &mut Context,
        shard: usize,
        id: u64,
        location: RecordLocation,
    ) -> Option<Input> {
        cx.record(self.index, "read", id, u64::from(location.offset));
        if !self.storage.is_slow(cx.now()) && cx.random().chance(CACHED_READS) {
            return Some(self.read(cx, shard, id, location));
        }
        self.after_io(cx, ProcessEvent::Read { shard, id, location });
        None
    }

    /// Reads a record and returns the result as an input for the core.
    pub(crate) fn read(&mut self, cx: &mut Context, shard: usize, id: u64, location: RecordLocation) -> Input {
        let record = self.driver_mut().and_then(|driver| driver.process_mut().read(location));
        if record.is_none() {
            cx.count("disk: read failed");
        }
        let response = record.map_or(StoreResponse::ReadFailed, |record| StoreResponse::Read(Arc::new(record)));
        Input::Store { shard, id, response }
    }

    /// Lists one page of the store's keys and returns the result as an input for the core.
    pub(crate) fn list(&mut self, cx: &mut Context, id: u64, query: &KeyQuery, partitions: &[PartitionId]) -> Input {
        let page = self.driver_mut().and_then(|driver| driver.process_mut().list(query, partitions));
        cx.count(if page.is_some() { "disk: keys listed" } else { "disk: listing failed" });
        if query.filter.is_some() && page.as_ref().is_some_and(|page| !page.keys.is_empty()) {
            cx.count("disk: keys found by value");
        }
        cx.record(self.index, "keys", id, page.as_ref().map_or(u64::MAX, |page| page.keys.len() as u64));
        Input::Listed { id, page: page.map(Box::new) }
    }

    /// Returns the durable states of a key, including hints, or `None` if the disk cannot be read.
    pub(crate) fn stored_states(&self, partition: PartitionId, key: &Key) -> Option<Vec<StoredState>> {
        let clock = self.process().map(|process| process.clock(partition));
        self.storage.machine().stored_states(partition, key, clock.unwrap_or_default())
    }

    /// Returns the number of hints that the node holds for `targets`, or 0 if it is not running.
    pub(crate) fn hints(&mut self, targets: &BTreeSet<NodeId>) -> usize {
        self.driver_mut().map_or(0, |driver| driver.process_mut().hints(targets))
    }

    /// Returns whether the node is running, has passed the rollback check, and has no bootstrapping partition.
    pub(crate) fn is_complete(&mut self) -> bool {
        self.view().is_none_or(|view| view.store_check == StoreCheck::Confirmed)
            && self.driver_mut().is_some_and(|driver| driver.process_mut().is_complete())
    }

    pub(crate) fn is_disk_stalled(&mut self) -> bool {
        self.driver_mut().is_some_and(|driver| driver.process_mut().is_disk_stalled())
    }

    /// Returns the number of scrub rounds that the current process has completed.
    pub(crate) fn scrub_rounds(&self) -> Option<u64> {
        self.process().map(Process::scrub_rounds)
    }

    /// Returns whether the scrubber has found all injected corruption, and forgets the corruption if so.
    pub(crate) fn update_scrubbed(&mut self) -> bool {
        self.storage.update_scrubbed(self.scrub_rounds())
    }

    /// Requires one more scrub round if unsealed segments may be corrupt.
    pub(crate) fn require_tail_scrub(&mut self) {
        self.storage.require_tail_scrub(self.scrub_rounds());
    }
}
