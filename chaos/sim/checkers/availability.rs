//! Availability: in a run without faults, every request succeeds.

use super::violation::{Property, Violation};
use dunlin_core::replication::{Failure, Outcome, TransactionError};

/// Checks one response in a run without faults.
pub fn check_available(outcome: &Outcome) -> Option<Violation> {
    match outcome {
        // The clients cause these errors themselves.
        Outcome::Failed(Failure::TooManySiblings { .. }) => None,
        Outcome::Failed(Failure::Transaction(error)) if *error != TransactionError::Contended => None,
        Outcome::Failed(failure) => Some(Violation::new(
            Property::Availability,
            format!("a request failed in a run without faults: {failure:?}"),
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_without_a_fault_is_reported() {
        assert!(check_available(&Outcome::Failed(Failure::NotReady)).is_some());
        assert!(check_available(&Outcome::PreconditionFailed { live_hash: 0 }).is_none());
    }
}
