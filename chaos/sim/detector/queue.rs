//! What happens when.

use dunlin_core::base::Time;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Everything to come, the earliest first; of things at one time that which was planned first. The heap holds
/// only times: most of a run is spent in ordering it.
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
    /// Plans something.
    pub(super) fn push(&mut self, at: Time, thing: T) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() as u32 - 1
        });
        self.events[place as usize] = Some(thing);
        self.serial += 1;
        self.order.push(Reverse((at, self.serial, place)));
    }

    /// Takes the next thing that happens until `end`.
    pub(super) fn pop(&mut self, end: Time) -> Option<(Time, T)> {
        self.order.peek().filter(|Reverse((at, ..))| *at <= end)?;
        let Reverse((at, _, place)) = self.order.pop()?;
        self.free.push(place);
        self.events[place as usize].take().map(|thing| (at, thing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule: earliest first, and in the order of planning at one time.
    #[test]
    fn things_happen_in_order() {
        let mut queue = Queue::default();
        for (at, thing) in [(5, 'c'), (3, 'a'), (5, 'd'), (4, 'b'), (9, 'e')] {
            queue.push(Time(at), thing);
        }
        let happened: String = std::iter::from_fn(|| queue.pop(Time(8))).map(|(_, thing)| thing).collect();
        assert_eq!(happened, "abcd");
        assert_eq!(queue.pop(Time(9)), Some((Time(9), 'e')));
    }
}
