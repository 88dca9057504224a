//! What a node of the simulator does for its store beside batches: compaction, and the log's own jobs. Every step
//! is apart, so that anything may happen between two.

use super::traits::JobStep;
use dunlin_core::node::{Input, Node};
use dunlin_core::store::{
    AppendError, Compaction, CompactionError, CompactionOptions, Disk, Job, Log, Progress, RecordRef,
};

/// The step in which a job has run, and is not yet taken over.
pub(crate) const JOB_DONE: &str = "job: done";

/// The step in which the log has found nothing wrong with it.
pub(crate) const JOB_COMMITTED: &str = "job: taken over";

/// Bytes copied by one step: several steps to a segment.
const BUDGET_BYTES: usize = 2048;

/// Segments are compacted early: runs are short.
const LOWEST_LIVE_SHARE: f64 = 0.9;

/// How far the compaction of a process is.
pub(super) enum CompactionState<D: Disk> {
    /// None is under way.
    Idle,
    /// It estimates and copies.
    Copying(Compaction<D>),
    /// All is copied and durable.
    Copied(Compaction<D>),
    /// The output counts; the node is told what has moved.
    Installed(Compaction<D>),
    /// The node knows.
    Relocated(Compaction<D>),
}

impl<D: Disk> CompactionState<D> {
    /// Goes one step on.
    pub(super) fn step(&mut self, log: &mut Log<D>, node: &Node, seed: u64) -> JobStep {
        match std::mem::replace(self, CompactionState::Idle) {
            CompactionState::Idle => {
                let options = CompactionOptions { seed, lowest_live_share: LOWEST_LIVE_SHARE };
                *self = CompactionState::Copying(log.begin_compaction(options));
                JobStep::Progress("compaction: asked for")
            }
            CompactionState::Copying(mut compaction) => {
                let mut ask = |asked: &[RecordRef]| {
                    let is_current = |q: &RecordRef| node.is_current(q.partition, &q.owner, q.location);
                    asked.iter().map(is_current).collect()
                };
                match compaction.step(BUDGET_BYTES, &mut ask) {
                    Ok(Progress::More) => {
                        let copies = compaction.is_copying();
                        *self = CompactionState::Copying(compaction);
                        JobStep::Progress(if copies { "compaction: copying" } else { "compaction: choosing" })
                    }
                    Ok(Progress::Nothing) => JobStep::Finished("compaction: nothing worth it"),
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
                Ok(()) if compaction.dropped_deletes() > 0 => JobStep::Finished("compaction: retired with its deletes"),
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

/// The log's job under way.
pub(super) enum LogJobState<D: Disk> {
    /// None.
    Idle,
    /// It is handed out.
    Started(Job<D>),
    /// It is done; the log does not know yet.
    Done(Job<D>),
}

impl<D: Disk> LogJobState<D> {
    /// Goes one step on; nothing if there is nothing to do.
    pub(super) fn step(&mut self, log: &mut Log<D>) -> Option<JobStep> {
        match std::mem::replace(self, LogJobState::Idle) {
            LogJobState::Idle => {
                *self = LogJobState::Started(log.next_job()?);
                Some(JobStep::Progress("job: handed out"))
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

    /// What a driver does before an append that would leave the log too far behind.
    pub(super) fn catch_up(&mut self, log: &mut Log<D>) {
        while log.is_behind() {
            // A job that fails poisons the log, and the append says so.
            self.step(log);
        }
    }
}

fn abandon<D: Disk>(log: &mut Log<D>, compaction: Compaction<D>, error: CompactionError) -> JobStep {
    match log.abandon(compaction, error) {
        Ok(()) => JobStep::Finished("compaction: given up"),
        Err(_) => JobStep::Poisoned,
    }
}
