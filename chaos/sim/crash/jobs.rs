//! Who does a log's jobs, and how far apart.

use crate::SimDisk;
use dunlin_core::store::{AppendError, Job, Log};

/// How a test does them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobSchedule {
    /// All of them behind each batch.
    Immediate,
    /// One step behind each batch: other batches lie between a job's being handed out, done and taken over.
    StepByStep,
    /// None: the log does them when it must.
    Never,
}

impl JobSchedule {
    /// All of them.
    pub const ALL: [JobSchedule; 3] = [JobSchedule::Immediate, JobSchedule::StepByStep, JobSchedule::Never];
}

/// A job under way.
pub struct JobRunner {
    pace: JobSchedule,
    job: Option<(Job<SimDisk>, Stage)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    HandedOut,
    Done,
}

impl JobRunner {
    /// Nothing is under way.
    pub fn new(pace: JobSchedule) -> JobRunner {
        JobRunner { pace, job: None }
    }

    /// What there is to do behind a batch.
    pub fn step(&mut self, log: &mut Log<SimDisk>) -> Result<(), AppendError> {
        match self.pace {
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

    /// Before the log is closed the job under way has to come back.
    pub fn end(&mut self, log: &mut Log<SimDisk>) -> Result<(), AppendError> {
        while self.job.is_some() {
            self.one_step(log)?;
        }
        Ok(())
    }
}
