//! Per-request traces of replica calls, returned for `?explain`.

use super::{ReadReply, StoreReply};
use dunlin_model::base::NodeId;
use dunlin_model::causal::Dot;
use serde::{Deserialize, Serialize};

/// Maximum number of dots recorded per response, because the explanation is returned in an HTTP header.
const MAX_DOTS: usize = 8;

/// Whether a client requests an [`Explanation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Explain {
    /// Nothing is recorded.
    #[default]
    No,
    /// The replica calls are recorded and returned.
    Yes,
}

impl Explain {
    /// Lets serde omit the default value.
    pub(super) fn is_no(&self) -> bool {
        *self == Explain::No
    }
}

/// The replica calls that the coordinator made for one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The coordinating node.
    pub coordinator: NodeId,
    /// The time that the command took on the coordinator, in microseconds.
    pub took_us: u64,
    /// All calls in order, including those to the coordinator's own replica.
    pub calls: Vec<ReplicaCall>,
}

/// One request to one replica, and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaCall {
    /// The replica.
    pub node: NodeId,
    /// The kind of request.
    pub kind: CallKind,
    /// When the request was sent, in microseconds since the command started.
    pub sent_us: u64,
    /// When the response arrived, or `None` if the command finished first.
    pub responded_us: Option<u64>,
    /// The response.
    pub result: CallResult,
}

/// The kind of request sent to a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallKind {
    /// Read the key's state.
    State,
    /// Store the write.
    Copy,
    /// Store a hint for these nodes.
    Hint(Vec<NodeId>),
}

/// A summary of a replica's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallResult {
    /// No response has arrived.
    Nothing,
    /// The dots of the replica's first few live versions.
    Versions(Vec<Dot>),
    /// The replica has the same versions as the coordinator.
    Same,
    /// The write is durable on the replica.
    Stored,
    /// The replica rejected the request or failed.
    Refused,
}

impl CallResult {
    /// Returns `Versions` with the first few of `dots`.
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
