//! Messages for agreeing on layouts and gossiping them. See docs/internals/layout-changes.md.

use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Identifies one attempt to decide a layout with Paxos. Ballots are ordered by round, then by proposer.
///
/// A proposer must never reuse a ballot, so it persists the ballot before sending it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than every round that the proposer has seen.
    pub round: u64,
    /// The proposing node.
    pub proposer: NodeId,
}

/// One node's progress through the layout versions. Fields never decrease, so trackers merge by taking the maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutTracker {
    /// The node routes by this version and has finished all requests that it started before adopting it.
    pub acknowledged: u64,
    /// The node has bootstrapped all its partitions of this version, using transfers that started after all active
    /// members acknowledged it.
    pub synced: u64,
    /// The node reads from this version and has finished all requests that it started before switching.
    pub sync_acknowledged: u64,
    /// This actor GC layout is the node's only live version, and the node has no requests or hints left from before all
    /// active members acknowledged it.
    pub closed: u64,
}

impl LayoutTracker {
    /// Returns whether any field is lower than in `other`.
    pub fn is_behind(&self, other: &LayoutTracker) -> bool {
        self.acknowledged < other.acknowledged
            || self.synced < other.synced
            || self.sync_acknowledged < other.sync_acknowledged
            || self.closed < other.closed
    }
}

/// A summary of a node's layout state. Equal digests imply equal layouts and trackers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutDigest {
    /// The oldest live version.
    pub oldest: u64,
    /// The newest live version.
    pub newest: u64,
    /// The hash of the newest layout.
    pub newest_hash: u64,
    /// The hash of the trackers of all members.
    pub trackers: u64,
    /// Orders changes of the transfer mode; the highest stamp wins. Odd while transfers are paused.
    pub transfer_stamp: u64,
}

/// A node's layout state as gossiped. It contains only layouts that have been chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutUpdate {
    /// The sender's digest.
    pub digest: LayoutDigest,
    /// The live layouts that the receiver lacks, ascending up to the newest. Empty in an unsolicited update; a receiver
    /// that is behind then responds with its digest.
    pub versions: Vec<Arc<Layout>>,
    /// The sender's read version.
    pub read_version: u64,
    /// The trackers of the members of all live versions.
    pub trackers: BTreeMap<NodeId, LayoutTracker>,
}

/// Whether a proposer has accounted for the acceptor state of every voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum VoterCoverage {
    /// Some voter may hold state that the proposer has not seen.
    #[default]
    Partial,
    /// Every voter has promised, has reported lost votes, or is declared dead by the proposed layout.
    Complete,
}

/// A layout message between nodes. The protocol tolerates loss, delay, duplication and reordering.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutMessage {
    /// Paxos phase 1a: requests a promise to reject lower ballots.
    Prepare {
        /// The version being decided.
        version: u64,
        /// The proposer's ballot.
        ballot: Ballot,
        /// If complete, the receiver may vote even though it has lost its earlier votes.
        #[serde(default, skip_serializing_if = "super::is_default")]
        coverage: VoterCoverage,
    },
    /// Paxos phase 1b: the promise is durable.
    Promise {
        /// The version from the request.
        version: u64,
        /// The ballot from the request.
        ballot: Ballot,
        /// The last accepted layout with its ballot, if any.
        accepted: Option<(Ballot, Arc<Layout>)>,
    },
    /// Paxos phase 2a: requests acceptance of a layout.
    Accept {
        /// The version being decided.
        version: u64,
        /// The proposer's ballot.
        ballot: Ballot,
        /// The proposed layout.
        layout: Arc<Layout>,
    },
    /// Paxos phase 2b: the acceptance is durable.
    Accepted {
        /// The version from the request.
        version: u64,
        /// The ballot from the request.
        ballot: Ballot,
        /// The acceptor's read version when it accepted.
        read_version: u64,
    },
    /// The acceptor has promised a higher ballot.
    Rejected {
        /// The version from the request.
        version: u64,
        /// The ballot from the request.
        ballot: Ballot,
        /// The promised ballot, which the next attempt must exceed.
        promised: Ballot,
    },
    /// The sender's digest. The receiver responds with an update if its own differs.
    Digest(LayoutDigest),
    /// The sender's layout state.
    Update(LayoutUpdate),
    /// The acceptor cannot promise, because it lost its earlier votes with its disk.
    VotesLost {
        /// The version from the request.
        version: u64,
        /// The ballot from the request.
        ballot: Ballot,
    },
}
