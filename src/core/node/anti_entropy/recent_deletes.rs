//! Remembers recently deleted keys, so that a full sync can include them (absent-key rule).

use crate::node::local::HashRange;
use dunlin_model::base::{Key, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a delete is remembered. By then it has reached every reachable replica.
const RETENTION: Duration = Duration::from_secs(60);

/// Maximum number of keys per partition, at 32 bytes per short key. The oldest is evicted.
const MAX_KEYS: usize = 64;

/// One partition's recently deleted keys, oldest first.
///
/// A full sync reads its pages after its clock was reported. If it omitted a key that was deleted in between, the
/// requester would apply the delete without its dot. It would then have the same clock as a replica that still has the
/// key.
#[derive(Debug, Default)]
pub(super) struct RecentDeletes(VecDeque<(Key, Time)>);

impl RecentDeletes {
    /// Records that a key's last version was durably removed.
    pub(super) fn insert(&mut self, key: &Key, now: Time) {
        self.0.retain(|(other, _)| other != key);
        if self.0.len() >= MAX_KEYS {
            self.0.pop_front();
        }
        self.0.push_back((key.clone(), now));
    }

    /// Iterates over the keys in `page`.
    pub(super) fn keys_in(&self, page: HashRange) -> impl Iterator<Item = &Key> {
        self.0.iter().map(|(key, _)| key).filter(move |key| page.covers(key.hash64()))
    }

    /// Removes old entries, and frees the memory once none is left.
    pub(super) fn expire(&mut self, now: Time) {
        while self.0.front().is_some_and(|(_, at)| now.since(*at) > RETENTION) {
            self.0.pop_front();
        }
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Key {
        Key::new(format!("key {number}")).unwrap()
    }

    fn all(deletes: &RecentDeletes) -> Vec<Key> {
        deletes.keys_in(HashRange { from: 0, next: None }).cloned().collect()
    }

    #[test]
    fn oldest_key_is_evicted_and_repeated_deletes_take_one_entry() {
        let mut deletes = RecentDeletes::default();
        (0..MAX_KEYS).chain([0, 0, MAX_KEYS]).for_each(|number| deletes.insert(&key(number), Time(0)));
        assert_eq!(all(&deletes), (2..MAX_KEYS).chain([0, MAX_KEYS]).map(key).collect::<Vec<_>>());
    }

    #[test]
    fn delete_is_remembered_for_the_retention_period() {
        let mut deletes = RecentDeletes::default();
        deletes.insert(&key(0), Time(0));
        deletes.insert(&key(1), Time(1));
        deletes.expire(Time(1) + RETENTION);
        assert_eq!(all(&deletes), [key(1)]);
    }

    #[test]
    fn page_includes_only_keys_in_its_range() {
        let mut deletes = RecentDeletes::default();
        deletes.insert(&key(0), Time(0));
        let hash = key(0).hash64();
        let count = |from, next| deletes.keys_in(HashRange { from, next }).count();
        assert_eq!([count(0, Some(hash)), count(hash, Some(hash + 1)), count(hash + 1, None)], [0, 1, 0]);
    }
}
