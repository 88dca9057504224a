//! Measures the peers' wall clocks and derives the [`ClusterTime`].
//!
//! A measurement is one round trip (Cristian, "Probabilistic Clock Synchronization", 1989). Each node combines the
//! measurements as the Berkeley algorithm does (Gusella and Zatti, 1989), but takes the median and sets no clock. All
//! clocks are represented as offsets from the local monotonic clock, in milliseconds.

use super::cluster_time::{ClusterTime, MAX_SKEW_MS, offset_of, wall_at};
use super::time_rounds::TimeRounds;
use super::view::{PeerState, View};
use crate::replication::TimeMessage;
use dunlin_model::base::{NodeId, Now, Time};
use std::collections::BTreeMap;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// Time between two rounds of measurements.
const INTERVAL: Duration = Duration::from_secs(2);

/// A slower response is ignored, because it says little about the peer's clock.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);

/// How long a starting node waits for its peers before it relies on the clocks that it knows.
const STARTUP_WAIT: Duration = Duration::from_secs(3);

/// A measurement is dropped when another is this much newer. It is also the longest that a confirmation lasts, which
/// bounds how early a node deletes data if its monotonic clock jumps.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Confirmations are extended in steps of this many microseconds, because each change publishes a new view.
const CONFIRMATION_STEP_US: u64 = 30_000_000;

/// Smaller changes of an offset or a skew are not published.
const RESOLUTION_MS: u64 = 25;

/// The clock measurements of one node.
#[derive(Debug, Default)]
pub(super) struct TimeSync {
    /// The hash of the boot id, which is added to the time in each request. The monotonic clock starts again with each
    /// process, so a late response to an earlier process could otherwise pass for a recent one.
    time_shift: u64,
    samples: BTreeMap<NodeId, Sample>,
    rounds: TimeRounds,
    /// Whether the last round left out a peer that is up.
    has_skipped_peers: bool,
    next_round: Time,
    /// When the node stops waiting for measurements. Set by the first update.
    wait_until: Option<Time>,
    /// How far the wall clock was behind the cluster time before the restart, in milliseconds.
    saved_lag_ms: u64,
}

/// The latest measurement of one peer.
#[derive(Debug, Clone, Copy)]
struct Sample {
    taken_at: Time,
    /// The peer's wall clock.
    wall: i64,
    /// The peer's estimate of the cluster time.
    cluster: Option<i64>,
}

impl TimeSync {
    pub(super) fn new(boot_id: u64, saved_lag_ms: u64) -> Self {
        Self { time_shift: xxh3_64(&boot_id.to_le_bytes()), saved_lag_ms, ..Self::default() }
    }

    /// Returns when the next round of requests is due.
    pub(super) fn deadline(&self) -> Time {
        self.next_round
    }

    /// Makes the next round due now, because the set of reachable peers has changed.
    pub(super) fn measure_now(&mut self, now: Time) {
        self.next_round = now;
    }

    /// Starts a round if one is due. Returns the peers to measure, and the request to send them.
    pub(super) fn start_round(&mut self, now: Time, view: &View) -> Option<(Vec<NodeId>, TimeMessage)> {
        if now < self.next_round {
            return None;
        }
        let wait_until = *self.wait_until.get_or_insert(now + STARTUP_WAIT);
        self.next_round = if now < wait_until { wait_until.min(now + INTERVAL) } else { now + INTERVAL };
        let mut up = Vec::new();
        for (node, state) in &view.peers {
            if let PeerState::Up { boot_id } = state {
                up.push((*node, *boot_id));
            }
        }
        let peers = self.rounds.next(now, view.me, &up);
        self.has_skipped_peers = peers.len() < up.len();
        Some((peers, self.request(now)))
    }

    fn request(&self, now: Time) -> TimeMessage {
        TimeMessage::Request { sent_at: now.0.wrapping_add(self.time_shift) }
    }

