//! The history of writes that `--verify` checks the stored values against.

use std::collections::BTreeMap;
use std::time::Instant;

/// For each written key, the writes whose value may legally be the final one.
///
/// A write supersedes every write that was acknowledged before it began. The final value must therefore come from a
/// write that had not ended when the newest acknowledged write began.
#[derive(Debug, Default)]
pub(super) struct WriteHistory {
    keys: BTreeMap<u64, KeyHistory>,
    writes: u64,
}

#[derive(Debug, Default)]
struct KeyHistory {
    /// Start time of the newest acknowledged write.
    newest_began: Option<Instant>,
    /// Writes that have not certainly been superseded.
    writes: Vec<Write>,
}

#[derive(Debug)]
struct Write {
    number: u64,
    /// `None` while the write is in flight or its outcome is unknown. Such a write may take effect at any time.
    ended: Option<Instant>,
    deletes: bool,
}

/// The result of reading a key back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Found {
    /// The numbers of the writes whose values were found.
    Values(Vec<u64>),
    Absent,
}

/// A way in which a key contradicts the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    /// The key is absent, although a write was acknowledged and no delete can have superseded it.
    Lost,
    /// The key holds a value that was superseded or whose write was rejected.
    Stale,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    Value,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Acknowledged,
    /// The write was definitely not applied.
    Refused,
    /// The write may have been applied, or may still be.
    InDoubt,
}

impl WriteHistory {
    /// Records the start of a write and returns its number.
    pub(super) fn begin(&mut self, key: u64, kind: WriteKind) -> u64 {
        self.writes += 1;
        let write = Write { number: self.writes, ended: None, deletes: kind == WriteKind::Delete };
        self.keys.entry(key).or_default().writes.push(write);
        self.writes
    }

    /// Records the outcome of write `number`, and drops the writes that it superseded.
    pub(super) fn end(&mut self, key: u64, number: u64, (began, ended): (Instant, Instant), outcome: WriteOutcome) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        match outcome {
            WriteOutcome::Refused => entry.writes.retain(|write| write.number != number),
            WriteOutcome::InDoubt => {}
            WriteOutcome::Acknowledged => {
                let write = entry.writes.iter_mut().find(|write| write.number == number);
                write.into_iter().for_each(|write| write.ended = Some(ended));
                let newest = entry.newest_began.map_or(began, |newest| newest.max(began));
                entry.newest_began = Some(newest);
                entry.writes.retain(|write| write.ended.is_none_or(|ended| ended >= newest));
            }
        }
    }

    /// Returns every key that was written.
    pub(super) fn keys(&self) -> impl Iterator<Item = u64> {
        self.keys.keys().copied()
    }

    /// Checks that `found` is a legal final state of `key`.
    pub(super) fn check(&self, key: u64, found: &Found) -> Result<(), Violation> {
        let Some(entry) = self.keys.get(&key) else { return Ok(()) };
        let may_be = |number: u64| entry.writes.iter().any(|write| write.number == number && !write.deletes);
        match found {
            Found::Values(numbers) if numbers.iter().all(|number| may_be(*number)) => Ok(()),
            Found::Values(_) => Err(Violation::Stale),
            Found::Absent if entry.newest_began.is_none() => Ok(()),
            Found::Absent if entry.writes.iter().any(|write| write.deletes) => Ok(()),
            Found::Absent => Err(Violation::Lost),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    struct Fixture {
        history: WriteHistory,
        start: Instant,
    }

    impl Fixture {
        fn new() -> Fixture {
            Fixture { history: WriteHistory::default(), start: Instant::now() }
        }

        fn write(&mut self, kind: WriteKind, from: u64, to: u64, outcome: WriteOutcome) -> u64 {
            let at = |milliseconds| self.start + Duration::from_millis(milliseconds);
            let number = self.history.begin(1, kind);
            self.history.end(1, number, (at(from), at(to)), outcome);
            number
        }

        fn check(&self, numbers: &[u64]) -> Result<(), Violation> {
            let found = if numbers.is_empty() { Found::Absent } else { Found::Values(numbers.to_vec()) };
            self.history.check(1, &found)
        }
    }

    #[test]
    fn last_sequential_write_must_be_found() {
        let mut fixture = Fixture::new();
        let first = fixture.write(WriteKind::Value, 0, 1, WriteOutcome::Acknowledged);
        let second = fixture.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        assert_eq!(fixture.check(&[second]), Ok(()));
        assert_eq!(fixture.check(&[first]), Err(Violation::Stale));
        assert_eq!(fixture.check(&[first, second]), Err(Violation::Stale));
        assert_eq!(fixture.check(&[]), Err(Violation::Lost));
    }

    #[test]
    fn any_concurrent_write_may_be_found() {
        let mut fixture = Fixture::new();
        let first = fixture.write(WriteKind::Value, 0, 5, WriteOutcome::Acknowledged);
        let second = fixture.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        for found in [vec![first], vec![second], vec![first, second]] {
            assert_eq!(fixture.check(&found), Ok(()));
        }
    }

    #[test]
    fn in_doubt_write_may_be_found_but_rejected_write_may_not() {
        let mut fixture = Fixture::new();
        let doubtful = fixture.write(WriteKind::Value, 0, 1, WriteOutcome::InDoubt);
        assert_eq!((fixture.check(&[]), fixture.check(&[doubtful])), (Ok(()), Ok(())));
        let last = fixture.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        let refused = fixture.write(WriteKind::Value, 4, 5, WriteOutcome::Refused);
        assert_eq!((fixture.check(&[doubtful]), fixture.check(&[last])), (Ok(()), Ok(())));
        assert_eq!(fixture.check(&[refused]), Err(Violation::Stale));
    }

    #[test]
    fn absent_key_requires_a_delete_that_was_not_superseded() {
        let mut fixture = Fixture::new();
        fixture.write(WriteKind::Delete, 0, 1, WriteOutcome::Acknowledged);
        assert_eq!(fixture.check(&[]), Ok(()));
        fixture.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        assert_eq!(fixture.check(&[]), Err(Violation::Lost));
        fixture.write(WriteKind::Delete, 2, 6, WriteOutcome::Acknowledged);
        assert_eq!(fixture.check(&[]), Ok(()));
    }
}
