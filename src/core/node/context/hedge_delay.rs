//! When a peer's answer is late: after the 95th percentile of its recent ones (Dean and Barroso, "The Tail at Scale", 2013).

use crate::base::Time;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::time::Duration;

/// Turns remembered: enough for a p95, few enough to follow a change.
const REMEMBERED_TURNS: usize = 32;

/// So many turns come between two looks at the percentile: to find it costs as much as a fifth of a read.
const TURNS_PER_LOOK: usize = 8;

/// Of one peer, and one kind of question.
#[derive(Debug, Default)]
pub(super) struct HedgeDelay {
    /// The slowest answer of each turn, the oldest first. A busy node gets twenty in a turn, and they are late together:
    /// counted one by one, two turns would be all that is remembered.
    slowest: VecDeque<Duration>,
    /// The instant of the last turn.
    answered_at: Time,
    percentile: Option<Duration>,
    /// Turns since that was looked at.
    unlooked: usize,
}

impl HedgeDelay {
    /// An answer comes while it is still wanted.
    pub(super) fn in_time(&mut self, asked_at: Time, now: Time) {
        let after = now.since(asked_at);
        if let Some(slowest) = self.slowest.back_mut().filter(|_| self.answered_at == now) {
            *slowest = after.max(*slowest);
            return;
        }
        self.slowest.push_back(after);
        (self.answered_at, self.unlooked) = (now, self.unlooked + 1);
        if self.slowest.len() > REMEMBERED_TURNS {
            self.slowest.pop_front();
            if self.unlooked < TURNS_PER_LOOK {
                return;
            }
        }
        (self.percentile, self.unlooked) = (percentile(&self.slowest), 0);
    }

    /// None before the first answer.
    pub(super) fn get(&self) -> Option<Duration> {
        self.percentile
    }
}

fn percentile(times: &VecDeque<Duration>) -> Option<Duration> {
    let mut times: SmallVec<[Duration; REMEMBERED_TURNS]> = times.iter().copied().collect();
    let at = (times.len() * 95).div_ceil(100).checked_sub(1)?;
    Some(*times.select_nth_unstable(at).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time(ms * 1000)
    }

    #[test]
    fn it_is_the_95th_percentile() {
        let mut delay = HedgeDelay::default();
        assert_eq!(delay.get(), None);
        (1..=20).for_each(|ms| delay.in_time(at(0), at(ms)));
        assert_eq!(delay.get(), Some(Duration::from_millis(19)));
        (100..164).for_each(|ms| delay.in_time(at(ms), at(ms + 3)));
        assert_eq!(delay.get(), Some(Duration::from_millis(3)), "it follows a change");
    }

    #[test]
    fn the_slowest_answer_of_a_turn_stands_for_all() {
        let mut delay = HedgeDelay::default();
        for now in (1..=64).map(|turn| turn * 100) {
            (0..40).for_each(|answer| delay.in_time(at(now - if answer == 20 { 8 } else { 1 }), at(now)));
        }
        assert_eq!(delay.get(), Some(Duration::from_millis(8)));
    }
}
