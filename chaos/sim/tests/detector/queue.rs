//! The event queue of the failure detector simulation.

use dunlin_core::base::Time;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A queue ordered by time, and by insertion for equal times. The heap holds only small keys, because it dominates the
/// run time.
#[derive(Debug)]
pub(super) struct Queue<T> {
    order: BinaryHeap<Reverse<(Time, u64, u32)>>,
    events: Vec<Option<T>>,
    free: Vec<u32>,
    serial: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { order: BinaryHeap::new(), events: Vec::new(), free: Vec::new(), serial: 0 }
    }
}

impl<T> Queue<T> {
    /// Schedules an event.
    pub(super) fn push(&mut self, at: Time, event: T) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() as u32 - 1
        });
        self.events[place as usize] = Some(event);
        self.serial += 1;
        self.order.push(Reverse((at, self.serial, place)));
    }

    /// Removes the next event if it is due by `end`.
    pub(super) fn pop(&mut self, end: Time) -> Option<(Time, T)> {
        self.order.peek().filter(|Reverse((at, ..))| *at <= end)?;
        let Reverse((at, _, place)) = self.order.pop()?;
        self.free.push(place);
        self.events[place as usize].take().map(|event| (at, event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_insertion() {
        let mut queue = Queue::default();
        for (at, event) in [(5, 'c'), (3, 'a'), (5, 'd'), (4, 'b'), (9, 'e')] {
            queue.push(Time(at), event);
        }
        let popped: String = std::iter::from_fn(|| queue.pop(Time(8))).map(|(_, event)| event).collect();
        assert_eq!(popped, "abcd");
        assert_eq!(queue.pop(Time(9)), Some((Time(9), 'e')));
    }
}
