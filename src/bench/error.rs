//! The errors of the load generator.

use crate::workload::COUNTER_PREFIX;
use dunlin_client::{ClientError, FetchError};
use std::io;

/// The reason why a benchmark could not run.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A node URL is invalid.
    #[error(
        "invalid node URL {0:?}: expected SCHEME://HOST:PORT with the scheme http, https, etcd, etcd-json or redis"
    )]
    Url(String),
    /// The URLs of one cluster use different protocols.
    #[error("the URLs of one cluster must all use the same protocol")]
    MixedProtocols,
    /// The host name of this URL could not be resolved.
    #[error("{0}: {1}")]
    Resolve(String, io::Error),
    /// No node accepts connections, for these reasons.
    #[error("cannot connect to any node: {}. Start a cluster with `dunlin dev`, or pass --local", .0.join("; "))]
    Unreachable(Vec<String>),
    /// The client could not be created or received no response.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The ring could not be read.
    #[error("cannot read the placement of keys: {0}")]
    Placement(FetchError),
    /// The keys are not strong. This command makes them so.
    #[error("--strong needs a namespace: {0}")]
    NotStrong(String),
    /// The keys have no partition key. This command gives them one.
    #[error("--partition-key needs a namespace: {0}")]
    NoPartitionKey(String),
    /// The keys to increment are not counters.
    #[error("increments need --strong, or a namespace: dunlin namespace set {COUNTER_PREFIX} --type counter")]
    NoCounters,
    /// A read under this prefix failed with this status.
    #[error("cannot read the keys under {0}: status {1}")]
    Unreadable(&'static str, u16),
    /// The peer does not support this operation.
    #[error("the operation {0} is not available over the peer's protocol")]
    Unsupported(String),
    /// Every write that creates a key failed, for these reasons. Reads would measure only misses.
    #[error("cannot store any key: {}", .0.join("; "))]
    NoKeys(Vec<String>),
    /// The timer of the open loop failed.
    #[error("open-loop timer failed: {0}")]
    Timer(io::Error),
    /// The task of a connection failed.
    #[error("connection task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}
