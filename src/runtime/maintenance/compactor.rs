//! The compaction thread: superseded records leave sealed segments, at a pace, while clients are served.
//!
//! What is current is asked of the drivers, which own the shards.

use super::compaction_throttle::CompactionThrottle;
use super::handle::{MaintenanceHandle, Stopped};
use crate::base::Time;
use crate::node::{ClientActivity, DiskSpace, Input};
use crate::runtime::storage::backend::{NodeDisk, NodeFile};
use crate::runtime::telemetry::metrics::Metrics;
use crate::store::Progress;
use crate::store::{AppendError, Compaction, CompactionError, CompactionOptions, DEFAULT_LIVE_SHARE};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Between two looks whether a segment is worth it: a look reads a few blocks of at most 32 key files.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Of so many looks one is taken while nothing is written and nothing found: what is worth it is told by samples, so not none.
const IDLE_CHECK_RATIO: u32 = 6;

/// Copied in one step, then the pace is kept: a few milliseconds of work.
const STEP_BYTES: usize = 256 << 10;

/// What else happens on the node, for whoever can wait.
pub(crate) struct NodeLoad {
    /// Who is served.
    pub(crate) activity: ClientActivity,
    /// The instant 0 of the core's time.
    pub(crate) started: Instant,
    /// What the disk has room for.
    pub(crate) space: watch::Receiver<DiskSpace>,
}

/// Which looks are worth their reading.
#[derive(Debug, Default)]
struct CheckSchedule {
    /// What the log had written at the last one.
    written_bytes: u64,
    /// Those in a row, taken or not, before which it had written as much, and that found nothing.
    idle_checks: u32,
}

/// The thread.
struct Compactor {
    schedule: CheckSchedule,
    upkeep: MaintenanceHandle,
    pace: CompactionThrottle,
    surroundings: NodeLoad,
    metrics: Arc<Metrics>,
}

/// Starts the thread, unless there is to be no compaction: at most so many bytes are copied in a second.
pub(crate) fn start(
    upkeep: MaintenanceHandle,
    bytes_per_second: u64,
    surroundings: NodeLoad,
    metrics: Arc<Metrics>,
) -> std::io::Result<()> {
    if bytes_per_second > 0 {
        let pace = CompactionThrottle::new(bytes_per_second, Instant::now());
        let compactor = Compactor { schedule: CheckSchedule::default(), upkeep, pace, surroundings, metrics };
        std::thread::Builder::new().name("compactor".into()).spawn(move || compactor.run())?;
    }
    Ok(())
}

impl Compactor {
    fn run(mut self) {
        while self.upkeep.wait(CHECK_INTERVAL).and_then(|()| self.check()).is_ok() {}
    }

    /// Compacts for as long as something is worth it.
    fn check(&mut self) -> Result<(), Stopped> {
        let space = *self.surroundings.space.borrow();
        if self.schedule.is_due(self.upkeep.with_log(|log| log.written_bytes())?, space) {
            while self.compact()? {}
        }
        Ok(())
    }

    /// One compaction; false if nothing was worth it or it was given up.
    fn compact(&mut self) -> Result<bool, Stopped> {
        let options = CompactionOptions { seed: rand::random(), lowest_live_share: DEFAULT_LIVE_SHARE };
        let mut compaction = self.upkeep.with_log(move |log| log.begin_compaction(options))?;
        self.free(compaction.take_retired())?;
        loop {
            match compaction.step(STEP_BYTES, &mut |questions| self.upkeep.check_live(questions)) {
                Ok(Progress::More) => self.wait_for_budget(compaction.spent_bytes())?,
                Ok(Progress::Nothing) => return Ok(false),
                Ok(Progress::Copied) => break,
                Err(error) => return self.abandon(compaction, error),
            }
        }
        self.schedule.reset();
        let (installed, mut compaction) = self.upkeep.with_log(move |log| (log.install(&compaction), compaction))?;
        if let Err(error) = installed {
            return self.abandon(compaction, compaction_error(error));
        }
        loop {
            match compaction.relocations() {
                Ok(Some(moved)) => self.upkeep.notify(&Input::Relocated(moved))?,
                Ok(None) => break,
                Err(error) => return self.abandon(compaction, error),
            }
        }
        let deletes = compaction.dropped_deletes();
        match self.upkeep.with_log(move |log| log.retire(&compaction))? {
            Ok(()) => {
                tracing::debug!(deletes, "segments compacted");
                self.metrics.compacted();
                Ok(true)
            }
            // Both copies count; the old one is compacted once more, later.
            Err(_) => Ok(false),
        }
    }

    /// Closes files that have no name any more, one at a time: a device that discards their blocks does little else.
    fn free(&self, files: Vec<NodeFile>) -> Result<(), Stopped> {
        for file in files {
            let begun = Instant::now();
            drop(file);
            let space = *self.surroundings.space.borrow();
            self.upkeep.wait(CompactionThrottle::pause_after_freeing(begun.elapsed(), space))?;
        }
        Ok(())
    }

    fn abandon(&mut self, compaction: Compaction<NodeDisk>, why: CompactionError) -> Result<bool, Stopped> {
        self.schedule.reset();
        tracing::warn!(%why, "compaction given up");
        let output = compaction.open_output_files();
        // A poisoned log ends the process by itself.
        let _ = self.upkeep.with_log(move |log| log.abandon(compaction, why))?;
        self.free(output)?;
        Ok(false)
    }

    /// Behind a step: others first.
    fn wait_for_budget(&mut self, spent: u64) -> Result<(), Stopped> {
        if self.pace.is_due(Instant::now()) {
            let written = self.upkeep.with_log(|log| log.written_bytes())?;
            self.pace.record_sample(Instant::now(), written);
        }
        let NodeLoad { activity, started, space } = &self.surroundings;
        let now = Time(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
        let pause = self.pace.pause(spent, activity.clients(now), *space.borrow());
        self.upkeep.wait(pause)
    }
}

impl CheckSchedule {
    /// The time for one has come. The first two behind a write are taken: its segment may have been sealed between them.
    fn is_due(&mut self, written_bytes: u64, space: DiskSpace) -> bool {
        let is_idle = std::mem::replace(&mut self.written_bytes, written_bytes) == written_bytes;
        self.idle_checks = if is_idle { self.idle_checks.wrapping_add(1) } else { 0 };
        // A log that has no room stands still too.
        self.idle_checks == 0 || self.idle_checks % IDLE_CHECK_RATIO == 1 || space == DiskSpace::ReserveOnly
    }

    /// This one was not in vain, whatever has come of it.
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

    fn taken(looks: &mut CheckSchedule, written_bytes: u64, times: u32) -> Vec<u32> {
        (0..times).filter(|_| looks.is_due(written_bytes, DiskSpace::Available)).collect()
    }

    #[test]
    fn a_log_that_stands_still_is_looked_at_seldom_until_it_moves_or_something_is_found() {
        let mut looks = CheckSchedule::default();
        assert_eq!(taken(&mut looks, 100, 15), [0, 1, 7, 13]);
        assert_eq!(taken(&mut looks, 101, 4), [0, 1]);
        looks.reset();
        assert_eq!(taken(&mut looks, 101, 4), [0]);
    }

    #[test]
    fn a_log_that_stands_still_for_want_of_room_is_looked_at_each_time() {
        let mut looks = CheckSchedule::default();
        assert!((0..2 * IDLE_CHECK_RATIO).all(|_| looks.is_due(100, DiskSpace::ReserveOnly)));
    }
}
