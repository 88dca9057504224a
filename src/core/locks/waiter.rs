//! Waits for a lock in the order of arrival.

use super::keys::{LockKeys, await_revision};
use super::queue::{Queue, RENEWING_WAITERS, Ticket};
use super::shared_queue::{Change, QUEUE_TTL_MS, SharedQueue, Snapshot};
use crate::client::NodeClient;
use dunlin_model::base::{Key, Time};
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// A waiter renews its entry at this age, and the first waiter at half of it. No long poll is longer.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1500);

/// The shortest time until the next renewal, in case the clocks of the nodes differ.
const MIN_RENEWAL_DELAY: Duration = Duration::from_millis(200);

/// A waiter behind the [`RENEWING_WAITERS`] does not poll, but sleeps this long for each earlier waiter. A change of holder
/// takes three rounds of consensus, so it is rarely faster.
const SLEEP_PER_POSITION: Duration = Duration::from_millis(3);

/// Before a long poll, a waiter pauses for the time of this many reads for each waiter between it and the first. A change
/// of holder takes longer than that, and so wakes only a few of many waiters.
const READS_PER_POSITION: u32 = 3;

/// The longest random pause after a lost compare-and-set. It starts at the minimum and doubles.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum number of attempts to remove an entry. After that, it expires.
const MAX_LEAVE_ATTEMPTS: usize = 16;

/// One holder's place in the queue of a lock. Mutual exclusion does not depend on the queue.
#[derive(Debug)]
pub(super) struct Waiter<K> {
    keys: K,
    lock_key: Key,
    shared: Arc<SharedQueue>,
    /// Derived from the holder, so that its next request finds the entry.
    id: u32,
    queue: Arc<Queue>,
    /// The revision of the lock at the end of the last long poll.
    lock_revision: Option<u64>,
    ticket: Option<Ticket>,
    /// The duration of the last read of the queue.
    read_time: Duration,
}

impl<K: LockKeys> Waiter<K> {
    pub(super) fn new(keys: K, lock_key: Key, shared: Arc<SharedQueue>, holder: &[u8]) -> Self {
        Waiter {
            keys,
            lock_key,
            shared,
            id: (xxh3_64(holder) as u32).max(1),
            queue: Arc::default(),
            lock_revision: None,
            ticket: None,
            read_time: Duration::ZERO,
        }
    }

    /// Returns whether the queue is known to exist.
    pub(super) async fn has_queue(&mut self) -> bool {
        self.read(Duration::ZERO).await.is_ok() && self.queue.revision() != 0
    }

    /// Returns whether the last read has found data in place of the queue.
    pub(super) fn has_data(&self) -> bool {
        self.queue.has_data
    }

    /// Joins the queue if necessary. Returns true when all earlier waiters have left it and the lock has no holder, and
    /// false at the `deadline`.
    pub(super) async fn await_turn(&mut self, deadline: Time) -> Result<bool, K::Error> {
        loop {
            let until = match self.await_front(deadline).await {
                Ok(Some(renew_at)) => renew_at,
                Ok(None) => return Ok(false),
                // The partition of the lock may be available although that of the queue is not.
                Err(error) if K::failure_of(&error).is_some() => self.now() + RENEWAL_INTERVAL,
                Err(error) => return Err(error),
            };
            if await_revision(&self.keys, &self.lock_key, until.min(deadline), |revision| revision == 0).await? == 0 {
                return Ok(true);
            }
            if self.now() >= deadline {
                return Ok(false);
            }
        }
    }

    /// Removes the entry. After a failure, it expires.
    pub(super) async fn leave(&mut self) {
        let Some(ticket) = self.ticket else { return };
        for _ in 0..MAX_LEAVE_ATTEMPTS {
            if !matches!(self.write(Change::Remove(ticket)).await, Ok(false)) {
                return;
            }
        }
    }

