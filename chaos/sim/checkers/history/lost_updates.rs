//! Durability and no lost updates: an acknowledged value disappears only if a client superseded it.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, Seen, WriteKind, WriteSet};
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

/// Checks that no plain write of a key has superseded an acknowledged value that its coordinator had not read.
pub fn check_plain_contexts(oracle: &Oracle, key: usize) -> Vec<Violation> {
    let mut violations = Vec::new();
    for &id in oracle.of_key(key) {
        let Seen::Claimed(claimed) = &oracle.write(id).seen else { continue };
        for victim in claimed.iter().filter(|victim| oracle.must_survive(*victim) && !oracle.may_cover(id, *victim)) {
            let detail =
                format!("plain write {id:?} of key {key} superseded {victim:?}, which its coordinator had not read");
            violations.push(Violation::new(Property::NoLostUpdates, detail));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, set};
    use super::*;
    use crate::oracle::{Write, WriteStatus};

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
    fn plain_write_may_cover_only_values_that_were_read_or_already_superseded() {
        let mut oracle = Oracle::new(1, 3);
        let [read, replaced, unread] =
            [0, 2, 4].map(|at| acknowledged(&mut oracle, at, WriteKind::Put, Seen::Exactly(set(&[]))));
        acknowledged(&mut oracle, 6, WriteKind::Put, Seen::Exactly(set(&[replaced])));
        let plain = oracle.begin(Write { seen: Seen::Unknown, ..oracle.write(read).clone() });
        oracle.record_execution(plain, &set(&[read]));
        oracle.end(plain, WriteStatus::Acknowledged, Time(9));
        oracle.claim(plain, read);
        oracle.claim(plain, replaced);
        assert_eq!(check_plain_contexts(&oracle, 0), []);
        oracle.claim(plain, unread);
        acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[plain, read, replaced, unread])));
        assert_eq!(check_plain_contexts(&oracle, 0).len(), 1, "a token from the response justifies nothing");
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
