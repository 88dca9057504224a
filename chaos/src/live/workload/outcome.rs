//! Classifies the result of a request: whether a failure is expected, and whether the write may have happened.

use dunlin_client::{ClientError, Response};
use serde::Serialize;

/// The result of a request as the client observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observed {
    /// A response with this HTTP status.
    Status(u16),
    /// The connection could not be opened, so nothing was sent.
    Unreachable,
    /// The connection broke or the client timed out.
    NoResponse,
}

/// What happened to the node that the client sent a request to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// The node ran throughout the request.
    Alive,
    /// The node was killed during the request or was already down.
    Killed,
    /// The node received SIGTERM and must finish the requests it has accepted.
    Stopped,
}

/// The classified result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write is durable.
    Acknowledged,
    /// The write failed.
    Failed(FailureClass, WriteEffect),
}

/// The cause of a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FailureClass {
    /// The request was in flight at a node that was killed.
    AtKilled,
    /// A node that was shutting down responded 503 or refused the connection. Nothing was written.
    AtLeaving,
    /// A running node responded that nothing was written (429, 503 or 507).
    NotWritten,
    /// A running node responded that the outcome is unknown (504), or did not respond.
    Unknown,
    /// A running node responded 504 to a request with a deliberately short timeout.
    ShortTimeout,
    /// A running node responded with any other status, which no fault justifies.
    Rejected,
}

impl FailureClass {
    /// Returns whether the failure is explained by a killed node, a stopping node or a short client timeout.
    pub(crate) fn is_excused(self) -> bool {
        matches!(self, FailureClass::AtKilled | FailureClass::AtLeaving | FailureClass::ShortTimeout)
    }
}

/// Whether a failed write may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriteEffect {
    /// The value must never become visible.
    NothingWritten,
    /// The write may or may not have taken effect.
    InDoubt,
}

impl Observed {
    /// Converts the result of a client call.
    pub(crate) fn of(result: &Result<Response, ClientError>) -> Observed {
        match result {
            Ok(response) => Observed::Status(response.status.as_u16()),
            Err(
                ClientError::Unreachable { .. }
                | ClientError::Url(_)
                | ClientError::DifferentClusters(_)
                | ClientError::WrongCluster(_)
                | ClientError::Security(_)
                | ClientError::Request(_),
            ) => Observed::Unreachable,
            Err(ClientError::ForeignResponse { .. } | ClientError::Broken { .. } | ClientError::TimedOut { .. }) => {
                Observed::NoResponse
            }
        }
    }
}

/// Classifies the result of a write. A response counts even if the node was killed right after sending it.
pub(crate) fn classify(seen: Observed, node_state: NodeState) -> Outcome {
    match (seen, node_state) {
        (Observed::Status(201 | 204), _) => Outcome::Acknowledged,
        (Observed::Status(503) | Observed::Unreachable, NodeState::Stopped) => {
            Outcome::Failed(FailureClass::AtLeaving, WriteEffect::NothingWritten)
        }
        (Observed::Status(503 | 429 | 507), _) => {
            Outcome::Failed(FailureClass::NotWritten, WriteEffect::NothingWritten)
        }
        (Observed::Status(504), _) => Outcome::Failed(FailureClass::Unknown, WriteEffect::InDoubt),
        // A 4xx status implies that nothing was written. Other statuses, such as 500, do not.
        (Observed::Status(400..=499), _) => Outcome::Failed(FailureClass::Rejected, WriteEffect::NothingWritten),
        (Observed::Status(_), _) => Outcome::Failed(FailureClass::Rejected, WriteEffect::InDoubt),
        (Observed::Unreachable, NodeState::Killed) => {
            Outcome::Failed(FailureClass::AtKilled, WriteEffect::NothingWritten)
        }
        (Observed::NoResponse, NodeState::Killed) => Outcome::Failed(FailureClass::AtKilled, WriteEffect::InDoubt),
        (Observed::Unreachable, NodeState::Alive) => {
            Outcome::Failed(FailureClass::Unknown, WriteEffect::NothingWritten)
        }
        // A stopping node must finish the requests it has accepted, so this failure is not excused.
        (Observed::NoResponse, NodeState::Alive | NodeState::Stopped) => {
            Outcome::Failed(FailureClass::Unknown, WriteEffect::InDoubt)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_at_killed_or_stopping_nodes_are_excused() {
        let class = |seen, node_state| match classify(seen, node_state) {
            Outcome::Failed(class, _) => Some(class),
            Outcome::Acknowledged => None,
        };
        assert_eq!(class(Observed::Status(201), NodeState::Killed), None);
        assert_eq!(class(Observed::Status(204), NodeState::Alive), None);
        assert_eq!(class(Observed::NoResponse, NodeState::Killed), Some(FailureClass::AtKilled));
        assert_eq!(class(Observed::Unreachable, NodeState::Killed), Some(FailureClass::AtKilled));
        assert_eq!(class(Observed::NoResponse, NodeState::Alive), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Unreachable, NodeState::Alive), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(504), NodeState::Killed), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(503), NodeState::Killed), Some(FailureClass::NotWritten));
        assert_eq!(class(Observed::Status(507), NodeState::Alive), Some(FailureClass::NotWritten));
        assert_eq!(class(Observed::Status(503), NodeState::Stopped), Some(FailureClass::AtLeaving));
        assert_eq!(class(Observed::Unreachable, NodeState::Stopped), Some(FailureClass::AtLeaving));
        assert_eq!(class(Observed::NoResponse, NodeState::Stopped), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(504), NodeState::Stopped), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(500), NodeState::Killed), Some(FailureClass::Rejected));
        assert_eq!(class(Observed::Status(200), NodeState::Alive), Some(FailureClass::Rejected));
    }

    #[test]
    fn failed_write_is_in_doubt_unless_it_cannot_have_happened() {
        let doubt = |seen, node_state| match classify(seen, node_state) {
            Outcome::Failed(_, doubt) => Some(doubt),
            Outcome::Acknowledged => None,
        };
        for node_state in [NodeState::Alive, NodeState::Killed] {
            assert_eq!(doubt(Observed::Status(503), node_state), Some(WriteEffect::NothingWritten));
            assert_eq!(doubt(Observed::Status(507), node_state), Some(WriteEffect::NothingWritten));
            assert_eq!(doubt(Observed::Unreachable, node_state), Some(WriteEffect::NothingWritten));
            assert_eq!(doubt(Observed::Status(504), node_state), Some(WriteEffect::InDoubt));
            assert_eq!(doubt(Observed::Status(500), node_state), Some(WriteEffect::InDoubt));
            assert_eq!(doubt(Observed::NoResponse, node_state), Some(WriteEffect::InDoubt));
        }
    }
}
