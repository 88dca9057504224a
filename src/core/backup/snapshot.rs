//! The rounds that make a copy consistent.

use super::feed::ChangeFeed;
use super::io::{BackupCopy, BackupIo, PauseEnd};

/// Maximum number of times that all strong keys are copied.
const MAX_COPIES: usize = 4;

/// Maximum number of pauses for one copy. A writer that has waited too long aborts a pause.
const MAX_PAUSES: usize = 10;

/// Maximum number of rounds before each pause.
const MAX_ROUNDS: usize = 16;

/// Why a copy is not a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError<E> {
    /// The driver has failed.
    #[error(transparent)]
    Io(#[from] E),
    /// The change logs had gaps during every copy.
    #[error("changes were missed {MAX_COPIES} times, because of restarts, layout changes or heavy load")]
    ChangesMissed,
    /// No pause has lasted until the end of its round.
    #[error("the last changes could not be copied within half of the writers' timeout, {MAX_PAUSES} times")]
    PausesInterrupted,
}

/// Fills `copy` with the strong keys as they were at one instant during this call. After an error, it may have keys
/// from different instants.
pub async fn take_snapshot<I: BackupIo>(
    io: &I,
    copy: &mut impl BackupCopy<I::Error>,
) -> Result<(), SnapshotError<I::Error>> {
    for _ in 0..MAX_COPIES {
        // The feed starts first, so that it reports every write that the listing misses.
        let mut feed = ChangeFeed::start(io).await?;
        feed.poll_during(copy.copy_all()).await?;
        catch_up(io, &mut feed, copy).await?;
        if !feed.has_missed_changes() {
            return Ok(());
        }
    }
    Err(SnapshotError::ChangesMissed)
}

/// Returns when the copy is consistent, or the feed has missed changes.
async fn catch_up<I: BackupIo>(
    io: &I,
    feed: &mut ChangeFeed<'_, I>,
    copy: &mut impl BackupCopy<I::Error>,
) -> Result<(), SnapshotError<I::Error>> {
    for _ in 0..MAX_PAUSES {
        let mut previous = usize::MAX;
        for _ in 0..MAX_ROUNDS {
            let keys = feed.take().await?;
            if keys.is_empty() {
                return Ok(());
            }
            feed.poll_during(copy.copy_keys(&keys)).await?;
            // Once the difference stops shrinking, further rounds would not shorten the pause.
            if keys.len() >= previous {
                break;
            }
            previous = keys.len();
        }
        let pause = io.pause_writers().await?;
        let round = async { copy.copy_keys(&feed.take().await?).await }.await;
        // The writers must resume even if the round has failed.
        let end = io.resume_writers(pause).await;
        round?;
        if end == PauseEnd::Committed {
            return Ok(());
        }
    }
    Err(SnapshotError::PausesInterrupted)
}
