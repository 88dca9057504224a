//! A job that backs up all strong keys or one group. Each request goes to a random node.

use super::io::{ClusterIo, NodeIo};
use super::listing::{draw_strong_query, list_all};
use super::observation::{Guarantee, JobError, Observation, Values};
use dunlin_core::backup::{BackupCopy, BackupIo, ChangeReport, ContinuousIo, PauseEnd, SnapshotError, take_snapshot};
use dunlin_core::listing::{ListingError, ListingMode};
use dunlin_core::node::{WatchCursor, changed_keys};
use dunlin_core::replication::{
    CommitPause, Failure, Options, OtherWriters, Outcome, StrongOperation, StrongOutcome, TransactionId,
};
use dunlin_model::base::Time;
use dunlin_store::KeyQuery;
use std::time::Duration;

/// The number of times that a request is repeated.
const MAX_RETRIES: usize = 3;

pub(crate) struct Source<'a> {
    cluster: &'a ClusterIo,
    query: &'a KeyQuery,
}

struct MemoryCopy<'a> {
    cluster: &'a ClusterIo,
    query: &'a KeyQuery,
    values: Values,
}

pub(crate) async fn back_up(cluster: ClusterIo) -> Result<Observation, JobError> {
    let begun = cluster.now();
    let query = draw_strong_query(&cluster);
    let mut copy = MemoryCopy { cluster: &cluster, query: &query, values: Values::new() };
    match take_snapshot(&Source::new(&cluster, &query), &mut copy).await {
        Ok(()) => {
            cluster.count("snapshot: completed");
            Ok(Observation { values: copy.values, query, guarantee: Guarantee::Snapshot, begun })
        }
        Err(SnapshotError::Io(error)) => Err(error),
        Err(SnapshotError::ChangesMissed) => Err(JobError::Failed(Failure::NotReady)),
        Err(SnapshotError::PausesInterrupted) => Err(JobError::Interrupted),
    }
}

pub(crate) async fn with_retries<T>(
    cluster: &ClusterIo,
    request: impl AsyncFn(NodeIo) -> Result<T, JobError>,
) -> Result<T, JobError> {
    let mut retries = 0;
    loop {
        match request(cluster.connect_to_any()?).await {
            Err(JobError::Failed(_)) if retries < MAX_RETRIES => retries += 1,
            result => return result,
        }
        cluster.think().await;
    }
}

impl<'a> Source<'a> {
    pub(crate) fn new(cluster: &'a ClusterIo, query: &'a KeyQuery) -> Self {
        Source { cluster, query }
    }

    async fn call(&self, operation: StrongOperation) -> Result<Outcome, JobError> {
        with_retries(self.cluster, async |node| Ok(node.call_strong(operation.clone()).await?)).await
    }
}

impl BackupIo for Source<'_> {
    type Error = JobError;
    type Cursor = WatchCursor;
    type Pause = TransactionId;

    async fn changes(&self, after: Option<&WatchCursor>) -> Result<ChangeReport<WatchCursor>, JobError> {
        let request = async |node: NodeIo| {
            changed_keys(&node, self.query.prefix.clone(), after.cloned()).await.map_err(JobError::Failed)
        };
        let report = with_retries(self.cluster, request).await?;
        if after.is_some() && report.keys.is_none() {
            self.cluster.count("snapshot: changes missed");
        }
        Ok(report)
    }

    async fn pause_writers(&self) -> Result<TransactionId, JobError> {
        with_retries(self.cluster, async |node| Ok(node.begin(&self.query.prefix, OtherWriters::Wait).await?)).await
    }

    async fn resume_writers(&self, id: TransactionId) -> PauseEnd {
        let commit = with_retries(self.cluster, async |node| Ok(node.commit(id).await?)).await;
        let end = if commit.is_ok() { PauseEnd::Committed } else { PauseEnd::Interrupted };
        self.cluster.count(&format!("snapshot: pause {end:?}"));
        end
    }

    async fn sleep(&self, duration: Duration) {
        self.cluster.sleep(duration).await;
    }
}

impl ContinuousIo for Source<'_> {
    fn now(&self) -> Time {
        self.cluster.now()
    }

    async fn count_commits(&self) -> Result<Option<u64>, JobError> {
        match self.call(StrongOperation::CountCommits).await? {
            Outcome::Strong(StrongOutcome::Commits(count)) => Ok(count),
            _ => Err(ListingError::UnexpectedOutcome.into()),
        }
    }

    async fn pause_commits(&self, pause: CommitPause) -> Result<(), JobError> {
        self.cluster.count(&format!("restore points: pause {pause:?}"));
        self.call(StrongOperation::PauseCommits(pause)).await.map(drop)
    }
}

impl BackupCopy<JobError> for MemoryCopy<'_> {
    async fn copy_all(&mut self) -> Result<(), JobError> {
        let list = async |node: NodeIo| list_all(&node, self.query, ListingMode::Committed, Options::default()).await;
        self.values = with_retries(self.cluster, list).await?;
        Ok(())
    }

    async fn copy_keys(&mut self, keys: &[Vec<u8>]) -> Result<(), JobError> {
        for name in keys {
            let read = async |node: NodeIo| {
                let key = node.key(name);
                let view = node.view_of(&key, node.get(&key, Options::default()).await?);
                Ok((key, view))
            };
            let (key, view) = with_retries(self.cluster, read).await?;
            if view.values.is_empty() {
                self.values.remove(&key);
            } else {
                self.values.insert(key, view.values);
            }
            self.cluster.count("snapshot: key copied again");
            self.cluster.think().await;
        }
        Ok(())
    }
}
