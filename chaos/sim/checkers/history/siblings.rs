//! The plain-write rule: sequential writes without tokens create no siblings while the primaries are reachable.

use super::ObservedRead;
use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, Seen, WriteId, WriteStatus};

/// Checks one read in a run without faults. No returned value may come from a plain write that started after another
/// returned value was acknowledged, if their quorums overlap.
pub fn check_siblings(oracle: &Oracle, observed: &ObservedRead) -> Vec<Violation> {
    let live: Vec<WriteId> = observed.writes.iter().filter(|id| oracle.contains(*id)).collect();
    let pairs = live.iter().flat_map(|older| live.iter().map(move |newer| (*older, *newer)));
    pairs
        .filter(|(older, newer)| must_supersede(oracle, *older, *newer))
        .map(|(older, newer)| {
            let detail = format!(
                "plain write {newer:?} of key {} started after {older:?} was acknowledged, but both are live",
                observed.key
            );
            Violation::new(Property::PlainWrite, detail)
        })
        .collect()
}

fn must_supersede(oracle: &Oracle, older: WriteId, newer: WriteId) -> bool {
    let first = oracle.write(older);
    let second = oracle.write(newer);
    let plain = !matches!(second.seen, Seen::Exactly(_));
    let met = first.copies + second.reads > oracle.replicas() && first.strict;
    plain && met && first.status == WriteStatus::Acknowledged && first.ended <= second.invoked && older != newer
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, read, set};
    use super::*;
    use crate::oracle::WriteKind;

    #[test]
    fn siblings_from_sequential_plain_writes_are_reported() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Unknown);
        let b = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Unknown);
        assert_eq!(check_siblings(&oracle, &read(20, &[a, b])).len(), 1);
        assert_eq!(check_siblings(&oracle, &read(20, &[b])), []);
    }

    #[test]
    fn concurrent_writes_and_stale_tokens_may_create_siblings() {
        let mut oracle = Oracle::new(1, 3);
        let a = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Unknown);
        let b = acknowledged(&mut oracle, 0, WriteKind::Put, Seen::Unknown);
        let c = acknowledged(&mut oracle, 10, WriteKind::Put, Seen::Exactly(set(&[])));
        assert_eq!(check_siblings(&oracle, &read(20, &[a, b, c])), []);
    }
}
