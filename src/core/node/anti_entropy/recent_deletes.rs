//! The keys that were deleted lately, which listings name (PROTOCOL R7, decision 0071).

use super::hash_range::HashRange;
use crate::base::{Key, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a delete is remembered: by then it has reached every replica that can be reached (P4).
const PATIENCE: Duration = Duration::from_secs(60);

/// Most keys of one partition, at 32 bytes each if they are short. Beyond, the one goes whose delete has had most time to spread.
const MAX_KEYS: usize = 64;

/// The keys of one partition whose last version went lately, oldest first.
///
/// A listing is read later than its clock. If it were silent about a key deleted in between, its puller would have the effect of
/// that delete without its dot: the clock of a replica that still has the key, over other data.
#[derive(Debug, Default)]
pub(super) struct RecentDeletes(VecDeque<(Key, Time)>);

impl RecentDeletes {
    /// A record that has taken this key's last version is durable.
    pub(super) fn remember(&mut self, key: &Key, now: Time) {
        self.0.retain(|(other, _)| other != key);
        if self.0.len() >= MAX_KEYS {
            self.0.pop_front();
        }
        self.0.push_back((key.clone(), now));
    }

    /// Those that a page of a listing has to name.
    pub(super) fn keys_of(&self, page: HashRange) -> impl Iterator<Item = &Key> {
        self.0.iter().map(|(key, _)| key).filter(move |key| page.covers(key.hash64()))
    }

    /// Forgets those of long ago, and with the last gives the room back.
    pub(super) fn forget_old(&mut self, now: Time) {
        while self.0.front().is_some_and(|(_, at)| now.since(*at) > PATIENCE) {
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
        deletes.keys_of(HashRange { from: 0, next: None }).cloned().collect()
    }

    #[test]
    fn the_oldest_makes_room_and_a_key_deleted_again_takes_none() {
        let mut deletes = RecentDeletes::default();
        (0..MAX_KEYS).chain([0, 0, MAX_KEYS]).for_each(|number| deletes.remember(&key(number), Time(0)));
        assert_eq!(all(&deletes), (2..MAX_KEYS).chain([0, MAX_KEYS]).map(key).collect::<Vec<_>>());
    }

    #[test]
    fn a_delete_is_remembered_for_a_while() {
        let mut deletes = RecentDeletes::default();
        deletes.remember(&key(0), Time(0));
        deletes.remember(&key(1), Time(1));
        deletes.forget_old(Time(1) + PATIENCE);
        assert_eq!(all(&deletes), [key(1)]);
    }

    #[test]
    fn a_page_has_its_own_keys() {
        let mut deletes = RecentDeletes::default();
        deletes.remember(&key(0), Time(0));
        let hash = key(0).hash64();
        let count = |from, next| deletes.keys_of(HashRange { from, next }).count();
        assert_eq!([count(0, Some(hash)), count(hash, Some(hash + 1)), count(hash + 1, None)], [0, 1, 0]);
    }
}
