//! Remembers which keys had residual contexts when a clock was reported to a peer (absent-key rule).

use crate::node::local::HashRange;
use dunlin_model::base::{Key, Time};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long an unused clock is remembered. A rate-limited session can wait for seconds between two pages.
const RETENTION: Duration = Duration::from_secs(60);

/// Maximum number of clocks per partition: enough for four peers that query every second. The least recently used one
/// is evicted.
const MAX_CLOCKS: usize = 256;

/// One partition's recently reported clocks, with the keys that had residual contexts at the time.
///
/// Such a clock may contain the dot of a delete, but not all dots that the delete superseded. Once those arrive, the
/// key disappears from the index. If a full sync then omitted the key, the requester would join the delete's dot
/// without applying its effect.
#[derive(Debug, Default)]
pub(super) struct ReportedClocks {
    /// The clocks, numbered in the order in which they were reported.
    clocks: BTreeMap<u64, Reported>,
    /// For each key, the numbers of the first and last clock at which it had a residual context. Ordered by hash for
    /// range lookups, because this holds most keys of a bootstrapping replica.
    keys: BTreeMap<(u64, Option<Key>), RangeInclusive<u64>>,
    last_number: u64,
}

#[derive(Debug)]
struct Reported {
    hash: u64,
    used_at: Time,
}

impl ReportedClocks {
    /// Records that the clock with this hash was reported while `keys` had residual contexts.
    pub(super) fn insert<'a>(&mut self, hash: u64, keys: impl Iterator<Item = &'a Key>, now: Time) {
        if self.clocks.get(&self.last_number).is_none_or(|last| last.hash != hash) {
            self.last_number += 1;
        }
        let number = self.last_number;
        self.clocks.insert(number, Reported { hash, used_at: now });
        for key in keys {
            let span = self.keys.entry((key.hash64(), Some(key.clone()))).or_insert(number..=number);
            *span = *span.start()..=number;
        }
    }

    /// Returns the keys in `page` that a full sync against the clock with this hash must include, or `None` if the
    /// clock has been evicted.
    pub(super) fn keys_in(&mut self, hash: u64, page: HashRange, now: Time) -> Option<impl Iterator<Item = &Key>> {
        let (number, reported) = self.clocks.iter_mut().rev().find(|(_, reported)| reported.hash == hash)?;
        reported.used_at = now;
        let of_page = self.keys.range((page.from, None)..).take_while(move |((hash, _), _)| page.ends_after(*hash));
        Some(of_page.filter(move |(_, span)| span.contains(number)).filter_map(|((_, key), _)| key.as_ref()))
    }

    /// Evicts clocks that have not been used recently, and makes room for one more.
    pub(super) fn expire(&mut self, now: Time) {
        let before = self.clocks.len();
        self.clocks.retain(|_, reported| now.since(reported.used_at) <= RETENTION);
        if self.clocks.len() >= MAX_CLOCKS
            && let Some((&oldest, _)) = self.clocks.iter().min_by_key(|(_, reported)| reported.used_at)
        {
            self.clocks.remove(&oldest);
        }
        if self.clocks.len() < before {
            self.keys.retain(|_, span| self.clocks.range(span.clone()).next().is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: HashRange = HashRange { from: 0, next: None };

    #[test]
    fn clock_in_use_keeps_its_keys_while_others_are_evicted() {
        let key = |number: u64| Key::new(number.to_string()).unwrap();
        let (mut reported, mut now) = (ReportedClocks::default(), Time::default());
        for number in 0..1000 {
            now = now + Duration::from_millis(100);
            reported.expire(now);
            reported.insert(number, [key(number)].iter(), now);
            assert!(reported.keys_in(0, ALL, now).unwrap().eq([&key(0)]));
            assert!(reported.clocks.len() <= MAX_CLOCKS && reported.keys.len() <= MAX_CLOCKS);
        }
        assert!(reported.keys_in(1, ALL, now).is_none());
        reported.expire(now + 2 * RETENTION);
        assert!(reported.keys_in(0, ALL, now).is_none() && reported.keys.is_empty());
    }

    #[test]
    fn page_includes_its_start_and_excludes_its_end() {
        let mut keys = ["a", "b", "c"].map(|key| Key::new(key).unwrap());
        keys.sort_by_key(Key::hash64);
        let (mut reported, now) = (ReportedClocks::default(), Time::default());
        reported.insert(0, keys.iter(), now);
        let page = HashRange { from: keys[1].hash64(), next: Some(keys[2].hash64()) };
        assert!(reported.keys_in(0, page, now).unwrap().eq([&keys[1]]));
    }
}
