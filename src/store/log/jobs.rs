//! Background jobs, which keep slow file operations off the append path.
//!
//! ```text
//!  Log::next_job    -->  Job::run    -->  Log::finish_job
//!  (log's thread)        (any thread)     (log's thread, between batches)
//! ```
//!
//! A job either preallocates the next segment or seals a finished one. One job runs at a time. A job that is lost in
//! a crash only makes the next recovery slower.

use super::allocator::{NextSegment, Preallocation};
use super::directory::{AppendError, LogDirectory};
use super::manifest::ManifestStore;
use super::seal::{SealResult, SealTask};
use super::writer::Writer;
use crate::disk::files::remove_if_exists;
use crate::format::names::{checkpoint_name, identifiers_name};
use crate::{Disk, DiskError, DiskErrorKind};
use std::sync::Arc;

/// Maximum number of finished segments waiting to be sealed before appends wait. Their keys stay in memory, and
/// recovery has to scan them, which takes a second or two at 64 MiB each.
pub(crate) const MAX_UNSEALED: usize = 4;

/// Background work for a log. It may run on any thread.
pub struct Job<D: Disk> {
    disk: Arc<D>,
    work: Work<D::File>,
}

/// A task and, once it has run, its result.
enum Work<F> {
    Preallocate { task: Preallocation, result: Option<Result<NextSegment<F>, DiskError>> },
    Seal { task: SealTask, result: Option<Result<Box<SealResult>, DiskError>> },
}

impl<D: Disk> Job<D> {
    /// Performs the work. Errors are reported by `Log::finish_job`.
    pub fn run(&mut self) {
        match &mut self.work {
            Work::Preallocate { task, result } => *result = Some(task.run(&*self.disk)),
            Work::Seal { task, result } => *result = Some(task.run(&*self.disk).map(Box::new)),
        }
    }
}

/// Chooses the next job and applies the results of finished ones.
#[derive(Debug, Default)]
pub(super) struct JobScheduler {
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Idle,
    Running,
    /// The last job ran out of space or file descriptors. Jobs resume when this segment is no longer active.
    Paused(u32),
}

impl JobScheduler {
    pub(super) fn is_running(&self) -> bool {
        self.state == State::Running
    }

    /// Retries the job that ran out of space.
    pub(super) fn resume(&mut self) {
        if !self.is_running() {
            self.state = State::Idle;
        }
    }

    pub(super) fn next<D: Disk>(
        &mut self,
        directory: &LogDirectory<D>,
        writer: &mut Writer<D>,
        manifest: &ManifestStore,
    ) -> Option<Job<D>> {
        let ready = match self.state {
            State::Idle => true,
            State::Running => false,
            State::Paused(segment) => segment != writer.active_segment(),
        };
        if !ready || directory.failure().is_some() {
            return None;
        }
        // When appends are waiting for a seal, they should not wait for preallocation as well.
        let work = if writer.finished_count() <= MAX_UNSEALED && writer.needs_preallocation(directory.disk()) {
            Work::Preallocate { task: writer.begin_preallocation(), result: None }
        } else {
            let tail = writer.next_to_seal()?.clone();
            Work::Seal { task: manifest.seal_task(tail, writer.allocator().reserve()), result: None }
        };
        self.state = State::Running;
        Some(Job { disk: directory.shared_disk(), work })
    }

    pub(super) fn finish<D: Disk>(
        &mut self,
        job: Job<D>,
        directory: &mut LogDirectory<D>,
        writer: &mut Writer<D>,
        manifest: &mut ManifestStore,
    ) -> Result<(), AppendError> {
        self.state = State::Idle;
        directory.check()?;
        let disk = directory.disk();
        let active = writer.active_segment();
        let applied = match job.work {
            Work::Preallocate { result: Some(result), .. } => {
                result.map(|next| writer.allocator().finish_preallocation(disk, next, active))
            }
            Work::Seal { task, result: Some(result) } => {
                result.and_then(|result| install_seal(disk, writer, manifest, &task, *result))
            }
            Work::Preallocate { result: None, .. } | Work::Seal { result: None, .. } => Ok(()),
        };
        match applied {
            Ok(()) => Ok(()),
            Err(error) if error.is_exhaustion() => {
                self.state = State::Paused(active);
                Ok(())
            }
            Err(error) => Err(directory.poison(error)),
        }
    }
}

/// Completes a seal. If the log changed while the task ran, discards the result so that the seal is repeated.
fn install_seal<D: Disk>(
    disk: &D,
    writer: &mut Writer<D>,
    manifest: &mut ManifestStore,
    task: &SealTask,
    result: SealResult,
) -> Result<(), DiskError> {
    let is_next = writer.next_to_seal().is_some_and(|tail| Arc::ptr_eq(tail, &task.tail));
    if !is_next || !manifest.is_base_of(task) {
        return Ok(());
    }
    let obsolete = task.checkpoint.filter(|old| *old != result.checkpoint);
    manifest.install_seal(disk, writer.durable(), result)?;
    writer.pop_finished();
    remove_if_exists(disk, &identifiers_name(task.tail.segment))?;
    obsolete.map_or(Ok(()), |old| remove_if_exists(disk, &checkpoint_name(old.sequence)))
}

/// Returns the error that poisons a log whose job panicked.
pub(super) fn panic_error() -> DiskError {
    let detail = "the thread that preallocates and seals segments panicked".into();
    DiskError { kind: DiskErrorKind::Failed, operation: "finish", file: "segment".into(), detail }
}
