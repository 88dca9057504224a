//! Tracks how quickly peers respond, to choose replicas and to time hedged requests.

use super::hedge_delay::HedgeDelay;
use crate::control::View;
use crate::replication::Want;
use dunlin_model::base::{NodeId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A peer is slow if its average latency exceeds that of the fastest alternative by this factor. A smaller difference
/// can be due to load alone.
const SLOW_FACTOR: u64 = 4;

/// Latencies up to this never count as slow, because they occur on any busy machine.
const MIN_SLOW_LATENCY: Duration = Duration::from_millis(10);

/// A slow peer is tried again after this long without a request. If it is still slow, the backoff doubles.
const MIN_BACKOFF: Duration = Duration::from_secs(1);

const MAX_BACKOFF: Duration = Duration::from_secs(32);

/// An unresponsive proposer is tried again this long after the first request that it has not answered.
const STRONG_BACKOFF: Duration = Duration::from_secs(5);

/// How long listings avoid a late peer. The alternative may be in another zone.
const PAGE_BACKOFF: Duration = Duration::from_secs(30);

/// The number of round trips in a forwarded write: the forward, the context read and the replication.
const FORWARD_ROUND_TRIPS: u64 = 3;

/// Each new latency contributes `1 / WEIGHT` to the moving average.
const WEIGHT: u64 = 8;

/// Maximum number of timed requests in flight per peer. The oldest are dropped, since a sample is sufficient.
const MAX_TIMED: usize = 32;

/// How long the progress of bulk data can postpone a timeout. The request may have been lost while other data advances.
const MAX_BULK_WAIT: Duration = Duration::from_secs(120);

/// The bounds of [`Peers::timeout`]. The minimum allows for the scheduling delays of a busy machine.
const MIN_TIMEOUT: Duration = Duration::from_millis(40);
const MAX_TIMEOUT: Duration = Duration::from_secs(1);

/// A response time extends the timeout for between one and two periods of this length.
const ESTIMATE_PERIOD: Duration = Duration::from_secs(2);

/// The kind of a timed request. Each kind has its own latency statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Reading a key.
    Read,
    /// Coordinating a forwarded write.
    Forward,
}

/// What a peer is expected to send. The kinds are separate because a peer can be slow at one of them alone: with a slow
/// disk it still sends messages, but no votes or pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// Any message, after a request.
    Message,
    /// The response to any request about strong keys.
    StrongResponse,
    /// Any response, after a request that needs neither a disk nor other nodes.
    Probe,
    /// A page of a listing, after one has been late.
    Page,
}

impl Awaited {
    const KINDS: usize = Awaited::Page as usize + 1;

    /// Returns the time after which a wait is forgotten. A peer that is avoided gets no requests, and may never end it.
    fn expiry(self) -> Duration {
        match self {
            Awaited::Message => MAX_BACKOFF,
            Awaited::StrongResponse | Awaited::Probe => STRONG_BACKOFF,
            Awaited::Page => PAGE_BACKOFF,
        }
    }
}

/// The result of [`Peers::check`], with the time for the next check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    Wait(Time),
    /// The caller must send a probe.
    Probe(Time),
    /// The peer has been silent for its timeout after a probe.
    Unresponsive,
}

/// One shard's statistics about its peers. They only affect routing; the failure detector decides which peers are down.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The start of the current wait for each kind of [`Awaited`].
    waits: [Option<Time>; Awaited::KINDS],
    longest_wait: LongestWait,
    last_response_at: Time,
    bulk_progress_at: Time,
    reads: Latency,
    forwards: Latency,
    values: HedgeDelay,
    /// Tracked separately, because outlines usually come from memory while values may come from disk.
    outlines: HedgeDelay,
}

/// The longest recent wait for a response, in nanoseconds. An average would hide the pauses of a busy peer among its
/// many fast responses.
#[derive(Debug, Default)]
struct LongestWait {
    period_start: Time,
    /// The end of the wait that has set `current`. Other waits that include this time belong to the same pause.
    raised_at: Time,
    current: u64,
    previous: u64,
}

