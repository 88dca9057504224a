//! Decides which keys a continuous backup reads, and when they form a restore point.

use super::feed::ChangeFeed;
use super::io::{Consistency, ContinuousIo, Journal};
use crate::replication::CommitPause;
use dunlin_model::base::Time;
use futures_util::FutureExt;
use std::collections::VecDeque;
use std::time::Duration;

/// Time between the starts of two restore points.
const INTERVAL: Duration = Duration::from_secs(5);

/// The default timeout. An eventual write that takes longer is not covered by the second-read rule.
pub const MAX_WRITE_TIME: Duration = Duration::from_secs(2);

/// The number of rounds before commits are paused. The second one is short, so it often meets no commit.
const ROUNDS_WITHOUT_PAUSE: usize = 2;

/// Maximum number of attempts to find a period without commits during one pause.
const MAX_PAUSED_ATTEMPTS: usize = 16;

/// Time for which transactions run freely after a pause that has not led to a restore point.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A comparison stops to read the changed keys whenever they exceed this many bytes.
const MAX_UNREAD_BYTES: usize = 1 << 20;

/// Why a continuous backup has stopped. The driver must discard the changes since the last restore point.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContinuousError<E> {
    /// The driver has failed. The backup can resume from the cursor of the last restore point.
    #[error(transparent)]
    Io(#[from] E),
    /// The change logs have gaps. The backup must start without a cursor.
    #[error("the nodes no longer know all changes since the last restore point")]
    ChangesMissed,
}

/// Adds restore points to a journal.
pub struct ContinuousBackup<'a, I: ContinuousIo, J> {
    io: &'a I,
    journal: &'a mut J,
    feed: ChangeFeed<'a, I>,
    /// The eventual keys that may have been read during their writes, oldest first. It spans [`MAX_WRITE_TIME`].
    recent: VecDeque<RecentKeys<I::Cursor>>,
    /// The cursor from before the keys in `recent` were reported.
    resume_at: I::Cursor,
    /// The last result of [`ContinuousIo::count_commits`].
    commits: Option<u64>,
    next_start: Time,
}

struct RecentKeys<C> {
    keys: Vec<Vec<u8>>,
    reported_at: Time,
    /// The cursor after their report.
    cursor: C,
}

impl<'a, I: ContinuousIo, J: Journal<I>> ContinuousBackup<'a, I, J> {
    /// Continues from the `cursor` of the journal's last restore point, or else compares all keys with it.
    pub async fn start(
        io: &'a I,
        journal: &'a mut J,
        cursor: Option<I::Cursor>,
    ) -> Result<Self, ContinuousError<I::Error>> {
        let must_compare = cursor.is_none();
        let feed = match cursor {
            Some(cursor) => ChangeFeed::after(io, cursor),
            None => ChangeFeed::start(io).await?,
        };
        let resume_at = feed.cursor();
        let mut backup = ContinuousBackup {
            io,
            journal,
            feed,
            recent: VecDeque::new(),
            resume_at,
            commits: None,
            next_start: io.now(),
        };
        if must_compare {
            backup.compare().await?;
        }
        Ok(backup)
    }

    /// Waits until the next restore point is due, and stores it. It contains every write that a majority had acknowledged
    /// at its start, and no part of a transaction.
    pub async fn add_restore_point(&mut self) -> Result<(), ContinuousError<I::Error>> {
        self.wait_until_due().await?;
        self.add_restore_point_now().await
    }

    /// Follows the changes until the next restore point is due. Cancel-safe.
    pub async fn wait_until_due(&mut self) -> Result<(), I::Error> {
        self.sleep(self.next_start.since(self.io.now())).await
    }

    /// Like [`Self::add_restore_point`], without the wait.
    pub async fn add_restore_point_now(&mut self) -> Result<(), ContinuousError<I::Error>> {
        loop {
            self.next_start = self.io.now() + INTERVAL;
            self.journal.begin_restore_point().await?;
            self.copy_eventual_keys().await?;
            if self.copy_whole_transactions().await? {
                return Ok(self.feed.poll_during(self.journal.store_restore_point(self.resume_at.clone())).await?);
            }
            self.journal.on_delay();
            self.sleep(RETRY_DELAY).await?;
        }
    }

