//! Finds the nodes that lack CPU time while their peers do not (slow-node rule).
//!
//! A node's *lag* is the share of the time by which its own timers are late. Unlike a response time, it depends on
//! neither distance nor disks. Each node decides for itself and tells the others, so that all agree.

use super::view::View;
use crate::replication::TimeMessage;
use dunlin_model::base::{NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Timers are this late on any busy machine. A later one starts a measurement.
const MIN_LATENESS: Duration = Duration::from_millis(20);

/// The time between two timers of a measurement. It does not divide the usual periods of CPU quotas.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(23);

/// The least duration of a measurement. One pause of any length falls into one measurement.
const MEASUREMENT_TIME: Duration = Duration::from_secs(1);

/// A lag is an outlier if it is at least this high, and more than [`OUTLIER_RATIO`] times that of most compared peers.
const MIN_OUTLIER_PERCENT: u8 = 10;
const OUTLIER_RATIO: u8 = 4;

/// A node reports its lag to this many peers, so that an overloaded cluster sends few messages.
const COMPARED_PEERS: usize = 8;

/// A peer that has reported nothing for this long has no lag.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

/// An outlier adds this to the score, and any other measurement subtracts one.
const OUTLIER_SCORE: u8 = 2;
const SLOW_SCORE: u8 = 3 * OUTLIER_SCORE;

/// How long a node stays slow after its last outlier. It may keep up only because it has lost its roles, so the time
/// doubles if the node is slow again within [`MIN_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(15);
const MAX_BACKOFF: Duration = Duration::from_secs(240);

/// This node's measurements and the reports of its peers. Without a late timer, it sets no timer and sends nothing.
#[derive(Debug, Default)]
pub(super) struct SlowNodes {
    last_input: Option<Time>,
    measurement: Option<Measurement>,
    score: u8,
    backoff: Duration,
    slow_until: Time,
    reports: BTreeMap<NodeId, Report>,
}

#[derive(Debug)]
struct Measurement {
    start: Time,
    lateness: Duration,
}

#[derive(Debug)]
struct Report {
    boot_id: u64,
    received_at: Time,
    percent: u8,
    slow_until: Time,
}

impl SlowNodes {
    /// Returns when the next sample is due or a peer stops being slow.
    pub(super) fn deadline(&self) -> Time {
        let last_input = self.last_input.unwrap_or_default();
        let sample = if self.measurement.is_some() { last_input + SAMPLE_INTERVAL } else { Time::NEVER };
        self.reports.values().map(|report| report.slow_until).filter(|end| *end > last_input).fold(sample, Time::min)
    }

    /// Records an input of the control plane, whose deadline was `due`. Returns a report to send, and its receivers.
    pub(super) fn on_input(&mut self, now: Time, due: Time, view: &View) -> Option<(Vec<NodeId>, TimeMessage)> {
        let due = due.max(self.last_input.replace(now)?);
        if now.since(due) >= MIN_LATENESS && view.layout().node(view.me).is_some() {
            self.measurement.get_or_insert(Measurement { start: due, lateness: Duration::ZERO }).lateness +=
                now.since(due);
        }
        let ended = self.measurement.take_if(|measurement| now.since(measurement.start) >= MEASUREMENT_TIME)?;
        let percent = (100 * ended.lateness.as_micros() / now.since(ended.start).as_micros()) as u8;
        let mut to = compared_peers(view);
        self.update_score(now, percent, to.len());
        let slow_for_ms = self.slow_until.since(now).as_millis() as u64;
        if self.score > 0 || slow_for_ms > 0 {
            self.measurement = Some(Measurement { start: now, lateness: Duration::ZERO });
        }
        if slow_for_ms > 0 {
            to = view.peers.keys().copied().filter(|node| view.is_up(*node)).collect();
        } else if percent < MIN_OUTLIER_PERCENT / OUTLIER_RATIO {
            return None;
        }
        (!to.is_empty()).then_some((to, TimeMessage::Lag { percent, slow_for_ms }))
    }

    fn update_score(&mut self, now: Time, percent: u8, compared: usize) {
        let recent = self.reports.values().filter(|report| now < report.received_at + REPORT_LIFETIME);
        let similar = recent.filter(|report| report.percent >= percent / OUTLIER_RATIO).count();
        if percent < MIN_OUTLIER_PERCENT || 2 * similar >= compared {
            self.score = self.score.saturating_sub(1);
            return;
        }
        self.score = SLOW_SCORE.min(self.score + OUTLIER_SCORE);
        if now < self.slow_until {
            self.slow_until = now + self.backoff;
        } else if self.score == SLOW_SCORE {
            let is_repeated = now < self.slow_until + MIN_BACKOFF;
            self.backoff = if is_repeated { (self.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF) } else { MIN_BACKOFF };
            self.slow_until = now + self.backoff;
        }
    }

    /// Records the message if it is the report of a connected peer.
    pub(super) fn on_message(&mut self, now: Time, view: &View, from: NodeId, message: TimeMessage) {
        if let TimeMessage::Lag { percent, slow_for_ms } = message
            && let Some(boot_id) = view.boot_id_of(from)
        {
            let slow_until = now + MAX_BACKOFF.min(Duration::from_millis(slow_for_ms));
            self.reports.insert(from, Report { boot_id, received_at: now, percent, slow_until });
        }
    }

    /// Returns the slow nodes among this one and its connected peers.
    pub(super) fn current(&self, now: Time, view: &View) -> BTreeSet<NodeId> {
        let mut slow = BTreeSet::new();
        if now < self.slow_until {
            slow.insert(view.me);
        }
        for (node, report) in &self.reports {
            if now < report.slow_until && view.boot_id_of(*node) == Some(report.boot_id) {
                slow.insert(*node);
            }
        }
        slow
    }
}

/// Returns the nodes of the layout that are up and follow this one by id. As many others report to this node.
fn compared_peers(view: &View) -> Vec<NodeId> {
    let nodes = view.layout().nodes.iter().map(|node| node.id);
    let mut peers: Vec<NodeId> = nodes.filter(|node| *node != view.me && view.is_up(*node)).collect();
    peers.sort_by_key(|node| node.0.wrapping_sub(view.me.0));
    peers.truncate(COMPARED_PEERS);
    peers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{LayoutReplicator, LayoutState, LayoutTimings, LiveLayouts, PeerState};
    use dunlin_model::base::{ClusterId, Random};
    use dunlin_model::ring::{Layout, LayoutNode, Partitioning};
    use std::sync::Arc;

    struct Cluster {
        nodes: Vec<(SlowNodes, View)>,
        now: Time,
        messages: usize,
    }

    impl Cluster {
        fn new(count: u64) -> Self {
            let members = (1..=count).map(LayoutNode::numbered).collect();
            let layout = Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 1, members).unwrap();
            let layout = Arc::new(layout);
            let ids = || (1..=count).map(NodeId);
            let node = |me: NodeId| {
                let state = LayoutState::new(Arc::clone(&layout));
                let layouts = LayoutReplicator::new(me, LayoutTimings::default(), state, Random::from_seed(1));
                let peers = ids().filter(|id| *id != me).map(|id| (id, PeerState::Up { boot_id: 1 })).collect();
                let view = View { peers, ..View::initial(me, &layouts) };
                (SlowNodes::default(), view.with_layouts(Arc::new(LiveLayouts::single(Arc::clone(&layout)))))
            };
            let mut cluster = Self { nodes: ids().map(node).collect(), now: Time(0), messages: 0 };
            cluster.run(1, 0, 1);
            cluster
        }

        /// Lets the first `throttled` nodes run only once per period. Returns the slow nodes, on which all must agree.
        fn run(&mut self, seconds: u64, throttled: usize, period_ms: u64) -> Vec<u64> {
            for ms in (10..=seconds * 1_000).step_by(10) {
                self.now = self.now + Duration::from_millis(10);
                for index in (0..self.nodes.len()).filter(|index| *index >= throttled || ms % period_ms == 0) {
                    let (node, view) = &mut self.nodes[index];
                    let other_timer = Time((node.last_input.unwrap_or_default().0 / 430_000 + 1) * 430_000);
                    let (from, due) = (view.me, node.deadline().min(other_timer));
                    let Some((to, message)) = node.on_input(self.now, due, view) else { continue };
                    self.messages += to.len();
                    for (peer, view) in self.nodes.iter_mut().filter(|(_, view)| to.contains(&view.me)) {
                        peer.on_message(self.now, view, from, message);
                    }
                }
            }
            let sets: BTreeSet<_> = self.nodes.iter().map(|(node, view)| node.current(self.now, view)).collect();
            assert_eq!(sets.len(), 1, "{sets:?}");
            sets.into_iter().flatten().map(|node| node.0).collect()
        }
    }

    #[test]
    fn throttled_minority_is_slow_within_seconds_and_until_it_has_recovered() {
        for (nodes, slow) in [(2, vec![1]), (3, vec![1]), (5, vec![1, 2]), (12, vec![1, 2])] {
            for period_ms in [50, 100, 500, 1_000] {
                let mut cluster = Cluster::new(nodes);
                for seconds in [5, 20] {
                    assert_eq!(cluster.run(seconds, slow.len(), period_ms), slow, "{nodes} nodes, {period_ms} ms");
                }
                assert_eq!(cluster.run(10, 0, 1), slow);
                assert!(cluster.run(8, 0, 1).is_empty());
                assert!(cluster.nodes.iter().all(|(node, _)| node.deadline() == Time::NEVER));
            }
        }
    }

    #[test]
    fn node_that_is_slow_again_with_its_roles_loses_them_for_longer() {
        let mut cluster = Cluster::new(3);
        for seconds in [15, 30, 60] {
            assert_eq!(cluster.run(5, 1, 100), [1]);
            assert_eq!(cluster.run(seconds - 2, 0, 1), [1]);
            assert!(cluster.run(4, 0, 1).is_empty());
        }
    }

    #[test]
    fn single_pause_and_uniform_overload_make_no_node_slow() {
        for nodes in [1, 2, 3, 5, 12] {
            let mut cluster = Cluster::new(nodes);
            assert!(cluster.run(10, 1, 10_000).is_empty() && cluster.run(5, 0, 1).is_empty());
            assert!(cluster.run(10, nodes as usize, 100).is_empty() && cluster.run(5, 0, 1).is_empty());
        }
    }

    #[test]
    fn nothing_is_sent_without_lag() {
        let mut cluster = Cluster::new(3);
        assert!(cluster.run(10, 0, 100).is_empty());
        assert_eq!(cluster.messages, 0);
    }

    #[test]
    fn restarted_peer_is_not_slow() {
        let mut cluster = Cluster::new(3);
        assert_eq!(cluster.run(5, 1, 100), [1]);
        let (node, view) = &mut cluster.nodes[1];
        view.peers.insert(NodeId(1), PeerState::Up { boot_id: 2 });
        assert!(node.current(cluster.now, view).is_empty());
    }
}
