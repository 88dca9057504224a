//! The detector's timers.

use dunlin_model::base::{NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A timer. Each is set at most once, so the schedule is bounded by the numbers of members, relays and seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// Run the periodic full sync.
    FullSync,
    /// Declare a suspect down.
    Suspicion(NodeId),
    /// Ping a suspect or unreachable member again.
    Retry(NodeId),
    /// Send a nack for the relayed ping with this sequence number.
    Nack(u64),
    /// Ping the seed with this index.
    Seed(usize),
}

/// The pending timers.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    by_time: BTreeSet<(Time, Timer)>,
    by_timer: BTreeMap<Timer, Time>,
}

impl Schedule {
    /// Returns when the next timer is due, or [`Time::NEVER`].
    pub(crate) fn deadline(&self) -> Time {
        self.by_time.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// Sets a timer, replacing its previous deadline.
    pub(crate) fn set(&mut self, timer: Timer, at: Time) {
        self.cancel(timer);
        self.by_time.insert((at, timer));
        self.by_timer.insert(timer, at);
    }

    pub(crate) fn cancel(&mut self, timer: Timer) {
        if let Some(at) = self.by_timer.remove(&timer) {
            self.by_time.remove(&(at, timer));
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Removes and returns all due timers, earliest first. Timers that their handlers set wait for the next call.
    pub(crate) fn take_due(&mut self, now: Time) -> Vec<Timer> {
        let due: Vec<Timer> = self.by_time.iter().take_while(|(at, _)| *at <= now).map(|(_, timer)| *timer).collect();
        for timer in &due {
            self.cancel(*timer);
        }
        due
    }

    /// Delays all timers.
    pub(crate) fn postpone(&mut self, by: Duration) {
        let timers: Vec<(Timer, Time)> = self.by_timer.iter().map(|(timer, at)| (*timer, *at + by)).collect();
        for (timer, at) in timers {
            self.set(timer, at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_timer_again_moves_it() {
        let mut schedule = Schedule::default();
        schedule.set(Timer::Seed(1), Time(5));
        schedule.set(Timer::FullSync, Time(7));
        schedule.set(Timer::Seed(1), Time(9));
        assert_eq!(schedule.deadline(), Time(7));
        assert_eq!(schedule.take_due(Time(9)), [Timer::FullSync, Timer::Seed(1)]);
        assert_eq!(schedule.deadline(), Time::NEVER);
    }
}
