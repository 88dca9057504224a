//! The compaction thread, which removes superseded records from sealed segments in the background.
//!
//! It queries the shard drivers to find out which records are still live.

use super::compaction_throttle::CompactionThrottle;
use super::handle::{MaintenanceHandle, Stopped};
use crate::memory::MemoryBudget;
use crate::storage::backend::{NodeDisk, NodeFile};
use crate::storage::listing_pool::NodeFinder;
use crate::telemetry::metrics::Metrics;
use dunlin_core::node::{ClientActivity, Input};
use dunlin_model::base::Time;
use dunlin_store::{
    AppendError, Compaction, CompactionError, CompactionOptions, DEFAULT_LIVE_FRACTION, DiskSpace, Log, Progress,
    Reserve,
};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Interval between checks for a segment worth compacting. A check reads a few blocks from at most 32 key files.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between measurements of the free space, and between checks while it is low.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Only one in this many checks runs while the log is idle. Checks never stop entirely, because they estimate garbage
/// by sampling.
const IDLE_CHECK_RATIO: u32 = 6;

/// Bytes copied between pauses, a few milliseconds of work.
const STEP_BYTES: usize = 256 << 10;

/// In in-memory mode, the budget decides when to compact, and then any segment with noticeable garbage qualifies.
const MEMORY_LIVE_FRACTION: f64 = 0.95;

/// In in-memory mode, the number of segments that a compaction chooses from. Writes may be waiting for it, so it queries
/// the shards only once for all of them.
const MEMORY_CANDIDATES: usize = 24;

/// In in-memory mode, how often an idle compactor checks whether the node is stopping.
const STOP_POLL: Duration = Duration::from_secs(1);

/// The client activity and disk space that determine the compaction rate.
pub(crate) struct NodeLoad {
    pub(crate) activity: ClientActivity,
    /// The origin of the core's monotonic time.
    pub(crate) started: Instant,
    pub(crate) space: watch::Receiver<DiskSpace>,
    pub(crate) disk: Arc<NodeDisk>,
    pub(crate) reserve: Reserve,
    /// Present in in-memory mode, in which compaction runs on demand and at full speed.
    pub(crate) memory: Option<Arc<MemoryBudget>>,
}

/// Decides which periodic checks can be skipped.
#[derive(Debug, Default)]
struct CheckSchedule {
    /// Total bytes written to the log at the previous check.
    written_bytes: u64,
    /// Number of consecutive checks, run or skipped, with no new writes and nothing to compact.
    idle_checks: u32,
}

struct Compactor {
    schedule: CheckSchedule,
    handle: MaintenanceHandle,
    throttle: CompactionThrottle,
    load: NodeLoad,
    finder: Arc<NodeFinder>,
    metrics: Arc<Metrics>,
}

/// Starts the compaction thread with the given maximum rate. A rate of 0 disables compaction on a disk.
pub(crate) fn start(
    handle: MaintenanceHandle,
    bytes_per_second: u64,
    load: NodeLoad,
    finder: Arc<NodeFinder>,
    metrics: Arc<Metrics>,
) -> std::io::Result<()> {
    if bytes_per_second > 0 || load.memory.is_some() {
        let throttle = CompactionThrottle::new(bytes_per_second, Instant::now());
        let compactor = Compactor { schedule: CheckSchedule::default(), handle, throttle, load, finder, metrics };
        std::thread::Builder::new().name("compactor".into()).spawn(move || compactor.run())?;
    }
    Ok(())
}

impl Compactor {
    fn run(mut self) {
        match self.load.memory.clone() {
            None => _ = self.maintain_disk(),
            Some(memory) => while self.serve_request(&memory).is_ok() {},
        }
    }

    fn maintain_disk(&mut self) -> Result<(), Stopped> {
        let mut checked_at = Instant::now();
        let mut free = u64::MAX;
        loop {
            free = self.load.disk.update_ballast(self.load.reserve, free);
            self.handle.wait(SPACE_INTERVAL)?;
            if checked_at.elapsed() >= CHECK_INTERVAL || self.urgent_live_fraction().is_some() {
                self.check()?;
                checked_at = Instant::now();
            }
        }
    }

    /// Returns the live fraction below which segments are compacted without any pause, if memory or disk space is short.
    fn urgent_live_fraction(&self) -> Option<f64> {
        let NodeLoad { disk, reserve, space, memory, .. } = &self.load;
        let space = *space.borrow();
        if memory.is_some() { Some(MEMORY_LIVE_FRACTION) } else { reserve.urgent_live_fraction(&**disk, space) }
    }

    /// Waits for the budget to request compaction, and compacts until it is satisfied.
    fn serve_request(&mut self, memory: &MemoryBudget) -> Result<(), Stopped> {
        if memory.await_request(STOP_POLL) {
            memory.reclaim(|| self.compact())?;
        }
        self.handle.wait(Duration::ZERO)
    }

    /// Compacts until no segment is worth compacting.
    fn check(&mut self) -> Result<(), Stopped> {
        let space = *self.load.space.borrow();
        if self.schedule.is_due(self.handle.with_log(|log| log.written_bytes())?, space) {
            while self.compact()? {}
        }
        if *self.load.space.borrow() != DiskSpace::Available
            && let Err(error) = self.handle.with_log(Log::seal_tail)?
        {
            tracing::debug!(%error, "cannot start a new segment");
        }
        Ok(())
    }

