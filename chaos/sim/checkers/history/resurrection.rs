//! No resurrection: a deleted or overwritten value never returns.

use super::ObservedRead;
use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteSet};

/// Checks that a read returned no value that is superseded by another returned value or, for a strict read, by a write
/// that it must cover. After a disk loss, only the second check applies (see [`Oracle::lost_any_disk`]).
pub fn check_resurrected(oracle: &Oracle, observed: &ObservedRead) -> Vec<Violation> {
    let siblings = observed.writes.iter().filter(|id| oracle.contains(*id) && !oracle.lost_any_disk());
    let mut dead = oracle.superseded_by(siblings);
    if observed.strict {
        dead.union(&oracle.superseded_by(oracle.must_cover(
            observed.key,
            observed.reads,
            observed.zone,
            observed.begun,
        )));
    }
    resurrected(&observed.writes, &dead, observed.key, "a read")
}

/// Checks that no final value is superseded by a write that must survive or, if no disk was lost, by another final
/// value.
pub fn check_resurrected_at_end(oracle: &Oracle, key: usize, live: &WriteSet) -> Vec<Violation> {
    let acknowledged = oracle.of_key(key).iter().copied().filter(|id| oracle.must_survive(*id));
    let survivors = acknowledged.chain(live.iter().filter(|id| oracle.contains(*id) && !oracle.lost_any_disk()));
    resurrected(live, &oracle.superseded_by(survivors), key, "the final read")
}

fn resurrected(live: &WriteSet, dead: &WriteSet, key: usize, source: &str) -> Vec<Violation> {
    live.iter()
        .filter(|id| dead.contains(*id))
        .map(|id| {
            Violation::new(
                Property::NoResurrection,
                format!("{id:?} of key {key} is superseded, but {source} returned {live:?}"),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, read, set};
    use super::*;
    use crate::oracle::{Seen, WriteKind};
    use dunlin_model::base::Time;

    #[test]
    fn value_returned_with_its_successor_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[a])));
        assert_eq!(check_resurrected(&oracle, &read(5, &[a])), []);
        assert_eq!(check_resurrected(&oracle, &ObservedRead { strict: false, ..read(5, &[a, b]) }).len(), 1);
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a, b])).len(), 1);
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[b])), []);
    }

    #[test]
    fn possibly_superseded_value_may_be_live_or_missing() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        oracle.lose_disk(Time(15));
        let b = acknowledged(&mut oracle, 20, WriteKind::Put, Seen::Claimed(set(&[])));
        oracle.may_supersede(b, a);
        assert!(oracle.accounted(0, &set(&[b]), Time::NEVER).contains(a));
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a, b])), []);
        oracle.claim(b, a);
        assert_eq!(
            check_resurrected_at_end(&oracle, 0, &set(&[a, b])).len(),
            1,
            "a value that is known to be superseded must not be live"
        );
    }

    #[test]
    fn postponed_loss_counts_once_and_affects_writes_made_in_between() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[a])));
        let returned = |oracle: &Oracle| check_resurrected_at_end(oracle, 0, &set(&[a, b])).len();
        oracle.lose_disk(Time(5));
        oracle.postpone_loss(Time(5), Time(15));
        assert!(oracle.must_survive(a), "only one disk was lost");
        assert_eq!(returned(&oracle), 1, "one of the two copies remains");
        oracle.forget_unsynced(Time(20));
        assert_eq!(returned(&oracle), 0);
    }

    #[test]
    fn disk_loss_exempts_only_writes_with_too_few_copies() {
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
    fn deleted_value_that_returns_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        acknowledged(&mut oracle, 10, WriteKind::Delete, Seen::Exactly(set(&[a])));
        assert_eq!(check_resurrected(&oracle, &read(20, &[a])).len(), 1);
        assert_eq!(
            check_resurrected(&oracle, &ObservedRead { strict: false, ..read(20, &[a]) }),
            [],
            "a sloppy read may be stale"
        );
        assert_eq!(check_resurrected_at_end(&oracle, 0, &set(&[a])).len(), 1);
    }
}
