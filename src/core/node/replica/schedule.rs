//! The times at which expiry checks keys.

use dunlin_model::base::{Key, WallTime};
use std::collections::BTreeSet;

/// A time and the hash of a key.
type Check = (WallTime, u64);

/// Keeps the earliest checks. Internal keys have a limit of their own, because the idempotency records of a busy node
/// would otherwise displace all longer TTLs of its clients.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    checks: BTreeSet<Check>,
    of_internal_keys: BTreeSet<Check>,
    max_checks: usize,
}

impl Schedule {
    pub(super) fn new(max_checks: usize) -> Self {
        Schedule { checks: BTreeSet::new(), of_internal_keys: BTreeSet::new(), max_checks }
    }

    /// Adds a check of the key with `hash`. Returns the time of the check that was dropped to stay within the limit.
    pub(super) fn add(&mut self, at: WallTime, hash: u64) -> Option<WallTime> {
        insert(&mut self.checks, (at, hash), self.max_checks)
    }

    /// Like [`Self::add`], for a known key.
    pub(super) fn add_key(&mut self, at: WallTime, key: &Key) -> Option<WallTime> {
        let checks = if key.is_internal() { &mut self.of_internal_keys } else { &mut self.checks };
        insert(checks, (at, key.hash64()), self.max_checks)
    }

    pub(super) fn first(&self) -> Option<Check> {
        self.checks.first().into_iter().chain(self.of_internal_keys.first()).min().copied()
    }

    pub(super) fn pop_first(&mut self) {
        if let Some(first) = self.first() {
            self.checks.remove(&first);
            self.of_internal_keys.remove(&first);
        }
    }

    /// Returns all checks, earliest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = Check> {
        self.checks.union(&self.of_internal_keys).copied()
    }
}

fn insert(checks: &mut BTreeSet<Check>, check: Check, limit: usize) -> Option<WallTime> {
    checks.insert(check);
    if checks.len() > limit { checks.pop_last().map(|(at, _)| at) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Keyspace;

    #[test]
    fn idempotency_records_do_not_displace_a_later_ttl() {
        let mut schedule = Schedule::new(1);
        let session = Key::new("session").unwrap();
        let record = Keyspace::Idempotency.key(b"record");
        assert_eq!(schedule.add_key(WallTime(9), &session), None);
        assert_eq!(schedule.add_key(WallTime(1), &record), None);
        assert_eq!(schedule.add_key(WallTime(2), &record), Some(WallTime(2)));
        assert_eq!(schedule.first(), Some((WallTime(1), record.hash64())));
        schedule.pop_first();
        assert_eq!(Vec::from_iter(schedule.iter()), [(WallTime(9), session.hash64())]);
    }
}
