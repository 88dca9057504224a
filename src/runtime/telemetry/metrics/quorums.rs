//! Labels for the outcomes of quorum reads and writes.

use dunlin_core::replication::{Failure, Outcome, TransactionError};
use prometheus_client::encoding::EncodeLabelSet;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
pub(super) struct QuorumLabels {
    pub(super) operation: &'static str,
    pub(super) outcome: &'static str,
}

/// Returns the outcome label, or `None` if the request was invalid regardless of the quorum.
pub(super) fn name_of(outcome: &Outcome) -> Option<&'static str> {
    Some(match outcome {
        Outcome::Read(result) if result.hinted > 0 => "by_fallbacks",
        Outcome::Incremented { written, .. } if written.hinted > 0 => "by_fallbacks",
        Outcome::Written(result) if result.hinted > 0 => "by_fallbacks",
        Outcome::Failed(failure) => match failure {
            Failure::TooFewReplicas { .. } => "too_few_replicas",
            Failure::OutcomeUnknown { .. } | Failure::ReadTimeout { .. } => "outcome_unknown",
            Failure::Overloaded => "overloaded",
            Failure::NotReady => "not_ready",
            Failure::Internal { .. } => "internal_error",
            Failure::DiskFull => "disk_full",
            Failure::Transaction(TransactionError::Contended) => "overloaded",
            Failure::Transaction(_) => return None,
            Failure::QuorumTooLarge { .. } | Failure::TooManySiblings { .. } | Failure::SiblingsTooLarge { .. } => {
                return None;
            }
        },
        _ => "reached",
    })
}