    /// Returns when the request with this `sent_at` was sent, or `None` if its response is too late or is for an earlier
    /// process.
    pub(super) fn request_time(&self, sent_at: u64, now: Time) -> Option<Time> {
        let time = Time(sent_at.wrapping_sub(self.time_shift));
        (time <= now && now.since(time) <= MAX_ROUND_TRIP).then_some(time)
    }

    /// Handles a message, and returns the response if it is a request. `now` is the uncorrected time.
    pub(super) fn on_message(
        &mut self,
        now: Now,
        time: &ClusterTime,
        from: NodeId,
        message: TimeMessage,
    ) -> Option<TimeMessage> {
        let (sent_at, wall, cluster) = match message {
            TimeMessage::Request { sent_at } => {
                let cluster = time.offset_ms.map(|offset_ms| wall_at(offset_ms, now.time));
                return Some(TimeMessage::Response { sent_at, wall: now.wall, cluster });
            }
            TimeMessage::Response { sent_at, wall, cluster } => (sent_at, wall, cluster),
            TimeMessage::Lag { .. } => return None,
        };
        if let Some(sent_at) = self.request_time(sent_at, now.time) {
            // The peer read its clock at some point of the round trip. Assuming the point that implies the least skew
            // keeps a slow response from looking like a wrong clock.
            let expected = offset_of(time.correct(now).wall, now.time);
            let offset = |wall| expected.clamp(offset_of(wall, now.time), offset_of(wall, sent_at));
            let sample = Sample { taken_at: now.time, wall: offset(wall), cluster: cluster.map(offset) };
            let earlier = self.samples.insert(from, sample);
            // After a jump of the local monotonic clock, or of many wall clocks, the other samples are wrong too.
            if self.has_skipped_peers && earlier.is_some_and(|earlier| earlier.wall.abs_diff(sample.wall) > MAX_SKEW_MS)
            {
                self.rounds = TimeRounds::default();
                self.measure_now(now.time);
            }
            self.samples.retain(|_, sample| now.time.since(sample.taken_at) <= MAX_AGE);
        }
        None
    }

    /// Returns a new estimate if it differs noticeably from `time`. `voters` are the nodes whose clocks count, and
    /// `now` is the uncorrected time.
    pub(super) fn estimate(&self, now: Now, time: &ClusterTime, me: NodeId, voters: &[NodeId]) -> Option<ClusterTime> {
        let mut clocks: BTreeMap<NodeId, i64> = self.samples.iter().map(|(node, peer)| (*node, peer.wall)).collect();
        clocks.insert(me, offset_of(now.wall, now.time));
        let mut votes: Vec<i64> = voters.iter().filter_map(|node| clocks.get(node).copied()).collect();
        votes.sort_unstable();
        let median = votes.get(votes.len().saturating_sub(1) / 2).copied();
        let agreeing = votes.iter().filter(|vote| median.is_some_and(|median| vote.abs_diff(median) <= MAX_SKEW_MS));
        let has_all_votes = votes.len() == voters.len();
        let is_decided = 2 * agreeing.count() > voters.len() || (has_all_votes && !votes.len().is_multiple_of(2));
        let has_waited = has_all_votes || self.wait_until.is_some_and(|until| now.time >= until);
        let peers = || voters.iter().filter_map(|node| self.samples.get(node));
        let measured_at = peers().map(|peer| peer.taken_at).max();
        let offset_ms = if is_decided {
            median
        } else {
            // The right clock is unknown, but TTLs work as long as all nodes use the same time. Keep the time that is
            // already in use. Prefer the earliest candidate, which expires no stored value early.
            let in_use = peers().filter_map(|peer| peer.cluster).chain(time.offset_ms).min();
            // Without peers, assume that a slow clock is still slow, or new values would expire when the peers return.
            // A fast clock gets no correction: it may have been fixed, and correcting it twice would have that effect.
            let saved = offset_of(now.wall, now.time).saturating_add_unsigned(self.saved_lag_ms);
            let fallback = if measured_at.is_some() {
                median
            } else if self.saved_lag_ms > 0 {
                Some(saved)
            } else {
                None
            };
            if has_waited { in_use.or(fallback) } else { in_use }
        };
        let confirmed_at = measured_at.unwrap_or(now.time).0;
        let confirmed_until = Time(confirmed_at - confirmed_at % CONFIRMATION_STEP_US) + MAX_AGE;
        let skews = clocks.iter().filter_map(|(node, clock)| Some((*node, clock.saturating_sub(offset_ms?))));
        let new = ClusterTime {
            is_measuring: time.is_measuring && offset_ms.is_none() && !has_waited,
            offset_ms,
            confirmed_until: if is_decided { confirmed_until } else { Time::default() },
            skews_ms: skews.collect(),
        };
        differs_noticeably(time, &new).then_some(new)
    }
}

