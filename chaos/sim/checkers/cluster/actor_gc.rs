//! After a seal, clocks are as small as if nobody had ever died.

use super::ReplicaState;
use crate::checkers::{Property, Violation};

/// Judges a healed cluster in which the epochs before `epoch` were to be sealed: per partition the holdings of its primaries.
pub fn check_actor_gc(partitions: &[Vec<ReplicaState>], epoch: u64, nodes: usize) -> Vec<Violation> {
    let broken = |what: String| Violation::new(Property::ActorGc, what);
    if epoch == 0 {
        return vec![broken("no epoch was ever sealed".into())];
    }
    let mut wrong = Vec::new();
    for (partition, holding) in partitions.iter().enumerate().flat_map(|(p, all)| all.iter().map(move |one| (p, one))) {
        // One entry for the seal, and one for each node that has written since.
        if holding.gc_watermark != epoch || holding.actors > nodes + 1 {
            wrong.push(broken(format!("partition {partition}, epoch {epoch}, {nodes} nodes: {holding:?}")));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_are_not_sealed_or_keep_the_dead_are_reported() {
        let sealed = ReplicaState { gc_watermark: 2, actors: 4, ..ReplicaState::default() };
        let judged = |holding: ReplicaState, epoch| check_actor_gc(&[vec![sealed.clone(), holding]], epoch, 3).len();
        assert_eq!(judged(sealed.clone(), 2), 0);
        assert_eq!(judged(ReplicaState { gc_watermark: 1, ..sealed.clone() }, 2), 1);
        assert_eq!(judged(ReplicaState { actors: 5, ..sealed.clone() }, 2), 1);
        assert_eq!(judged(sealed.clone(), 0), 1);
    }
}
