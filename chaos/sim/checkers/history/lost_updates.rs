//! Durability and no lost updates: an acknowledged value disappears only if a client superseded it.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteKind, WriteSet};
use dunlin_model::base::Time;

/// Checks the final values of a key. Every acknowledged value must be live, or be superseded by a chain of writes that
/// ends in a live value, a delete or an expired value.
pub fn check_lost(oracle: &Oracle, key: usize, live: &WriteSet) -> Vec<Violation> {
    let accounted = oracle.accounted(key, live, Time::NEVER);
    let acknowledged = oracle.of_key(key).iter().copied().filter(|id| oracle.must_survive(*id));
    let values = acknowledged.filter(|id| oracle.write(*id).kind == WriteKind::Put);
    values
        .filter(|id| !accounted.contains(*id))
        .map(|id| {
            Violation::new(
                Property::NoLostUpdates,
                format!("{id:?} of key {key} was acknowledged and is lost; the live values are {live:?}"),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, set};
    use super::*;
    use crate::oracle::Seen;

    #[test]
    fn lost_value_that_no_write_observed_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 5, WriteKind::Put, Seen::Exactly(set(&[])));
        assert_eq!(check_lost(&oracle, 0, &set(&[a, b])), []);
        assert_eq!(check_lost(&oracle, 0, &set(&[b])).len(), 1);
        assert_eq!(check_lost(&oracle, 0, &set(&[])).len(), 2);
    }

    #[test]
    fn delete_of_another_value_does_not_explain_a_loss() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 5, WriteKind::Put, Seen::Exactly(set(&[])));
        acknowledged(&mut oracle, 9, WriteKind::Delete, Seen::Exactly(set(&[a])));
        assert_eq!(check_lost(&oracle, 0, &set(&[b])), []);
        assert_eq!(check_lost(&oracle, 0, &set(&[])).len(), 1);
    }
}
