//! The compaction thread: superseded records leave sealed segments, at a pace, while clients are served.
//!
//! What is current is asked of the drivers, which own the shards.

use super::compaction_pace::CompactionPace;
use super::disk::{RealDisk, RealFile};
use super::metrics::Metrics;
use super::upkeep::{Ended, Upkeep};
use crate::base::Time;
use crate::node::{Input, Presence, Space};
use crate::store::Progress;
use crate::store::{AppendError, Compaction, CompactionError, CompactionOptions, DEFAULT_LIVE_SHARE};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Between two looks whether a segment is worth it: a look reads a few blocks of at most 32 key files.
const REST: Duration = Duration::from_secs(10);

/// Of so many looks one is taken while nothing is written and nothing found: what is worth it is told by samples, so not none.
const IDLE_LOOKS: u32 = 6;

/// Copied in one step, then the pace is kept: a few milliseconds of work.
const STEP_BYTES: usize = 256 << 10;

/// What else happens on the node, for whoever can wait.
pub(super) struct Surroundings {
    /// Who is served.
    pub(super) presence: Presence,
    /// The instant 0 of the core's time.
    pub(super) started: Instant,
    /// What the disk has room for.
    pub(super) space: watch::Receiver<Space>,
}

/// Which looks are worth their reading.
#[derive(Debug, Default)]
struct Looks {
    /// What the log had written at the last one.
    written_bytes: u64,
    /// Those in a row, taken or not, before which it had written as much, and that found nothing.
    in_vain: u32,
}

/// The thread.
struct Compactor {
    looks: Looks,
    upkeep: Upkeep,
    pace: CompactionPace,
    surroundings: Surroundings,
    metrics: Arc<Metrics>,
}

/// Starts the thread, unless there is to be no compaction: at most so many bytes are copied in a second.
pub(super) fn start(
    upkeep: Upkeep,
    bytes_per_second: u64,
    surroundings: Surroundings,
    metrics: Arc<Metrics>,
) -> std::io::Result<()> {
    if bytes_per_second > 0 {
        let pace = CompactionPace::new(bytes_per_second, Instant::now());
        let compactor = Compactor { looks: Looks::default(), upkeep, pace, surroundings, metrics };
        std::thread::Builder::new().name("compactor".into()).spawn(move || compactor.run())?;
    }
    Ok(())
}

impl Compactor {
    fn run(mut self) {
        while self.upkeep.wait(REST).and_then(|()| self.look()).is_ok() {}
    }

    /// Compacts for as long as something is worth it.
    fn look(&mut self) -> Result<(), Ended> {
        let space = *self.surroundings.space.borrow();
        if self.looks.is_due(self.upkeep.with_log(|log| log.written_bytes())?, space) {
            while self.compact()? {}
        }
        Ok(())
    }

    /// One compaction; false if nothing was worth it or it was given up.
    fn compact(&mut self) -> Result<bool, Ended> {
        let options = CompactionOptions { seed: rand::random(), lowest_live_share: DEFAULT_LIVE_SHARE };
        let mut compaction = self.upkeep.with_log(move |log| log.begin_compaction(options))?;
        self.free(compaction.take_retired())?;
        loop {
            match compaction.step(STEP_BYTES, &mut |questions| self.upkeep.current(questions)) {
                Ok(Progress::More) => self.keep_pace(compaction.spent_bytes())?,
                Ok(Progress::Nothing) => return Ok(false),
                Ok(Progress::Copied) => break,
                Err(error) => return self.abandon(compaction, error),
            }
        }
        self.looks.found();
        let (installed, mut compaction) = self.upkeep.with_log(move |log| (log.install(&compaction), compaction))?;
        if let Err(error) = installed {
            return self.abandon(compaction, given_up(error));
        }
        loop {
            match compaction.relocations() {
                Ok(Some(moved)) => self.upkeep.tell(&Input::Relocated(moved))?,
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
    fn free(&self, files: Vec<RealFile>) -> Result<(), Ended> {
        for file in files {
            let begun = Instant::now();
            drop(file);
            let space = *self.surroundings.space.borrow();
            self.upkeep.wait(CompactionPace::pause_after_freeing(begun.elapsed(), space))?;
        }
        Ok(())
    }

    fn abandon(&mut self, compaction: Compaction<RealDisk>, why: CompactionError) -> Result<bool, Ended> {
        self.looks.found();
        tracing::warn!(%why, "compaction given up");
        let output = compaction.hold_output();
        // A poisoned log ends the process by itself.
        let _ = self.upkeep.with_log(move |log| log.abandon(compaction, why))?;
        self.free(output)?;
        Ok(false)
    }

    /// Behind a step: others first.
    fn keep_pace(&mut self, spent: u64) -> Result<(), Ended> {
        if self.pace.is_due(Instant::now()) {
            let written = self.upkeep.with_log(|log| log.written_bytes())?;
            self.pace.written(Instant::now(), written);
        }
        let Surroundings { presence, started, space } = &self.surroundings;
        let now = Time(u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX));
        let pause = self.pace.pause(spent, presence.clients(now), *space.borrow());
        self.upkeep.wait(pause)
    }
}

impl Looks {
    /// The time for one has come. The first two behind a write are taken: its segment may have been sealed between them.
    fn is_due(&mut self, written_bytes: u64, space: Space) -> bool {
        let is_idle = std::mem::replace(&mut self.written_bytes, written_bytes) == written_bytes;
        self.in_vain = if is_idle { self.in_vain.wrapping_add(1) } else { 0 };
        // A log that has no room stands still too.
        self.in_vain == 0 || self.in_vain % IDLE_LOOKS == 1 || space == Space::Reserve
    }

    /// This one was not in vain, whatever has come of it.
    fn found(&mut self) {
        self.in_vain = 0;
    }
}

fn given_up(error: AppendError) -> CompactionError {
    match error {
        AppendError::Full => CompactionError::Full,
        AppendError::Poisoned(error) => CompactionError::Failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(looks: &mut Looks, written_bytes: u64, times: u32) -> Vec<u32> {
        (0..times).filter(|_| looks.is_due(written_bytes, Space::Plenty)).collect()
    }

    #[test]
    fn a_log_that_stands_still_is_looked_at_seldom_until_it_moves_or_something_is_found() {
        let mut looks = Looks::default();
        assert_eq!(taken(&mut looks, 100, 15), [0, 1, 7, 13]);
        assert_eq!(taken(&mut looks, 101, 4), [0, 1]);
        looks.found();
        assert_eq!(taken(&mut looks, 101, 4), [0]);
    }

    #[test]
    fn a_log_that_stands_still_for_want_of_room_is_looked_at_each_time() {
        let mut looks = Looks::default();
        assert!((0..2 * IDLE_LOOKS).all(|_| looks.is_due(100, Space::Reserve)));
    }
}
