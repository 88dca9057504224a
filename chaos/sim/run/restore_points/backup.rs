//! A continuous backup into memory. Each restore point is checked when it is stored.

use super::records::Records;
use crate::checkers::{Property, Violation};
use crate::workload::{ClusterIo, JobError, NodeIo, Source, Values, list_all, with_retries};
use dunlin_core::backup::{Consistency, ContinuousBackup, ContinuousError, Journal, MAX_WRITE_TIME};
use dunlin_core::listing::ListingMode;
use dunlin_core::node::WatchCursor;
use dunlin_core::replication::Options;
use dunlin_core::replication::{Failure, Sibling};
use dunlin_model::base::{Key, Time};
use dunlin_store::KeyQuery;
use futures_util::FutureExt;
use futures_util::future::{select, try_join_all};
use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;

/// The longest time between two restore points of a healthy cluster.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// The times after which a backup crashes, in milliseconds. Most fall into the work on a restore point.
const LIFETIMES_MS: [u64; 5] = [500, 2_500, 5_500, 10_700, 20_000];

const RESTART_DELAY: Duration = Duration::from_millis(500);

/// The writers, and the state that survives a crash of the backup.
#[derive(Default)]
pub(crate) struct BackupWorkload {
    records: Records,
    stored: RefCell<RestorePoint>,
}

#[derive(Clone, Default)]
struct RestorePoint {
    values: Values,
    cursor: Option<WatchCursor>,
}

struct MemoryJournal<'a> {
    cluster: &'a ClusterIo,
    workload: &'a BackupWorkload,
    values: Values,
    /// The result of [`Records::acknowledged`] at the beginning of the restore point.
    acknowledged: Vec<u32>,
}

/// Runs `work` until it ends, or until `other` does.
async fn run_beside(
    work: impl Future<Output = Result<(), JobError>>,
    other: impl Future<Output = ()>,
) -> Result<(), JobError> {
    let (result, _) = select(pin!(work), pin!(other.map(Ok::<(), JobError>))).await.factor_first();
    result
}

impl BackupWorkload {
    /// Adds `count` restore points beside the writers. None may be late, and no write may fail.
    pub(crate) async fn run_healthy(&self, cluster: &ClusterIo, count: usize) -> Result<(), JobError> {
        let backup = async {
            let mut previous = cluster.now();
            for time in self.follow(cluster, count).await? {
                if time.since(previous) > MAX_INTERVAL {
                    let detail = format!("no restore point between {previous:?} and {time:?}");
                    return Err(JobError::Violation(Violation::new(Property::Availability, detail)));
                }
                previous = time;
            }
            // The writes that the last pause has delayed must succeed too.
            cluster.sleep(MAX_WRITE_TIME).await;
            Ok(())
        };
        run_beside(backup, self.records.write(cluster)).await?;
        self.records.take_failure().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Runs the writers and a backup that keeps crashing, for `duration`.
    pub(crate) async fn run_with_crashes(&self, cluster: &ClusterIo, duration: Duration) -> Result<(), JobError> {
        let end = cluster.now() + duration;
        let backup = async {
            while cluster.now() < end {
                let lifetime = Duration::from_millis(cluster.pick(&LIFETIMES_MS)).min(end.since(cluster.now()));
                run_beside(self.follow_with_restarts(cluster, usize::MAX), cluster.sleep(lifetime)).await?;
            }
            Ok(())
        };
        run_beside(backup, self.records.write(cluster)).await
    }

    /// Restarts the backup after each failure, until it has added `count` restore points in a row.
    pub(crate) async fn follow_with_restarts(&self, cluster: &ClusterIo, count: usize) -> Result<(), JobError> {
        loop {
            match self.follow(cluster, count).await {
                Err(JobError::Failed(_)) => cluster.sleep(RESTART_DELAY).await,
                result => return result.map(drop),
            }
        }
    }

    /// Adds `count` restore points to the stored one, and returns their times.
    async fn follow(&self, cluster: &ClusterIo, count: usize) -> Result<Vec<Time>, JobError> {
        let on_error = |error: ContinuousError<JobError>| match error {
            ContinuousError::Io(error) => error,
            ContinuousError::ChangesMissed => {
                cluster.count("restore points: changes missed");
                self.stored.borrow_mut().cursor = None;
                JobError::Failed(Failure::NotReady)
            }
        };
        let RestorePoint { values, cursor } = self.stored.borrow().clone();
        let start = if cursor.is_some() { "resuming" } else { "comparing" };
        let query = KeyQuery::default();
        let source = Source::new(cluster, &query);
        let mut journal = MemoryJournal { cluster, workload: self, values, acknowledged: Vec::new() };
        let mut backup = ContinuousBackup::start(&source, &mut journal, cursor).await.map_err(on_error)?;
        let mut times = Vec::new();
        for _ in 0..count {
            backup.add_restore_point().await.map_err(on_error)?;
            cluster.count(&format!("restore points: stored after {start}"));
            times.push(cluster.now());
        }
        Ok(times)
    }
}

/// Reads a key after a random delay, so that commits fall between the reads of one round.
async fn read_key(cluster: &ClusterIo, name: &[u8]) -> Result<(Key, Vec<Sibling>), JobError> {
    cluster.sleep(Duration::from_millis(cluster.pick(&[0, 50, 200]))).await;
    let read = async |node: NodeIo| {
        let key = node.key(name);
        let view = node.view_of(&key, node.get(&key, Options::default()).await?);
        Ok((key, view.values))
    };
    with_retries(cluster, read).await
}

impl Journal<Source<'_>> for MemoryJournal<'_> {
    async fn compare_next_keys(&mut self) -> Result<bool, JobError> {
        let list = async |node: NodeIo| {
            list_all(&node, &KeyQuery::default(), ListingMode::Committed, Options::default()).await
        };
        self.values = with_retries(self.cluster, list).await?;
        Ok(false)
    }

    async fn copy_keys(&mut self, keys: &[Vec<u8>], _: Consistency) -> Result<(), JobError> {
        let read = try_join_all(keys.iter().map(|name| read_key(self.cluster, name))).await?;
        self.values.extend(read);
        self.values.retain(|_, siblings| !siblings.is_empty());
        Ok(())
    }

    async fn begin_restore_point(&mut self) -> Result<(), JobError> {
        self.acknowledged = self.workload.records.acknowledged();
        Ok(())
    }

    async fn store_restore_point(&mut self, cursor: WatchCursor) -> Result<(), JobError> {
        self.workload.records.check(&self.values, &self.acknowledged)?;
        self.workload.stored.replace(RestorePoint { values: self.values.clone(), cursor: Some(cursor) });
        Ok(())
    }

    fn on_delay(&mut self) {
        self.cluster.count("restore points: delayed");
    }
}
