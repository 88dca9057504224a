//! Limits the rate of bootstrap, anti-entropy and hinted handoff, to protect client latency.

use super::client_activity::ClientActivity;
use crate::base::Time;
use crate::replication::Clients;
use std::time::Duration;

/// Fixed cost of transferring one object, in bytes. Reading, sending, merging, appending and indexing an object takes
/// about 110 µs of CPU on both nodes together, while a byte takes a few nanoseconds.
const OBJECT_COST: u64 = 24 << 10;

/// Fixed cost of one page, in bytes, for its request and response.
const PAGE_COST: u64 = OBJECT_COST;

/// How long a source counts as serving clients after it last reported so.
const SOURCE_ACTIVE_FOR: Duration = Duration::from_secs(1);

/// Rate multiplier while neither this node nor a source is serving clients.
const IDLE_FACTOR: u64 = 16;

/// Returns the cost, in bytes, that transferring `objects` objects of `bytes` total size counts against a rate limit.
/// Excludes the fixed cost per page.
pub fn transfer_cost(objects: u64, bytes: u64) -> u64 {
    objects.saturating_mul(OBJECT_COST).saturating_add(bytes)
}

/// Enforces an average byte rate: each transfer delays the next in proportion to its cost. Unused time does not
/// accumulate, so there is no burst after an idle period.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// The rate while clients are active.
    bytes_per_second: u64,
    free_at: Time,
    activity: ClientActivity,
    /// When a source last reported that it is serving clients.
    source_active_at: Option<Time>,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64, activity: ClientActivity) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), free_at: Time::default(), activity, source_active_at: None }
    }

    /// Records the client activity that a source reported.
    pub(crate) fn record_source(&mut self, now: Time, clients: Clients) {
        if clients == Clients::Active {
            self.source_active_at = Some(now);
        }
    }

    fn rate(&self, now: Time) -> u64 {
        let source_active = self.source_active_at.is_some_and(|at| now.since(at) < SOURCE_ACTIVE_FOR);
        if source_active || self.activity.clients(now) == Clients::Active {
            return self.bytes_per_second;
        }
        self.bytes_per_second.saturating_mul(IDLE_FACTOR)
    }

    /// Charges for one page of objects.
    pub(crate) fn spend_page(&mut self, now: Time, objects: u64, bytes: u64) {
        self.spend(now, transfer_cost(objects, bytes).saturating_add(PAGE_COST));
    }

    pub(crate) fn spend(&mut self, now: Time, bytes: u64) {
        let micros = bytes.saturating_mul(1_000_000) / self.rate(now);
        self.free_at = self.free_at.max(now) + Duration::from_micros(micros);
    }

    /// Returns when the next transfer may start, or `None` if it may start at `now`.
    pub(crate) fn busy_until(&self, now: Time) -> Option<Time> {
        (self.free_at > now).then_some(self.free_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::context::client_activity::tests::client_request;

    #[test]
    fn transfers_delay_the_next_one_and_idle_time_is_not_saved() {
        let activity = ClientActivity::default();
        activity.record(Time(9_000_000), &client_request());
        let mut limiter = RateLimiter::new(1_000, activity);
        assert_eq!(limiter.busy_until(Time(5)), None);
        limiter.spend(Time(9_000_000), 500);
        limiter.spend(Time(9_000_000), 400);
        assert_eq!(limiter.busy_until(Time(9_000_000)), Some(Time(9_900_000)));
        assert_eq!(limiter.busy_until(Time(9_900_000)), None);
        limiter.spend(Time(9_990_000), 1);
        assert_eq!(limiter.busy_until(Time(9_990_000)), Some(Time(9_991_000)));
    }

    #[test]
    fn rate_is_higher_while_no_client_is_active() {
        let mut limiter = RateLimiter::new(1_000, ClientActivity::default());
        limiter.spend(Time(0), 800);
        assert_eq!(limiter.busy_until(Time(0)), Some(Time(50_000)), "no client request so far");
        limiter.record_source(Time(0), Clients::Idle);
        limiter.record_source(Time(100_000), Clients::Active);
        limiter.spend(Time(1_000_000), 100);
        assert_eq!(limiter.busy_until(Time(1_000_000)), Some(Time(1_100_000)));
        limiter.spend(Time(1_100_000), 800);
        assert_eq!(limiter.busy_until(Time(1_100_000)), Some(Time(1_150_000)), "the source has been idle for a second");
    }
}
