//! Actor GC: after a completed round, no clock contains the actors of earlier epochs.

use super::ReplicaState;
use crate::checkers::{Property, Violation};

/// Checks that every replica of every partition has collected the actors of all epochs before `epoch`.
pub fn check_actor_gc(partitions: &[Vec<ReplicaState>], epoch: u64, nodes: usize) -> Vec<Violation> {
    let violation = |detail: String| Violation::new(Property::ActorGc, detail);
    if epoch == 0 {
        return vec![violation("no round of actor GC has started".into())];
    }
    let mut wrong = Vec::new();
    for (partition, replica) in partitions.iter().enumerate().flat_map(|(p, all)| all.iter().map(move |one| (p, one))) {
        // One entry for the watermark, and one for each node that has written since.
        if replica.gc_watermark != epoch || replica.actors > nodes + 1 {
            wrong.push(violation(format!(
                "partition {partition} is not collected up to epoch {epoch} with {nodes} nodes: {replica:?}"
            )));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_watermark_and_remaining_actors_are_reported() {
        let sealed = ReplicaState { gc_watermark: 2, actors: 4, ..ReplicaState::default() };
        let check = |replica: ReplicaState, epoch| check_actor_gc(&[vec![sealed.clone(), replica]], epoch, 3).len();
        assert_eq!(check(sealed.clone(), 2), 0);
        assert_eq!(check(ReplicaState { gc_watermark: 1, ..sealed.clone() }, 2), 1);
        assert_eq!(check(ReplicaState { actors: 5, ..sealed.clone() }, 2), 1);
        assert_eq!(check(sealed.clone(), 0), 1);
    }
}
