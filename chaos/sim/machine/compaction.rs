//! Drives compaction and the log's background jobs in small steps, so that other events can occur between any two.

use super::traits::JobStep;
use dunlin_core::node::{Input, Node};
use dunlin_store::{AppendError, Compaction, CompactionError, CompactionOptions, Disk, Job, Log, Progress, RecordRef};

/// The name of the step that runs a log job.
pub(crate) const JOB_DONE: &str = "job: done";

/// The name of the step in which the log accepts the result of a job.
pub(crate) const JOB_COMMITTED: &str = "job: committed";

/// The names of the last steps of compactions that reclaim nothing.
pub(super) const NO_CANDIDATE: &str = "compaction: no candidate";
pub(super) const ABANDONED: &str = "compaction: abandoned";

/// The number of bytes to copy per step. It is small, so that a segment takes several steps.
const BUDGET_BYTES: usize = 2048;

/// A high threshold, so that short runs compact too.
const LOWEST_LIVE_FRACTION: f64 = 0.9;

/// The progress of a compaction.
pub(super) enum CompactionState<D: Disk> {
    Idle,
    /// The compaction is choosing segments or copying their live records.
    Copying(Compaction<D>),
    /// The output is complete and durable.
    Copied(Compaction<D>),
    /// The output is in the manifest, and the core is receiving the new record locations.
    Installed(Compaction<D>),
    /// The core has all new locations, so the old segments can be removed.
    Relocated(Compaction<D>),
}

impl<D: Disk> CompactionState<D> {
    /// Runs one step.
    pub(super) fn step(&mut self, log: &mut Log<D>, node: &Node, seed: u64, urgent_fraction: Option<f64>) -> JobStep {
        match std::mem::replace(self, CompactionState::Idle) {
            CompactionState::Idle => {
                let options =
                    CompactionOptions { seed, lowest_live_fraction: urgent_fraction.unwrap_or(LOWEST_LIVE_FRACTION) };
                *self = CompactionState::Copying(log.begin_compaction(options));
                JobStep::Progress("compaction: started")
            }
            CompactionState::Copying(mut compaction) => {
                let mut query = |candidates: &[RecordRef]| {
                    let is_current = |q: &RecordRef| node.is_current(q.partition, &q.owner, q.location);
                    candidates.iter().map(is_current).collect()
                };
                match compaction.step(BUDGET_BYTES, &mut query) {
                    Ok(Progress::More) => {
                        let copies = compaction.is_copying();
                        *self = CompactionState::Copying(compaction);
                        JobStep::Progress(if copies { "compaction: copying" } else { "compaction: choosing" })
                    }
                    Ok(Progress::Nothing) => JobStep::Finished(NO_CANDIDATE),
                    Ok(Progress::Copied) => {
                        *self = CompactionState::Copied(compaction);
                        JobStep::Progress("compaction: copied")
                    }
                    Err(error) => abandon(log, compaction, error),
                }
            }
            CompactionState::Copied(compaction) => match log.install(&compaction) {
                Ok(()) => {
                    *self = CompactionState::Installed(compaction);
                    JobStep::Progress("compaction: installed")
                }
                Err(AppendError::Full) => abandon(log, compaction, CompactionError::Full),
                Err(AppendError::Poisoned(_)) => JobStep::Poisoned,
            },
            CompactionState::Installed(mut compaction) => match compaction.relocations() {
                Ok(Some(moved)) => {
                    *self = CompactionState::Installed(compaction);
                    JobStep::Notify("compaction: relocating", Box::new(Input::Relocated(moved)))
                }
                Ok(None) => {
                    *self = CompactionState::Relocated(compaction);
                    JobStep::Progress("compaction: relocated")
                }
                Err(error) => abandon(log, compaction, error),
            },
            CompactionState::Relocated(compaction) => match log.retire(&compaction) {
                Ok(()) if compaction.dropped_deletes() > 0 => JobStep::Finished("compaction: retired, deletes dropped"),
                Ok(()) => JobStep::Finished("compaction: retired"),
                Err(AppendError::Full) => {
                    *self = CompactionState::Relocated(compaction);
                    JobStep::Progress("compaction: not retired, disk full")
                }
                Err(AppendError::Poisoned(_)) => JobStep::Poisoned,
            },
        }
    }
}

/// The progress of the log's current background job.
pub(super) enum LogJobState<D: Disk> {
    Idle,
    /// The log has handed out the job, which has not run yet.
    Started(Job<D>),
    /// The job has run, and the log has not received its result yet.
    Done(Job<D>),
}

impl<D: Disk> LogJobState<D> {
    /// Runs one step. Returns `None` if the log has no job.
    pub(super) fn step(&mut self, log: &mut Log<D>) -> Option<JobStep> {
        match std::mem::replace(self, LogJobState::Idle) {
            LogJobState::Idle => {
                *self = LogJobState::Started(log.next_job()?);
                Some(JobStep::Progress("job: started"))
            }
            LogJobState::Started(mut job) => {
                job.run();
                *self = LogJobState::Done(job);
                Some(JobStep::Progress(JOB_DONE))
            }
            LogJobState::Done(job) => match log.finish_job(job) {
                Ok(()) => Some(JobStep::Progress(JOB_COMMITTED)),
                Err(_) => Some(JobStep::Poisoned),
            },
        }
    }

    /// Runs jobs until the log can accept another append, as the runtime does.
    pub(super) fn catch_up(&mut self, log: &mut Log<D>) {
        while log.is_behind() {
            // A failed job poisons the log, which the next append reports.
            self.step(log);
        }
    }
}

fn abandon<D: Disk>(log: &mut Log<D>, compaction: Compaction<D>, error: CompactionError) -> JobStep {
    match log.abandon(compaction, error) {
        Ok(()) => JobStep::Finished(ABANDONED),
        Err(_) => JobStep::Poisoned,
    }
}
