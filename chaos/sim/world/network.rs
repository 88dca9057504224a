//! The network model: loss, delay, duplication, replay and partitions.

use crate::config::{MAX_DELAY, NetworkFaults};
use dunlin_core::replication::{AntiEntropyMessage, ListMessage, Message, StrongMessage};
use dunlin_model::base::{Random, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum delay of a replayed message. It is long enough to span crashes, disk losses and restarts.
pub(crate) const MAX_REPLAY_DELAY: Duration = Duration::from_secs(60);

/// The maximum time for which a slow link holds back all messages.
const MAX_LINK_STALL: Duration = Duration::from_secs(5);

/// The probability of a ring partition, and of dropping one of the [`EXTRA_KINDS`].
const EXTRA_FRACTION: f64 = 0.2;

/// In a smaller ring, every node would be connected to all others.
const MIN_RING_NODES: usize = 4;

/// A link of finite bandwidth drops a message that would wait for longer than this, like a full send queue.
const MAX_QUEUE_DELAY: Duration = Duration::from_secs(2);

/// Decides when each message arrives. Links are directed, and messages may be reordered.
pub(crate) struct Network {
    random: Random,
    /// A separate stream for the choices that use [`EXTRA_FRACTION`].
    extra_random: Random,
    faults: NetworkFaults,
    /// The fixed delay of every link.
    latency: Duration,
    /// Links that drop all messages, as (from, to).
    cuts: BTreeSet<(usize, usize)>,
    /// The kinds of messages that nodes do not receive, as (node, kind).
    withheld: BTreeSet<(usize, &'static str)>,
    /// Links that hold back all messages until the given time.
    slow_links: BTreeMap<(usize, usize), Time>,
    /// The time at which each link of finite bandwidth has sent all its queued messages.
    busy_until: BTreeMap<(usize, usize), Time>,
    /// A kind of message that all links drop until the given time.
    dropped_kind: Option<(&'static str, Time)>,
}

/// A fault that affected one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Anomaly {
    /// The message was dropped.
    Lost,
    /// The message was delayed by more than a second.
    Late,
    /// The message arrives twice.
    Duplicated,
    /// The message arrives again much later.
    Replayed,
}

impl Network {
    pub(super) fn new(random: Random, faults: NetworkFaults) -> Self {
        let fork = random.clone().fork();
        Self {
            random,
            extra_random: fork,
            faults,
            latency: Duration::ZERO,
            cuts: BTreeSet::new(),
            withheld: BTreeSet::new(),
            slow_links: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            dropped_kind: None,
        }
    }

    /// Delays every message by `latency`, as between distant sites.
    pub(crate) fn set_latency(&mut self, latency: Duration) {
        self.latency = latency;
    }

    /// Queues a message that occupies `link` for `duration`. Returns when it has been sent, unless the queue is full.
    pub(super) fn transmit(&mut self, now: Time, link: (usize, usize), duration: Duration) -> Option<Time> {
        let busy_until = self.busy_until.entry(link).or_default();
        if busy_until.since(now) > MAX_QUEUE_DELAY {
            return None;
        }
        *busy_until = now.max(*busy_until) + duration;
        Some(*busy_until)
    }

    /// Returns the arrival times of a message that is sent now. There may be none, one or several.
    pub(super) fn route(
        &mut self,
        now: Time,
        link: (usize, usize),
        kind: &'static str,
    ) -> (Vec<Time>, Option<Anomaly>) {
        let muted = self.dropped_kind.is_some_and(|(name, until)| name == kind && now < until);
        let is_withheld = self.withheld.contains(&(link.1, kind));
        if muted || is_withheld || self.cuts.contains(&link) || self.random.chance(self.faults.loss) {
            return (Vec::new(), Some(Anomaly::Lost));
        }
        let first = now + self.delay(now, link);
        let mut anomaly = (first.since(now) > Duration::from_secs(1)).then_some(Anomaly::Late);
        let mut arrivals = vec![first];
        if repeatable(kind) {
            if self.random.chance(self.faults.duplication) {
                arrivals.push(now + self.delay(now, link));
                anomaly = Some(Anomaly::Duplicated);
            }
            if self.random.chance(self.faults.replay) {
                arrivals.push(first + self.up_to(MAX_REPLAY_DELAY));
                anomaly = Some(Anomaly::Replayed);
            }
        }
        (arrivals, anomaly)
    }

    fn delay(&mut self, now: Time, link: (usize, usize)) -> Duration {
        let usual = Duration::from_micros(20) + self.up_to(self.faults.delay);
        let tail = if self.random.chance(self.faults.tail) { self.up_to(MAX_DELAY) } else { Duration::ZERO };
        let link_delay = self.slow_links.get(&link).map_or(Duration::ZERO, |until| until.since(now));
        self.latency + usual + tail + link_delay
    }

    fn up_to(&mut self, longest: Duration) -> Duration {
        Duration::from_micros(self.random.below(longest.as_micros() as u64 + 1))
    }

    /// Returns whether `link` drops all messages.
    pub(super) fn is_cut(&self, link: (usize, usize)) -> bool {
        self.cuts.contains(&link)
    }

    /// Returns whether any link is cut.
    pub(super) fn is_partitioned(&self) -> bool {
        !self.cuts.is_empty()
    }

    /// Partitions the network in a random shape. Returns the name of the shape.
    pub(crate) fn partition(&mut self, nodes: usize) -> &'static str {
        let shape = self.random.below(5);
        let mut order: Vec<usize> = (0..nodes).collect();
        self.random.shuffle(&mut order);
        let first = order[0];
        let half = nodes / 2;
        let left: BTreeSet<usize> = order[..half.max(1)].iter().copied().collect();
        let sides = |a: usize, b: usize| left.contains(&a) != left.contains(&b);
        let everyone = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b))).filter(|(a, b)| a != b);
        let in_ring = nodes >= MIN_RING_NODES && self.extra_random.chance(EXTRA_FRACTION);
        let random = &mut self.random;
        let (name, cut): (_, Vec<(usize, usize)>) = match shape {
            _ if in_ring => ("ring", everyone.filter(|(a, b)| !are_neighbors(&order, *a, *b)).collect()),
            0 => ("one", everyone.filter(|(a, b)| *a == first || *b == first).collect()),
            1 => ("halves", everyone.filter(|(a, b)| sides(*a, *b)).collect()),
            2 => ("bridge", everyone.filter(|(a, b)| sides(*a, *b) && *a != first && *b != first).collect()),
            3 => ("one-way", everyone.filter(|(a, b)| sides(*a, *b) && left.contains(a)).collect()),
            _ => ("random", everyone.filter(|_| random.chance(0.3)).collect()),
        };
        self.cuts.extend(cut);
        name
    }

    /// Cuts all links between `group` and the other nodes.
    pub(crate) fn isolate(&mut self, group: &[usize], nodes: usize) {
        let everyone = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
        self.cuts.extend(everyone.filter(|(a, b)| group.contains(a) != group.contains(b)));
    }

    /// Drops the messages of one kind to `node` until the partitions heal.
    pub(crate) fn withhold(&mut self, node: usize, kind: &'static str) {
        self.withheld.insert((node, kind));
    }

    /// Holds back all messages from and to `node` until the given time.
    pub(crate) fn stall_links(&mut self, node: usize, nodes: usize, until: Time) {
        for other in (0..nodes).filter(|other| *other != node) {
            self.slow_links.extend([((node, other), until), ((other, node), until)]);
        }
    }

    /// Holds back all messages on one random link for a random time.
    pub(crate) fn slow_down_link(&mut self, now: Time, nodes: usize) {
        let link = (self.random.below(nodes as u64) as usize, self.random.below(nodes as u64) as usize);
        let until = now + self.up_to(MAX_LINK_STALL);
        self.slow_links.insert(link, until);
    }

    /// Drops all messages of one random kind until the given time. Returns the kind.
    pub(crate) fn drop_one_kind(&mut self, until: Time) -> &'static str {
        let mut kind = KINDS[self.random.below(KINDS.len() as u64) as usize];
        if self.extra_random.chance(EXTRA_FRACTION) {
            kind = EXTRA_KINDS[self.extra_random.below(EXTRA_KINDS.len() as u64) as usize];
        }
        self.dropped_kind = Some((kind, until));
        kind
    }

    /// Restores all cut links.
    pub(crate) fn heal_partitions(&mut self) {
        self.cuts.clear();
        self.withheld.clear();
    }

    /// Ends all network faults.
    pub(crate) fn heal(&mut self) {
        self.heal_partitions();
        self.slow_links.clear();
        self.dropped_kind = None;
        self.faults = NetworkFaults::NONE;
    }
}