/// One peer's latency for one kind of request.
#[derive(Debug)]
struct Latency {
    /// Ids and send times of the timed requests in flight, oldest first.
    timed: VecDeque<(u64, Time)>,
    sent_at: Time,
    responded_at: Time,
    /// Exponentially weighted moving average, in nanoseconds.
    average: Option<u64>,
    /// How long the peer is avoided while it is slow, in nanoseconds.
    backoff: u64,
}

/// A peer's rank, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Responsive,
    Slow,
    Silent,
}

impl Peers {
    /// Starts to wait for a peer, unless a wait of this kind is in progress.
    pub(crate) fn start_wait(&mut self, node: NodeId, awaited: Awaited, now: Time) {
        self.peers.entry(node).or_default().start_wait(awaited, now);
    }

    /// Records that a peer has sent what was awaited.
    pub(crate) fn end_wait(&mut self, node: NodeId, awaited: Awaited) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.end_wait(awaited);
        }
    }

    /// Returns how long a wait has lasted, or `None` if it has ended or expired.
    pub(crate) fn waited(&self, node: NodeId, awaited: Awaited, now: Time) -> Option<Duration> {
        self.peers.get(&node)?.waited_ns(awaited, now).map(Duration::from_nanos)
    }

    /// Returns whether a wait has lasted for the peer's [`Self::timeout`].
    pub(crate) fn is_overdue(&self, node: NodeId, awaited: Awaited, now: Time, view: &View) -> bool {
        self.waited(node, awaited, now).is_some_and(|waited| waited >= self.timeout(node, now, view.round_trip(node)))
    }

    /// Ends all waits for a peer that has restarted or reconnected, because the requests are lost.
    pub(crate) fn on_peer_up(&mut self, node: NodeId) {
        self.peers.entry(node).or_default().waits.fill(None);
    }

    /// Records a request that expects a response.
    pub(crate) fn on_request(&mut self, node: NodeId, now: Time) {
        self.start_wait(node, Awaited::Message, now);
    }

    /// Records a request whose latency is measured.
    pub(crate) fn on_timed_request(&mut self, node: NodeId, work: Work, request: u64, now: Time) {
        let peer = self.peers.entry(node).or_default();
        peer.start_wait(Awaited::Message, now);
        peer.latency_mut(work).on_request(request, now);
    }

    /// Records that queued bulk data to or from a peer has advanced.
    pub(crate) fn on_bulk_progress(&mut self, node: NodeId, now: Time) {
        self.peers.entry(node).or_default().bulk_progress_at = now;
    }

    /// Returns the time from which the timeout of a bulk transfer counts, given the time of its request.
    pub(crate) fn bulk_progress_at(&self, node: NodeId, sent_at: Time) -> Time {
        self.peers.get(&node).map_or(sent_at, |peer| peer.bulk_progress_at.clamp(sent_at, sent_at + MAX_BULK_WAIT))
    }

    /// Records any response from a peer. Its own requests would not prove that it receives messages.
    pub(crate) fn on_any_response(&mut self, node: NodeId, now: Time) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.last_response_at = now;
            peer.end_wait(Awaited::Probe);
            if let Some(since) = peer.end_wait(Awaited::Message) {
                peer.longest_wait.record(since, now);
            }
        }
    }

    /// Distinguishes a failed peer from one that needs long for a request. All requests share its probes.
    pub(crate) fn check(&mut self, node: NodeId, now: Time, round_trip: Duration) -> Liveness {
        let timeout = self.timeout(node, now, round_trip);
        let peer = self.peers.entry(node).or_default();
        match peer.waited_ns(Awaited::Probe, now).map(Duration::from_nanos) {
            Some(waited) if waited >= timeout => Liveness::Unresponsive,
            Some(waited) => Liveness::Wait(now + (timeout - waited)),
            None if now < peer.last_response_at + timeout / 2 => Liveness::Wait(peer.last_response_at + timeout / 2),
            None => {
                peer.start_wait(Awaited::Probe, now);
                peer.start_wait(Awaited::Message, now);
                Liveness::Probe(now + timeout)
            }
        }
    }

    /// Records any response about strong keys.
    pub(crate) fn on_strong_response(&mut self, node: NodeId, now: Time) {
        if let Some(peer) = self.peers.get_mut(&node)
            && let Some(since) = peer.end_wait(Awaited::StrongResponse)
        {
            peer.longest_wait.record(since, now);
        }
    }

    /// Returns how long a peer at a distance of `round_trip` may be silent after a request, before another node takes over.
    pub(crate) fn timeout(&self, node: NodeId, now: Time, round_trip: Duration) -> Duration {
        let longest = self.peers.get(&node).map_or(0, |peer| peer.longest_wait.get(now));
        (MIN_TIMEOUT + Duration::from_nanos(longest)).min(MAX_TIMEOUT) + 2 * round_trip
    }

    /// Records the response to a timed request, even if it is no longer needed.
    pub(crate) fn on_response(&mut self, node: NodeId, work: Work, request: u64, now: Time) {
        self.peers.entry(node).or_default().latency_mut(work).on_response(request, now);
    }

    /// Records the latency of a read response that arrived while it was still needed.
    pub(crate) fn record_read_latency(&mut self, node: NodeId, want: Want, sent_at: Time, now: Time) {
        let peer = self.peers.entry(node).or_default();
        match want {
            Want::Values => peer.values.record(sent_at, now),
            Want::Outline => peer.outlines.record(sent_at, now),
        }
    }

    /// Sorts `nodes` stably: responsive peers, then slow ones, then those silent for longer than `timeout` after a
    /// request. `farthest` is their longest round-trip time. A delay that it explains does not count against any peer.
    pub(crate) fn rank(&self, nodes: &mut [NodeId], work: Work, now: Time, timeout: Duration, farthest: Duration) {
        let farthest = nanos(farthest);
        // A near peer is also silent while it coordinates a write with distant replicas.
        let timeout = nanos(timeout).saturating_add(farthest * FORWARD_ROUND_TRIPS);
        let network = match work {
            Work::Read => farthest,
            Work::Forward => farthest * FORWARD_ROUND_TRIPS,
        };
        let mut has_silent = false;
        let mut fastest: Option<u64> = None;
        let mut slowest = 0;
        for peer in nodes.iter().filter_map(|node| self.peers.get(node)) {
            let latency = peer.latency(work);
            slowest = latency.current_ns(now).max(slowest);
            if peer.is_silent(now, timeout) {
                has_silent = true;
            } else if let Some(average) = latency.average {
                fastest = Some(fastest.unwrap_or(average).min(average));
            }
        }
        let slow = (fastest.unwrap_or(0) * SLOW_FACTOR).max(nanos(MIN_SLOW_LATENCY) + network);
        if !has_silent && slowest <= slow {
            return;
        }
        nodes.sort_by_key(|node| match self.peers.get(node) {
            Some(peer) if peer.is_silent(now, timeout) => Rank::Silent,
            Some(peer) if peer.latency(work).current_ns(now) > slow => Rank::Slow,
            _ => Rank::Responsive,
        });
    }

    /// Returns whether a peer was sent a read at this same instant. Messages to one peer in one batch share datagrams,
    /// and so do their responses.
    pub(crate) fn was_queried_at(&self, node: NodeId, now: Time) -> bool {
        self.peers.get(&node).and_then(|peer| peer.reads.timed.back()).is_some_and(|(_, sent_at)| *sent_at == now)
    }

    /// Returns how long to wait for `node` before sending a hedged read, or `None` if there are no samples.
    pub(crate) fn hedge_delay(&self, node: NodeId, want: Want) -> Option<Duration> {
        let peer = self.peers.get(&node)?;
        match want {
            Want::Values => peer.values.get(),
            Want::Outline => peer.outlines.get(),
        }
    }
}

