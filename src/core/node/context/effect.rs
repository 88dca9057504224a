//! The [`Effect`]s that a node returns to its driver.

use crate::replication::{Message, Outcome};
use dunlin_model::base::Nodes;
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use dunlin_store::{KeyQuery, Record, RecordLocation, Sequence};

/// An action that the driver must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Sends a message to each recipient. Delivery is best effort, and losses are not reported.
    Send {
        /// The recipients.
        to: Nodes,
        /// The message.
        message: Message,
    },
    /// Passes a message from this node to the shards that [`crate::node::Sharding::route_message`] selects. Delivery is
    /// best effort.
    Loopback(Message),
    /// Appends a record and makes it durable. The driver completes it with exactly one `Input::Store`, in the order of
    /// the shard's appends.
    Append {
        /// The requesting shard.
        shard: usize,
        /// The operation's id, unique within the shard.
        id: u64,
        /// The record to append.
        record: Record,
    },
    /// Reports that a record is durable. The driver passes it to the control plane in
    /// [`crate::control::RunInput::Appended`], and may collect records for some milliseconds first (rollback rule).
    Durable {
        /// The record's partition.
        partition: PartitionId,
        /// The record's position in the log.
        sequence: Sequence,
        /// The key's previous record, which no later read needs. The driver can remove it from its cache.
        superseded: Option<RecordLocation>,
    },
    /// Reads a record. The driver completes it with exactly one `Input::Store`, in any order.
    Read {
        /// The requesting shard.
        shard: usize,
        /// The operation's id, unique within the shard.
        id: u64,
        /// The record's location.
        location: RecordLocation,
        /// The purpose of the read.
        kind: ReadKind,
    },
    /// Lists stored keys. The driver completes it with exactly one `Input::Listed`, in any order. The page must reflect
    /// every append that was completed before this effect.
    List {
        /// The operation's id, unique within the node. The requesting shard must get the completion.
        id: u64,
        /// The key range and page size.
        query: Box<KeyQuery>,
        /// Only keys of these partitions are listed.
        partitions: Vec<PartitionId>,
    },
    /// Reports that the shard has rolled back after a failed append. The driver accepts its appends again.
    Resume {
        /// The reporting shard.
        shard: usize,
    },
    /// Durably switches the store to a new actor, after all appends requested so far. The driver completes it with
    /// `Input::ActorRotated`, waiting for disk space if necessary. If several are pending, it may complete only the
    /// last.
    RotateActor {
        /// The new actor, which has never been used.
        actor: Actor,
    },
    /// Reports that all requests from earlier layout revisions have ended, and that the clocks of gained and lost
    /// partitions are durably reset. Sent once per revision.
    Drained {
        /// The reporting shard.
        shard: usize,
        /// The [`crate::control::LiveLayouts::revision`] that has drained.
        revision: u64,
    },
    /// Reports that all of the shard's partitions in the newest layout are complete (complete-replica rule), and that
    /// the partitions it is leaving are handed over. Sent once per layout version.
    Bootstrapped {
        /// The reporting shard.
        shard: usize,
        /// The current layout revision, in which all nodes use the newest version.
        revision: u64,
        /// The newest layout version.
        version: u64,
    },
    /// Reports that the shard has finished all work and delivered all hints that it had when an actor GC layout became
    /// the only live one. Sent once per such layout.
    Closed {
        /// The reporting shard.
        shard: usize,
        /// The version of the actor GC layout.
        version: u64,
    },
    /// Reports that all of the shard's replicas are durably marked as bootstrapping (rollback rule). Sent once per
    /// rollback.
    ResyncStarted {
        /// The reporting shard.
        shard: usize,
        /// The number in [`crate::control::StoreCheck::RolledBack`].
        rollback: u32,
    },
    /// Reports that a partition clock or a counter is large enough to justify actor GC. Repeated while that holds.
    ActorGcNeeded {
        /// The reporting shard.
        shard: usize,
        /// The lowest GC watermark of the shard's partitions.
        watermark: u64,
    },
    /// Responds to a client. Produced exactly once per command.
    Respond {
        /// The driver's id for the command.
        request: u64,
        /// The result.
        outcome: Outcome,
    },
    /// Reports an event for logs and metrics.
    Event(NodeEvent),
}

/// The purpose of a read, which determines its priority and whether its record is cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadKind {
    /// A client is reading the record, and is likely to read it again.
    Client,
    /// The record is about to be replaced.
    Update,
    /// No request waits for the record. One input can start thousands of these reads, so the driver must let other
    /// inputs overtake them.
    Background,
}

/// An occurrence that is counted in metrics and in the simulator's coverage report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names of the other variants are self-explanatory")]
pub enum NodeEvent {
    CommandForwarded,
    FallbackCoordinated,
    HintStored,
    HintRefused,
    HintDelivered,
    ReadRepaired,
    ReadHedged,
    ReadUnchanged,
    AntiEntropyStarted,
    AntiEntropyByDots,
    AntiEntropyFullSync,
    AntiEntropyAborted,
    AntiEntropyCompleted,
    PartitionCompleted,
    SiblingsCreated,
    /// Merging another replica's siblings would exceed the record size limit. The replicas differ until a client
    /// resolves the siblings.
    ObjectTooLarge,
    AppendFailed,
    /// The disk has completed no append, or no read, for two seconds (stalled-disk rule).
    DiskStalled,
    DiskRecovered,
    DataHashesDiffer,
    /// A context contains a dot of this node's actor that is above its counter, so the store was rolled back. Such
    /// writes are refused until the node has a new actor (unique-dot rule).
    CounterBehind,
    Overloaded,
    ReadFailed,
    /// The keys of a partition that this node no longer owns were dropped.
    PartitionDropped,
    /// A new owner has copied a partition while a node that is down blocks the layout change.
    PartitionPrecopied,
    /// A hint for a former owner was redirected to all current owners (hint-retention rule).
    HintRedirected,
    /// A partition's GC watermark was raised (actor-GC rule).
    ActorsCollected,
    /// The node switched to a new actor, after corruption or for a new GC epoch.
    ActorRotated,
    /// The node started deleting a key's expired versions (expiry rule).
    VersionExpired,
    /// A partition's clock was reset after corruption, a restore, a rollback or a change of ownership.
    PartitionReset,
    /// Client latency rose above its target, so the rate of bootstrap, anti-entropy and hinted handoff was lowered.
    TransfersBackedOff,
    /// A Paxos round for strong keys was accepted by a quorum.
    StrongRoundChosen,
    /// A Paxos round for strong keys was preempted or found no quorum.
    StrongRoundFailed,
    /// A proposer added or removed a voter.
    VotersChanged,
    /// In in-memory mode, a proposer started to replace a register whose voters had restarted.
    RegisterRebuilt,
    TransactionCommitted,
    /// An attempt to commit was aborted. The coordinator may start another one.
    TransactionAborted,
    /// A contended transaction entered a queue of this node.
    TransactionQueued,
    /// A task has met a state that only a bug can cause.
    InternalError,
}
