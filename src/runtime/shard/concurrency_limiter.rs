//! Limits the number of requests that a shard works on concurrently.

use dunlin_model::base::limits::MAX_OPEN_COMMANDS;
use dunlin_model::base::{Shares, Tenant, Time};
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::time::Duration;

/// A request that takes this many times the median latency is stalled on a peer or disk. It loses its slot, so that it
/// does not block other requests.
const STALL_FACTOR: u32 = 10;

/// No request counts as stalled before this, because a busy machine causes such delays occasionally.
const MIN_STALL_TIMEOUT: Duration = Duration::from_millis(100);

/// Each sample moves the median estimate by one part in this many, so it adapts within about a hundred responses.
const MEDIAN_STEP_DIVISOR: u32 = 16;

/// A tenant is not busy until it has more than one in this many slots. Requests with any timeout are allowed below
/// that, so the latency estimate can recover.
const BUSY_DIVISOR: usize = 4;

/// The limit on the claims of one tenant, including stalled ones. It is well below the number of requests that the core accepts.
const MAX_UNFINISHED_SLOTS: usize = MAX_OPEN_COMMANDS / 4;

/// Slots are counted in this many units, so that a request which mostly waits for another site can take part of one.
const UNITS_PER_SLOT: usize = 16;

/// The limit on small requests applies once more for each multiple of this round-trip time between sites.
const ROUND_TRIP_PER_LIMIT: Duration = Duration::from_millis(20);

/// The slots that a request needs, and the tenant to which they are charged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    pub(super) tenant: Tenant,
    pub(super) slots: usize,
}

/// A fixed number of slots, keyed by the numbers of the requests that hold them.
#[derive(Debug)]
pub(super) struct ConcurrencyLimiter {
    limit: usize,
    /// The start time, the claim and the units of each request.
    taken: FxHashMap<u64, (Time, Claim, usize)>,
    /// The lowest number in `taken`, unless that is empty.
    oldest: u64,
    /// The units of the first slot of a request. Further slots stand for bytes, which distance does not make cheaper.
    first_slot_units: usize,
    slots: Shares,
    /// The requests that have lost their slots.
    stalled: BTreeMap<u64, Claim>,
    /// The full claims of all requests, including those.
    unfinished: Shares,
    /// Running estimate of the median latency.
    median_latency: Duration,
}

