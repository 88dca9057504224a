//! The value of a lock's queue key. Stored queues and the nodes of the previous release have this format.

use super::keys::{Stored, revision_of};
use std::collections::BTreeMap;

/// The number of waiters at the front of the queue that renew their own entries if the first one stops. It bounds the
/// rate of writes.
pub(super) const RENEWING_WAITERS: usize = 16;

/// Maximum number of entries. Further waiters enter as others leave.
const MAX_WAITERS: usize = 1024;

/// An entry expires if the queue is written this many milliseconds after the entry's last renewal.
const LEASE_MS: u64 = 3_500;

/// In a stored entry, the time of the write that has stored it.
const NOW: u64 = 0;

/// Identifies and orders the waiters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    /// The revision of the queue key when the waiter arrived.
    revision: u64,
    id: u32,
}

/// One revision of a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct Queue {
    revision: u64,
    /// The time of each waiter's last renewal. A time is the expiry that a write gave the key.
    waiters: BTreeMap<Ticket, u64>,
    /// Whether the key has another value than a queue, which no waiter may replace.
    pub(super) has_data: bool,
}

impl Queue {
    /// Replaces the contents with the result of a read, without the expired entries.
    pub(super) fn update(&mut self, stored: Option<&Stored>) {
        let now = stored.and_then(|stored| stored.expires_at).map_or(0, |time| time.0);
        self.revision = revision_of(stored);
        self.waiters.clear();
        let entries: Option<Vec<(u64, u32, u64)>> =
            stored.filter(|stored| stored.is_lock).and_then(|stored| serde_json::from_slice(&stored.value).ok());
        self.has_data = stored.is_some() && entries.is_none();
        for (revision, id, renewed) in entries.unwrap_or_default() {
            let renewed = if renewed == NOW { now } else { renewed };
            if now.saturating_sub(renewed) < LEASE_MS {
                self.waiters.insert(Ticket { revision, id }, renewed);
            }
        }
    }

    /// Returns the value that `writer` stores, or `None` if the queue is empty. The first waiter renews all entries, so
    /// that the others do not compete with its writes.
    pub(super) fn encode(&self, writer: Ticket) -> Option<String> {
        if self.waiters.is_empty() {
            return None;
        }
        let kept = if self.is_first(writer) { 0 } else { RENEWING_WAITERS };
        let mut entries = Vec::new();
        for (position, (Ticket { revision, id }, renewed)) in self.waiters.iter().take(MAX_WAITERS).enumerate() {
            let renewed = if position < kept { *renewed } else { NOW };
            entries.push(format!("[{revision},{id},{renewed}]"));
        }
        Some(format!("[{}]", entries.join(",")))
    }

    /// Returns the revision of the key, which is 0 if it has no value.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn new_ticket(&self, id: u32) -> Ticket {
        Ticket { revision: self.revision, id }
    }

    pub(super) fn ticket_of(&self, id: u32) -> Option<Ticket> {
        self.waiters.keys().copied().find(|ticket| ticket.id == id)
    }

    /// Adds or renews an entry.
    pub(super) fn renew(&mut self, ticket: Ticket) {
        self.waiters.insert(ticket, NOW);
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        self.waiters.remove(&ticket);
    }

    /// Returns whether `ticket` has no entry, although there is room for it.
    pub(super) fn lacks(&self, ticket: Ticket) -> bool {
        !self.waiters.contains_key(&ticket) && self.before(ticket).len() < MAX_WAITERS
    }

    /// Returns the time of an entry's last renewal.
    pub(super) fn renewed(&self, ticket: Ticket) -> Option<u64> {
        self.waiters.get(&ticket).copied()
    }

    /// Returns whether no waiter is before `ticket`.
    pub(super) fn is_first(&self, ticket: Ticket) -> bool {
        self.waiters.range(..ticket).next().is_none()
    }

    /// Returns the earlier waiters, in order.
    pub(super) fn before(&self, ticket: Ticket) -> Vec<Ticket> {
        self.waiters.range(..ticket).map(|(earlier, _)| *earlier).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::WallTime;

    fn store(queue: &mut Queue, value: Option<String>, now: u64) {
        let (revision, expires_at) = (queue.revision + 1, Some(WallTime(now)));
        queue.update(Some(&Stored { value: value.unwrap().into(), revision, expires_at, is_lock: true }));
    }

    fn join(queue: &mut Queue, now: u64) -> Ticket {
        let ticket = queue.new_ticket(1);
        queue.renew(ticket);
        let value = queue.encode(ticket);
        store(queue, value, now);
        ticket
    }

    #[test]
    fn only_entries_at_the_front_expire_and_a_late_waiter_returns_to_its_position() {
        let mut queue = Queue::default();
        let tickets: Vec<_> = (0..RENEWING_WAITERS + 2).map(|_| join(&mut queue, 1)).collect();
        let last = join(&mut queue, LEASE_MS);
        assert_eq!(queue.before(last), tickets);
        join(&mut queue, 1 + LEASE_MS);
        assert_eq!(queue.before(last), tickets[RENEWING_WAITERS..]);
        assert!(queue.lacks(tickets[0]) && queue.before(tickets[0]).is_empty());
    }

    #[test]
    fn first_waiter_renews_all_entries() {
        let mut queue = Queue::default();
        let [first, second] = [1, 2].map(|now| join(&mut queue, now));
        let value = queue.encode(first);
        store(&mut queue, value, 3);
        assert_eq!(queue.renewed(second), Some(3));
    }
}
