//! Load shedding: queues or sheds client requests while a shard is at its concurrency limit.

use super::concurrency_limiter::{Claim, ConcurrencyLimiter};
use crate::handle::CoreRequest;
use dunlin_core::replication::{Failure, Outcome};
use dunlin_model::base::{Tenant, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum length of a tenant's queue, above the usual number of client connections. Further requests are shed.
const MAX_WAITING: usize = 16_384;

/// How long a shard counts as overloaded after a request has expired in the queue. This is several times the time
/// needed to finish the requests in flight. Only such an expiry extends the period, so slow requests alone do not cause
/// shedding.
const OVERLOADED_FOR: Duration = Duration::from_secs(2);

/// Requests waiting to start, ordered by queue deadline and then by arrival.
#[derive(Debug)]
pub(super) struct RequestQueue {
    /// A request needs the shard's thread about ten times, and waits behind all runnable work each time. More than a
    /// few hundred concurrent requests only increase latency.
    limiter: ConcurrencyLimiter,
    /// The queues that are not empty.
    waiting: BTreeMap<Tenant, BTreeMap<(Time, u64), QueuedRequest>>,
    arrivals: u64,
    overloaded_until: Time,
    /// If set, no request starts before this time.
    paused_until: Option<Time>,
}

#[derive(Debug)]
struct QueuedRequest {
    request: CoreRequest,
    since: Time,
}

impl RequestQueue {
    /// Creates a queue for a shard that runs at most the given number of requests concurrently.
    pub(super) fn new(max_in_flight: usize) -> Self {
        Self {
            limiter: ConcurrencyLimiter::new(max_in_flight),
            waiting: BTreeMap::new(),
            arrivals: 0,
            overloaded_until: Time(0),
            paused_until: None,
        }
    }

    /// Returns the request if it can start now, and otherwise queues or sheds it.
    ///
    /// A request is queued for at most half its timeout, or less while latency is high. An overloaded shard sheds
    /// requests that are unlikely to finish in time, because their outcome would be unknown and they would delay other
    /// requests.
    pub(super) fn offer(&mut self, mut request: CoreRequest, now: Time) -> Option<CoreRequest> {
        let timeout = Duration::from_millis(*request.0.timeout_ms_mut());
        let tenant = request.2;
        let waiting = self.waiting.get(&request.2).map_or(0, BTreeMap::len);
        let is_overloaded = now < self.overloaded_until && self.limiter.is_busy(tenant);
        if waiting >= MAX_WAITING || (is_overloaded && timeout < self.limiter.min_timeout()) {
            shed(request);
            return None;
        }
        if waiting == 0 && self.can_start(tenant) {
            return Some(request);
        }
        let max_wait = timeout.saturating_sub(self.limiter.min_timeout()).min(timeout / 2);
        self.arrivals += 1;
        self.waiting
            .entry(tenant)
            .or_default()
            .insert((now + max_wait, self.arrivals), QueuedRequest { request, since: now });
        None
    }

    /// Returns the next request that can start, with the queueing time deducted from its timeout. Skips canceled
    /// requests.
    pub(super) fn next(&mut self, now: Time) -> Option<CoreRequest> {
        loop {
            let ready = self.waiting.iter().filter(|(tenant, _)| self.can_start(**tenant));
            let (&tenant, _) = ready.min_by_key(|(_, queue)| queue.keys().next())?;
            let queue = self.waiting.get_mut(&tenant)?;
            let (_, QueuedRequest { mut request, since }) = queue.pop_first()?;
            if queue.is_empty() {
                self.waiting.remove(&tenant);
            }
            if !request.1.is_closed() {
                let timeout_ms = request.0.timeout_ms_mut();
                *timeout_ms = timeout_ms.saturating_sub(now.since(since).as_millis() as u64);
                return Some(request);
            }
        }
    }

    /// Queues all requests until `until`, as if no slot were free.
    pub(super) fn hold(&mut self, until: Time) {
        self.paused_until = Some(until);
    }

    /// See [`ConcurrencyLimiter::set_round_trip`].
    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        self.limiter.set_round_trip(round_trip);
    }

    fn can_start(&self, tenant: Tenant) -> bool {
        self.paused_until.is_none() && self.limiter.has_capacity(tenant)
    }

    /// Records that a request has started. Request numbers must increase.
    pub(super) fn on_start(&mut self, number: u64, claim: Claim, now: Time) {
        self.limiter.acquire(number, claim, now);
    }

    /// Records that a request has finished.
    pub(super) fn on_finish(&mut self, number: u64, now: Time) {
        self.limiter.release(number, now);
    }

    /// Releases the slots of stalled requests and sheds queued requests whose deadline has passed.
    pub(super) fn advance(&mut self, now: Time) {
        self.paused_until = self.paused_until.filter(|until| now < *until);
        self.limiter.release_stalled(now);
        self.waiting.retain(|_, queue| {
            while let Some(first) = queue.first_entry().filter(|first| first.key().0 <= now) {
                shed(first.remove().request);
                self.overloaded_until = now + OVERLOADED_FOR;
            }
            !queue.is_empty()
        });
    }

    /// Drops queued requests whose clients have disconnected, because their values no longer count toward any memory
    /// limit.
    pub(super) fn remove_cancelled(&mut self) {
        self.waiting.retain(|_, queue| {
            queue.retain(|_, queued| !queued.request.1.is_closed());
            !queue.is_empty()
        });
    }

    /// Returns whether a queued request can start now.
    pub(super) fn is_ready(&self) -> bool {
        self.waiting.keys().any(|tenant| self.can_start(*tenant))
    }

    /// Returns the latest time at which to call [`Self::advance`].
    pub(super) fn deadline(&self) -> Time {
        let Some((shed_at, _)) = self.waiting.values().filter_map(|queue| queue.keys().next()).min() else {
            return Time::NEVER;
        };
        self.paused_until.into_iter().chain(self.limiter.next_release()).fold(*shed_at, Time::min)
    }

    /// Returns the numbers of requests in flight and in the queue.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.limiter.taken(), self.waiting.values().map(BTreeMap::len).sum())
    }

    /// Removes and returns all queued requests.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = CoreRequest> {
        std::mem::take(&mut self.waiting).into_values().flat_map(BTreeMap::into_values).map(|queued| queued.request)
    }
}