impl ConcurrencyLimiter {
    /// Creates a limiter with `limit` slots.
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            taken: FxHashMap::default(),
            oldest: 0,
            first_slot_units: UNITS_PER_SLOT,
            slots: Shares::new(limit * UNITS_PER_SLOT),
            stalled: BTreeMap::new(),
            unfinished: Shares::new(usize::MAX),
            median_latency: Duration::ZERO,
        }
    }

    /// Adapts the limit to the round-trip time to the farthest site.
    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        self.first_slot_units =
            (UNITS_PER_SLOT / (1 + round_trip.div_duration_f32(ROUND_TRIP_PER_LIMIT) as usize)).max(1);
    }

    /// Returns whether `tenant` may start a request. One free slot suffices, so that small requests do not starve large ones.
    pub(super) fn has_capacity(&self, tenant: Tenant) -> bool {
        let max_unfinished = MAX_UNFINISHED_SLOTS.max(self.limit);
        let mut unfinished = self.unfinished.held(tenant);
        if tenant.is_scoped() {
            // Its own claims count twice, so it takes only half of what the other tenants of its user have left.
            unfinished += self.unfinished.held_alone(tenant);
        }
        self.slots.shortfall(tenant, self.first_slot_units) == 0 && unfinished < max_unfinished
    }

    pub(super) fn is_busy(&self, tenant: Tenant) -> bool {
        self.slots.held(tenant) > self.limit / BUSY_DIVISOR * UNITS_PER_SLOT
    }

    pub(super) fn taken(&self) -> usize {
        self.taken.len()
    }

    /// Returns the shortest timeout that a request is very likely to meet: four times the median latency.
    pub(super) fn min_timeout(&self) -> Duration {
        self.median_latency * 4
    }

    /// Takes the slots of a request. Request numbers must increase.
    pub(super) fn acquire(&mut self, number: u64, claim: Claim, now: Time) {
        let units = self.first_slot_units + self.capped(claim).saturating_sub(1) * UNITS_PER_SLOT;
        self.slots.add(claim.tenant, units);
        self.unfinished.add(claim.tenant, claim.slots);
        self.oldest = if self.taken.is_empty() { number } else { self.oldest.min(number) };
        self.taken.insert(number, (now, claim, units));
    }

    /// Releases a finished request's slot and records its latency.
    pub(super) fn release(&mut self, number: u64, now: Time) {
        if let Some((since, claim, units)) = self.remove(number) {
            self.unfinished.remove(claim.tenant, claim.slots);
            self.slots.remove(claim.tenant, units);
            self.record_latency(now.since(since));
        } else if let Some(claim) = self.stalled.remove(&number) {
            self.unfinished.remove(claim.tenant, claim.slots);
        }
    }

    /// Releases the slots of stalled requests.
    pub(super) fn release_stalled(&mut self, now: Time) {
        while self.next_release().is_some_and(|due| due <= now) {
            let number = self.oldest;
            let Some((since, claim, units)) = self.remove(number) else { break };
            self.slots.remove(claim.tenant, units);
            self.stalled.insert(number, claim);
            self.record_latency(now.since(since));
        }
    }

    /// Returns when the oldest request will count as stalled.
    pub(super) fn next_release(&self) -> Option<Time> {
        self.taken.get(&self.oldest).map(|(since, ..)| *since + self.stall_timeout())
    }

    fn remove(&mut self, number: u64) -> Option<(Time, Claim, usize)> {
        let removed = self.taken.remove(&number);
        // The shard numbers its requests consecutively, so this takes one step per request on average.
        while !self.taken.is_empty() && !self.taken.contains_key(&self.oldest) {
            self.oldest += 1;
        }
        removed
    }

    /// No request takes more than half of the slots, so that the total stays within what [`Shares`] overcommits.
    fn capped(&self, claim: Claim) -> usize {
        claim.slots.min(self.limit.div_ceil(2))
    }

    fn stall_timeout(&self) -> Duration {
        (self.median_latency * STALL_FACTOR).max(MIN_STALL_TIMEOUT)
    }

    fn record_latency(&mut self, took: Duration) {
        let step = self.median_latency / MEDIAN_STEP_DIVISOR + Duration::from_micros(1);
        self.median_latency = if took > self.median_latency {
            self.median_latency + step
        } else {
            self.median_latency.saturating_sub(step)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Claim = Claim { tenant: Tenant::SYSTEM, slots: 1 };
    const MS: u64 = 1_000;

    /// Runs `count` requests of `took_ms` each in sequence. Returns the next request number and the time.
    fn run(limiter: &mut ConcurrencyLimiter, from: u64, count: u64, took_ms: u64) -> (u64, Time) {
        for number in from..from + count {
            limiter.acquire(number, ONE, Time(number * 1_000 * MS));
            limiter.release(number, Time((number * 1_000 + took_ms) * MS));
        }
        (from + count, Time((from + count) * 1_000 * MS))
    }

    #[test]
    fn distance_allows_more_small_requests_but_not_more_bytes() {
        let allowed = |(round_trip_ms, slots)| {
            let mut limiter = ConcurrencyLimiter::new(256);
            limiter.set_round_trip(Duration::from_millis(round_trip_ms));
            while limiter.has_capacity(ONE.tenant) {
                limiter.acquire(limiter.taken() as u64, Claim { slots, ..ONE }, Time(0));
            }
            limiter.taken()
        };
        assert_eq!([(0, 1), (60, 1), (200, 1), (0, 33), (200, 33)].map(allowed), [256, 1024, 4096, 8, 8]);
    }

    #[test]
    fn stalled_request_loses_its_slot() {
        let mut limiter = ConcurrencyLimiter::new(1);
        let (next, now) = run(&mut limiter, 0, 100, 2);
        limiter.acquire(next, ONE, now);
        limiter.release_stalled(now + Duration::from_millis(99));
        assert!(!limiter.has_capacity(ONE.tenant));
        assert_eq!(limiter.next_release(), Some(now + Duration::from_millis(100)));
        limiter.release_stalled(now + Duration::from_millis(100));
        assert!(limiter.has_capacity(ONE.tenant));
        limiter.release(next, now + Duration::from_secs(2));
    }

    #[test]
    fn stall_timeout_adapts_to_the_median_latency() {
        let mut limiter = ConcurrencyLimiter::new(1);
        let (next, now) = run(&mut limiter, 0, 400, 90);
        limiter.acquire(next, ONE, now);
        limiter.release_stalled(now + Duration::from_millis(500));
        assert!(
            !limiter.has_capacity(ONE.tenant) && limiter.min_timeout() > Duration::from_millis(300),
            "{:?}",
            limiter.median_latency
        );
        // If all requests slow down at once, the estimate also learns from those that lose their slots.
        for number in next + 1..next + 400 {
            limiter.acquire(number, ONE, now);
            limiter.release_stalled(now + Duration::from_secs(2));
        }
        limiter.acquire(next + 400, ONE, now);
        limiter.release_stalled(now + Duration::from_secs(2));
        assert!(!limiter.has_capacity(ONE.tenant), "{:?}", limiter.median_latency);
    }
}
