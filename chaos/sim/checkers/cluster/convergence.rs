//! Convergence: after faults end, all replicas of a partition are equal and no hints remain.

use crate::checkers::{Property, Violation};

/// A summary of one replica of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaState {
    /// The index of the node.
    pub node: usize,
    /// The hash of the replica's clock.
    pub clock_hash: u64,
    /// Whether the replica has finished bootstrapping.
    pub complete: bool,
    /// An order-independent hash of all keys and their live dots.
    pub data_hash: u64,
    /// The number of keys whose context exceeds the clock.
    pub residual_contexts: usize,
    /// The number of stored keys.
    pub keys: usize,
    /// The clock implicitly contains all dots of earlier epochs than this.
    pub gc_watermark: u64,
    /// The number of actors in the clock.
    pub actors: usize,
    /// The number of pending writes, locks and records in the accepted register.
    pub register_entries: usize,
}

/// Whether a key's context may permanently contain dots that no replica has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResidualContexts {
    /// No data was lost, so every dot that a client observed still exists.
    Forbidden,
    /// A dot that a client or a peer observed may have been lost. It remains a gap in all clocks until actor GC
    /// (actor-GC rule), and the replicas that received it in a context keep the key.
    Allowed,
}

/// Checks a healed cluster. `partitions` holds the replicas of each partition, and `hints` the number of hints on each
/// node.
pub fn check_converged(
    partitions: &[Vec<ReplicaState>],
    hints: &[usize],
    residual_contexts: ResidualContexts,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (partition, replicas) in partitions.iter().enumerate() {
        let Some(first) = replicas.first() else { continue };
        for replica in replicas {
            let wrong = difference(first, replica, residual_contexts);
            violations.extend(
                wrong.map(|detail| violation(format!("partition {partition}: {detail}: {first:?} and {replica:?}"))),
            );
        }
    }
    let pending = hints.iter().enumerate().filter(|(_, hints)| **hints > 0);
    violations.extend(pending.map(|(node, hints)| violation(format!("node {node} still has {hints} hints"))));
    violations
}

fn difference(
    first: &ReplicaState,
    replica: &ReplicaState,
    residual_contexts: ResidualContexts,
) -> Option<&'static str> {
    let has_residuals = first.residual_contexts > 0 || replica.residual_contexts > 0;
    let faults = [
        (!replica.complete, "bootstrap has not finished"),
        (replica.clock_hash != first.clock_hash, "clocks differ"),
        (replica.data_hash != first.data_hash, "data hashes differ"),
        (replica.register_entries > 0, "the register is not empty"),
        (!has_residuals && replica.keys != first.keys, "key counts differ"),
        (residual_contexts == ResidualContexts::Forbidden && replica.residual_contexts > 0, "residual contexts remain"),
    ];
    faults.into_iter().find(|(wrong, _)| *wrong).map(|(_, name)| name)
}

fn violation(detail: String) -> Violation {
    Violation::new(Property::Convergence, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica() -> ReplicaState {
        ReplicaState {
            node: 0,
            clock_hash: 5,
            complete: true,
            data_hash: 6,
            residual_contexts: 0,
            keys: 2,
            ..ReplicaState::default()
        }
    }

    #[test]
    fn every_difference_is_reported() {
        let good = replica();
        assert_eq!(
            check_converged(
                &[vec![good.clone(), ReplicaState { node: 1, ..replica() }]],
                &[0, 0],
                ResidualContexts::Forbidden
            ),
            []
        );
        let bad = [
            ReplicaState { clock_hash: 9, ..replica() },
            ReplicaState { complete: false, ..replica() },
            ReplicaState { data_hash: 9, ..replica() },
            ReplicaState { residual_contexts: 1, ..replica() },
            ReplicaState { keys: 3, ..replica() },
        ];
        for one in bad {
            assert_eq!(check_converged(&[vec![good.clone(), one]], &[0], ResidualContexts::Forbidden).len(), 1);
        }
        assert_eq!(check_converged(&[vec![good]], &[0, 3], ResidualContexts::Forbidden).len(), 1);
        let left = ReplicaState { residual_contexts: 1, ..replica() };
        assert_eq!(check_converged(&[vec![left.clone()]], &[0], ResidualContexts::Allowed), []);
        let extra_key = ReplicaState { keys: 3, ..replica() };
        assert_eq!(check_converged(&[vec![replica(), extra_key]], &[0], ResidualContexts::Allowed).len(), 1);
        assert_eq!(check_converged(&[vec![left]], &[0], ResidualContexts::Forbidden).len(), 1);
    }
}
