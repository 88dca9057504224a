//! The requests and messages with which a watch learns which keys have changed. See docs/internals/watch.md.

mod prefixes;
mod session;

pub use prefixes::{MAX_WATCHED_PREFIXES, WatchedPrefixes};
pub use session::{KeyPattern, LogRequest, LogUpdate, SessionBatch};

use bytes::Bytes;
use dunlin_model::base::{Key, NodeId};
use dunlin_model::ring::{Layout, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The keys that a watch covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchedKeys {
    /// All keys with one of these prefixes.
    Prefixes(WatchedPrefixes),
    /// One key.
    Key(Key),
}

/// The nodes whose change logs a watch follows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum WatchScope {
    /// All nodes.
    #[default]
    Cluster,
    /// The owners of the partitions that have all watched keys. A partition whose majority is unreachable names the one
    /// owner that the watch follows instead (single-replica rule).
    Partitions(BTreeMap<PartitionId, Option<NodeId>>),
}

/// A position in the change log of one node. The default belongs to no log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LogPosition {
    /// The log's id, which is never 0. A node draws a new one whenever it starts to record changes.
    pub log: u64,
    /// Increases with each entry. It continues across a clean restart.
    pub offset: u64,
}

/// How far a watch has read the change log of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodePosition {
    /// The first unread entry.
    pub next: LogPosition,
    /// Whether the watch may have missed changes of this node since its last reset.
    pub has_gap: bool,
}

/// How far a watch has read its change logs. It is valid at every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Positions {
    /// The layout version that reads use.
    pub layout: u64,
    /// One position for each node of the scope that is not fenced: in that layout's order for the cluster, and otherwise by id.
    pub nodes: Vec<NodePosition>,
    /// The nodes that the positions belong to. A watch with another scope resets.
    #[serde(default, skip_serializing_if = "WatchScope::is_cluster")]
    pub scope: WatchScope,
}

/// Whether a request gets a response while nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wait {
    /// The response is sent at once.
    No,
    /// The response is delayed until a key changes or, for a watch of prefixes, the layout version.
    ForChange,
    /// The response is delayed until it has every change that a majority stored before the request (barrier rule).
    ForBarrier,
}

/// The result of a [`super::ChangesCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The changed keys, without duplicates. Each replica reports a write, so later responses may repeat a key.
    pub keys: Vec<Key>,
    /// The positions for the next request.
    pub positions: Positions,
    /// Which changes `keys` includes.
    pub extent: ChangesExtent,
    /// For a barrier: whether the log of every node was read to its end, without a new gap.
    pub has_all_logs: bool,
    /// Whether some of the watched keys are strong.
    pub has_strong_keys: bool,
    /// The newest layout. A key from before its namespace had partition keys must be placed before it is read.
    pub layout: Arc<Layout>,
}

/// Which of the changes since the request's positions a response includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangesExtent {
    /// All that the node knows of.
    All,
    /// The oldest ones. The next request returns more.
    Oldest,
    /// None, because they are not known. The new positions are the present.
    Unknown,
}

/// A message with which one node copies the change log of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchMessage {
    /// Requests the current end of the log for the barrier with this id.
    EndRequest(u64),
    /// The response to [`WatchMessage::EndRequest`].
    EndResponse(u64, LogPosition),
    /// A batch from a follower. The first one starts the session.
    Requests(SessionBatch<LogRequest>),
    /// The id of the sender's log, and a batch for a follower.
    Updates(u64, SessionBatch<LogUpdate>),
    /// The sender has ended the session with this id, or does not know it.
    Close(u64),
}

impl WatchScope {
    /// Returns the only replica from which the watch reads `partition`, or `None` if it reads a majority.
    pub fn single_replica(&self, partition: PartitionId) -> Option<NodeId> {
        match self {
            WatchScope::Cluster => None,
            WatchScope::Partitions(partitions) => *partitions.get(&partition)?,
        }
    }

    fn is_cluster(&self) -> bool {
        *self == WatchScope::Cluster
    }
}

impl WatchedKeys {
    /// Returns the prefixes, or the key.
    pub fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let (prefixes, key): (&[Bytes], _) = match self {
            WatchedKeys::Prefixes(prefixes) => (prefixes.as_slice(), None),
            WatchedKeys::Key(key) => (&[], Some(key.as_bytes())),
        };
        prefixes.iter().map(Bytes::as_ref).chain(key)
    }

    /// Returns disjoint patterns that together match the watched keys.
    pub fn patterns(&self) -> Vec<KeyPattern> {
        match self {
            WatchedKeys::Prefixes(prefixes) => prefixes.as_slice().iter().cloned().map(KeyPattern::Prefix).collect(),
            WatchedKeys::Key(key) => vec![KeyPattern::Key(Bytes::copy_from_slice(key.as_bytes()))],
        }
    }
}
