//! P4: after faults end, replicas are equal and no hint remains.

use crate::checkers::{Property, Violation};

/// What one replica says of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaState {
    /// Number of the node.
    pub node: usize,
    /// Hash of the clock.
    pub clock_hash: u64,
    /// Whether it counts itself complete.
    pub complete: bool,
    /// Order-free hash of (key, live dots).
    pub data_hash: u64,
    /// Keys that have seen more than the clock.
    pub residual_contexts: usize,
    /// Keys it holds.
    pub keys: usize,
    /// Every dot of an older epoch is in its clock.
    pub gc_watermark: u64,
    /// Entries of its clock.
    pub actors: usize,
}

/// Whether keys may go on naming dots that no replica has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResidualContexts {
    /// No: whatever a client was shown is still somewhere.
    Forbidden,
    /// Yes: a disk was lost, and with it a dot that a client had seen. Until dead actors are sealed
    /// (PROTOCOL R10) such a dot stays a gap, and a key that names it stays, at those replicas that
    /// were handed the client's context.
    Allowed,
}

/// Judges a healed cluster: per partition the holdings of its primaries, per node the hints it holds.
pub fn check_converged(
    partitions: &[Vec<ReplicaState>],
    hints: &[usize],
    leftovers: ResidualContexts,
) -> Vec<Violation> {
    let mut broken = Vec::new();
    for (partition, holdings) in partitions.iter().enumerate() {
        let Some(first) = holdings.first() else { continue };
        for holding in holdings {
            let wrong = difference(first, holding, leftovers);
            broken.extend(wrong.map(|w| violation(format!("partition {partition}: {w}: {first:?} and {holding:?}"))));
        }
    }
    let held = hints.iter().enumerate().filter(|(_, hints)| **hints > 0);
    broken.extend(held.map(|(node, hints)| violation(format!("node {node} still holds {hints} hints"))));
    broken
}

fn difference(first: &ReplicaState, holding: &ReplicaState, leftovers: ResidualContexts) -> Option<&'static str> {
    let settled = leftovers == ResidualContexts::Forbidden;
    let faults = [
        (!holding.complete, "never complete"),
        (holding.clock_hash != first.clock_hash, "clocks differ"),
        (holding.data_hash != first.data_hash, "data differ"),
        (settled && holding.keys != first.keys, "numbers of keys differ"),
        (settled && holding.residual_contexts > 0, "leftovers remain"),
    ];
    faults.into_iter().find(|(wrong, _)| *wrong).map(|(_, name)| name)
}

fn violation(what: String) -> Violation {
    Violation::new(Property::Convergence, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding() -> ReplicaState {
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
        let good = holding();
        assert_eq!(
            check_converged(
                &[vec![good.clone(), ReplicaState { node: 1, ..holding() }]],
                &[0, 0],
                ResidualContexts::Forbidden
            ),
            []
        );
        let bad = [
            ReplicaState { clock_hash: 9, ..holding() },
            ReplicaState { complete: false, ..holding() },
            ReplicaState { data_hash: 9, ..holding() },
            ReplicaState { residual_contexts: 1, ..holding() },
            ReplicaState { keys: 3, ..holding() },
        ];
        for one in bad {
            assert_eq!(check_converged(&[vec![good.clone(), one]], &[0], ResidualContexts::Forbidden).len(), 1);
        }
        assert_eq!(check_converged(&[vec![good]], &[0, 3], ResidualContexts::Forbidden).len(), 1);
        let left = ReplicaState { residual_contexts: 1, ..holding() };
        assert_eq!(check_converged(&[vec![left.clone()]], &[0], ResidualContexts::Allowed), []);
        assert_eq!(check_converged(&[vec![left]], &[0], ResidualContexts::Forbidden).len(), 1);
    }
}
