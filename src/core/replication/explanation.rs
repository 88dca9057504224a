//! Per-request traces of replica calls, returned for `?explain`.

use super::{Outcome, ReadReply, RecordStep, Step, StepResult, StoreReply, StrongResponse};
use dunlin_model::base::NodeId;
use dunlin_model::causal::{Dot, Version};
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

impl Explanation {
    /// Maximum number of calls to peers. The explanation is returned in an HTTP header, which must stay short.
    pub const MAX_CALLS: usize = 24;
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
    /// The round of the call, if it concerns strong keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round: Option<CallRound>,
}

impl ReplicaCall {
    /// Returns a call that has no response yet.
    pub(crate) fn sent(node: NodeId, kind: CallKind, sent_us: u64) -> ReplicaCall {
        ReplicaCall { node, kind, sent_us, responded_us: None, result: CallResult::Nothing, round: None }
    }
}

/// Identifies the calls with which one node sent the same request to several nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallRound {
    /// The position among the rounds of the explanation, from 1.
    pub number: u16,
    /// The coordinator, or a node that works on its behalf.
    pub sender: NodeId,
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
    /// Have a step chosen. Contains the name of the step, such as `write` or `lock`.
    Propose(String),
    /// Paxos phase 1.
    Prepare,
    /// Paxos phase 2.
    Accept,
    /// Coordinate a transaction, or one of its operations.
    Forward,
    /// List a page of keys. Such a call is never reported to another node.
    List,
}

impl From<&Step> for CallKind {
    fn from(step: &Step) -> CallKind {
        let name = match step {
            Step::Get(_) | Step::Hold { .. } | Step::EndHold(_) | Step::ReadLog(_) => "read",
            Step::Write { .. } | Step::Update(_) => "write",
            Step::Execute(_) | Step::Record(_, RecordStep::Decide(_)) => "commit",
            Step::Lock { .. } | Step::LockPrefix(..) => "lock",
            Step::Release(..) | Step::ReleaseAll(..) | Step::ReleasePrefixes(_) => "release",
            Step::Record(_, RecordStep::Abort) => "abort",
            Step::Record(..) => "record",
            Step::Flush | Step::Enroll => "flush",
        };
        CallKind::Propose(name.to_owned())
    }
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
    /// The acceptor's promise is durable.
    Promised,
    /// The acceptor has promised a higher ballot to another proposer.
    Preempted,
    /// The lock of a transaction has blocked the step.
    Locked,
    /// The node has executed the step or the forwarded request.
    Done,
}

impl CallResult {
    /// Returns `Versions` with the dots of the first few of `versions`.
    pub fn versions<C>(versions: &[Version<C>]) -> CallResult {
        CallResult::Versions(versions.iter().take(MAX_DOTS).map(|version| version.dot).collect())
    }
}

impl From<&ReadReply> for CallResult {
    fn from(reply: &ReadReply) -> CallResult {
        match reply {
            ReadReply::Same | ReadReply::SameVersions { .. } => CallResult::Same,
            ReadReply::State(state) => CallResult::versions(state.versions.as_slice()),
            ReadReply::Outline(outline) => CallResult::versions(outline.versions.as_slice()),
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

impl From<&StrongResponse> for CallResult {
    fn from(response: &StrongResponse) -> CallResult {
        match response {
            StrongResponse::Promised { .. } => CallResult::Promised,
            StrongResponse::Accepted(_) => CallResult::Stored,
            StrongResponse::Rejected(_) => CallResult::Preempted,
            StrongResponse::Read(report) => match (&report.detail.change, &report.detail.stored) {
                (Some(change), _) => CallResult::versions(change.version().as_slice()),
                (None, Some(stored)) => CallResult::versions(stored.versions.as_slice()),
                (None, None) => CallResult::Refused,
            },
            StrongResponse::Proposed(Ok(StepResult::KeyLocked(_) | StepResult::PrefixLocked(..))) => CallResult::Locked,
            StrongResponse::Unavailable
            | StrongResponse::Proposed(Err(_))
            | StrongResponse::Moved(_)
            | StrongResponse::Outcome(Outcome::Failed(_)) => CallResult::Refused,
            StrongResponse::Proposed(_) | StrongResponse::Outcome(_) | StrongResponse::Unstored(_) => CallResult::Done,
            StrongResponse::Register(_) | StrongResponse::Summary(_) | StrongResponse::Logs(_) => CallResult::Done,
            StrongResponse::Uncontended(_) | StrongResponse::Group(_) => CallResult::Done,
            StrongResponse::Stored(reply) => reply.into(),
            StrongResponse::Explained(response, _) => response.as_ref().into(),
        }
    }
}