impl Peer {
    fn start_wait(&mut self, awaited: Awaited, now: Time) {
        if self.waited_ns(awaited, now).is_none()
            && let Some(since) = self.waits.get_mut(awaited as usize)
        {
            *since = Some(now);
        }
    }

    /// Returns the start of the wait, if there was one.
    fn end_wait(&mut self, awaited: Awaited) -> Option<Time> {
        self.waits.get_mut(awaited as usize)?.take()
    }

    fn waited_ns(&self, awaited: Awaited, now: Time) -> Option<u64> {
        let waited = now.nanos_since((*self.waits.get(awaited as usize)?)?);
        if waited < nanos(awaited.expiry()) { Some(waited) } else { None }
    }

    fn is_silent(&self, now: Time, timeout_ns: u64) -> bool {
        self.waited_ns(Awaited::Message, now).is_some_and(|waited| waited > timeout_ns)
    }

    fn latency(&self, work: Work) -> &Latency {
        match work {
            Work::Read => &self.reads,
            Work::Forward => &self.forwards,
        }
    }

    fn latency_mut(&mut self, work: Work) -> &mut Latency {
        match work {
            Work::Read => &mut self.reads,
            Work::Forward => &mut self.forwards,
        }
    }
}

impl LongestWait {
    fn record(&mut self, since: Time, now: Time) {
        let periods = self.periods_until(now);
        if periods > 0 {
            self.previous = if periods == 1 { self.current } else { 0 };
            self.current = 0;
            self.period_start = now;
        }
        let waited = now.nanos_since(since);
        // An outage, a single pause or a lost request must not delay the reaction to the next failure by much.
        if waited > self.current && waited <= nanos(MAX_TIMEOUT) && since >= self.raised_at {
            self.current = waited.min(nanos(MIN_TIMEOUT) + 2 * self.current.max(self.previous));
            self.raised_at = now;
        }
    }

