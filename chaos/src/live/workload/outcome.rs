//! What came of a request, told apart by what it means for the promises.

use super::tracker::node_of;
use dunlin::client::{ClientError, Response};
use serde::Serialize;

/// What a client saw of one PUT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observed {
    /// An answer.
    Status(u16),
    /// 504, and whom the node had passed the write on to without hearing of it again.
    LostAt(usize),
    /// No connection: nothing was sent.
    Unreachable,
    /// The connection broke, or nothing came in time.
    NoResponse,
}

/// Was the node that had the request (the one asked, or the one it was passed on to) killed while the
/// request was open, or down before?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeFate {
    /// It lived all the time.
    Alive,
    /// It did not.
    Killed,
    /// It was asked to end, and lived as long as it had requests.
    Stopped,
}

/// What came of a PUT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It is durable.
    Acknowledged,
    /// It failed.
    Failed(FailureClass, WriteEffect),
}

/// Kinds of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FailureClass {
    /// It was in flight at a node that was killed: expected, and retried elsewhere.
    AtKilled,
    /// A living node answered 504 and named a killed node, which it had passed the request on to: in flight
    /// at the killed node too, and retried elsewhere.
    PassedToKilled,
    /// A node that was asked to end said so, or took no connection: nothing was written, and another node takes it.
    AtLeaving,
    /// A living node answered that nothing was written (503, 429, 507).
    NotWritten,
    /// A living node answered that the outcome is unknown (504), or did not answer.
    Unknown,
    /// A living node answered 504 to a client that had given it less time than others do.
    Impatient,
    /// A living node answered anything else: wrong whatever happens to the cluster.
    Rejected,
}

impl FailureClass {
    /// Is it explained by a kill, a restart or the client alone? Everything else failed at a living node.
    pub(crate) fn is_excused(self) -> bool {
        matches!(
            self,
            FailureClass::AtKilled | FailureClass::PassedToKilled | FailureClass::AtLeaving | FailureClass::Impatient
        )
    }
}

/// May a write that failed have happened?
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriteEffect {
    /// It must never appear.
    NothingWritten,
    /// It may or may not have happened.
    InDoubt,
}

impl Observed {
    /// What a client's result means.
    pub(crate) fn of(result: &Result<Response, ClientError>) -> Observed {
        match result {
            Ok(answer) => lost_at(answer).map_or(Observed::Status(answer.status.as_u16()), Observed::LostAt),
            Err(
                ClientError::Unreachable { .. }
                | ClientError::Url(_)
                | ClientError::Security(_)
                | ClientError::Request(_),
            ) => Observed::Unreachable,
            Err(ClientError::Broken { .. } | ClientError::TimedOut { .. }) => Observed::NoResponse,
        }
    }
}

/// The node that a 504 names as the one that kept silent.
fn lost_at(answer: &Response) -> Option<usize> {
    if answer.status.as_u16() != 504 || answer.code().as_deref() != Some("outcome_unknown") {
        return None;
    }
    node_of(answer.json()?.get("coordinator")?.as_str()?)
}

