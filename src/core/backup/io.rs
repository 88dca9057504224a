//! The interface between a backup and its driver.

use crate::replication::CommitPause;
use dunlin_model::base::{KeyPrefix, Time};
use std::time::Duration;

/// The cluster, as a backup sees it. Each request may go to another node.
pub trait BackupIo {
    /// A failure that remains after the driver's own retries.
    type Error;
    /// A position in the change logs.
    type Cursor: Clone;
    /// The id of a pause.
    type Pause;

    /// Reports every key of the copy that was written between the cursor `after` and this call (barrier rule). The future
    /// may be dropped before it completes.
    fn changes(
        &self,
        after: Option<&Self::Cursor>,
    ) -> impl Future<Output = Result<ChangeReport<Self::Cursor>, Self::Error>>;

    /// Begins an exclusive transaction for which the writers of the strong keys wait.
    fn pause_writers(&self) -> impl Future<Output = Result<Self::Pause, Self::Error>>;

    /// Commits that transaction.
    fn resume_writers(&self, pause: Self::Pause) -> impl Future<Output = PauseEnd>;

    /// Waits for `duration` of monotonic time.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;
}

/// The driver's copy of the strong keys. Its methods fail with `E`.
pub trait BackupCopy<E> {
    /// Replaces the whole copy with the result of a new listing.
    fn copy_all(&mut self) -> impl Future<Output = Result<(), E>>;

    /// Reads `keys` again, and removes those that have no value.
    fn copy_keys(&mut self, keys: &[Vec<u8>]) -> impl Future<Output = Result<(), E>>;
}

/// The result of [`BackupIo::changes`].
#[derive(Debug, Default)]
pub struct ChangeReport<C> {
    /// The keys that may have changed. `None` without a cursor, and if changes may have been missed.
    pub keys: Option<Vec<Vec<u8>>>,
    /// The cursor for the next request.
    pub cursor: C,
    /// Whether the keys include all changes of every replica. Otherwise they include those of one member of each majority.
    pub has_all_logs: bool,
    /// The prefixes of the strong keys.
    pub strong_prefixes: Vec<KeyPrefix>,
}

/// How a pause of the writers has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseEnd {
    /// The transaction has committed, so the pause has lasted until then.
    Committed,
    /// The commit has failed or has an unknown outcome. Writers may have continued earlier.
    Interrupted,
}

/// The further requests of a continuous backup.
pub trait ContinuousIo: BackupIo {
    /// Returns the monotonic time.
    fn now(&self) -> Time;

    /// See [`crate::replication::StrongOutcome::Commits`].
    fn count_commits(&self) -> impl Future<Output = Result<Option<u64>, Self::Error>>;

    /// See [`crate::replication::StrongOperation::PauseCommits`].
    fn pause_commits(&self, pause: CommitPause) -> impl Future<Output = Result<(), Self::Error>>;
}

/// The driver's last restore point, and the changes since then. It reads all keys from a strict majority.
pub trait Journal<I: BackupIo> {
    /// Lists the next keys, and records how they differ from the last restore point. Returns whether keys remain.
    fn compare_next_keys(&mut self) -> impl Future<Output = Result<bool, I::Error>>;

    /// Reads `keys`, which are in ascending order, and records their values or their absence.
    fn copy_keys(&mut self, keys: &[Vec<u8>], consistency: Consistency) -> impl Future<Output = Result<(), I::Error>>;

    /// Notes that the next restore point will contain all writes that have been acknowledged by now.
    fn begin_restore_point(&mut self) -> impl Future<Output = Result<(), I::Error>>;

    /// Stores the recorded changes as a restore point, with the cursor from which the backup can resume.
    fn store_restore_point(&mut self, cursor: I::Cursor) -> impl Future<Output = Result<(), I::Error>>;

    /// Reports that transactions have kept committing during a pause, so that the restore point is late.
    fn on_delay(&mut self);
}

/// The kind of the keys that a [`Journal`] reads together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// The reads take a quorum.
    Eventual,
    /// The reads are linearizable.
    Strong,
}
