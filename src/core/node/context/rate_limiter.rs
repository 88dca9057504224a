//! Limits the rate of background transfers: bootstrap, anti-entropy and hinted handoff.
//!
//! The `rate_control` module chooses the rate from client latency. All sizes are costs; see [`transfer_cost`].

use dunlin_model::base::Time;
use std::time::Duration;

/// Fixed cost of transferring one object or requesting one page. Reading, sending, merging, appending and indexing an
/// object takes about as much CPU time as this many bytes of a value.
const OBJECT_COST: u64 = 4 << 10;

/// The lowest adaptive rate in bytes per second, about 500 small objects. Transfers finish however slow the clients are.
pub(crate) const MIN_RATE: u64 = 2 << 20;

/// A rate in bytes per second that never delays a transfer.
pub(crate) const UNLIMITED_RATE: u64 = 1 << 40;

/// The smallest page, about 16 small objects. With fewer, the messages would cost more than their contents.
const MIN_PAGE_COST: u64 = 64 << 10;

/// The largest page. Its last object may exceed this.
pub(crate) const MAX_PAGE_COST: u64 = 1 << 20;

/// How much unused time accumulates, and how much time's worth of the rate one page has. It is about the resolution of
/// the driver's timers. A client request waits for at most one such burst.
const BURST: Duration = Duration::from_millis(2);

/// The limiter is idle after this long without a transfer.
pub(crate) const IDLE_AFTER: Duration = Duration::from_millis(500);

/// Returns the cost, in bytes, that transferring `objects` objects of `bytes` total size counts against a rate limit.
pub fn transfer_cost(objects: u64, bytes: u64) -> u64 {
    objects.saturating_mul(OBJECT_COST).saturating_add(bytes)
}

/// Enforces an average rate: each transfer delays the next in proportion to its cost.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// The operator's upper bound for `rate`.
    cap: u64,
    /// Bytes per second, at least 1.
    rate: u64,
    free_at: Time,
    paused_until: Time,
    /// The cost charged since the limiter was last idle or [`RateLimiter::take_spent`] was called.
    spent: u64,
}

impl RateLimiter {
    /// Creates a limiter that runs at `cap` bytes per second and never exceeds it.
    pub(crate) fn new(cap: u64) -> Self {
        let cap = cap.clamp(1, UNLIMITED_RATE);
        Self { cap, rate: cap, free_at: Time::default(), paused_until: Time::default(), spent: 0 }
    }

    /// Changes the rate. It also applies to the delay that remains from earlier transfers.
    pub(crate) fn set_rate(&mut self, now: Time, rate: u64) {
        let owed = self.allowance(self.free_at.since(now));
        self.rate = rate.clamp(1, self.cap);
        self.free_at = self.free_at.min(now) + self.time_for(owed);
    }

    pub(crate) fn pause_until(&mut self, end: Time) {
        self.paused_until = end;
    }

    pub(crate) fn spend(&mut self, now: Time, cost: u64) {
        self.spent = cost.saturating_add(if self.is_idle(now) { 0 } else { self.spent });
        self.free_at = self.free_at.max(now - BURST) + self.time_for(cost);
    }

    pub(crate) fn spent(&self) -> u64 {
        self.spent
    }

    pub(crate) fn take_spent(&mut self) -> u64 {
        std::mem::take(&mut self.spent)
    }

    pub(crate) fn is_idle(&self, now: Time) -> bool {
        now.since(self.free_at) > IDLE_AFTER
    }

    /// Returns when the next transfer may start, or `None` if it may start at `now`.
    pub(crate) fn busy_until(&self, now: Time) -> Option<Time> {
        Some(self.free_at.max(self.paused_until)).filter(|free_at| *free_at > now)
    }

    /// Returns the cost that the current rate allows within `time`.
    pub(crate) fn allowance(&self, time: Duration) -> u64 {
        u64::try_from(u128::from(self.rate) * time.as_micros() / 1_000_000).unwrap_or(u64::MAX)
    }

    /// Returns the size of a page or of a batch of hints. A lower rate means smaller pages, and so shorter stalls.
    pub(crate) fn page_cost(&self) -> u64 {
        self.allowance(BURST).clamp(MIN_PAGE_COST, MAX_PAGE_COST)
    }

    fn time_for(&self, cost: u64) -> Duration {
        Duration::from_micros(cost.saturating_mul(1_000_000) / self.rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time(9_000_000);

    #[test]
    fn transfers_delay_the_next_one_and_only_one_burst_is_saved() {
        let mut limiter = RateLimiter::new(1_000);
        assert_eq!(limiter.busy_until(NOW), None);
        limiter.spend(NOW, 500);
        limiter.spend(NOW, 400);
        assert_eq!(limiter.busy_until(NOW), Some(Time(9_900_000) - BURST));
        assert_eq!(limiter.busy_until(Time(9_900_000)), None);
    }

    #[test]
    fn new_rate_applies_to_the_remaining_delay_and_respects_the_cap() {
        let mut limiter = RateLimiter::new(4_000);
        limiter.set_rate(NOW, 1_000);
        limiter.spend(NOW, 802);
        limiter.set_rate(NOW, UNLIMITED_RATE);
        assert_eq!(limiter.busy_until(NOW), Some(Time(9_200_000)));
    }

    #[test]
    fn pages_shrink_with_the_rate() {
        let page = |rate| RateLimiter::new(rate).page_cost();
        assert_eq!([1, 100_000_000, UNLIMITED_RATE].map(page), [MIN_PAGE_COST, 200_000, MAX_PAGE_COST]);
    }
}
