//! Runs a log's background jobs on different schedules.

use crate::SimDisk;
use dunlin_store::{AppendError, Job, Log};

/// The schedule on which a test runs background jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobSchedule {
    /// Runs all jobs after each batch.
    Immediate,
    /// Advances by one stage after each batch, so that appends interleave with starting, running and finishing a job.
    StepByStep,
    /// Runs no jobs. The log runs them itself when its backlog grows too long.
    Never,
}

impl JobSchedule {
    /// All schedules.
    pub const ALL: [JobSchedule; 3] = [JobSchedule::Immediate, JobSchedule::StepByStep, JobSchedule::Never];
}

/// Runs background jobs according to a [`JobSchedule`].
pub struct JobRunner {
    schedule: JobSchedule,
    job: Option<(Job<SimDisk>, Stage)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    HandedOut,
    Done,
}

impl JobRunner {
    /// Creates an idle runner.
    pub fn new(schedule: JobSchedule) -> JobRunner {
        JobRunner { schedule, job: None }
    }

    /// Does the work that is due after a batch.
    pub fn step(&mut self, log: &mut Log<SimDisk>) -> Result<(), AppendError> {
        match self.schedule {
            JobSchedule::Immediate => log.run_jobs(),
            JobSchedule::StepByStep => self.one_step(log),
            JobSchedule::Never => Ok(()),
        }
    }

    fn one_step(&mut self, log: &mut Log<SimDisk>) -> Result<(), AppendError> {
        match self.job.take() {
            None => self.job = log.next_job().map(|job| (job, Stage::HandedOut)),
            Some((mut job, Stage::HandedOut)) => {
                job.run();
                self.job = Some((job, Stage::Done));
            }
            Some((job, Stage::Done)) => return log.finish_job(job),
        }
        Ok(())
    }

    /// Finishes the job in flight. Call this before closing the log.
    pub fn end(&mut self, log: &mut Log<SimDisk>) -> Result<(), AppendError> {
        while self.job.is_some() {
            self.one_step(log)?;
        }
        Ok(())
    }
}
