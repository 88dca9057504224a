//! The event that the store produces when a record becomes durable.

use crate::node::context::SessionId;
use crate::replication::{HandoffId, RequestId, WriteId};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Actor, Object};
use dunlin_model::ring::PartitionId;
use dunlin_store::{RecordLocation, Sequence};

/// A record has become durable and visible to readers.
///
/// Commits are produced in log order. A component that derives state from stored data subscribes in `Shard::on_commit`.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) partition: PartitionId,
    pub(crate) change: Change,
    pub(crate) completion: Completion,
    /// Whether the record has changed the partition's data hash.
    pub(super) changes_data: bool,
    /// The previous record of the same key.
    pub(crate) superseded: Option<RecordLocation>,
}

impl Commit {
    /// Returns the key whose live versions the record has changed, or whose strong delete it stores.
    pub(crate) fn changed_key(&self) -> Option<&Key> {
        let is_change = self.changes_data || self.completion.is_strong_delete();
        match &self.change {
            Change::Stored { key, .. } | Change::Deleted { key } if is_change => Some(key),
            _ => None,
        }
    }
}

/// The effect of a committed record.
#[derive(Debug)]
pub(crate) enum Change {
    /// A key has a new state. It has no versions only if the key had none before either.
    Stored {
        key: Key,
        object: Object,
    },
    /// A key's last live version was removed.
    Deleted {
        key: Key,
    },
    HintAdded {
        hint: Sequence,
    },
    /// A target no longer needs a hint.
    HintDelivered {
        hint: Sequence,
        target: NodeId,
    },
    /// Bookkeeping changed, such as the partition's clock or completeness. Includes dropping a lost partition.
    Metadata,
}

/// Identifies the operation that is waiting for an append to become durable.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Completion {
    None,
    /// The coordinator's own copy of a write.
    Write(WriteId),
    /// A state or hint that a peer replicated to this node.
    Acknowledge(PendingAck),
    /// The record that ends an anti-entropy session.
    Join(SessionId),
    /// The record that marks a hint as delivered.
    HintDelivered,
    /// A hint that this node merged into its own replica after becoming an owner.
    HintMerged(HandoffId),
    /// A vote on a register, which a proposer has requested.
    Vote(StrongCaller, VotePhase),
}

impl Completion {
    pub(super) fn is_strong_delete(self) -> bool {
        matches!(self, Completion::Acknowledge(ack) if ack.is_strong_delete)
    }
}

/// The node that waits for the response to a request about strong keys, and its id for the request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StrongCaller {
    pub(crate) node: NodeId,
    pub(crate) id: u64,
}

/// The Paxos phase that a vote belongs to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum VotePhase {
    Prepare,
    Accept,
}

/// The response that a peer's `Replicate` request is waiting for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingAck {
    pub(crate) to: NodeId,
    /// `None` if the peer wants no response.
    pub(crate) request: Option<RequestId>,
    /// The actor at the time of the request. A rotation may reset the clock, so acknowledging under the new actor would
    /// overstate what this node has (acknowledgement-counting rule).
    pub(crate) actor: Actor,
    /// Whether a proposer is storing a delete. It enters the change log even if this replica never had the value
    /// (barrier rule).
    pub(crate) is_strong_delete: bool,
}
