//! One winner: only one of several writes that require the same state of a key succeeds.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, WriteId, WriteKind, WriteStatus};
use dunlin_core::replication::Condition;
use std::collections::BTreeMap;

/// Checks the acknowledged write `id`. Writes whose copies may all be lost do not count. `conditions` has the condition of each conditional write.
///
/// A write with an entity tag supersedes the state that the tag names, so that state never recurs. A key is absent at
/// first, and then at most once more for each delete and each value with a TTL.
pub fn check_one_winner(oracle: &Oracle, conditions: &BTreeMap<WriteId, Condition>, id: WriteId) -> Option<Violation> {
    let condition = conditions.get(&id)?;
    let key = oracle.write(id).key;
    let writes = || oracle.of_key(key).iter().map(|id| (*id, oracle.write(*id)));
    let removals = writes().filter(|(_, write)| {
        write.status != WriteStatus::NotWritten && (write.kind == WriteKind::Delete || write.expires.is_some())
    });
    let allowed = match condition {
        Condition::LiveHashIn(_) => 1,
        Condition::Absent => 1 + removals.count(),
        Condition::Always | Condition::Exists | Condition::LiveHashNotIn(_) | Condition::AsSibling => return None,
    };
    let won = writes().filter(|(id, _)| oracle.must_survive(*id) && conditions.get(id) == Some(condition));
    let winners: Vec<WriteId> = won.map(|(id, _)| id).collect();
    if winners.len() <= allowed {
        return None;
    }
    Some(Violation::new(
        Property::OneWinner,
        format!("{winners:?} of key {key} all passed the condition {condition:?}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::super::histories::acknowledged;
    use super::*;
    use crate::oracle::Seen;

    fn is_reported(history: &[(WriteKind, Condition)]) -> bool {
        let mut oracle = Oracle::new(1, 3);
        let write = |(kind, condition): &(WriteKind, Condition)| {
            (acknowledged(&mut oracle, 0, *kind, Seen::Unknown), condition.clone())
        };
        let conditions: BTreeMap<WriteId, Condition> = history.iter().map(write).collect();
        conditions.keys().any(|id| check_one_winner(&oracle, &conditions, *id).is_some())
    }

    #[test]
    fn two_winners_for_one_entity_tag_are_reported() {
        let matching = |kind, hash| (kind, Condition::LiveHashIn(vec![hash]));
        assert!(is_reported(&[matching(WriteKind::Put, 1), matching(WriteKind::Delete, 1)]));
        assert!(!is_reported(&[matching(WriteKind::Put, 1), matching(WriteKind::Put, 2)]));
    }

    #[test]
    fn second_creation_is_reported_unless_the_key_was_deleted() {
        let create = || (WriteKind::Put, Condition::Absent);
        assert!(is_reported(&[create(), create()]));
        assert!(!is_reported(&[create(), (WriteKind::Delete, Condition::Always), create()]));
    }
}
