//! Waits for a lock in the order of arrival.

use super::keys::{State, StrongKey};
use super::queue::{Queue, RENEWING_WAITERS, Ticket};
use crate::kv::{EntityTags, ServiceError};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use dunlin_api::Role;
use dunlin_core::replication::Comparison;
use dunlin_model::base::Key;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use ring::digest::{SHA256, digest};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use xxhash_rust::xxh3::xxh3_64;

/// The queue key is the key of the lock with this suffix.
const QUEUE_SUFFIX: &[u8] = b"#dunlin-queue";

/// The TTL of the queue key.
const QUEUE_TTL_MS: u64 = 5_000;

/// A waiter renews its entry at this age, and the first waiter at half of it. No long poll is longer.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(1500);

/// The shortest time until the next renewal, in case the clocks of the nodes differ.
const MIN_RENEWAL_DELAY: Duration = Duration::from_millis(200);

/// How long an operation on the queue is retried, before the waiter tries the lock out of order.
const QUEUE_RETRY_TIME: Duration = Duration::from_secs(1);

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
pub(super) struct Waiter<'a> {
    lock_key: StrongKey<'a>,
    queue_key: StrongKey<'a>,
    /// Derived from the holder, so that its next request finds the entry.
    id: u32,
    queue: Queue,
    queue_tag: String,
    lock_tag: Option<String>,
    ticket: Option<Ticket>,
    /// The duration of the last read of the queue.
    read_time: Duration,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(lock_key: StrongKey<'a>, holder: &[u8]) -> Result<Self, ServiceError> {
        let key = Key::new(queue_key(lock_key.key.as_bytes()))
            .map_err(|_| ServiceError::UnexpectedOutcome { in_doubt: false })?;
        lock_key.caller.authorize_key(Role::Write, &key)?;
        Ok(Waiter {
            queue_key: StrongKey { key, ..lock_key.clone() },
            lock_key,
            id: (xxh3_64(holder) as u32).max(1),
            queue: Queue::default(),
            queue_tag: String::new(),
            lock_tag: None,
            ticket: None,
            read_time: Duration::ZERO,
        })
    }

    /// Returns whether the queue is known to exist.
    pub(super) async fn has_queue(&mut self) -> bool {
        self.read().await.is_ok() && self.queue.revision() != 0
    }

    /// Joins the queue if necessary. Returns true when all earlier waiters have left it and the lock has no holder, and
    /// false at the `deadline`.
    pub(super) async fn await_turn(&mut self, deadline: Instant) -> Result<bool, ServiceError> {
        loop {
            let until = match self.await_front(deadline).await {
                Ok(Some(renew_at)) => renew_at,
                Ok(None) => return Ok(false),
                // The partition of the lock may be available although that of the queue is not.
                Err(error) if is_transient(&error) => Instant::now() + RENEWAL_INTERVAL,
                Err(error) => return Err(error),
            };
            let state = self.lock_key.read_changed(EntityTags::Any, time_until(until.min(deadline))).await?;
            if state.stored.is_none() {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
        }
    }

    /// Removes the entry. After a failure, it expires.
    pub(super) async fn leave(&mut self) {
        let Some(ticket) = self.ticket else { return };
        for _ in 0..MAX_LEAVE_ATTEMPTS {
            self.queue.remove(ticket);
            if self.write(ticket).await != Ok(false) {
                return;
            }
        }
    }

    /// Waits until no earlier waiter is left, and returns when the entry must be renewed. Returns `None` at the `deadline`.
    async fn await_front(&mut self, deadline: Instant) -> Result<Option<Instant>, ServiceError> {
        loop {
            let Some(ticket) = self.refresh(deadline).await? else { return Ok(None) };
            let renew_at = Instant::now() + self.renewal_delay(ticket).max(MIN_RENEWAL_DELAY);
            let earlier = self.queue.before(ticket).len() as u32;
            if earlier == 0 {
                return Ok(Some(renew_at));
            }
            let until = renew_at.min(deadline);
            // Every renewal changes the queue key, so only the next waiter polls it.
            if earlier == 1 {
                let tags = EntityTags::Listed(vec![self.queue_tag.clone()]);
                self.queue_key.read_changed(tags, time_until(until)).await?;
            } else {
                sleep_until(until.min(Instant::now() + self.read_time * READS_PER_POSITION * (earlier - 1))).await;
                let tags = EntityTags::Listed(Vec::from_iter(self.lock_tag.take()));
                self.lock_tag = Some(self.lock_key.read_changed(tags, time_until(until)).await?.tag);
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
        }
    }

    /// Reads the queue, and adds or renews the entry if necessary. Returns `None` if others prevent that until the `deadline`.
    async fn refresh(&mut self, deadline: Instant) -> Result<Option<Ticket>, ServiceError> {
        let mut backoff = MIN_BACKOFF;
        loop {
            self.read().await?;
            let ticket = *self.ticket.get_or_insert_with(|| self.queue.new_ticket(self.id));
            if !self.queue.lacks(ticket) && !self.renewal_delay(ticket).is_zero() {
                return Ok(Some(ticket));
            }
            self.queue.renew(ticket);
            if self.write(ticket).await? {
                return Ok(Some(ticket));
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
            sleep(backoff.mul_f64(rand::random())).await;
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
    }

    /// Returns the time until this waiter must renew its entry, unless another one does.
    fn renewal_delay(&self, ticket: Ticket) -> Duration {
        let position = self.queue.before(ticket).len();
        let Some(renewed) = self.queue.renewed(ticket).filter(|_| position < RENEWING_WAITERS) else {
            return RENEWAL_INTERVAL;
        };
        let age_ms = (self.queue_key.service.now().0 + QUEUE_TTL_MS).saturating_sub(renewed);
        let interval = if position == 0 { RENEWAL_INTERVAL / 2 } else { RENEWAL_INTERVAL };
        interval.saturating_sub(Duration::from_millis(age_ms))
    }

    async fn read(&mut self) -> Result<(), ServiceError> {
        let started = Instant::now();
        let state = with_retries(|| self.queue_key.read()).await?;
        self.read_time = started.elapsed();
        self.update(state);
        Ok(())
    }

    /// Stores the queue unless another waiter has changed it, and reads it back. Returns whether it was stored.
    async fn write(&mut self, ticket: Ticket) -> Result<bool, ServiceError> {
        let operation = match self.queue.encode(ticket) {
            Some(value) => self.queue_key.put(value.into(), QUEUE_TTL_MS),
            None => self.queue_key.delete(),
        };
        let revision = self.queue.revision();
        let (is_stored, state) =
            with_retries(|| self.queue_key.write_if(Comparison::Revision(revision), operation.clone())).await?;
        self.update(state);
        Ok(is_stored)
    }

    fn update(&mut self, State { stored, tag }: State) {
        self.queue.update(stored.as_ref());
        self.queue_tag = tag;
        self.ticket = self.queue.ticket_of(self.id).or(self.ticket);
    }
}

async fn with_retries<T, F: Future<Output = Result<T, ServiceError>>>(
    operation: impl Fn() -> F,
) -> Result<T, ServiceError> {
    let started = Instant::now();
    loop {
        match operation().await {
            Err(error) if is_transient(&error) && started.elapsed() < QUEUE_RETRY_TIME => {}
            result => return result,
        }
        sleep(QUEUE_RETRY_TIME / 10).await;
    }
}

fn is_transient(error: &ServiceError) -> bool {
    matches!(error, ServiceError::Failed { .. } | ServiceError::ChangeBlocked(_))
}

fn time_until(time: Instant) -> Duration {
    time.saturating_duration_since(Instant::now())
}

/// Returns the key of a lock's queue. A hash replaces the end of a lock key that leaves no room for the suffix.
fn queue_key(lock_key: &[u8]) -> Vec<u8> {
    let room = MAX_KEY_BYTES - QUEUE_SUFFIX.len();
    let mut key = lock_key.to_vec();
    if key.len() > room {
        let hash = URL_SAFE.encode(digest(&SHA256, lock_key));
        key.truncate(room - hash.len());
        key.extend_from_slice(hash.as_bytes());
    }
    key.extend_from_slice(QUEUE_SUFFIX);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lock_key_has_the_same_queue_as_in_older_clients() {
        assert_eq!(queue_key(&[b'k'; 1011]), ("k".repeat(1011) + "#dunlin-queue").into_bytes());
        let hashed = "k".repeat(967) + "pxOWO8VCDhvPXLCdoZokpntlzCy0Y0_jGuTS3f_gS2I=#dunlin-queue";
        assert_eq!(queue_key(&[b'k'; 1012]), hashed.into_bytes());
    }
}