    fn get(&self, now: Time) -> u64 {
        match self.periods_until(now) {
            0 => self.current.max(self.previous),
            1 => self.current,
            _ => 0,
        }
    }

    fn periods_until(&self, now: Time) -> u64 {
        now.nanos_since(self.period_start) / nanos(ESTIMATE_PERIOD)
    }
}

impl Default for Latency {
    fn default() -> Self {
        let timed = VecDeque::new();
        let never = Time::default();
        Latency { timed, sent_at: never, responded_at: never, average: None, backoff: nanos(MIN_BACKOFF) }
    }
}

impl Latency {
    fn on_request(&mut self, request: u64, now: Time) {
        if self.timed.len() == MAX_TIMED {
            self.timed.pop_front();
        }
        self.timed.push_back((request, now));
        self.sent_at = now;
    }

    fn on_response(&mut self, request: u64, now: Time) {
        let Some(at) = self.timed.iter().position(|(timed, _)| *timed == request) else { return };
        // Older requests that are still open may never get a response, so drop them.
        for _ in 0..at {
            self.timed.pop_front();
        }
        let Some((_, sent_at)) = self.timed.pop_front() else { return };
        let after = now.nanos_since(sent_at);
        // Discard an outdated average.
        let average = self.average.filter(|_| now.nanos_since(self.responded_at) < nanos(MIN_BACKOFF));
        if after <= nanos(MIN_SLOW_LATENCY) {
            self.backoff = nanos(MIN_BACKOFF);
        } else if average != self.average {
            self.backoff = (2 * self.backoff).min(nanos(MAX_BACKOFF));
        }
        self.average = Some(average.map_or(after, |average| (average * (WEIGHT - 1) + after) / WEIGHT));
        self.responded_at = now;
    }

