//! Tests of a backup of two keys, beside transactions that give both the same value.

mod continuous;

use super::*;
use futures_util::FutureExt;
use std::cell::Cell;
use std::time::Duration;

#[derive(Default)]
struct FakeCluster {
    /// The value of both keys, which is also the cursor.
    value: Cell<u32>,
    /// The number of remaining transactions. One commits after each read, unless the writers are paused.
    writes: Cell<u32>,
    /// The number of remaining reports that miss changes.
    gaps: Cell<u32>,
    /// The number of remaining pauses that a writer ends at once.
    interruptions: Cell<u32>,
    fails_in_pause: bool,
    is_paused: Cell<bool>,
}

struct FakeCopy<'a> {
    cluster: &'a FakeCluster,
    values: [u32; 2],
}

/// Decrements `remaining`. Returns false if it was zero.
fn take_one(remaining: &Cell<u32>) -> bool {
    remaining.replace(remaining.get().saturating_sub(1)) > 0
}

impl FakeCluster {
    fn with_writes(writes: u32) -> FakeCluster {
        FakeCluster { writes: writes.into(), ..FakeCluster::default() }
    }

    fn back_up(&self) -> Result<[u32; 2], SnapshotError<()>> {
        let mut copy = FakeCopy { cluster: self, values: [0; 2] };
        take_snapshot(self, &mut copy).now_or_never().unwrap()?;
        Ok(copy.values)
    }
}

impl BackupIo for FakeCluster {
    type Error = ();
    type Cursor = u32;
    type Pause = ();

    async fn changes(&self, after: Option<&u32>) -> Result<ChangeReport<u32>, ()> {
        if self.fails_in_pause && self.is_paused.get() {
            return Err(());
        }
        let cursor = self.value.get();
        if after.is_none() || take_one(&self.gaps) {
            return Ok(ChangeReport { keys: None, cursor, ..ChangeReport::default() });
        }
        let keys = if after == Some(&cursor) { Vec::new() } else { vec![vec![0], vec![1]] };
        Ok(ChangeReport { keys: Some(keys), cursor, ..ChangeReport::default() })
    }

    async fn pause_writers(&self) -> Result<(), ()> {
        self.is_paused.set(!take_one(&self.interruptions));
        Ok(())
    }

    async fn resume_writers(&self, (): ()) -> PauseEnd {
        if self.is_paused.replace(false) { PauseEnd::Committed } else { PauseEnd::Interrupted }
    }

    async fn sleep(&self, _: Duration) {
        std::future::pending().await
    }
}

impl BackupCopy<()> for FakeCopy<'_> {
    async fn copy_all(&mut self) -> Result<(), ()> {
        self.copy_keys(&[vec![0], vec![1]]).await
    }

    async fn copy_keys(&mut self, keys: &[Vec<u8>]) -> Result<(), ()> {
        let FakeCluster { value, writes, is_paused, .. } = self.cluster;
        for key in keys {
            self.values[usize::from(key[0])] = value.get();
            if !is_paused.get() && take_one(writes) {
                value.set(value.get() + 1);
            }
        }
        Ok(())
    }
}

#[test]
fn write_during_the_listing_is_copied_without_a_pause() {
    assert_eq!(FakeCluster { fails_in_pause: true, ..FakeCluster::with_writes(1) }.back_up(), Ok([1, 1]));
}

#[test]
fn missed_changes_restart_the_copy() {
    let back_up = |gaps: u32| FakeCluster { gaps: gaps.into(), ..FakeCluster::with_writes(1) }.back_up();
    assert_eq!(back_up(1), Ok([1, 1]));
    assert_eq!(back_up(u32::MAX), Err(SnapshotError::ChangesMissed));
}

#[test]
fn interrupted_pause_is_repeated() {
    let back_up =
        |count: u32| FakeCluster { interruptions: count.into(), ..FakeCluster::with_writes(u32::MAX) }.back_up();
    let [one, other] = back_up(1).unwrap();
    assert_eq!(one, other);
    assert_eq!(back_up(u32::MAX), Err(SnapshotError::PausesInterrupted));
}

#[test]
fn writers_resume_after_a_failed_round() {
    let cluster = FakeCluster { fails_in_pause: true, ..FakeCluster::with_writes(u32::MAX) };
    assert_eq!(cluster.back_up(), Err(SnapshotError::Io(())));
    assert!(!cluster.is_paused.get());
}
