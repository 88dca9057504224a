//! The requests and messages with which a watch learns which keys have changed. See docs/internals/watch.md.

use bytes::Bytes;
use dunlin_model::base::{Key, NodeId};
use dunlin_model::policy::Quorum;
use dunlin_model::ring::{Layout, PartitionId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The keys that a watch covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchedKeys {
    /// All keys with this prefix, which may be empty.
    Prefix(Bytes),
    /// One key.
    Key(Key),
}

/// The nodes whose change logs a watch follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum WatchScope {
    /// All nodes.
    #[default]
    Cluster,
    /// The owners of the partition that has all watched keys.
    Partition(PartitionId),
    /// One of those owners, because a majority is unreachable (single-replica rule).
    Replica(PartitionId, NodeId),
}

/// A position in the change log of one node. The default belongs to no log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LogPosition {
    /// The log's id, which is never 0. A node draws a new one whenever it starts to record changes.
    pub log: u64,
    /// The number of entries before the position.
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
    /// One position for each node of the scope that is not fenced, in that layout's order.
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
    /// The response is delayed until a key changes.
    ForChange,
    /// The response is delayed until it has every change that a majority stored before the request (barrier rule).
    ForBarrier,
}

/// A request for the keys that have changed on any replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesCommand {
    /// The keys of interest.
    pub keys: WatchedKeys,
    /// The positions of the previous response, or `None` to start at the present.
    pub after: Option<Positions>,
    /// Whether to wait for a change. If none occurs before the timeout, the response has no keys.
    pub wait: Wait,
    /// The timeout in milliseconds. The request fails if a watched partition then lacks a majority of its owners.
    pub timeout_ms: u64,
    /// The quorum of a GET of the keys. If such a GET needs no majority, neither does a request for the eventual keys of
    /// one partition (single-replica rule). `None` always requires a majority.
    pub get_quorum: Option<GetQuorum>,
}

/// The responses that a GET needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GetQuorum {
    /// The read quorum.
    pub r: Quorum,
    /// Whether fallbacks count toward it.
    pub is_sloppy: bool,
}

/// The result of a [`ChangesCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The changed keys, without duplicates. Each replica reports a write, so later responses may repeat a key.
    pub keys: Vec<Key>,
    /// The positions for the next request.
    pub positions: Positions,
    /// Which changes `keys` includes.
    pub extent: ChangesExtent,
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
    /// Requests entries. If there are none, the receiver also sends the next one as soon as it exists.
    Poll {
        /// The first entry that the sender lacks. If the log does not have it, the response starts at the oldest entry.
        next: LogPosition,
        /// Whether an empty response is omitted.
        wait: Wait,
    },
    /// The response to [`WatchMessage::Poll`].
    Entries {
        /// The position of the first key.
        first: LogPosition,
        /// Consecutive entries.
        keys: Vec<Key>,
        /// The offset at which the log ends.
        end: u64,
    },
    /// Requests the current end of the log for the barrier with this id.
    EndRequest(u64),
    /// The response to [`WatchMessage::EndRequest`].
    EndResponse(u64, LogPosition),
}

impl WatchScope {
    fn is_cluster(&self) -> bool {
        *self == WatchScope::Cluster
    }
}

impl WatchedKeys {
    /// Returns the prefix or the key. No watched key sorts before it.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            WatchedKeys::Prefix(prefix) => prefix,
            WatchedKeys::Key(key) => key.as_bytes(),
        }
    }

    /// Returns whether `key` is watched.
    pub fn contains(&self, key: &Key) -> bool {
        match self {
            WatchedKeys::Prefix(prefix) => key.as_bytes().starts_with(prefix),
            WatchedKeys::Key(watched) => key.as_bytes() == watched.as_bytes(),
        }
    }
}
