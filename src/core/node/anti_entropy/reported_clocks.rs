//! What a clock that was shown does not tell: the keys that had seen more than it (PROTOCOL R7, decision 0066).

use super::hash_range::HashRange;
use crate::base::{Key, Time};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long a clock is remembered that nobody lists by: at the usual pace a session waits seconds for its turn between two pages.
const PATIENCE: Duration = Duration::from_secs(60);

/// Most clocks of one partition: four peers that ask every second. Beyond, the one goes that has not been used for longest.
const MAX_CLOCKS: usize = 256;

/// The clocks of one partition that were shown lately while keys had leftovers, and these keys.
///
/// Such a clock may have the dot of a delete and not all that it superseded. Once the rest has come the key can vanish; if a
/// listing were silent about it, its puller would go by the clock alone, and join the delete's dot without its effect.
#[derive(Debug, Default)]
pub(super) struct ShownClocks {
    /// By number, in the order in which they were shown.
    clocks: BTreeMap<u64, Shown>,
    /// From the first to the last clock beside which each had a leftover. By hash, as listings go: where a replica fills it is most keys.
    keys: BTreeMap<(u64, Option<Key>), RangeInclusive<u64>>,
    numbered: u64,
}

#[derive(Debug)]
struct Shown {
    hash: u64,
    used_at: Time,
}

impl ShownClocks {
    /// The clock of this hash is shown while these keys have leftovers.
    pub(super) fn show<'a>(&mut self, hash: u64, keys: impl Iterator<Item = &'a Key>, now: Time) {
        if self.clocks.get(&self.numbered).is_none_or(|last| last.hash != hash) {
            self.numbered += 1;
        }
        let number = self.numbered;
        self.clocks.insert(number, Shown { hash, used_at: now });
        for key in keys {
            let span = self.keys.entry((key.hash64(), Some(key.clone()))).or_insert(number..=number);
            *span = *span.start()..=number;
        }
    }

    /// The keys that a page of a listing under the clock of this hash has to name; none if that is forgotten.
    pub(super) fn keys_of(&mut self, hash: u64, page: HashRange, now: Time) -> Option<impl Iterator<Item = &Key>> {
        let (number, shown) = self.clocks.iter_mut().rev().find(|(_, shown)| shown.hash == hash)?;
        shown.used_at = now;
        let of_page = self.keys.range((page.from, None)..).take_while(move |((hash, _), _)| page.ends_behind(*hash));
        Some(of_page.filter(move |(_, span)| span.contains(number)).filter_map(|((_, key), _)| key.as_ref()))
    }

    /// Forgets what no listing has asked for lately, and makes room for one more clock.
    pub(super) fn forget_unused(&mut self, now: Time) {
        let before = self.clocks.len();
        self.clocks.retain(|_, shown| now.since(shown.used_at) <= PATIENCE);
        if self.clocks.len() >= MAX_CLOCKS
            && let Some((&idlest, _)) = self.clocks.iter().min_by_key(|(_, shown)| shown.used_at)
        {
            self.clocks.remove(&idlest);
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
    fn a_listing_keeps_its_own_keys_however_many_clocks_are_shown_meanwhile() {
        let key = |number: u64| Key::new(number.to_string()).unwrap();
        let (mut shown, mut now) = (ShownClocks::default(), Time::default());
        for number in 0..1000 {
            now = now + Duration::from_millis(100);
            shown.forget_unused(now);
            shown.show(number, [key(number)].iter(), now);
            assert!(shown.keys_of(0, ALL, now).unwrap().eq([&key(0)]));
            assert!(shown.clocks.len() <= MAX_CLOCKS && shown.keys.len() <= MAX_CLOCKS);
        }
        assert!(shown.keys_of(1, ALL, now).is_none());
        shown.forget_unused(now + 2 * PATIENCE);
        assert!(shown.keys_of(0, ALL, now).is_none() && shown.keys.is_empty());
    }

    #[test]
    fn a_page_has_the_key_at_its_beginning_and_not_the_one_at_its_end() {
        let mut keys = ["a", "b", "c"].map(|key| Key::new(key).unwrap());
        keys.sort_by_key(Key::hash64);
        let (mut shown, now) = (ShownClocks::default(), Time::default());
        shown.show(0, keys.iter(), now);
        let page = HashRange { from: keys[1].hash64(), next: Some(keys[2].hash64()) };
        assert!(shown.keys_of(0, page, now).unwrap().eq([&keys[1]]));
    }
}
