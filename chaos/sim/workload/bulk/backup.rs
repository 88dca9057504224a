//! A job that backs up the strong keys. Each request goes to a random node.

use super::io::{ClusterIo, NodeIo};
use super::listing::{list_all, strong_query};
use super::observation::{Guarantee, JobError, Observation, Values};
use crate::config::STRONG_PREFIX;
use dunlin_core::backup::{BackupCopy, BackupIo, ChangeReport, PauseEnd, SnapshotError, take_snapshot};
use dunlin_core::listing::{ListingIo, ListingMode};
use dunlin_core::node::{WatchCursor, changed_keys};
use dunlin_core::replication::{Failure, Options, OtherWriters, TransactionId};
use dunlin_model::base::Key;
use std::time::Duration;

/// The number of times that a request is repeated.
const MAX_RETRIES: usize = 3;

struct MemoryCopy<'a> {
    cluster: &'a ClusterIo,
    values: Values,
}

pub(crate) async fn back_up(cluster: ClusterIo) -> Result<Observation, JobError> {
    let begun = cluster.now();
    let mut copy = MemoryCopy { cluster: &cluster, values: Values::new() };
    match take_snapshot(&cluster, &mut copy).await {
        Ok(()) => {
            cluster.count("snapshot: completed");
            Ok(Observation { query: strong_query(), values: copy.values, guarantee: Guarantee::Backup, begun })
        }
        Err(SnapshotError::Io(error)) => Err(error),
        Err(SnapshotError::ChangesMissed) => Err(JobError::Failed(Failure::NotReady)),
        Err(SnapshotError::PausesInterrupted) => Err(JobError::Interrupted),
    }
}

async fn with_retries<T>(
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

impl BackupIo for ClusterIo {
    type Error = JobError;
    type Cursor = WatchCursor;
    type Pause = TransactionId;

    async fn changes(&self, after: Option<&WatchCursor>) -> Result<ChangeReport<WatchCursor>, JobError> {
        let request = async |node: NodeIo| {
            changed_keys(&node, STRONG_PREFIX.into(), after.cloned()).await.map_err(JobError::Failed)
        };
        let (keys, cursor) = with_retries(self, request).await?;
        if after.is_some() && keys.is_none() {
            self.count("snapshot: changes missed");
        }
        Ok(ChangeReport { keys: keys.map(|keys| keys.iter().map(|key| key.as_bytes().to_vec()).collect()), cursor })
    }

    async fn pause_writers(&self) -> Result<TransactionId, JobError> {
        with_retries(self, async |node| Ok(node.begin(OtherWriters::Wait).await?)).await
    }

    async fn resume_writers(&self, id: TransactionId) -> PauseEnd {
        let commit = with_retries(self, async |node| Ok(node.commit(id).await?)).await;
        let end = if commit.is_ok() { PauseEnd::Committed } else { PauseEnd::Interrupted };
        self.count(&format!("snapshot: pause {end:?}"));
        end
    }

    async fn sleep(&self, duration: Duration) {
        ClusterIo::sleep(self, duration).await;
    }
}

impl BackupCopy<JobError> for MemoryCopy<'_> {
    async fn copy_all(&mut self) -> Result<(), JobError> {
        let list =
            async |node: NodeIo| list_all(&node, &strong_query(), ListingMode::Committed, Options::default()).await;
        self.values = with_retries(self.cluster, list).await?;
        Ok(())
    }

    async fn copy_keys(&mut self, keys: &[Vec<u8>]) -> Result<(), JobError> {
        for key in keys {
            let key = Key::new(key).expect("a node has reported the key");
            let read = async |node: NodeIo| Ok(node.view_of(&key, node.get(&key, Options::default()).await?));
            let view = with_retries(self.cluster, read).await?;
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
