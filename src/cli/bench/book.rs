//! What was acknowledged, for `--verify`: after the run every key is read, and what is found must not be
//! older than what was acknowledged.

use std::collections::BTreeMap;
use std::time::Instant;

/// Every key that was written, with the writes that may be its last.
///
/// A plain write supersedes what was acknowledged before it began. So the value found in the end may be any
/// write that had not ended when the newest acknowledged one began, and no other.
#[derive(Debug, Default)]
pub(super) struct WriteHistory {
    keys: BTreeMap<u64, KeyHistory>,
    writes: u64,
}

#[derive(Debug, Default)]
struct KeyHistory {
    /// When the newest of the acknowledged writes began.
    newest_began: Option<Instant>,
    /// Writes that may be found.
    writes: Vec<Write>,
}

#[derive(Debug)]
struct Write {
    number: u64,
    /// None: never answered, or in doubt; it may happen at any time.
    ended: Option<Instant>,
    deletes: bool,
}

/// What a key was found to hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Found {
    /// These writes' values.
    Values(Vec<u64>),
    /// Nothing.
    Absent,
}

/// What is wrong with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Violation {
    /// An acknowledged write is gone, and nothing that may have superseded it is there.
    Lost,
    /// A value was found that is older than what was acknowledged before.
    Stale,
}

/// What a write is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    Value,
    Delete,
}

/// How a write ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Acknowledged,
    /// It certainly did not happen.
    Refused,
    /// It may have happened, or may yet.
    InDoubt,
}

impl WriteHistory {
    /// A number for the next write.
    pub(super) fn begin(&mut self, key: u64, kind: WriteKind) -> u64 {
        self.writes += 1;
        let write = Write { number: self.writes, ended: None, deletes: kind == WriteKind::Delete };
        self.keys.entry(key).or_default().writes.push(write);
        self.writes
    }

    /// The write that began then has ended.
    pub(super) fn end(&mut self, key: u64, number: u64, (began, ended): (Instant, Instant), ending: WriteOutcome) {
        let Some(page) = self.keys.get_mut(&key) else { return };
        match ending {
            WriteOutcome::Refused => page.writes.retain(|write| write.number != number),
            WriteOutcome::InDoubt => {}
            WriteOutcome::Acknowledged => {
                let write = page.writes.iter_mut().find(|write| write.number == number);
                write.into_iter().for_each(|write| write.ended = Some(ended));
                let newest = page.newest_began.map_or(began, |newest| newest.max(began));
                page.newest_began = Some(newest);
                page.writes.retain(|write| write.ended.is_none_or(|ended| ended >= newest));
            }
        }
    }

    /// Every key that was written.
    pub(super) fn keys(&self) -> impl Iterator<Item = u64> {
        self.keys.keys().copied()
    }

    /// Is this what may be there?
    pub(super) fn check(&self, key: u64, found: &Found) -> Result<(), Violation> {
        let Some(page) = self.keys.get(&key) else { return Ok(()) };
        let may_be = |number: u64| page.writes.iter().any(|write| write.number == number && !write.deletes);
        match found {
            Found::Values(numbers) if numbers.iter().all(|number| may_be(*number)) => Ok(()),
            Found::Values(_) => Err(Violation::Stale),
            Found::Absent if page.newest_began.is_none() => Ok(()),
            Found::Absent if page.writes.iter().any(|write| write.deletes) => Ok(()),
            Found::Absent => Err(Violation::Lost),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    struct Scene {
        book: WriteHistory,
        start: Instant,
    }

    impl Scene {
        fn new() -> Scene {
            Scene { book: WriteHistory::default(), start: Instant::now() }
        }

        fn write(&mut self, kind: WriteKind, from: u64, to: u64, ending: WriteOutcome) -> u64 {
            let at = |milliseconds| self.start + Duration::from_millis(milliseconds);
            let number = self.book.begin(1, kind);
            self.book.end(1, number, (at(from), at(to)), ending);
            number
        }

        fn judge(&self, numbers: &[u64]) -> Result<(), Violation> {
            let found = if numbers.is_empty() { Found::Absent } else { Found::Values(numbers.to_vec()) };
            self.book.check(1, &found)
        }
    }

    #[test]
    fn the_last_of_several_in_sequence_must_be_there() {
        let mut scene = Scene::new();
        let first = scene.write(WriteKind::Value, 0, 1, WriteOutcome::Acknowledged);
        let second = scene.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        assert_eq!(scene.judge(&[second]), Ok(()));
        assert_eq!(scene.judge(&[first]), Err(Violation::Stale));
        assert_eq!(scene.judge(&[first, second]), Err(Violation::Stale));
        assert_eq!(scene.judge(&[]), Err(Violation::Lost));
    }

    #[test]
    fn of_concurrent_ones_any_may_be_there() {
        let mut scene = Scene::new();
        let first = scene.write(WriteKind::Value, 0, 5, WriteOutcome::Acknowledged);
        let second = scene.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        for found in [vec![first], vec![second], vec![first, second]] {
            assert_eq!(scene.judge(&found), Ok(()));
        }
    }

    #[test]
    fn one_in_doubt_may_be_there_and_a_refused_one_may_not() {
        let mut scene = Scene::new();
        let doubtful = scene.write(WriteKind::Value, 0, 1, WriteOutcome::InDoubt);
        assert_eq!((scene.judge(&[]), scene.judge(&[doubtful])), (Ok(()), Ok(())));
        let last = scene.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        let refused = scene.write(WriteKind::Value, 4, 5, WriteOutcome::Refused);
        assert_eq!((scene.judge(&[doubtful]), scene.judge(&[last])), (Ok(()), Ok(())));
        assert_eq!(scene.judge(&[refused]), Err(Violation::Stale));
    }

    #[test]
    fn only_a_delete_that_may_be_the_last_explains_an_absent_key() {
        let mut scene = Scene::new();
        scene.write(WriteKind::Delete, 0, 1, WriteOutcome::Acknowledged);
        assert_eq!(scene.judge(&[]), Ok(()));
        scene.write(WriteKind::Value, 2, 3, WriteOutcome::Acknowledged);
        assert_eq!(scene.judge(&[]), Err(Violation::Lost));
        scene.write(WriteKind::Delete, 2, 6, WriteOutcome::Acknowledged);
        assert_eq!(scene.judge(&[]), Ok(()));
    }
}