    /// Returns the greater of the average latency and the age of the oldest open request, or 0 after the backoff.
    /// Checking open requests avoids sending more requests to the peer until its late response arrives.
    fn current_ns(&self, now: Time) -> u64 {
        if now.nanos_since(self.sent_at) >= self.backoff {
            return 0;
        }
        let awaited = self.timed.front().map_or(0, |(_, sent_at)| now.nanos_since(*sent_at));
        self.average.unwrap_or(0).max(awaited)
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(200);
    const BOTH: [NodeId; 2] = [NodeId(1), NodeId(2)];

    fn at(ms: u64) -> Time {
        Time(ms * 1000)
    }

    fn first(peers: &Peers, work: Work, now: Time) -> NodeId {
        let mut nodes = BOTH;
        peers.rank(&mut nodes, work, now, TIMEOUT, Duration::ZERO);
        nodes[0]
    }

    /// Records a request sent at `from_ms` whose response takes `for_ms`.
    fn round_trip(peers: &mut Peers, node: u64, work: Work, from_ms: u64, for_ms: u64) {
        peers.on_timed_request(NodeId(node), work, from_ms, at(from_ms));
        peers.on_any_response(NodeId(node), at(from_ms + for_ms));
        peers.on_response(NodeId(node), work, from_ms, at(from_ms + for_ms));
    }

    #[test]
    fn pause_counts_once_and_an_outage_does_not_count() {
        for (pause_ms, expected) in [(600, 80), (1_500, 40)] {
            let mut peers = Peers::default();
            peers.start_wait(NodeId(1), Awaited::StrongResponse, at(0));
            round_trip(&mut peers, 1, Work::Read, 0, pause_ms);
            peers.on_strong_response(NodeId(1), at(pause_ms + 1));
            assert_eq!(peers.timeout(NodeId(1), at(pause_ms + 1), Duration::ZERO).as_millis(), expected);
        }
    }

    #[test]
    fn timeout_follows_repeated_slow_responses_and_recovers() {
        let mut peers = Peers::default();
        let timeout = |peers: &Peers, ms| peers.timeout(NodeId(1), at(ms), Duration::ZERO).as_millis();
        for (from_ms, expected) in [(0, 80), (200, 160), (400, 240), (600, 240)] {
            round_trip(&mut peers, 1, Work::Read, from_ms, 200);
            assert_eq!(timeout(&peers, from_ms + 200), expected);
        }
        round_trip(&mut peers, 1, Work::Read, 2_000, 1);
        assert_eq!([3_000, 5_000, 7_000].map(|ms| timeout(&peers, ms)), [240, 41, 40]);
    }

    #[test]
    fn peer_is_silent_only_while_a_request_is_open() {
        let mut peers = Peers::default();
        peers.on_request(NodeId(1), at(0));
        peers.on_request(NodeId(1), at(150));
        assert_eq!(first(&peers, Work::Read, at(200)), NodeId(1));
        assert_eq!(first(&peers, Work::Read, at(201)), NodeId(2));
        assert_eq!(first(&peers, Work::Read, at(0) + MAX_BACKOFF), NodeId(1), "the request may be lost");
        peers.on_any_response(NodeId(1), at(9_000));
        assert_eq!(first(&peers, Work::Read, at(9_000)), NodeId(1));
    }

    #[test]
    fn waits_end_and_expire_separately_but_all_end_with_a_restart() {
        let mut peers = Peers::default();
        let node = NodeId(1);
        let kinds = [Awaited::Message, Awaited::StrongResponse, Awaited::Page];
        let waiting = |peers: &Peers, now| kinds.map(|awaited| peers.waited(node, awaited, now).is_some());
        for awaited in kinds {
            peers.start_wait(node, awaited, at(0));
        }
        peers.on_any_response(node, at(1));
        assert_eq!(waiting(&peers, at(1)), [false, true, true]);
        assert_eq!(waiting(&peers, at(0) + STRONG_BACKOFF), [false, false, true]);
        peers.on_peer_up(node);
        assert_eq!(waiting(&peers, at(1)), [false; 3]);
    }

    #[test]
    fn slow_peer_is_ranked_last_until_it_recovers() {
        let mut peers = Peers::default();
        round_trip(&mut peers, 2, Work::Read, 0, 5);
        round_trip(&mut peers, 1, Work::Read, 10, 20);
        assert_eq!(first(&peers, Work::Read, at(30)), NodeId(1), "exactly four times slower is tolerated");
        round_trip(&mut peers, 1, Work::Read, 40, 200);
        assert_eq!(first(&peers, Work::Read, at(300)), NodeId(2));
        assert_eq!(first(&peers, Work::Forward, at(300)), NodeId(1), "forwards are tracked separately");
        assert_eq!(first(&peers, Work::Read, at(1_040)), NodeId(1), "retried after the backoff");
        peers.on_timed_request(NodeId(1), Work::Read, 7, at(1_040));
        peers.on_any_response(NodeId(1), at(9_000));
        assert_eq!(first(&peers, Work::Read, at(1_041)), NodeId(2), "only one request probes the peer");
        peers.on_response(NodeId(1), Work::Read, 7, at(1_300));
        assert_eq!(first(&peers, Work::Read, at(2_100)), NodeId(2), "still slow, so the backoff doubles");
        assert_eq!(first(&peers, Work::Read, at(3_040)), NodeId(1));
        round_trip(&mut peers, 1, Work::Read, 3_040, 5);
        assert_eq!(first(&peers, Work::Read, at(3_046)), NodeId(1), "the peer has recovered");
    }

    #[test]
    fn peer_is_slow_as_soon_as_a_response_is_late() {
        let mut peers = Peers::default();
        for request in 0..2 {
            peers.on_timed_request(NodeId(1), Work::Forward, request, at(0));
        }
        assert_eq!(first(&peers, Work::Forward, at(10)), NodeId(1));
        assert_eq!(first(&peers, Work::Forward, at(11)), NodeId(2));
        peers.on_response(NodeId(1), Work::Forward, 1, at(1));
        assert_eq!(first(&peers, Work::Forward, at(11)), NodeId(1), "older open requests are dropped");
    }

    #[test]
    fn slowness_is_relative_to_responsive_peers_and_has_a_minimum() {
        let mut peers = Peers::default();
        round_trip(&mut peers, 1, Work::Forward, 0, 10);
        round_trip(&mut peers, 2, Work::Forward, 0, 0);
        assert_eq!(first(&peers, Work::Forward, at(11)), NodeId(1));
        round_trip(&mut peers, 1, Work::Forward, 20, 900);
        assert_eq!(first(&peers, Work::Forward, at(921)), NodeId(2));
        peers.on_request(NodeId(2), at(921));
        assert_eq!(first(&peers, Work::Forward, at(1_200)), NodeId(1), "the faster peer is silent");
    }

    #[test]
    fn outlines_and_values_have_separate_hedge_delays() {
        let (mut peers, node) = (Peers::default(), NodeId(1));
        peers.record_read_latency(node, Want::Values, at(0), at(5));
        (10..100).for_each(|ms| peers.record_read_latency(node, Want::Outline, at(ms), at(ms + 1)));
        let delays = [Want::Values, Want::Outline].map(|want| peers.hedge_delay(node, want));
        assert_eq!(delays, [5, 1].map(Duration::from_millis).map(Some));
    }

    #[test]
    fn simultaneous_reads_go_to_the_same_peer() {
        let mut peers = Peers::default();
        peers.on_timed_request(NodeId(2), Work::Read, 1, at(5));
        assert_eq!(BOTH.map(|node| peers.was_queried_at(node, at(5))), [false, true]);
        assert_eq!(BOTH.map(|node| peers.was_queried_at(node, at(6))), [false, false]);
    }
}
