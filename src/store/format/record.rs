//! Log records. Every change to a replica's durable state is one of these.

use super::location::Sequence;
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{DotSet, Filled, Object, Version};
use dunlin_model::register::RegisterVote;
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};

/// One change to one partition. Replaying all records in sequence order reproduces the durable state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The partition that changes.
    pub partition: PartitionId,
    /// The change.
    pub body: Body,
}

/// The change that a record makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Replaces the state of a key and adds dots to the clock.
    Object {
        /// The key.
        key: Key,
        /// The key's new state, stripped against a clock that is durable before this record.
        object: Object,
        /// The dots that this record adds to the clock, atomically with the key's state.
        dots: DotSet,
    },
    /// Adds dots to the clock at the end of anti-entropy. All their data precedes this record (anti-entropy commit
    /// rule).
    Join {
        /// The dots to add.
        dots: DotSet,
    },
    /// Adds the dots of failed local appends to the clock, without data (failed-append rule).
    Abort {
        /// The aborted dots.
        dots: DotSet,
    },
    /// Stores a write for primaries that were unreachable.
    Hint(HintBody),
    /// Records that a target has durably stored a hint (hint-retention rule).
    HintDone {
        /// The sequence number of the hint's record.
        hint: Sequence,
        /// The node that acknowledged the hint.
        target: NodeId,
    },
    /// Marks this replica of the partition as complete (complete-replica rule).
    Complete,
    /// Replaces the clock and marks the replica as bootstrapping (clock-reset rule). Written by recovery after
    /// corruption, and by the node when it loses records or gains a partition.
    Reset {
        /// The new clock. After corruption it holds only the dots of intact live versions.
        clock: DotSet,
    },
    /// Discards a partition that this node no longer owns. Earlier object records become obsolete, the clock is cleared
    /// and the replica is no longer complete. Hints are kept.
    Drop,
    /// Replaces this node's vote on the partition's register of strong keys.
    Vote(RegisterVote),
}

/// A hint. One record holds the write for all of its targets (fallback-record rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HintBody {
    /// The primaries that must receive the write.
    pub targets: Vec<NodeId>,
    /// The key.
    pub key: Key,
    /// The key's state with its context filled.
    pub state: Filled,
    /// The dots of the write.
    pub dots: DotSet,
}

impl Body {
    /// Returns the key whose index entry this record replaces, if any.
    pub fn slot_key(&self) -> Option<&Key> {
        match self {
            Body::Object { key, .. } => Some(key),
            _ => None,
        }
    }

    /// Returns the live versions in an object or hint record.
    pub fn versions(&self) -> &[Version] {
        match self {
            Body::Object { object, .. } => &object.versions,
            Body::Hint(hint) => &hint.state.versions,
            _ => &[],
        }
    }

    /// Returns the key of an object or hint record.
    pub(crate) fn key(&self) -> Option<&Key> {
        match self {
            Body::Object { key, .. } => Some(key),
            Body::Hint(hint) => Some(&hint.key),
            Body::Join { .. } | Body::Abort { .. } | Body::HintDone { .. } | Body::Complete => None,
            Body::Reset { .. } | Body::Drop | Body::Vote(_) => None,
        }
    }
}
