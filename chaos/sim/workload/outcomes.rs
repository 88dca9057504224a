//! Names of request outcomes for the trace and the counters.

use dunlin_core::replication::{Failure, Outcome, StrongOutcome, TransactionError};
use dunlin_store::PageEnd;

pub(super) fn outcome_name(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Read(read) if read.state.versions.is_empty() => "not found",
        Outcome::Read(read) if read.state.versions.len() > 2 => "three siblings",
        Outcome::Read(read) if read.state.versions.len() > 1 => "two siblings",
        Outcome::Read(_) => "found",
        Outcome::Written(_) => "written",
        Outcome::Incremented { .. } => "incremented",
        Outcome::Listed(page) if page.reach == PageEnd::End => "last page",
        Outcome::Listed(_) => "page",
        Outcome::PreconditionFailed { .. } => "precondition failed",
        Outcome::Failed(failure) => failure_name(failure),
        Outcome::Strong(StrongOutcome::Executed { .. }) => "transaction executed",
        Outcome::Strong(StrongOutcome::Depth(0)) => "transaction committed",
        Outcome::Strong(_) => "transaction step",
        Outcome::Changes(_) => "changes",
        Outcome::Explained(outcome, _) => outcome_name(outcome),
    }
}

fn failure_name(failure: &Failure) -> &'static str {
    match failure {
        Failure::TooFewReplicas { .. } => "too few replicas",
        Failure::OutcomeUnknown { .. } => "outcome unknown",
        Failure::ReadTimeout { .. } => "read timeout",
        Failure::QuorumTooLarge { .. } => "quorum too large",
        Failure::Overloaded => "overloaded",
        Failure::NotReady => "not ready",
        Failure::Transaction(TransactionError::Conflict) => "transaction conflict",
        Failure::Transaction(TransactionError::Locked(_)) => "prefix locked",
        Failure::Transaction(TransactionError::Contended) => "key locked",
        Failure::Transaction(_) => "transaction refused",
        Failure::Internal { .. } => "internal error",
        Failure::DiskFull => "disk full",
        Failure::TooManySiblings { .. } => "too many siblings",
        Failure::SiblingsTooLarge { .. } => "siblings too large",
    }
}
