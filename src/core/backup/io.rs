//! The interface between a backup and its driver.

use std::time::Duration;

/// The cluster, as a backup sees it. Each request may go to another node.
pub trait BackupIo {
    /// A failure that remains after the driver's own retries.
    type Error;
    /// A position in the change logs.
    type Cursor;
    /// The id of a pause.
    type Pause;

    /// Reports every strong key that was written between the cursor `after` and this call (barrier rule). The future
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
#[derive(Debug)]
pub struct ChangeReport<C> {
    /// The strong keys that may have changed. `None` without a cursor, and if changes may have been missed.
    pub keys: Option<Vec<Vec<u8>>>,
    /// The cursor for the next request.
    pub cursor: C,
}

/// How a pause of the writers has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseEnd {
    /// The transaction has committed, so the pause has lasted until then.
    Committed,
    /// The commit has failed or has an unknown outcome. Writers may have continued earlier.
    Interrupted,
}
