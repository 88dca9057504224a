//! Finds out whether a transaction has committed, without the node that coordinated it.

use crate::operation::{get, if_revision, only_result, put};
use crate::{Cluster, InDoubt, Request, RetryPolicy};
use hyper::header::IF_NONE_MATCH;
use std::time::{Duration, SystemTime};

/// The value and the lifetime of a marker that the transaction has created.
const COMMITTED: &str = "committed";
const COMMITTED_TTL: Duration = Duration::from_secs(600);

/// The same for a marker that prevents the commit. It is rare, and must outlast the pause of any node.
const ABORTED: &str = "aborted";
const ABORTED_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// A unique strong key that only one of two writers can create: the commit, or the client that gives up on the commit.
pub(super) struct CommitMarker {
    key: Vec<u8>,
    /// Unlike `Instant`, this clock also advances while the machine is suspended.
    created: SystemTime,
}

impl CommitMarker {
    pub(super) fn new(prefix: &[u8]) -> CommitMarker {
        let key = [prefix, format!("{:032x}", rand::random::<u128>()).as_bytes()].concat();
        CommitMarker { key, created: SystemTime::now() }
    }

    /// Returns the write that the transaction must include.
    pub(super) fn write(&self) -> Request {
        let ttl = format!("{}s", COMMITTED_TTL.as_secs());
        Request::put(&self.key, COMMITTED).query("ttl", &ttl).header(IF_NONE_MATCH, "*")
    }

    /// Returns whether the transaction has committed, or `None` if that stays unknown. After `false` it never commits.
    pub(super) async fn resolve(&self, cluster: &Cluster) -> Option<bool> {
        let mut txn = if_revision(&self.key, 0, put(&self.key, ABORTED, ABORTED_TTL));
        txn.otherwise.push(get(&self.key));
        let cluster = cluster.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Retry, ..cluster.retry_policy() });
        let result = only_result(cluster.execute(&txn).await.ok()?.results).ok()?;
        let has_committed = result.value.as_deref() == Some(COMMITTED);
        // Later, the marker of a commit may have expired.
        (has_committed || self.created.elapsed().ok()? < COMMITTED_TTL / 2).then_some(has_committed)
    }
}