    async fn compare(&mut self) -> Result<(), ContinuousError<I::Error>> {
        // A write in progress may have reached some replicas before the feed started (second-read rule).
        self.sleep(MAX_WRITE_TIME).await?;
        while self.feed.poll_during(self.journal.compare_next_keys()).await? {
            self.feed.poll().await?;
            self.check_feed()?;
            if self.feed.bytes() > MAX_UNREAD_BYTES {
                self.copy_eventual_keys().await?;
                self.copy_strong_keys().await?;
            }
        }
        Ok(())
    }

    async fn copy_eventual_keys(&mut self) -> Result<(), ContinuousError<I::Error>> {
        let started_at = self.io.now();
        let mut keys = self.take(Consistency::Eventual).await?;
        let reported = RecentKeys { keys: keys.clone(), reported_at: self.io.now(), cursor: self.feed.cursor() };
        // The replica that has completed the majority of a write may be the one whose log is missing (second-read rule).
        if !self.feed.take_has_all_logs() {
            keys.extend(self.recent.iter().flat_map(|recent| &recent.keys).cloned());
            keys.sort_unstable();
            keys.dedup();
        }
        while let Some(oldest) = self.recent.front()
            && oldest.reported_at + MAX_WRITE_TIME <= started_at
        {
            self.resume_at = oldest.cursor.clone();
            self.recent.pop_front();
        }
        self.recent.push_back(reported);
        Ok(self.feed.poll_during(self.journal.copy_keys(&keys, Consistency::Eventual)).await?)
    }

    /// Returns whether a round of [`Self::copy_strong_keys`] has succeeded.
    async fn copy_whole_transactions(&mut self) -> Result<bool, ContinuousError<I::Error>> {
        for _ in 0..ROUNDS_WITHOUT_PAUSE {
            if self.copy_strong_keys().await? {
                return Ok(true);
            }
        }
        self.io.pause_commits(CommitPause::Start).await?;
        let result = self.copy_during_pause().await;
        self.io.pause_commits(CommitPause::End).await?;
        result
    }

    async fn copy_during_pause(&mut self) -> Result<bool, ContinuousError<I::Error>> {
        let end = self.io.now() + CommitPause::Start.duration();
        for _ in 0..MAX_PAUSED_ATTEMPTS {
            // A round is useless until the commits in progress have finished.
            if self.is_commit_count_unchanged().await? && self.copy_strong_keys().await? {
                return Ok(true);
            }
            if self.io.now() >= end {
                break;
            }
        }
        Ok(false)
    }

    /// Reads the changed strong keys. Returns whether the journal now has only whole transactions (commit-count rule).
    async fn copy_strong_keys(&mut self) -> Result<bool, ContinuousError<I::Error>> {
        let keys = self.take(Consistency::Strong).await?;
        if keys.is_empty() {
            return Ok(true);
        }
        self.feed.poll_during(self.journal.copy_keys(&keys, Consistency::Strong)).await?;
        Ok(self.is_commit_count_unchanged().await?)
    }

    async fn is_commit_count_unchanged(&mut self) -> Result<bool, I::Error> {
        let previous = std::mem::replace(&mut self.commits, self.io.count_commits().await?);
        Ok(previous.is_some() && previous == self.commits)
    }

    async fn take(&mut self, consistency: Consistency) -> Result<Vec<Vec<u8>>, ContinuousError<I::Error>> {
        let keys = self.feed.take_only(consistency).await?;
        self.check_feed()?;
        Ok(keys)
    }

    fn check_feed(&self) -> Result<(), ContinuousError<I::Error>> {
        if self.feed.has_missed_changes() { Err(ContinuousError::ChangesMissed) } else { Ok(()) }
    }

    async fn sleep(&mut self, duration: Duration) -> Result<(), I::Error> {
        self.feed.poll_during(self.io.sleep(duration).map(Ok)).await
    }
}