    /// Waits until no earlier waiter is left, and returns when the entry must be renewed. Returns `None` at the `deadline`.
    async fn await_front(&mut self, deadline: Time) -> Result<Option<Time>, K::Error> {
        let mut max_age = Duration::ZERO;
        loop {
            let Some(ticket) = self.refresh(std::mem::take(&mut max_age), deadline).await? else { return Ok(None) };
            let renew_at = self.now() + self.renewal_delay(ticket).max(MIN_RENEWAL_DELAY);
            let earlier = self.queue.before(ticket).len() as u32;
            if earlier == 0 {
                return Ok(Some(renew_at));
            }
            let until = renew_at.min(deadline);
            // Every renewal changes the queue key, so only the next waiter polls it.
            if earlier == 1 {
                await_revision(&self.keys, &self.shared.key, until, |revision| revision != self.queue.revision())
                    .await?;
            } else if earlier as usize >= RENEWING_WAITERS {
                let _counted = self.keys.begin_wait();
                let pause = (SLEEP_PER_POSITION * earlier).min(until.since(self.now()));
                self.keys.node().sleep(pause).await;
                max_age = pause / 2;
            } else {
                let pause = self.read_time * READS_PER_POSITION * (earlier - 1);
                self.keys.node().sleep_until(until.min(self.now() + pause)).await;
                let last = self.lock_revision.take();
                let has_changed = |revision| Some(revision) != last;
                self.lock_revision = Some(await_revision(&self.keys, &self.lock_key, until, has_changed).await?);
            }
            if self.now() >= deadline {
                return Ok(None);
            }
        }
    }

    /// Reads the queue, and adds or renews the entry if necessary. Returns `None` if others prevent that until the `deadline`.
    async fn refresh(&mut self, max_age: Duration, deadline: Time) -> Result<Option<Ticket>, K::Error> {
        let mut backoff = MIN_BACKOFF;
        self.read(max_age).await?;
        loop {
            let ticket = *self.ticket.get_or_insert_with(|| self.queue.new_ticket(self.id));
            if !self.queue.lacks(ticket) && !self.renewal_delay(ticket).is_zero() {
                return Ok(Some(ticket));
            }
            if self.write(Change::Renew(ticket)).await? {
                return Ok(Some(ticket));
            }
            if self.now() >= deadline {
                return Ok(None);
            }
            let node = self.keys.node();
            node.sleep(node.random_duration(backoff)).await;
            backoff = (2 * backoff).min(MAX_BACKOFF);
            self.read(Duration::ZERO).await?;
        }
    }

    /// Returns the time until this waiter must renew its entry, unless another one does.
    fn renewal_delay(&self, ticket: Ticket) -> Duration {
        let position = self.queue.before(ticket).len();
        let Some(renewed) = self.queue.renewed(ticket).filter(|_| position < RENEWING_WAITERS) else {
            return RENEWAL_INTERVAL;
        };
        let age_ms = (self.keys.node().now().wall.0 + QUEUE_TTL_MS).saturating_sub(renewed);
        let interval = if position == 0 { RENEWAL_INTERVAL / 2 } else { RENEWAL_INTERVAL };
        interval.saturating_sub(Duration::from_millis(age_ms))
    }

    fn now(&self) -> Time {
        self.keys.node().now().time
    }

    /// Reads the queue, unless another waiter has begun to do so within `max_age`.
    async fn read(&mut self, max_age: Duration) -> Result<(), K::Error> {
        self.shared.read(&self.keys, self.now() - max_age).await?;
        self.update();
        Ok(())
    }

    /// Stores `change` unless the queue has changed, and reads it back. Returns whether it was stored.
    async fn write(&mut self, change: Change) -> Result<bool, K::Error> {
        let is_stored = self.shared.write(&self.keys, change).await?;
        self.update();
        Ok(is_stored)
    }

    fn update(&mut self) {
        Snapshot { queue: self.queue, read_time: self.read_time, .. } = self.shared.latest();
        self.ticket = self.queue.ticket_of(self.id).or(self.ticket);
    }
}
