//! The event queue and the virtual clock.

use super::event::Event;
use dunlin_model::base::Time;
use std::collections::BTreeMap;

/// Pending events, ordered by time. Events with the same time run in the order in which they were scheduled.
pub(crate) struct EventQueue {
    now: Time,
    events: BTreeMap<(Time, u64), Event>,
    sequence: u64,
}

impl EventQueue {
    pub(super) fn new() -> Self {
        Self { now: Time(1), events: BTreeMap::new(), sequence: 0 }
    }

    pub(super) fn now(&self) -> Time {
        self.now
    }

    /// Schedules `event` for `at`, or for the current time if `at` is in the past.
    pub(super) fn schedule(&mut self, at: Time, event: Event) {
        self.sequence += 1;
        self.events.insert((at.max(self.now), self.sequence), event);
    }

    /// Removes the next event and advances the clock to its time. Returns `None` if no event is due by `until`.
    pub(super) fn pop(&mut self, until: Time) -> Option<Event> {
        let ((at, _), event) = self.events.first_entry().filter(|next| next.key().0 <= until)?.remove_entry();
        self.advance_to(at);
        Some(event)
    }

    pub(super) fn advance_to(&mut self, time: Time) {
        self.now = self.now.max(time);
    }

    /// Cancels the matching events and returns their number.
    pub(crate) fn cancel(&mut self, matches: impl Fn(&Event) -> bool) -> usize {
        let before = self.events.len();
        self.events.retain(|_, event| !matches(event));
        before - self.events.len()
    }

    /// Reschedules the matching events for the current time, keeping their order.
    pub(crate) fn expedite(&mut self, matches: impl Fn(Time, &Event) -> bool) {
        let matching = self.events.iter().filter(|((at, _), event)| matches(*at, event));
        for key in matching.map(|(key, _)| *key).collect::<Vec<_>>() {
            if let Some(event) = self.events.remove(&key) {
                self.schedule(self.now, event);
            }
        }
    }

    /// Returns the time of the last matching event.
    pub(crate) fn last_time_of(&self, matches: impl Fn(&Event) -> bool) -> Option<Time> {
        self.events.iter().rfind(|(_, event)| matches(event)).map(|((at, _), _)| *at)
    }
}
