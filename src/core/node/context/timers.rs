//! A shard's timers.

use super::ids::{ForwardId, SessionId};
use crate::replication::{ReadId, WriteId};
use dunlin_model::base::Time;
use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The queue is rebuilt once it has this many entries for each timer that is set.
const MAX_ENTRIES_PER_TIMER: usize = 4;

/// Identifies a timer and the component that handles it. Timers that are due at the same time fire in this order.
///
/// A timer whose subject no longer exists is ignored, so canceling is optional. Command timers are canceled anyway,
/// because thousands of them would accumulate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Timer {
    Coordinator(CoordinatorTimer),
    AntiEntropy(AntiEntropyTimer),
    Handoff,
    /// Reviews the next hints after a layout change.
    HintReview,
    /// End a period of measuring client latency.
    RateControl,
    /// Continue the background transfers that have waited for the rate limit.
    Transfers,
    Expiry,
    Rebalance,
    /// The earliest deadline of any task that works on strong keys.
    StrongTasks,
    StrongSweep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum CoordinatorTimer {
    WriteDeadline(WriteId),
    /// Replicas are slow to return their contexts: query another one, or continue without them.
    WriteContexts(WriteId),
    /// Primaries are slow to acknowledge: send hints to fallbacks.
    WriteHint(WriteId),
    /// Resend the write to owners that refused it because their layout was outdated.
    WriteResend(WriteId),
    ReadDeadline(ReadId),
    /// Send the read to one more replica.
    ReadHedge(ReadId),
    /// A forwarded write, or the probe before it, has no response.
    ForwardDeadline(ForwardId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum AntiEntropyTimer {
    /// Check whether a session has timed out.
    Session(SessionId),
    /// Start the next periodic round.
    Round,
    /// Start more sessions for bootstrapping replicas.
    Bootstrap,
    /// Start more sessions for complete replicas that are known to lack data.
    Repair,
}

impl From<CoordinatorTimer> for Timer {
    fn from(timer: CoordinatorTimer) -> Self {
        Timer::Coordinator(timer)
    }
}

impl From<AntiEntropyTimer> for Timer {
    fn from(timer: AntiEntropyTimer) -> Self {
        Timer::AntiEntropy(timer)
    }
}

/// Pending timers in deadline order. Each timer has at most one deadline.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// Most timers are cancelled, so their entries remain until they are first. The first entry is always current.
    queue: BinaryHeap<Reverse<(Time, Timer)>>,
    deadlines: IndexMap<Timer, Time, FxBuildHasher>,
}

impl Timers {
    /// Sets a timer, replacing its previous deadline.
    pub(crate) fn set(&mut self, at: Time, timer: impl Into<Timer>) {
        let timer = timer.into();
        self.queue.push(Reverse((at, timer)));
        if let Some(previous) = self.deadlines.insert(timer, at) {
            self.drop_outdated(previous, timer);
        }
    }

    /// Sets a timer unless it is set already.
    pub(crate) fn set_if_unset(&mut self, at: Time, timer: impl Into<Timer>) {
        let timer = timer.into();
        if !self.deadlines.contains_key(&timer) {
            self.set(at, timer);
        }
    }

    /// Returns a timer's deadline, or [`Time::NEVER`] if it is not set.
    pub(crate) fn deadline(&self, timer: impl Into<Timer>) -> Time {
        self.deadlines.get(&timer.into()).copied().unwrap_or(Time::NEVER)
    }

    pub(crate) fn cancel(&mut self, timer: impl Into<Timer>) {
        let timer = timer.into();
        if let Some(at) = self.deadlines.swap_remove(&timer) {
            self.drop_outdated(at, timer);
        }
    }

    /// Restores the invariants of the queue after one of its entries was canceled or replaced.
    fn drop_outdated(&mut self, at: Time, timer: Timer) {
        if self.queue.len() > MAX_ENTRIES_PER_TIMER * self.deadlines.len() {
            self.queue.clear();
            self.queue.extend(self.deadlines.iter().map(|(timer, at)| Reverse((*at, *timer))));
        } else if self.queue.peek() == Some(&Reverse((at, timer))) {
            self.queue.pop();
            while let Some(Reverse((at, timer))) = self.queue.peek()
                && self.deadlines.get(timer) != Some(at)
            {
                self.queue.pop();
            }
        }
    }

    /// Removes and returns the earliest timer if it is due.
    pub(crate) fn due(&mut self, now: Time) -> Option<Timer> {
        let Reverse((at, timer)) = *self.queue.peek()?;
        if at > now {
            return None;
        }
        self.cancel(timer);
        Some(timer)
    }

    /// Returns the earliest deadline.
    pub(crate) fn next(&self) -> Time {
        self.queue.peek().map_or(Time::NEVER, |Reverse((at, _))| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn timers_match_a_map_of_deadlines(steps in proptest::collection::vec((0u8..4, 0u64..5, 0u64..5), 0..200)) {
            let (mut timers, mut model) = (Timers::default(), BTreeMap::<Timer, Time>::new());
            for (action, id, at) in steps {
                let timer = Timer::from(CoordinatorTimer::ReadHedge(ReadId(id)));
                match action {
                    0 => {
                        timers.cancel(timer);
                        model.remove(&timer);
                    }
                    1 => {
                        let first = model.iter().map(|(timer, at)| (*at, *timer)).min();
                        let due = first.filter(|(first, _)| *first <= Time(at)).map(|(_, timer)| timer);
                        prop_assert_eq!(timers.due(Time(at)), due);
                        model.retain(|timer, _| Some(*timer) != due);
                    }
                    _ => {
                        timers.set(Time(at), timer);
                        model.insert(timer, Time(at));
                    }
                }
                prop_assert_eq!(timers.next(), model.values().copied().min().unwrap_or(Time::NEVER));
            }
        }
    }

    #[test]
    fn timers_fire_once_in_deadline_order() {
        let mut timers = Timers::default();
        timers.set(Time(5), Timer::Expiry);
        timers.set(Time(3), Timer::Handoff);
        timers.set(Time(4), Timer::Expiry);
        assert_eq!((timers.next(), timers.due(Time(2))), (Time(3), None));
        assert_eq!(timers.due(Time(9)), Some(Timer::Handoff));
        assert_eq!(timers.due(Time(9)), Some(Timer::Expiry));
        assert_eq!((timers.due(Time(9)), timers.next()), (None, Time::NEVER));
    }

    #[test]
    fn canceled_timer_does_not_fire() {
        let deadline = |id| Timer::from(CoordinatorTimer::WriteDeadline(WriteId(id)));
        let mut timers = Timers::default();
        timers.set(Time(3), deadline(1));
        timers.set(Time(4), deadline(2));
        timers.cancel(deadline(1));
        timers.cancel(CoordinatorTimer::ReadHedge(ReadId(1)));
        assert_eq!((timers.due(Time(9)), timers.due(Time(9))), (Some(deadline(2)), None));
        assert!(timers.queue.is_empty() && timers.deadlines.is_empty());
    }
}