    /// Runs one compaction. Returns false if there was nothing to compact or the compaction did not finish.
    fn compact(&mut self) -> Result<bool, Stopped> {
        let lowest_live_fraction = self.urgent_live_fraction().unwrap_or(DEFAULT_LIVE_FRACTION);
        let options = CompactionOptions { seed: rand::random(), lowest_live_fraction };
        let mut compaction = self.handle.with_log(move |log| log.begin_compaction(options))?;
        self.free(compaction.take_retired())?;
        compaction.use_merged_files(self.finder.keys().merged_files());
        match &self.load.memory {
            // The inputs of the previous compaction have counted as garbage until now.
            Some(memory) if !memory.needs_compaction() => return Ok(false),
            Some(_) => compaction.estimate_at_once(MEMORY_CANDIDATES),
            None => {}
        }
        loop {
            match compaction.step(STEP_BYTES, &mut |queries| self.handle.check_live(queries)) {
                Ok(Progress::More) => self.wait_for_budget(compaction.spent_bytes())?,
                Ok(Progress::Nothing) => return Ok(false),
                Ok(Progress::Copied) => break,
                Err(error) => return self.abandon(compaction, error),
            }
        }
        self.schedule.reset();
        let (installed, mut compaction) = self.handle.with_log(move |log| (log.install(&compaction), compaction))?;
        if let Err(error) = installed {
            return self.abandon(compaction, compaction_error(error));
        }
        loop {
            match compaction.relocations() {
                Ok(Some(moved)) => self.handle.notify(&Input::Relocated(moved))?,
                Ok(None) => break,
                Err(error) => return self.abandon(compaction, error),
            }
        }
        let deletes = compaction.dropped_deletes();
        match self.handle.with_log(move |log| log.retire(&compaction))? {
            Ok(()) => {
                tracing::debug!(deletes, "compacted segments");
                self.metrics.compacted();
                Ok(true)
            }
            // Both copies remain valid. The old segment will be compacted again later.
            Err(_) => Ok(false),
        }
    }

    /// Closes unlinked files one at a time with pauses, because a device that is discarding blocks delays other I/O.
    fn free(&self, files: Vec<NodeFile>) -> Result<(), Stopped> {
        for file in files {
            if self.urgent_live_fraction().is_some() {
                drop(file);
                continue;
            }
            let begun = Instant::now();
            drop(file);
            self.handle.wait(CompactionThrottle::pause_after_freeing(begun.elapsed()))?;
        }
        Ok(())
    }

    fn abandon(&mut self, compaction: Compaction<NodeDisk>, why: CompactionError) -> Result<bool, Stopped> {
        self.schedule.reset();
        tracing::warn!(%why, "compaction aborted");
        let output = compaction.open_output_files();
        // If the log is poisoned, the flusher reports it and the node stops.
        let _ = self.handle.with_log(move |log| log.abandon(compaction, why))?;
        self.free(output)?;
        Ok(false)
    }

    /// Pauses after a step that cost `spent` bytes.
    fn wait_for_budget(&mut self, spent: u64) -> Result<(), Stopped> {
        if self.urgent_live_fraction().is_some() {
            return Ok(());
        }
        if self.throttle.is_due(Instant::now()) {
            let written = self.handle.with_log(|log| log.written_bytes())?;
            self.throttle.record_sample(Instant::now(), written);
        }
        let NodeLoad { activity, started, .. } = &self.load;
        let now = Time(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
        let pause = self.throttle.pause(spent, activity.clients(now));
        self.handle.wait(pause)
    }
}

impl CheckSchedule {
    /// Returns whether this check should run. The first two checks after a write always run, because the write's
    /// segment may be sealed between them.
    fn is_due(&mut self, written_bytes: u64, space: DiskSpace) -> bool {
        let is_idle = std::mem::replace(&mut self.written_bytes, written_bytes) == written_bytes;
        self.idle_checks = if is_idle { self.idle_checks.wrapping_add(1) } else { 0 };
        // A full disk also makes the log look idle.
        self.idle_checks == 0 || self.idle_checks % IDLE_CHECK_RATIO == 1 || space != DiskSpace::Available
    }

    /// Records that a check found work.
    fn reset(&mut self) {
        self.idle_checks = 0;
    }
}

fn compaction_error(error: AppendError) -> CompactionError {
    match error {
        AppendError::Full => CompactionError::Full,
        AppendError::Poisoned(error) => CompactionError::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(schedule: &mut CheckSchedule, written_bytes: u64, times: u32) -> Vec<u32> {
        (0..times).filter(|_| schedule.is_due(written_bytes, DiskSpace::Available)).collect()
    }

    #[test]
    fn idle_log_is_checked_rarely_until_a_write_or_compaction() {
        let mut schedule = CheckSchedule::default();
        assert_eq!(taken(&mut schedule, 100, 15), [0, 1, 7, 13]);
        assert_eq!(taken(&mut schedule, 101, 4), [0, 1]);
        schedule.reset();
        assert_eq!(taken(&mut schedule, 101, 4), [0]);
    }

    #[test]
    fn idle_log_is_always_checked_when_low_on_space() {
        let mut schedule = CheckSchedule::default();
        assert!((0..2 * IDLE_CHECK_RATIO).all(|_| schedule.is_due(100, DiskSpace::ReserveOnly)));
    }
}
