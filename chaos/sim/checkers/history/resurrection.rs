//! P5: a deleted or overwritten value never returns.

use super::ObservedRead;
use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteSet};

/// Judges one read: nothing shown was superseded by something else shown, nor, if the read is strict, by
/// a write that it must cover. After the loss of a disk only the latter: see [`Oracle::lost_any`].
pub fn check_resurrected(oracle: &Oracle, shown: &ObservedRead) -> Vec<Violation> {
    let beside = shown.writes.iter().filter(|id| oracle.contains(*id) && !oracle.lost_any_disk());
    let mut dead = oracle.superseded_by(beside);
    if shown.strict {
        dead.union(&oracle.superseded_by(oracle.must_cover(shown.key, shown.reads, shown.begun)));
    }
    violations(&shown.writes, &dead, shown.key, "a read")
}

/// At the end: nothing live was superseded by a live or an acknowledged write; after the loss of a disk,
/// by one whose copies outnumber the losses.
pub fn check_resurrected_at_end(oracle: &Oracle, key: usize, live: &WriteSet) -> Vec<Violation> {
    let acknowledged = oracle.of_key(key).iter().copied().filter(|id| oracle.must_survive(*id));
    let survivors = acknowledged.chain(live.iter().filter(|id| oracle.contains(*id) && !oracle.lost_any_disk()));
    violations(live, &oracle.superseded_by(survivors), key, "the end")
}

fn violations(live: &WriteSet, dead: &WriteSet, key: usize, place: &str) -> Vec<Violation> {
    live.iter()
        .filter(|id| dead.contains(*id))
        .map(|id| {
            Violation::new(
                Property::NoResurrection,
                format!("{id:?} of key {key} is superseded; {place} shows {live:?}"),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, read, set};
    use super::*;
    use crate::oracle::{Seen, WriteKind};
    use dunlin_core::base::Time;

    #[test]
    fn a_value_beside_its_successor_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[a])));
        assert_eq!(check_resurrected(&oracle, &read(5, &[a])), []);
        assert_eq!(check_resurrected(&oracle, &ObservedRead { strict: false, ..read(5, &[a, b]) }).len(), 1);
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a, b])).len(), 1);
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[b])), []);
    }

    #[test]
    fn what_only_a_damaged_disk_knew_to_be_superseded_may_be_gone_or_not() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        oracle.lose_disk(Time(15));
        let b = acknowledged(&mut oracle, 20, WriteKind::Put, Seen::Claimed(set(&[])));
        oracle.may_supersede(b, a);
        assert!(oracle.accounted(0, &set(&[b]), Time::NEVER).contains(a));
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a, b])), []);
        oracle.claim(b, a);
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a, b])).len(), 1, "a claim binds");
    }

    /// Seed 18099865.
    #[test]
    fn a_postponed_loss_counts_once_also_against_what_was_written_meanwhile() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[a])));
        let returned = |oracle: &Oracle| check_resurrected_at_end(oracle, 0, &set(&[a, b])).len();
        oracle.lose_disk(Time(5));
        oracle.postpone_loss(Time(5), Time(15));
        assert!(oracle.must_survive(a), "it is one loss");
        assert_eq!(returned(&oracle), 1, "one of two copies is left");
        oracle.forget_unsynced(Time(20));
        assert_eq!(returned(&oracle), 0);
    }

    #[test]
    fn a_lost_disk_excuses_only_what_was_not_acknowledged_widely_enough() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[a])));
        oracle.lose_disk(Time(15));
        assert_eq!(check_resurrected(&oracle, &ObservedRead { strict: false, ..read(20, &[a, b]) }), []);
        assert_eq!(check_resurrected(&oracle, &read(20, &[a, b])).len(), 1);
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a, b])).len(), 1);
        oracle.lose_disk(Time(16));
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a, b])), []);
    }

    #[test]
    fn a_deleted_value_that_returns_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        acknowledged(&mut oracle, 10, WriteKind::Delete, Seen::Exactly(set(&[a])));
        assert_eq!(check_resurrected(&oracle, &read(20, &[a])).len(), 1);
        assert_eq!(check_resurrected(&oracle, &ObservedRead { strict: false, ..read(20, &[a]) }), [], "may be stale");
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a])).len(), 1);
    }
}
