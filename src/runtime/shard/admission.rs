//! Commands that wait until their shard has got on with what it has begun.

use super::concurrency_limiter::ConcurrencyLimiter;
use crate::base::Time;
use crate::replication::{Failure, Outcome};
use crate::runtime::http::CoreRequest;
use std::collections::BTreeMap;
use std::time::Duration;

/// Most that wait; further ones are shed. More than clients are usually connected.
const MAX_WAITING: usize = 16_384;

/// How long a shard counts as overloaded after somebody has waited in vain: several times as long as it takes to work off its places.
/// Nothing else prolongs that: slow commands keep nobody out unless they fill all places (docs/decisions/0061, "Price").
const OVERLOADED_FOR: Duration = Duration::from_secs(2);

/// Those that wait, by when they are given up: whoever has less time comes first, and equals as they came.
#[derive(Debug)]
pub(super) struct AdmissionQueue {
    /// Each command needs the shard's thread some ten times, and each time waits for all that is ready to run: beyond a few
    /// hundred, more of them only make every one slower (docs/decisions/0061).
    limiter: ConcurrencyLimiter,
    waiting: BTreeMap<(Time, u64), QueuedRequest>,
    arrivals: u64,
    overloaded_until: Time,
}

#[derive(Debug)]
struct QueuedRequest {
    request: CoreRequest,
    since: Time,
}

impl AdmissionQueue {
    /// For a shard that works on at most so many commands at once.
    pub(super) fn new(max_under_way: usize) -> Self {
        Self {
            limiter: ConcurrencyLimiter::new(max_under_way),
            waiting: BTreeMap::new(),
            arrivals: 0,
            overloaded_until: Time(0),
        }
    }

    /// A command that may begin at once comes back; others wait, at most half of their time-out, or less while the work itself
    /// takes long. An overloaded shard does not begin one that it would hardly end in time: that would be in doubt, and delay the others.
    pub(super) fn admit(&mut self, mut request: CoreRequest, now: Time) -> Option<CoreRequest> {
        let timeout = Duration::from_millis(request.0.options_mut().timeout_ms);
        let is_overloaded = now < self.overloaded_until && self.limiter.is_busy();
        if self.waiting.len() >= MAX_WAITING || (is_overloaded && timeout < self.limiter.min_timeout()) {
            shed(request);
            return None;
        }
        if self.waiting.is_empty() && self.limiter.has_capacity() {
            return Some(request);
        }
        let patience = timeout.saturating_sub(self.limiter.min_timeout()).min(timeout / 2);
        self.arrivals += 1;
        self.waiting.insert((now + patience, self.arrivals), QueuedRequest { request, since: now });
        None
    }

    /// The next that may begin, with what is left of its time. Whoever has gone away is passed over.
    pub(super) fn next(&mut self, now: Time) -> Option<CoreRequest> {
        if !self.limiter.has_capacity() {
            return None;
        }
        let mut in_order = std::iter::from_fn(|| self.waiting.pop_first());
        let (_, QueuedRequest { request: (mut asked, answer), since }) =
            in_order.find(|(_, held)| !held.request.1.is_closed())?;
        let options = asked.options_mut();
        options.timeout_ms = options.timeout_ms.saturating_sub(now.since(since).as_millis() as u64);
        Some((asked, answer))
    }

    /// A command begins. Numbers ascend.
    pub(super) fn on_start(&mut self, number: u64, now: Time) {
        self.limiter.acquire(number, now);
    }

    /// A command was answered.
    pub(super) fn on_finish(&mut self, number: u64, now: Time) {
        self.limiter.release(number, now);
    }

    /// Sheds those that have waited too long: nothing was written. Looks for places that have become free.
    pub(super) fn advance(&mut self, now: Time) {
        self.limiter.release_stalled(now);
        while let Some(first) = self.waiting.first_entry().filter(|first| first.key().0 <= now) {
            shed(first.remove().request);
            self.overloaded_until = now + OVERLOADED_FOR;
        }
    }

    /// Forgets those whose clients have gone away: their values are counted nowhere any more.
    pub(super) fn remove_cancelled(&mut self) {
        self.waiting.retain(|_, held| !held.request.1.is_closed());
    }

    /// May the next one begin now?
    pub(super) fn is_ready(&self) -> bool {
        !self.waiting.is_empty() && self.limiter.has_capacity()
    }

    /// When to call [`Backlog::advance`] at the latest.
    pub(super) fn deadline(&self) -> Time {
        let given_up = self.waiting.first_key_value().map(|((due, _), _)| *due);
        given_up.map_or(Time::NEVER, |due| self.limiter.next_release().map_or(due, |free| due.min(free)))
    }

    /// How many are under way and how many wait.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.limiter.taken(), self.waiting.len())
    }

    /// Takes out all that wait, when the shard ends.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = CoreRequest> {
        std::mem::take(&mut self.waiting).into_values().map(|held| held.request)
    }
}

