//! Who took part in a command, for a client that wants to know.

use super::{ReadReply, StoreReply};
use crate::base::NodeId;
use crate::causal::Dot;
use serde::{Deserialize, Serialize};

/// Most versions named per answer: it goes out as a header.
const MAX_DOTS: usize = 8;

/// Is an account of the command wanted?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Explain {
    /// No: nothing is kept, nothing is sent.
    #[default]
    No,
    /// Yes.
    Yes,
}

impl Explain {
    /// For serde, which then leaves it out: whoever does not ask pays nothing.
    pub(super) fn is_no(&self) -> bool {
        *self == Explain::No
    }
}

/// What the coordinator of a command asked of whom, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// Who coordinated.
    pub coordinator: NodeId,
    /// From its beginning there to its outcome, in microseconds.
    pub took_us: u64,
    /// Everything asked, the coordinator's own part included.
    pub calls: Vec<ReplicaCall>,
}

/// One thing asked of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaCall {
    /// Of whom.
    pub node: NodeId,
    /// What for.
    pub kind: CallKind,
    /// When, in microseconds since the beginning.
    pub sent_us: u64,
    /// When it answered; none: not before the outcome.
    pub responded_us: Option<u64>,
    /// What it said.
    pub result: CallResult,
}

/// What a node was asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallKind {
    /// What it has of the key.
    State,
    /// To store the write.
    Copy,
    /// To hold a hint for these nodes.
    Hint(Vec<NodeId>),
}

/// What a node answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallResult {
    /// Nothing yet.
    Nothing,
    /// The live versions it has, the first few.
    Versions(Vec<Dot>),
    /// The same versions as the coordinator.
    Same,
    /// The write is durable there.
    Stored,
    /// It does not count, or could not.
    Refused,
}

impl CallResult {
    /// These live versions.
    pub fn versions(dots: impl Iterator<Item = Dot>) -> CallResult {
        CallResult::Versions(dots.take(MAX_DOTS).collect())
    }
}

impl From<&ReadReply> for CallResult {
    fn from(reply: &ReadReply) -> CallResult {
        match reply {
            ReadReply::Same | ReadReply::SameVersions { .. } => CallResult::Same,
            ReadReply::State(state) => CallResult::versions(state.versions.iter().map(|version| version.dot)),
            ReadReply::Outline(outline) => CallResult::versions(outline.versions.iter().map(|version| version.dot)),
            ReadReply::NotReady | ReadReply::Failed => CallResult::Refused,
        }
    }
}

impl From<&StoreReply> for CallResult {
    fn from(reply: &StoreReply) -> CallResult {
        match reply {
            StoreReply::Durable { .. } => CallResult::Stored,
            StoreReply::Refused(_) => CallResult::Refused,
        }
    }
}
