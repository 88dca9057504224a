//! The contents of a session, in which a follower subscribes to a part of one node's change log.

use bytes::Bytes;
use dunlin_model::base::Key;
use serde::{Deserialize, Serialize};

/// The keys of one subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyPattern {
    /// All keys with this prefix.
    Prefix(Bytes),
    /// The key with these bytes.
    Key(Bytes),
}

/// Consecutive items in one direction of a session, and the acknowledgement for the other direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionBatch<T> {
    /// The random id that the follower has given the session.
    pub session: u64,
    /// The number of items that the sender has received.
    pub received: u64,
    /// The number of items before `items`.
    pub first: u64,
    /// Empty if the batch is only an acknowledgement.
    pub items: Vec<T>,
}

/// An item that a follower sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogRequest {
    /// Requests the matching entries from this offset on, and all future ones. The response is [`LogUpdate::Subscribed`].
    Subscribe(KeyPattern, u64),
    /// Ends a subscription. It has no response.
    Unsubscribe(KeyPattern),
    /// Requests [`LogUpdate::End`].
    End,
}

/// An item that a follower receives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogUpdate {
    /// The ids of the earlier logs whose offsets are valid in this one (continuation rule). It is the first item.
    Predecessors(Vec<u64>),
    /// The offset and the key of an entry.
    Entry(u64, Key),
    /// The earlier items include all entries of `pattern` in `start..end`.
    Subscribed {
        /// The pattern of the request.
        pattern: KeyPattern,
        /// Above the requested offset if the log lacks older entries.
        start: u64,
        /// The offset at which the log ends.
        end: u64,
    },
    /// The offset at which the log ends.
    End(u64),
}

impl KeyPattern {
    /// Returns the pattern that matches every key.
    pub fn all() -> KeyPattern {
        KeyPattern::Prefix(Bytes::new())
    }

    /// Returns the prefix or the key.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            KeyPattern::Prefix(bytes) | KeyPattern::Key(bytes) => bytes,
        }
    }

    /// Returns whether the pattern includes the key with these bytes.
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        match self {
            KeyPattern::Prefix(prefix) => key.starts_with(prefix),
            KeyPattern::Key(bytes) => key == bytes,
        }
    }
}
