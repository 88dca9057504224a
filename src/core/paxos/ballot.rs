//! Paxos ballot numbers.

use crate::base::NodeId;
use serde::{Deserialize, Serialize};

/// Identifies one attempt to decide a value. Ballots are ordered by round, then by proposer.
///
/// A proposer must never reuse a ballot, so it persists the ballot before sending it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than every round that the proposer has seen.
    pub round: u64,
    /// The proposing node.
    pub proposer: NodeId,
}