/// Returns whether `a` and `b` are connected in a ring partition, where every node sees a different majority.
fn are_neighbors(order: &[usize], a: usize, b: usize) -> bool {
    let position = |node| order.iter().position(|other| *other == node).unwrap_or_default();
    let steps = position(a).abs_diff(position(b));
    steps.min(order.len() - steps) <= (order.len() / 2).div_ceil(2)
}

/// Returns whether a message may be duplicated. The transport delivers a forwarded request at most once, and it is the
/// only message that is not idempotent.
fn repeatable(kind: &str) -> bool {
    kind != "forward"
}

/// The kinds of messages that [`Network::drop_one_kind`] usually chooses from.
const KINDS: [&str; 13] = [
    "forward",
    "forward response",
    "read",
    "read response",
    "replicate",
    "replicate response",
    "clock query",
    "clock response",
    "pull",
    "pull response",
    "gossip datagram",
    "gossip sync",
    "nothing",
];

/// The message kinds that [`Network::drop_one_kind`] chooses from with the probability [`EXTRA_FRACTION`].
const EXTRA_KINDS: [&str; 6] = ["list", "list response", "strong", "strong response", "layout", "policy"];

/// Returns the name of a message's kind, for the trace and for [`Network::drop_one_kind`].
pub(super) fn kind_of(message: &Message) -> &'static str {
    match message {
        Message::Forward { .. } => "forward",
        Message::ForwardResponse { .. } => "forward response",
        Message::Read(_) => "read",
        Message::ReadResponse { .. } => "read response",
        Message::Replicate(_) | Message::ReplicateChosen(..) => "replicate",
        Message::ReplicateResponse { .. } => "replicate response",
        Message::AntiEntropy(AntiEntropyMessage::ClockDigest { .. } | AntiEntropyMessage::ClockQuery { .. }) => {
            "clock query"
        }
        Message::AntiEntropy(AntiEntropyMessage::ClocksDiffer { .. } | AntiEntropyMessage::ClockResponse { .. }) => {
            "clock response"
        }
        Message::AntiEntropy(AntiEntropyMessage::Pull(_)) => "pull",
        Message::AntiEntropy(AntiEntropyMessage::PullResponse(_)) => "pull response",
        Message::List(ListMessage::Request { .. }) => "list",
        Message::List(ListMessage::Response { .. } | ListMessage::Unchanged { .. }) => "list response",
        Message::Report(_) => "quota",
        Message::ReadAnnouncement(_) => "read announcement",
        Message::HintCheck(_) => "hint check",
        Message::BulkProgress => "bulk progress",
        Message::LatencyQuery { .. } => "latency query",
        Message::LatencyResponse { .. } => "latency response",
        Message::Strong(StrongMessage::Request(_, request)) if request.is_at_most_once() => "forward",
        Message::Strong(StrongMessage::Request(..)) => "strong",
        Message::Strong(StrongMessage::Response(..)) => "strong response",
        Message::Watch(_) => "watch",
        Message::Layout(_) => "layout",
        Message::Policy(_) => "policy",
        Message::Time(_) => "time",
        Message::Run(_) => "run report",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faulty() -> NetworkFaults {
        NetworkFaults { loss: 0.2, duplication: 0.3, replay: 0.3, tail: 0.2, delay: Duration::from_millis(5) }
    }

    #[test]
    fn faulty_network_loses_delays_duplicates_and_replays() {
        let mut network = Network::new(Random::from_seed(1), faulty());
        let routes: Vec<_> = (0..500).map(|_| network.route(Time(0), (0, 1), "replicate")).collect();
        for anomaly in [Anomaly::Lost, Anomaly::Late, Anomaly::Duplicated, Anomaly::Replayed] {
            assert!(routes.iter().any(|(_, seen)| *seen == Some(anomaly)), "{anomaly:?}");
        }
        assert!(routes.iter().all(|(arrivals, _)| arrivals.iter().all(|at| *at > Time(0))));
    }

    #[test]
    fn forwarded_request_arrives_at_most_once() {
        let mut network = Network::new(Random::from_seed(1), faulty());
        assert!((0..500).all(|_| network.route(Time(0), (0, 1), "forward").0.len() <= 1));
    }

    #[test]
    fn cut_link_drops_messages_until_it_is_healed() {
        let mut network = Network::new(Random::from_seed(3), NetworkFaults::NONE);
        network.cuts.insert((0, 1));
        assert!(network.route(Time(0), (0, 1), "read").0.is_empty());
        assert_eq!(network.route(Time(0), (1, 0), "read").0.len(), 1);
        network.heal_partitions();
        assert_eq!(network.route(Time(0), (0, 1), "read").0.len(), 1);
    }

    #[test]
    fn every_node_in_a_ring_sees_a_majority_but_not_all_nodes() {
        for nodes in MIN_RING_NODES..10 {
            let order: Vec<usize> = (0..nodes).rev().collect();
            for a in 0..nodes {
                let seen = (0..nodes).filter(|b| are_neighbors(&order, a, *b)).count();
                assert!(seen > nodes / 2 && seen < nodes, "{seen} of {nodes}");
            }
        }
    }

    #[test]
    fn partition_cuts_links_only_between_different_nodes() {
        for seed in 0..50 {
            let mut network = Network::new(Random::from_seed(seed), NetworkFaults::NONE);
            let name = network.partition(5);
            assert!(!network.cuts.is_empty() || name == "random", "{name}");
            assert!(network.cuts.iter().all(|(a, b)| a != b));
        }
    }
}
