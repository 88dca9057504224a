//! Metrics for the outcomes of quorum reads and writes.

use super::thread_family::{Count, ThreadFamily};
use dunlin_core::replication::{Failure, Outcome, TransactionError};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
struct QuorumLabels {
    operation: &'static str,
    outcome: &'static str,
}

/// Counts by operation and outcome.
#[derive(Debug, Default)]
pub(super) struct QuorumMetrics(ThreadFamily<QuorumLabels, Count>);

impl QuorumMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("quorums", "Quorum reads and writes, by outcome", self.0.clone());
    }

    pub(super) fn count(&self, operation: &'static str, outcome: &Outcome) {
        if let Some(outcome) = name_of(outcome) {
            self.0.count(QuorumLabels { operation, outcome });
        }
    }
}

/// Returns the outcome label, or `None` if the request was invalid regardless of the quorum.
fn name_of(outcome: &Outcome) -> Option<&'static str> {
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
