//! What nodes say to one another about layouts. One page: docs/layout.md.

use crate::base::NodeId;
use crate::paxos::Ballot;
use crate::ring::Layout;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How far one node has come with the versions. No part ever goes back, so two of them merge by the greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutTracker {
    /// The node routes by this version, and none of its requests begun under an older newest one is open.
    pub acknowledged: u64,
    /// The node is complete in all its partitions of this version, by exchanges begun after everyone acknowledged it.
    pub synced: u64,
    /// The node reads by this version, and none of its requests begun under an older view is open.
    pub sync_acknowledged: u64,
    /// The node lives by this version alone, which seals, and nothing is left with it of the requests and hints from
    /// before everyone had acknowledged it (docs/layout.md).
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

/// What a node's layouts come to: equal summaries, equal layouts and trackers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutDigest {
    /// The oldest live version.
    pub oldest: u64,
    /// The newest version.
    pub newest: u64,
    /// The hash of the newest version.
    pub newest_hash: u64,
    /// A hash of the trackers of all members.
    pub trackers: u64,
    /// The number of the last order to pause or resume transfers; of two the greater counts. Odd: they pause.
    pub transfer_stamp: u64,
}

/// What a node knows of the layouts. Whatever is in it is decided: a layout travels here only once it is chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutUpdate {
    /// The sender's summary.
    pub digest: LayoutDigest,
    /// Live versions that the receiver lacks, as far as the sender knows; ascending, the last is the newest. None if
    /// it lacks none, or if nobody knows what it lacks: then it asks, by a digest.
    pub versions: Vec<Arc<Layout>>,
    /// The version the sender reads by.
    pub reading: u64,
    /// The trackers of the members of all live versions.
    pub trackers: BTreeMap<NodeId, LayoutTracker>,
}

/// What a proposer has heard of what the voters remember.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum VoterCoverage {
    /// Not of all.
    #[default]
    Partial,
    /// Each has told it, or has forgotten, or is declared dead by the change that is proposed.
    Complete,
}

impl VoterCoverage {
    fn is_partial(&self) -> bool {
        *self == VoterCoverage::Partial
    }
}

/// A message between two nodes about layouts. Lost, late, repeated and re-ordered ones are all in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutMessage {
    /// Promise to take part in no lower attempt to decide this version.
    Prepare {
        /// The version to decide.
        version: u64,
        /// The attempt.
        ballot: Ballot,
        /// Whether the receiver may help it though it has forgotten.
        #[serde(default, skip_serializing_if = "VoterCoverage::is_partial")]
        coverage: VoterCoverage,
    },
    /// Promised, durably.
    Promise {
        /// As in the prepare.
        version: u64,
        /// As in the prepare.
        ballot: Ballot,
        /// The layout accepted before, in the highest attempt that was.
        accepted: Option<(Ballot, Arc<Layout>)>,
    },
    /// Accept this layout as the next version, unless a higher attempt was promised.
    Accept {
        /// The version to decide.
        version: u64,
        /// The attempt.
        ballot: Ballot,
        /// The layout.
        layout: Arc<Layout>,
    },
    /// Accepted, durably.
    Accepted {
        /// As in the accept.
        version: u64,
        /// As in the accept.
        ballot: Ballot,
        /// The version that the acceptor read by then.
        reading: u64,
    },
    /// A higher attempt was promised.
    Rejected {
        /// As in the question.
        version: u64,
        /// As in the question.
        ballot: Ballot,
        /// What the next attempt must be above.
        promised: Ballot,
    },
    /// This is what I have: answer with the news if you have other.
    Digest(LayoutDigest),
    /// What I know.
    Update(LayoutUpdate),
    /// No promise: the disk was lost that had those before.
    VotesLost {
        /// As in the prepare.
        version: u64,
        /// As in the prepare.
        ballot: Ballot,
    },
}
