//! Read-your-writes: if R + W > N, a strict read covers every strict write that was acknowledged before it started.

use super::ObservedRead;
use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteKind};

/// Checks that every write that a read must cover was returned or superseded.
pub fn check_stale(oracle: &Oracle, observed: &ObservedRead) -> Vec<Violation> {
    if !observed.strict {
        return Vec::new();
    }
    let mut must = oracle
        .must_cover(observed.key, observed.reads, observed.zone, observed.begun)
        .filter(|id| !observed.writes.contains(*id))
        .peekable();
    if must.peek().is_none() {
        return Vec::new();
    }
    let accounted = oracle.accounted(observed.key, &observed.writes, observed.ended);
    must.filter(|id| oracle.write(*id).kind == WriteKind::Put && !accounted.contains(*id))
        .map(|id| {
            let detail = format!(
                "{id:?} of key {} was acknowledged before a read that returned only {:?}",
                observed.key, observed.writes
            );
            Violation::new(Property::ReadYourWrites, detail)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, read, set};
    use super::*;
    use crate::oracle::Seen;

    #[test]
    fn read_that_misses_an_earlier_write_is_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        let b = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[a])));
        assert_eq!(check_stale(&oracle, &read(20, &[b])), []);
        assert_eq!(check_stale(&oracle, &read(20, &[a])).len(), 1);
        assert_eq!(check_stale(&oracle, &read(20, &[])).len(), 2);
        assert_eq!(check_stale(&oracle, &read(5, &[a])), [], "b was not acknowledged yet");
    }

    #[test]
    fn sloppy_reads_and_small_quorums_may_be_stale() {
        let mut oracle = Oracle::new(1, 3);
        acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Exactly(set(&[])));
        assert_eq!(check_stale(&oracle, &ObservedRead { strict: false, ..read(20, &[]) }), []);
        assert_eq!(check_stale(&oracle, &ObservedRead { reads: 1, ..read(20, &[]) }), []);
    }
}