pub(super) fn shed((_, client_tx, ..): CoreRequest) {
    // The client may have disconnected.
    let _ = client_tx.send(Outcome::Failed(Failure::Overloaded));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::SharedCharges;
    use dunlin_core::replication::ClientRequest;
    use dunlin_core::replication::{Command, Operation, Options};
    use dunlin_model::base::Key;
    use tokio::sync::oneshot;

    const ONE: Claim = Claim { tenant: Tenant::SYSTEM, slots: 1 };
    const NOW: Time = Time(5_000_000);

    fn after(ms: u64) -> Time {
        NOW + Duration::from_millis(ms)
    }

    /// Returns a GET request for `key` and the receiver for its outcome.
    fn client(key: &str, timeout_ms: u64) -> (CoreRequest, oneshot::Receiver<Outcome>) {
        let options = Options { timeout_ms, ..Options::default() };
        let command = Command { key: Key::new(key).unwrap(), operation: Operation::Get, options };
        let (client_tx, outcome) = oneshot::channel();
        ((ClientRequest::Command(command.into()), client_tx, Tenant::SYSTEM, SharedCharges::default()), outcome)
    }

    fn started(request: Option<CoreRequest>) -> Option<(String, u64)> {
        match request?.0 {
            ClientRequest::Command(command) => Some((command.key.to_string(), command.options.timeout_ms)),
            ClientRequest::List(_) | ClientRequest::Strong(_) | ClientRequest::Changes(_) => None,
        }
    }

    /// Returns a queue whose only slot is occupied.
    fn full() -> RequestQueue {
        let mut queue = RequestQueue::new(1);
        let (request, _outcome) = client("first", 2_000);
        assert!(queue.offer(request, NOW).is_some(), "a request starts immediately if a slot is free");
        queue.on_start(1, ONE, NOW);
        queue
    }

    #[test]
    fn earliest_deadline_starts_first_with_its_remaining_timeout() {
        let (mut queue, mut outcomes) = (full(), Vec::new());
        for (key, timeout_ms) in [("a", 2_000), ("gone", 2_000), ("b", 2_000), ("short", 1_000)] {
            let (request, outcome) = client(key, timeout_ms);
            assert!(queue.offer(request, NOW).is_none());
            outcomes.extend((key != "gone").then_some(outcome));
        }
        assert!(!queue.is_ready() && queue.next(after(50)).is_none());
        queue.on_finish(1, after(50));
        assert_eq!(queue.deadline(), after(500));
        let order: Vec<_> = std::iter::from_fn(|| started(queue.next(after(50)))).collect();
        assert_eq!(order, [("short".into(), 950), ("a".into(), 1_950), ("b".into(), 1_950)]);
        assert_eq!((queue.is_ready(), queue.deadline()), (false, Time::NEVER));
    }

    #[test]
    fn other_tenant_passes_a_full_queue() {
        let mut queue = full();
        (0..MAX_WAITING).for_each(|_| assert!(queue.offer(client("k", 1_000).0, NOW).is_none()));
        let ((request, client, _, charges), _outcome) = client("k", 1_000);
        assert!(queue.offer((request, client, Tenant::named("bob"), charges), NOW).is_some());
    }

    #[test]
    fn request_is_shed_after_half_its_timeout() {
        let mut queue = full();
        let ((short, mut short_outcome), (long, _long_outcome)) = (client("short", 100), client("long", 300));
        assert!(queue.offer(short, NOW).or(queue.offer(long, NOW)).is_none());
        queue.advance(after(49));
        assert!(short_outcome.try_recv().is_err());
        queue.advance(after(50));
        assert_eq!(short_outcome.try_recv(), Ok(Outcome::Failed(Failure::Overloaded)));
        assert_eq!(queue.deadline(), after(100), "the first request counts as stalled by then");
        queue.advance(after(100));
        assert_eq!(started(queue.next(after(100))), Some(("long".into(), 200)));
    }

    #[test]
    fn short_timeout_is_shed_despite_free_slot_only_during_overload() {
        let begins = |queue: &mut RequestQueue, timeout_ms, now| queue.offer(client("k", timeout_ms).0, now).is_some();
        let mut queue = RequestQueue::new(8);
        for number in 0..400 {
            queue.on_start(number, ONE, NOW);
            queue.on_finish(number, after(300));
        }
        for number in 400..408 {
            assert!(begins(&mut queue, 500, NOW), "high latency alone does not cause shedding");
            queue.on_start(number, ONE, NOW);
        }
        assert!(!begins(&mut queue, 500, NOW));
        queue.advance(NOW);
        (403..408).for_each(|number| queue.on_finish(number, after(300)));

        let (short, mut outcome) = client("short", 500);
        assert!(queue.offer(short, after(1_999)).is_none());
        assert_eq!(outcome.try_recv(), Ok(Outcome::Failed(Failure::Overloaded)));
        assert!(begins(&mut queue, 2_000, after(1_999)), "the timeout is long enough");
        assert!(begins(&mut queue, 500, after(2_000)), "shedding does not extend the overload period");
        queue.on_finish(402, after(300));
        assert!(begins(&mut queue, 500, after(300)), "few requests are in flight");
    }

    #[test]
    fn full_queue_sheds_new_requests_and_drops_cancelled_ones() {
        let mut queue = full();
        for _ in 0..MAX_WAITING {
            assert!(queue.offer(client("k", 1_000).0, NOW).is_none());
        }
        let (request, mut outcome) = client("k", 1_000);
        assert!(queue.offer(request, NOW).is_none());
        assert_eq!(outcome.try_recv(), Ok(Outcome::Failed(Failure::Overloaded)));
        assert_eq!(queue.counts(), (1, MAX_WAITING));
        queue.remove_cancelled();
        assert_eq!((queue.counts(), queue.take_all().count()), ((1, 0), 0));
    }
}