/// Sorts a PUT's result. Whatever a node answered counts as its answer, even if it was killed right after.
pub(crate) fn classify(seen: Observed, fate: NodeFate) -> Outcome {
    match (seen, fate) {
        (Observed::Status(201 | 204), _) => Outcome::Acknowledged,
        (Observed::Status(503) | Observed::Unreachable, NodeFate::Stopped) => {
            Outcome::Failed(FailureClass::AtLeaving, WriteEffect::NothingWritten)
        }
        (Observed::Status(503 | 429 | 507), _) => {
            Outcome::Failed(FailureClass::NotWritten, WriteEffect::NothingWritten)
        }
        (Observed::Status(504), _) => Outcome::Failed(FailureClass::Unknown, WriteEffect::InDoubt),
        (Observed::LostAt(_), NodeFate::Killed) => Outcome::Failed(FailureClass::PassedToKilled, WriteEffect::InDoubt),
        (Observed::LostAt(_), NodeFate::Alive | NodeFate::Stopped) => {
            Outcome::Failed(FailureClass::Unknown, WriteEffect::InDoubt)
        }
        // 4xx says "not done", a bare 500 says nothing.
        (Observed::Status(400..=499), _) => Outcome::Failed(FailureClass::Rejected, WriteEffect::NothingWritten),
        (Observed::Status(_), _) => Outcome::Failed(FailureClass::Rejected, WriteEffect::InDoubt),
        (Observed::Unreachable, NodeFate::Killed) => {
            Outcome::Failed(FailureClass::AtKilled, WriteEffect::NothingWritten)
        }
        (Observed::NoResponse, NodeFate::Killed) => Outcome::Failed(FailureClass::AtKilled, WriteEffect::InDoubt),
        (Observed::Unreachable, NodeFate::Alive) => Outcome::Failed(FailureClass::Unknown, WriteEffect::NothingWritten),
        // Who is asked to end finishes what it has.
        (Observed::NoResponse, NodeFate::Alive | NodeFate::Stopped) => {
            Outcome::Failed(FailureClass::Unknown, WriteEffect::InDoubt)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin::client::StatusCode;

    #[test]
    fn only_what_broke_at_a_killed_node_is_excused() {
        let class = |seen, fate| match classify(seen, fate) {
            Outcome::Failed(class, _) => Some(class),
            Outcome::Acknowledged => None,
        };
        assert_eq!(class(Observed::Status(201), NodeFate::Killed), None);
        assert_eq!(class(Observed::Status(204), NodeFate::Alive), None);
        assert_eq!(class(Observed::NoResponse, NodeFate::Killed), Some(FailureClass::AtKilled));
        assert_eq!(class(Observed::Unreachable, NodeFate::Killed), Some(FailureClass::AtKilled));
        assert_eq!(class(Observed::NoResponse, NodeFate::Alive), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Unreachable, NodeFate::Alive), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(504), NodeFate::Killed), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::LostAt(1), NodeFate::Killed), Some(FailureClass::PassedToKilled));
        assert_eq!(class(Observed::LostAt(1), NodeFate::Alive), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(503), NodeFate::Killed), Some(FailureClass::NotWritten));
        assert_eq!(class(Observed::Status(507), NodeFate::Alive), Some(FailureClass::NotWritten));
        assert_eq!(class(Observed::Status(503), NodeFate::Stopped), Some(FailureClass::AtLeaving));
        assert_eq!(class(Observed::Unreachable, NodeFate::Stopped), Some(FailureClass::AtLeaving));
        assert_eq!(class(Observed::NoResponse, NodeFate::Stopped), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::LostAt(1), NodeFate::Stopped), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(504), NodeFate::Stopped), Some(FailureClass::Unknown));
        assert_eq!(class(Observed::Status(500), NodeFate::Killed), Some(FailureClass::Rejected));
        assert_eq!(class(Observed::Status(200), NodeFate::Alive), Some(FailureClass::Rejected));
    }

    #[test]
    fn a_write_is_in_doubt_unless_it_cannot_have_happened() {
        let doubt = |seen, fate| match classify(seen, fate) {
            Outcome::Failed(_, doubt) => Some(doubt),
            Outcome::Acknowledged => None,
        };
        for fate in [NodeFate::Alive, NodeFate::Killed] {
            assert_eq!(doubt(Observed::Status(503), fate), Some(WriteEffect::NothingWritten));
            assert_eq!(doubt(Observed::Status(507), fate), Some(WriteEffect::NothingWritten));
            assert_eq!(doubt(Observed::Unreachable, fate), Some(WriteEffect::NothingWritten));
            assert_eq!(doubt(Observed::Status(504), fate), Some(WriteEffect::InDoubt));
            assert_eq!(doubt(Observed::LostAt(1), fate), Some(WriteEffect::InDoubt));
            assert_eq!(doubt(Observed::Status(500), fate), Some(WriteEffect::InDoubt));
            assert_eq!(doubt(Observed::NoResponse, fate), Some(WriteEffect::InDoubt));
        }
    }

    #[test]
    fn only_a_504_of_unknown_outcome_names_who_kept_silent() {
        let seen = |status: u16, body: &'static str| {
            let status = StatusCode::from_u16(status).unwrap();
            Observed::of(&Ok(Response { status, headers: Default::default(), body: body.into() }))
        };
        assert_eq!(seen(504, r#"{"code":"outcome_unknown","coordinator":"node3"}"#), Observed::LostAt(2));
        assert_eq!(seen(504, r#"{"code":"outcome_unknown"}"#), Observed::Status(504));
        assert_eq!(seen(504, r#"{"code":"other","coordinator":"node3"}"#), Observed::Status(504));
        assert_eq!(seen(504, r#"{"code":"outcome_unknown","coordinator":"else"}"#), Observed::Status(504));
        assert_eq!(seen(503, r#"{"code":"outcome_unknown","coordinator":"node3"}"#), Observed::Status(503));
    }
}
