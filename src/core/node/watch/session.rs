//! One end of a session: delivers items in order and once, although messages are lost, repeated or reordered.

use super::entries::{MAX_LOG_BYTES, entry_bytes};
use crate::replication::{LogRequest, LogUpdate, SessionBatch};
use std::collections::VecDeque;

/// The size of the items after which a message ends, in bytes.
pub(super) const MAX_MESSAGE_BYTES: usize = 256 << 10;

/// The number of items for which a queue keeps its memory after a backlog.
const IDLE_CAPACITY: usize = 256;

/// An item of a session.
pub(super) trait Item: Clone {
    /// Maximum size of the unacknowledged items in bytes. Beyond it they are dropped, which the other end detects.
    const MAX_QUEUED_BYTES: usize;

    fn bytes(&self) -> usize;
}

impl Item for LogRequest {
    /// A new session starts with the requests for all patterns of the follower.
    const MAX_QUEUED_BYTES: usize = 256 << 20;

    fn bytes(&self) -> usize {
        match self {
            LogRequest::Subscribe(pattern, _) | LogRequest::Unsubscribe(pattern) => {
                size_of::<Self>() + pattern.as_bytes().len()
            }
            LogRequest::End => size_of::<Self>(),
        }
    }
}

impl Item for LogUpdate {
    /// One subscription can request the whole log.
    const MAX_QUEUED_BYTES: usize = MAX_LOG_BYTES + 4 * MAX_MESSAGE_BYTES;

    fn bytes(&self) -> usize {
        match self {
            LogUpdate::Entry(_, key) => entry_bytes(key),
            LogUpdate::Subscribed { pattern, .. } => size_of::<Self>() + pattern.as_bytes().len(),
            LogUpdate::Predecessors(_) | LogUpdate::End(_) => size_of::<Self>(),
        }
    }
}

/// Sends items of type `T`. One batch is in flight at a time, so a higher rate causes larger messages instead of more.
#[derive(Debug)]
pub(super) struct Session<T> {
    id: u64,
    /// The unacknowledged items.
    queue: VecDeque<T>,
    queued_bytes: usize,
    /// The number of items before `queue`.
    first: u64,
    /// The number of items of `queue` that have been sent.
    in_flight: usize,
    /// Whether they were sent before the last tick.
    is_overdue: bool,
    received: u64,
    owes_acknowledgement: bool,
}

impl<T: Item> Session<T> {
    pub(super) fn new(id: u64) -> Self {
        Session {
            id,
            queue: VecDeque::new(),
            queued_bytes: 0,
            first: 0,
            in_flight: 0,
            is_overdue: false,
            received: 0,
            owes_acknowledgement: false,
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(super) fn push(&mut self, item: T) {
        if self.queued_bytes > T::MAX_QUEUED_BYTES {
            self.remove_before(u64::MAX);
        }
        self.queued_bytes += item.bytes();
        self.queue.push_back(item);
    }

    /// Drops all items but the last if they exceed one message. The other end detects that when it receives the last one.
    pub(super) fn drop_backlog(&mut self) {
        if self.queued_bytes > MAX_MESSAGE_BYTES {
            self.remove_before(self.first + self.queue.len() as u64 - 1);
        }
    }

    /// Returns the new items of `batch`, or `None` if the other end has dropped some. The session must then end.
    pub(super) fn receive<U>(&mut self, mut batch: SessionBatch<U>) -> Option<Vec<U>> {
        let known = self.received.checked_sub(batch.first)?.min(batch.items.len() as u64);
        self.remove_before(batch.received);
        self.owes_acknowledgement |= !batch.items.is_empty();
        batch.items.drain(..known as usize);
        self.received += batch.items.len() as u64;
        Some(batch.items)
    }

    /// Makes the batch in flight due again if it was sent before the previous tick.
    pub(super) fn on_tick(&mut self) {
        if self.is_overdue {
            self.in_flight = 0;
        }
        self.is_overdue = self.in_flight > 0;
    }

    /// Returns the batch that must be sent now, if any.
    pub(super) fn take_due(&mut self) -> Option<SessionBatch<T>> {
        let mut items = Vec::new();
        if self.in_flight == 0 {
            let mut bytes = 0;
            for item in &self.queue {
                if bytes >= MAX_MESSAGE_BYTES {
                    break;
                }
                bytes += item.bytes();
                items.push(item.clone());
            }
            self.in_flight = items.len();
            self.is_overdue = false;
        }
        if !std::mem::take(&mut self.owes_acknowledgement) && items.is_empty() {
            return None;
        }
        Some(SessionBatch { session: self.id, received: self.received, first: self.first, items })
    }

    fn remove_before(&mut self, number: u64) {
        while self.first < number
            && let Some(item) = self.queue.pop_front()
        {
            self.first += 1;
            self.queued_bytes -= item.bytes();
            self.in_flight = self.in_flight.saturating_sub(1);
        }
        if self.queue.len() < IDLE_CAPACITY {
            self.queue.shrink_to(IDLE_CAPACITY);
        }
    }
}
