//! Which commands keep a shard busy: all that are under way, but not those that wait for others.

use crate::base::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// Whoever is under way so many times as long as usual waits for something else than the shard, a peer or a disk that hangs, and
/// must not keep the others from beginning.
const LONG: u32 = 10;

/// Nobody waits for others before this: on a busy machine everything takes as long now and then.
const LONG_FROM: Duration = Duration::from_millis(100);

/// A longer or shorter time than usual moves the usual one by this part: it follows within a hundred answers.
const STEP: u32 = 16;

/// This part of the places is open to all, however long commands take: the shard stays at work, and learns when they get faster.
const OPEN_PART: usize = 4;

/// A limited number of places, by the numbers of the commands that have them.
#[derive(Debug)]
pub(super) struct Places {
    limit: usize,
    taken: BTreeMap<u64, Time>,
    /// As many take longer as take less.
    usual: Duration,
}

impl Places {
    /// So many.
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, taken: BTreeMap::new(), usual: Duration::ZERO }
    }

    pub(super) fn is_free(&self) -> bool {
        self.taken.len() < self.limit
    }

    pub(super) fn is_busy(&self) -> bool {
        self.taken.len() > self.limit / OPEN_PART
    }

    pub(super) fn taken(&self) -> usize {
        self.taken.len()
    }

    /// How long a command has to be given, so that hardly any is left in doubt: most take a quarter of it at most.
    pub(super) fn needed(&self) -> Duration {
        self.usual * 4
    }

    /// A command begins. Numbers ascend.
    pub(super) fn take(&mut self, number: u64, now: Time) {
        self.taken.insert(number, now);
    }

    /// A command has ended.
    pub(super) fn give_back(&mut self, number: u64, now: Time) {
        if let Some(since) = self.taken.remove(&number) {
            self.learn(now.since(since));
        }
    }

    /// Gives back the places of those that only wait for others.
    pub(super) fn free_up(&mut self, now: Time) {
        while self.due().is_some_and(|due| due <= now)
            && let Some((_, since)) = self.taken.pop_first()
        {
            self.learn(now.since(since));
        }
    }

    /// When the next place is free, whatever becomes of its command.
    pub(super) fn due(&self) -> Option<Time> {
        self.taken.first_key_value().map(|(_, since)| *since + self.patience())
    }

    fn patience(&self) -> Duration {
        (self.usual * LONG).max(LONG_FROM)
    }

    fn learn(&mut self, took: Duration) {
        let step = self.usual / STEP + Duration::from_micros(1);
        self.usual = if took > self.usual { self.usual + step } else { self.usual.saturating_sub(step) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    /// Each takes so many milliseconds, one after the other. Returns the next number and when it is.
    fn run(places: &mut Places, from: u64, count: u64, took_ms: u64) -> (u64, Time) {
        for number in from..from + count {
            places.take(number, Time(number * 1_000 * MS));
            places.give_back(number, Time((number * 1_000 + took_ms) * MS));
        }
        (from + count, Time((from + count) * 1_000 * MS))
    }

    #[test]
    fn whoever_hangs_gives_its_place_back_before_the_others_would_wait() {
        let mut places = Places::new(1);
        let (next, now) = run(&mut places, 0, 100, 2);
        places.take(next, now);
        places.free_up(now + Duration::from_millis(99));
        assert!(!places.is_free());
        assert_eq!(places.due(), Some(now + Duration::from_millis(100)));
        places.free_up(now + Duration::from_millis(100));
        assert!(places.is_free());
        places.give_back(next, now + Duration::from_secs(2));
    }

    #[test]
    fn what_all_take_is_not_long() {
        let mut places = Places::new(1);
        let (next, now) = run(&mut places, 0, 400, 90);
        places.take(next, now);
        places.free_up(now + Duration::from_millis(500));
        assert!(!places.is_free() && places.needed() > Duration::from_millis(300), "{:?}", places.usual);
        // They all become slower at once: it is learned from those that lose their places, too.
        for number in next + 1..next + 400 {
            places.take(number, now);
            places.free_up(now + Duration::from_secs(2));
        }
        places.take(next + 400, now);
        places.free_up(now + Duration::from_secs(2));
        assert!(!places.is_free(), "{:?}", places.usual);
    }
}
