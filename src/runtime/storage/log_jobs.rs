//! A thread that creates and seals segments, so that the flusher can keep writing batches.

use super::backend::NodeDisk;
use dunlin_host::process::allocator::release_and_recv;
use dunlin_store::{AppendError, Job, Log};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

/// A handle to the log job thread, which runs one job at a time and exits when the handle is dropped.
pub(super) struct LogJobs {
    submitted: Sender<Job<NodeDisk>>,
    done: Receiver<Job<NodeDisk>>,
    is_running: bool,
}

impl LogJobs {
    /// Starts the thread. Fails if the operating system cannot create it.
    pub(super) fn start() -> std::io::Result<LogJobs> {
        LogJobs::start_with(Job::run)
    }

    fn start_with(run: fn(&mut Job<NodeDisk>)) -> std::io::Result<LogJobs> {
        let (handed_out, jobs) = channel::<Job<NodeDisk>>();
        let (finished, done) = channel();
        std::thread::Builder::new().name("log-jobs".into()).spawn(move || {
            while let Ok(mut job) = release_and_recv(&jobs) {
                run(&mut job);
                if finished.send(job).is_err() {
                    return;
                }
            }
        })?;
        Ok(LogJobs { submitted: handed_out, done, is_running: false })
    }

    /// Returns whether a job is running.
    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Applies a finished job to the log and submits the next one, without blocking. Poisons the log if the job thread
    /// has died.
    pub(super) fn poll(&mut self, log: &mut Log<NodeDisk>) -> Result<(), AppendError> {
        match self.done.try_recv() {
            Ok(job) => {
                self.is_running = false;
                log.finish_job(job)?;
            }
            Err(TryRecvError::Disconnected) => return Err(log.report_job_panic()),
            Err(TryRecvError::Empty) => {}
        }
        if let Some(job) = log.next_job() {
            self.submitted.send(job).map_err(|_| log.report_job_panic())?;
            self.is_running = true;
        }
        Ok(())
    }

    /// Waits for the running job, if any, and applies it to the log.
    pub(super) fn wait(&mut self, log: &mut Log<NodeDisk>) -> Result<(), AppendError> {
        if !std::mem::take(&mut self.is_running) {
            return Ok(());
        }
        log.expedite_job();
        match self.done.recv() {
            Ok(job) => log.finish_job(job),
            Err(_) => Err(log.report_job_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::{Actor, Dot, DotSet};
    use dunlin_model::ring::PartitionId;
    use dunlin_store::{Body, CodecOptions, Durability, InitialState, OpenOptions, Record, open};
    use std::sync::Arc;

    /// Returns a log with a pending job.
    fn log(directory: &tempfile::TempDir) -> Log<NodeDisk> {
        let options = OpenOptions {
            reserve: Default::default(),
            fresh_actor: Actor(7),
            segment_bytes: 4096,
            durability: Durability::Fsync,
            boot: 1,
            initial_state: InitialState::Complete,
            codec: CodecOptions::default(),
        };
        let mut log = open(Arc::new(NodeDisk::open(directory.path()).unwrap()), options).unwrap().log;
        for counter in 1..=100 {
            let dots = DotSet::from(Dot { actor: Actor(7), counter });
            log.append(&[Record { partition: PartitionId(3), body: Body::Abort { dots } }]).unwrap();
        }
        log
    }

    #[test]
    fn job_thread_panic_poisons_the_log_in_both_poll_and_wait() {
        type Takes = fn(&mut LogJobs, &mut Log<NodeDisk>) -> Result<(), AppendError>;
        let tend: Takes = |jobs, log| std::iter::repeat_with(|| jobs.poll(log)).find(Result::is_err).unwrap();
        for take in [tend, LogJobs::wait] {
            let directory = tempfile::tempdir().unwrap();
            let mut log = log(&directory);
            let mut jobs = LogJobs::start_with(|_| panic!("simulated bug")).unwrap();
            jobs.poll(&mut log).unwrap();
            assert!(jobs.is_running());
            assert!(matches!(take(&mut jobs, &mut log), Err(AppendError::Poisoned(_))));
            assert!(log.failure().is_some() && directory.path().join("poisoned").exists());
        }
    }
}