fn differs_noticeably(old: &ClusterTime, new: &ClusterTime) -> bool {
    let numbers = |time: &ClusterTime| time.offset_ms.iter().chain(time.skews_ms.values()).copied().collect::<Vec<_>>();
    (old.is_measuring, old.confirmed_until) != (new.is_measuring, new.confirmed_until)
        || !old.skews_ms.keys().eq(new.skews_ms.keys())
        || numbers(old).into_iter().zip(numbers(new)).any(|(old, new)| old.abs_diff(new) > RESOLUTION_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{LayoutReplicator, LayoutState, LayoutTimings};
    use dunlin_model::base::{ClusterId, Random, WallTime};
    use dunlin_model::ring::{Layout, LayoutNode, Partitioning};

    const HOUR: i64 = 3_600_000;

    /// The correct time at the start of a test.
    const EPOCH_MS: u64 = 1_800_000_000_000;

    struct Host {
        sync: TimeSync,
        time: ClusterTime,
        skew_ms: i64,
        /// The error of the monotonic clock.
        jump: Duration,
    }

    struct Cluster {
        hosts: Vec<Host>,
        elapsed: Time,
    }

    impl Host {
        fn start(skew_ms: i64, now: Time) -> Host {
            let sync = TimeSync { wait_until: Some(now + STARTUP_WAIT), ..TimeSync::default() };
            let time = ClusterTime { is_measuring: true, confirmed_until: Time(0), ..ClusterTime::default() };
            Host { sync, time, skew_ms, jump: Duration::ZERO }
        }
    }

    impl Cluster {
        fn of(skews_ms: &[i64]) -> Cluster {
            Cluster { hosts: skews_ms.iter().map(|skew| Host::start(*skew, Time(0))).collect(), elapsed: Time(0) }
        }

        fn now(&self, at: usize) -> Now {
            let wall = WallTime((EPOCH_MS + self.elapsed.0 / 1_000).saturating_add_signed(self.hosts[at].skew_ms));
            Now { time: self.elapsed + self.hosts[at].jump, wall }
        }

        /// Lets host `at` measure `peer`, with a response that takes `delay`.
        fn measure(&mut self, at: usize, peer: usize, delay: Duration) {
            let request = self.hosts[at].sync.request(self.now(at).time);
            let (now, host) = (self.now(peer), &mut self.hosts[peer]);
            let response = host.sync.on_message(now, &host.time, NodeId(at as u64), request).unwrap();
            self.elapsed = self.elapsed + delay;
            let (now, host) = (self.now(at), &mut self.hosts[at]);
            host.sync.on_message(now, &host.time, NodeId(peer as u64), response);
            self.update(at);
        }

        fn update(&mut self, at: usize) {
            let voters: Vec<NodeId> = (0..self.hosts.len() as u64).map(NodeId).collect();
            let (now, host) = (self.now(at), &mut self.hosts[at]);
            if let Some(time) = host.sync.estimate(now, &host.time, NodeId(at as u64), &voters) {
                host.time = time;
            }
        }

        fn round(&mut self) {
            let all = 0..self.hosts.len();
            for at in all.clone() {
                all.clone().filter(|peer| *peer != at).for_each(|peer| self.measure(at, peer, Duration::ZERO));
            }
        }

        /// Returns the error of the time that each host uses.
        fn errors(&self) -> Vec<i64> {
            let error = |(at, host): (usize, &Host)| {
                host.time.correct(self.now(at)).wall.0 as i64 - (EPOCH_MS + self.elapsed.0 / 1_000) as i64
            };
            self.hosts.iter().enumerate().map(error).collect()
        }

        fn is_confirmed(&self, at: usize) -> bool {
            self.hosts[at].time.is_confirmed(self.now(at).time)
        }
    }

    #[test]
    fn outliers_use_the_median_and_every_node_reports_their_skew() {
        for skews in [&[-HOUR, 0, 0][..], &[0, HOUR, 0], &[HOUR, -HOUR, 0], &[HOUR, HOUR, 0, 0, 0], &[0, 0, 0, -HOUR]] {
            let mut cluster = Cluster::of(skews);
            cluster.round();
            assert_eq!(cluster.errors(), vec![0; skews.len()], "{skews:?}");
            for (at, host) in cluster.hosts.iter().enumerate() {
                assert!(host.time.skews_ms.values().eq(skews) && cluster.is_confirmed(at), "{:?}", host.time);
            }
        }
    }

    #[test]
    fn starting_node_measures_until_it_knows_the_right_clock_or_has_waited() {
        let mut cluster = Cluster::of(&[-HOUR, 0, 0]);
        cluster.measure(0, 1, Duration::ZERO);
        assert!(cluster.hosts[0].time.is_measuring);
        cluster.measure(0, 2, Duration::ZERO);
        assert!(!cluster.hosts[0].time.is_measuring);
        cluster.elapsed = cluster.elapsed + STARTUP_WAIT;
        cluster.update(1);
        assert!(!cluster.hosts[1].time.is_measuring && !cluster.is_confirmed(1), "a lone node deletes nothing");
    }

    #[test]
    fn lone_node_corrects_its_clock_by_the_lag_that_it_saved_until_its_peers_return() {
        for (skew_ms, error_while_alone) in [(-HOUR, 0), (0, HOUR)] {
            let mut cluster = Cluster::of(&[skew_ms, 0, 0]);
            cluster.hosts[0].sync.saved_lag_ms = HOUR.unsigned_abs();
            cluster.elapsed = cluster.elapsed + STARTUP_WAIT;
            cluster.update(0);
            assert_eq!(cluster.errors()[0], error_while_alone);
            assert!(!cluster.is_confirmed(0), "a lone node deletes nothing");
            cluster.round();
            assert_eq!(cluster.errors(), [0, 0, 0]);
        }
    }

    #[test]
    fn jump_of_the_wall_clock_has_no_effect_even_before_the_next_measurement() {
        for skews in [&[0, 0][..], &[0, 0, 0]] {
            for jump in [HOUR, -HOUR] {
                let mut cluster = Cluster::of(skews);
                cluster.round();
                cluster.hosts[0].skew_ms = jump;
                assert_eq!(cluster.errors(), skews);
                cluster.round();
                assert_eq!((cluster.errors(), cluster.hosts[1].time.skews_ms[&NodeId(0)]), (skews.to_vec(), jump));
            }
        }
    }

    #[test]
    fn jump_of_both_clocks_ends_the_confirmation() {
        let mut cluster = Cluster::of(&[0, 0, 0]);
        cluster.round();
        (cluster.hosts[0].skew_ms, cluster.hosts[0].jump) = (HOUR, Duration::from_secs(3600));
        cluster.update(0);
        assert!(!cluster.is_confirmed(0));
        cluster.measure(0, 1, Duration::ZERO);
        assert_eq!(cluster.errors(), [0, 0, 0]);
    }

    #[test]
    fn cluster_time_follows_when_all_clocks_are_set() {
        let mut cluster = Cluster::of(&[HOUR, HOUR]);
        cluster.round();
        cluster.hosts.iter_mut().for_each(|host| host.skew_ms = 0);
        cluster.round();
        assert_eq!(cluster.errors(), [0, 0]);
    }

    #[test]
    fn node_of_a_large_cluster_stays_confirmed_with_small_rounds_and_measures_all_peers_after_a_jump() {
        let layout = Layout::first(ClusterId(1), Partitioning::new(1).unwrap(), 1, vec![LayoutNode::numbered(1)]);
        let state = LayoutState::new(layout.unwrap().into());
        let layouts = LayoutReplicator::new(NodeId(0), LayoutTimings::default(), state, Random::from_seed(1));
        let peers = (1..100).map(|node| (NodeId(node), PeerState::Up { boot_id: 1 })).collect();
        let view = View { peers, ..View::initial(NodeId(0), &layouts) };
        let measure_due = |cluster: &mut Cluster| {
            let now = cluster.now(0).time;
            let (peers, _) = cluster.hosts[0].sync.start_round(now, &view)?;
            peers.iter().for_each(|peer| cluster.measure(0, peer.0 as usize, Duration::ZERO));
            Some(peers.len())
        };
        let mut cluster = Cluster::of(&[0; 100]);
        for round in 0..50 {
            assert_eq!(measure_due(&mut cluster), Some(if round < 3 { 99 } else { 8 }));
            assert!(cluster.is_confirmed(0) && cluster.hosts[0].time.skews_ms.len() == 100);
            cluster.elapsed = cluster.elapsed + INTERVAL;
        }
        cluster.hosts[0].jump = Duration::from_secs(10);
        assert_eq!([(); 3].map(|()| measure_due(&mut cluster)), [Some(8), Some(99), None]);
        assert_eq!(cluster.errors()[0], 0);
    }

    #[test]
    fn two_nodes_that_disagree_use_the_same_time_and_delete_nothing() {
        let mut cluster = Cluster::of(&[HOUR, 0]);
        cluster.round();
        assert_eq!((cluster.errors(), cluster.is_confirmed(0), cluster.is_confirmed(1)), (vec![0, 0], false, false));
    }

    #[test]
    fn restarted_node_of_two_adopts_the_time_in_use() {
        for skew in [HOUR, -HOUR] {
            let mut cluster = Cluster::of(&[0, 0]);
            cluster.round();
            cluster.hosts[0] = Host::start(skew, cluster.elapsed);
            cluster.round();
            assert_eq!(cluster.errors(), [0, 0]);
        }
    }

    #[test]
    fn response_to_an_earlier_process_with_the_same_uptime_is_ignored() {
        let now = Now { time: Time(500_000), wall: WallTime(EPOCH_MS) };
        let time = ClusterTime::default();
        let boot_id = 2;
        for (requester, samples) in [(boot_id, 1), (boot_id - 1, 0)] {
            let request = TimeSync::new(requester, 0).request(now.time);
            let response = TimeSync::default().on_message(now, &time, NodeId(0), request).unwrap();
            let mut sync = TimeSync::new(boot_id, 0);
            sync.on_message(now, &time, NodeId(1), response);
            assert_eq!(sync.samples.len(), samples);
        }
    }

    #[test]
    fn slow_response_is_not_taken_for_skew() {
        let mut cluster = Cluster::of(&[0, 0]);
        cluster.measure(0, 1, MAX_ROUND_TRIP + Duration::from_millis(1));
        assert!(cluster.hosts[0].time.skews_ms.is_empty());
        cluster.measure(0, 1, MAX_ROUND_TRIP);
        assert!(cluster.hosts[0].time.skews_ms.values().eq(&[0, 0]));
    }
}
