//! The messages of the anti-entropy protocol. See docs/internals/replication.md.

use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, DotSet, Filled};
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};

/// A message of the anti-entropy protocol. A response echoes the `session` id of its request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AntiEntropyMessage {
    /// Compares all partitions that two shards share. If the digests match, the receiver sends an empty
    /// `ClockResponse`.
    ClockDigest {
        /// The sender's id for the request. It also identifies the shard, and therefore the partitions.
        session: u64,
        /// A hash of the partitions' ids, clocks and data hashes.
        digest: u64,
    },
    /// The digest did not match, or the receiver had none. The sender must query each partition.
    ClocksDiffer {
        /// The id from the digest.
        session: u64,
    },
    /// Requests the receiver's clocks for the partitions in which it differs from the sender.
    ClockQuery {
        /// The sender's id for the request.
        session: u64,
        /// Hashes of the sender's state, one entry per partition.
        clocks: Vec<ClockEntry>,
    },
    /// The response to a clock query or a matching digest. Each shard of the source sends its own.
    ClockResponse {
        /// The id from the request.
        session: u64,
        /// The source's actor and boot id. A session fails if either changes (anti-entropy commit rule).
        source: (Actor, u64),
        /// The source's durable clocks for the partitions that differ or were explicitly requested.
        clocks: Vec<ClockReport>,
    },
    /// Requests one page of a partition's objects.
    Pull(PullRequest),
    /// The response to [`AntiEntropyMessage::Pull`].
    PullResponse(PullResponse),
}

/// The requester's state of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockEntry {
    /// The partition to compare.
    pub partition: PartitionId,
    /// Hash of the requester's durable clock.
    pub clock_hash: u64,
    /// Hash of the requester's data, if its replica is complete (data-hash rule).
    pub data_hash: Option<u64>,
    /// When the source must report its clock.
    pub need: ClockNeed,
}

/// When a source must report a partition's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockNeed {
    /// Only if the clock or the data differs.
    IfDifferent,
    /// In any case. Used for bootstrap, for handing over a partition, and for actor GC.
    Always,
}

/// The source's state of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReport {
    /// The partition that was compared.
    pub partition: PartitionId,
    /// The durable clock, taken before any object is read for a session.
    pub clock: DotSet,
    /// Whether the source's replica is complete.
    pub complete: bool,
    /// Whether some key's context has dots that the clock lacks. Pulling by dots does not transfer those.
    pub has_residuals: bool,
    /// How often the source's process has reset this clock.
    pub resets: u32,
    /// Number of keys that the source stores. Like `bytes`, it only serves to estimate page sizes and progress.
    pub keys: u64,
    /// Total size of their records.
    pub bytes: u64,
}

/// A request for the objects behind some dots, or for one page of a full sync.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    /// The requester's id for this page.
    pub session: u64,
    /// The partition to pull from.
    pub partition: PartitionId,
    /// The dots that the requester lacks. In a full sync: the clock that it will join if the source reported that clock
    /// with residual contexts, and otherwise empty.
    pub dots: DotSet,
    /// In a full sync, the first key hash of the page.
    pub full_sync_from: Option<u64>,
    /// The requester's actor, if its replica is bootstrapping (acknowledgement-counting rule).
    pub bootstrapping: Option<Actor>,
    /// The page ends once its objects reach this transfer cost, in bytes. It has at least one object.
    pub max_cost: u64,
}

/// One page of a partition's objects, read from the durable state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullResponse {
    /// The id from the request.
    pub session: u64,
    /// The partition from the request.
    pub partition: PartitionId,
    /// The source's actor and boot id.
    pub source: (Actor, u64),
    /// The objects. In a full sync, these include every key whose hash is in the page's range.
    pub objects: Vec<PulledObject>,
    /// Requested dots that the source cannot map to a key. The requester must switch to a full sync.
    pub unknown_dots: DotSet,
    /// The key hash at which a full sync continues, or `None` after its last page.
    pub next: Option<u64>,
    /// Whether the source failed to assemble the page. The session must end without a join.
    pub failed: bool,
    /// [`ClockReport::resets`] after the last object was read.
    pub resets: u32,
}

/// One object of a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulledObject {
    /// The object's key.
    pub key: Key,
    /// The object, filled with the source's clock at the instant when it was read.
    pub state: Filled,
    /// The requested dots that belong to this key.
    pub dots: DotSet,
}
