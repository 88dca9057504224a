//! Reads the stored changes of a history by their positions.

use super::logs::Logs;
use crate::node::strong::consensus::request::Request;
use crate::replication::{Failure, StrongRequest, StrongResponse};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::Version;
use dunlin_model::register::{Change, HistoryLog};
use dunlin_model::ring::{History, PartitionId};
use futures_util::FutureExt;
use futures_util::future::join_all;

/// The number of changes that one request reads at once. Each can have two values of 1 MiB.
pub(super) const CONCURRENT_READS: usize = 32;

/// The changes of one history.
pub(super) struct Records<'a> {
    request: &'a Request,
    history: History,
}

impl<'a> Records<'a> {
    pub(super) fn new(request: &'a Request, history: History) -> Self {
        Records { request, history }
    }

    /// Returns the change at a position of a chosen log, or `None` if it has expired.
    pub(super) async fn get(&self, partition: PartitionId, position: u64) -> Result<Option<Change>, Failure> {
        let io = self.request.io();
        let key = self.history.key_of(io.view().layout().partitioning, partition, position);
        let version = match self.nearest_copy(partition, &key).await {
            Some(version) => Some(version),
            None => self.request.get(&key).boxed().await?.version,
        };
        let Some(version) = version else { return Ok(None) };
        let mut change: Change = rmp_serde::from_slice(&version.content.value).map_err(|_| io.internal_error())?;
        change.unshare_value();
        // The retention may have been shortened since the change was stored.
        Ok(Some(change).filter(|change| self.history.expiry_of(change.time) > io.now().wall))
    }

    /// A change is stored only once it is chosen, and never rewritten, so any copy is current. Only its absence needs a quorum.
    async fn nearest_copy(&self, partition: PartitionId, key: &Key) -> Option<Version> {
        let io = self.request.io();
        let view = io.view();
        let owners = view.owners(partition).primaries().iter().filter(|owner| view.is_up(**owner));
        let nearest = *owners.min_by_key(|owner| view.distance(**owner))?;
        let deadline = io.after(self.request.remaining() / 8);
        match io.call(&[nearest], StrongRequest::Read(key.clone()), deadline).next_responsive().await? {
            (_, StrongResponse::Read(report)) => report.detail.stored?.versions.pop(),
            _ => None,
        }
    }

    /// Returns, for each of `logs`, the position of the first change from `time` on that has not expired.
    pub(super) async fn first_positions(&self, logs: &Logs, time: WallTime) -> Result<Vec<u64>, Failure> {
        let mut positions = Vec::new();
        for logs in Vec::from_iter(logs).chunks(CONCURRENT_READS) {
            let searches: Vec<_> =
                logs.iter().map(|(partition, log)| self.first_position(**partition, log, time)).collect();
            for position in join_all(searches).await {
                positions.push(position?);
            }
        }
        Ok(positions)
    }

    async fn first_position(&self, partition: PartitionId, log: &HistoryLog, time: WallTime) -> Result<u64, Failure> {
        if log.time() < time {
            return Ok(log.end());
        }
        let mut low = log.start(self.request.io().now().wall);
        let mut high = log.end();
        // Until the first change expires, one read ends the search for the oldest.
        let mut probe = low;
        while low < high {
            if self.get(partition, probe).await?.is_some_and(|change| change.time >= time) {
                high = probe;
            } else {
                low = probe + 1;
            }
            probe = low.midpoint(high);
        }
        Ok(low)
    }
}