fn shed((_, answer): CoreRequest) {
    // A client that has gone away is no failure.
    let _ = answer.send(Outcome::Failed(Failure::Overloaded));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Key;
    use crate::replication::{Command, Operation, Options};
    use crate::runtime::http::ClientRequest;
    use tokio::sync::oneshot;

    const NOW: Time = Time(5_000_000);

    fn after(ms: u64) -> Time {
        NOW + Duration::from_millis(ms)
    }

    /// A client that waits so long for `key`.
    fn client(key: &str, timeout_ms: u64) -> (CoreRequest, oneshot::Receiver<Outcome>) {
        let options = Options { timeout_ms, ..Options::default() };
        let command = Command { key: Key::new(key).unwrap(), operation: Operation::Get, options };
        let (answer, outcome) = oneshot::channel();
        ((ClientRequest::Command(command), answer), outcome)
    }

    fn begun(request: Option<CoreRequest>) -> Option<(String, u64)> {
        match request?.0 {
            ClientRequest::Command(command) => Some((command.key.to_string(), command.options.timeout_ms)),
            ClientRequest::List(_) => None,
        }
    }

    /// With one place, which is taken.
    fn full() -> AdmissionQueue {
        let mut backlog = AdmissionQueue::new(1);
        let (request, _outcome) = client("first", 2_000);
        assert!(backlog.admit(request, NOW).is_some(), "nobody waits for a free place");
        backlog.on_start(1, NOW);
        backlog
    }

    #[test]
    fn whoever_has_less_time_comes_first_with_what_is_left_of_it() {
        let (mut backlog, mut outcomes) = (full(), Vec::new());
        for (key, timeout_ms) in [("a", 2_000), ("gone", 2_000), ("b", 2_000), ("hasty", 1_000)] {
            let (request, outcome) = client(key, timeout_ms);
            assert!(backlog.admit(request, NOW).is_none());
            outcomes.extend((key != "gone").then_some(outcome));
        }
        assert!(!backlog.is_ready() && backlog.next(after(50)).is_none());
        backlog.on_finish(1, after(50));
        assert_eq!(backlog.deadline(), after(500));
        let order: Vec<_> = std::iter::from_fn(|| begun(backlog.next(after(50)))).collect();
        assert_eq!(order, [("hasty".into(), 950), ("a".into(), 1_950), ("b".into(), 1_950)]);
        assert_eq!((backlog.is_ready(), backlog.deadline()), (false, Time::NEVER));
    }

    #[test]
    fn whoever_has_waited_for_half_of_its_time_is_shed() {
        let mut backlog = full();
        let ((hasty, mut of_hasty), (patient, _of_patient)) = (client("hasty", 100), client("patient", 300));
        assert!(backlog.admit(hasty, NOW).or(backlog.admit(patient, NOW)).is_none());
        backlog.advance(after(49));
        assert!(of_hasty.try_recv().is_err());
        backlog.advance(after(50));
        assert_eq!(of_hasty.try_recv(), Ok(Outcome::Failed(Failure::Overloaded)));
        assert_eq!(backlog.deadline(), after(100), "then the first one must be waiting for others");
        backlog.advance(after(100));
        assert_eq!(begun(backlog.next(after(100))), Some(("patient".into(), 200)));
    }

    #[test]
    fn whoever_has_too_little_time_is_refused_a_free_place_only_in_an_overload() {
        let begins =
            |backlog: &mut AdmissionQueue, timeout_ms, now| backlog.admit(client("k", timeout_ms).0, now).is_some();
        let mut backlog = AdmissionQueue::new(8);
        for number in 0..400 {
            backlog.on_start(number, NOW);
            backlog.on_finish(number, after(300));
        }
        for number in 400..408 {
            assert!(begins(&mut backlog, 500, NOW), "slow, and nobody has waited in vain");
            backlog.on_start(number, NOW);
        }
        assert!(!begins(&mut backlog, 500, NOW));
        backlog.advance(NOW);
        (403..408).for_each(|number| backlog.on_finish(number, after(300)));

        let (hasty, mut outcome) = client("hasty", 500);
        assert!(backlog.admit(hasty, after(1_999)).is_none());
        assert_eq!(outcome.try_recv(), Ok(Outcome::Failed(Failure::Overloaded)));
        assert!(begins(&mut backlog, 2_000, after(1_999)), "time enough");
        assert!(begins(&mut backlog, 500, after(2_000)), "such a refusal does not prolong it");
        backlog.on_finish(402, after(300));
        assert!(begins(&mut backlog, 500, after(300)), "so few do not hold each other up");
    }

    #[test]
    fn a_full_one_sheds_the_newcomer_unless_others_have_gone() {
        let mut backlog = full();
        for _ in 0..MAX_WAITING {
            assert!(backlog.admit(client("k", 1_000).0, NOW).is_none());
        }
        let (request, mut outcome) = client("k", 1_000);
        assert!(backlog.admit(request, NOW).is_none());
        assert_eq!(outcome.try_recv(), Ok(Outcome::Failed(Failure::Overloaded)));
        assert_eq!(backlog.counts(), (1, MAX_WAITING));
        backlog.remove_cancelled();
        assert_eq!((backlog.counts(), backlog.take_all().count()), ((1, 0), 0));
    }
}
