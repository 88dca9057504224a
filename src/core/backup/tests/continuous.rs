//! Tests of a continuous backup of one eventual key and two strong keys.

use crate::backup::*;
use crate::replication::CommitPause;
use dunlin_model::base::{KeyPrefix, Time};
use futures_util::FutureExt;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Its write begins at time 0, and reaches a majority after [`MAX_WRITE_TIME`].
const EVENTUAL: &[u8] = b"e";

/// Both have the number of commits as their value. A transaction commits after each read, unless commits are paused.
const STRONG: [&[u8]; 2] = [b"s/a", b"s/b"];

#[derive(Default)]
struct FakeCluster {
    now: Cell<Time>,
    /// The changed keys. A cursor is an index.
    log: RefCell<Vec<&'static [u8]>>,
    has_all_logs: bool,
    has_gap: bool,
    commits: Cell<u64>,
    /// The number of remaining counts that are unknown.
    unknown_counts: Cell<u32>,
    is_paused: Cell<bool>,
}

struct FakeJournal<'a> {
    cluster: &'a FakeCluster,
    reads: BTreeMap<Vec<u8>, Vec<u64>>,
    cursor: Option<usize>,
}

impl FakeCluster {
    fn with_log(keys: &[&'static [u8]]) -> FakeCluster {
        FakeCluster { log: RefCell::new(keys.to_vec()), ..FakeCluster::default() }
    }

    /// Adds `count` restore points after `cursor`.
    fn follow(&self, cursor: Option<usize>, count: usize) -> Result<FakeJournal<'_>, ContinuousError<()>> {
        let mut journal = FakeJournal { cluster: self, reads: BTreeMap::new(), cursor };
        let mut backup = self.run(ContinuousBackup::start(self, &mut journal, cursor))?;
        for _ in 0..count {
            self.run(backup.add_restore_point())?;
        }
        drop(backup);
        Ok(journal)
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        for _ in 0..100 {
            if let Some(result) = future.as_mut().now_or_never() {
                return result;
            }
            self.now.set(self.now.get() + Duration::from_millis(100));
        }
        panic!("the backup has made no progress for ten seconds");
    }

    fn read(&self, key: &[u8]) -> u64 {
        if key == EVENTUAL {
            return u64::from(self.now.get() >= Time(0) + MAX_WRITE_TIME);
        }
        let value = self.commits.get();
        if !self.is_paused.get() {
            self.commits.set(value + 1);
            self.log.borrow_mut().extend(STRONG);
        }
        value
    }
}

impl BackupIo for FakeCluster {
    type Error = ();
    type Cursor = usize;
    type Pause = ();

    async fn changes(&self, after: Option<&usize>) -> Result<ChangeReport<usize>, ()> {
        let log = self.log.borrow();
        let after = after.filter(|_| !self.has_gap);
        Ok(ChangeReport {
            keys: after.map(|after| log.iter().skip(*after).map(|key| key.to_vec()).collect()),
            cursor: log.len(),
            has_all_logs: self.has_all_logs,
            strong_prefixes: vec![KeyPrefix::new("s/")],
        })
    }

    async fn pause_writers(&self) -> Result<(), ()> {
        Err(())
    }

    async fn resume_writers(&self, (): ()) -> PauseEnd {
        PauseEnd::Interrupted
    }

    async fn sleep(&self, duration: Duration) {
        let end = self.now.get() + duration;
        std::future::poll_fn(|_| if self.now.get() >= end { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

impl ContinuousIo for FakeCluster {
    fn now(&self) -> Time {
        self.now.get()
    }

    async fn count_commits(&self) -> Result<Option<u64>, ()> {
        Ok(if super::take_one(&self.unknown_counts) { None } else { Some(self.commits.get()) })
    }

    async fn pause_commits(&self, pause: CommitPause) -> Result<(), ()> {
        self.is_paused.set(pause == CommitPause::Start);
        Ok(())
    }
}

impl Journal<FakeCluster> for FakeJournal<'_> {
    async fn compare_next_keys(&mut self) -> Result<bool, ()> {
        self.copy_keys(&[EVENTUAL.to_vec()], Consistency::Eventual).await?;
        Ok(false)
    }

    async fn copy_keys(&mut self, keys: &[Vec<u8>], _: Consistency) -> Result<(), ()> {
        for key in keys {
            self.reads.entry(key.clone()).or_default().push(self.cluster.read(key));
        }
        Ok(())
    }

    async fn begin_restore_point(&mut self) -> Result<(), ()> {
        Ok(())
    }

    async fn store_restore_point(&mut self, cursor: usize) -> Result<(), ()> {
        self.cursor = Some(cursor);
        Ok(())
    }

    fn on_delay(&mut self) {
        panic!("the pause has not led to a restore point");
    }
}

#[test]
fn key_is_read_once_more_only_if_a_log_is_missing() {
    for (has_all_logs, reads) in [(true, vec![0]), (false, vec![0, 1])] {
        let cluster = FakeCluster { has_all_logs, ..FakeCluster::with_log(&[EVENTUAL]) };
        assert_eq!(cluster.follow(Some(0), 3).unwrap().reads[EVENTUAL], reads);
    }
}

#[test]
fn cursor_passes_a_key_only_after_its_second_read() {
    for (restore_points, cursor) in [(1, 0), (2, 1)] {
        let cluster = FakeCluster::with_log(&[EVENTUAL]);
        assert_eq!(cluster.follow(Some(0), restore_points).unwrap().cursor, Some(cursor));
    }
}

#[test]
fn comparison_waits_for_writes_in_progress() {
    let cluster = FakeCluster::with_log(&[EVENTUAL]);
    assert_eq!(cluster.follow(None, 1).unwrap().reads[EVENTUAL], [1]);
}

#[test]
fn missed_changes_prevent_a_restore_point() {
    let cluster = FakeCluster { has_gap: true, ..FakeCluster::default() };
    assert_eq!(cluster.follow(Some(0), 1).err(), Some(ContinuousError::ChangesMissed));
}

#[test]
fn constant_transactions_are_copied_whole_during_a_pause() {
    for unknown_counts in [0, 3] {
        let cluster = FakeCluster { unknown_counts: Cell::new(unknown_counts), ..FakeCluster::with_log(&STRONG) };
        let reads = cluster.follow(Some(0), 1).unwrap().reads;
        assert_eq!(STRONG.map(|key| reads[key].last().copied()), [Some(cluster.commits.get()); 2]);
        assert!(!cluster.is_paused.get());
    }
}
