//! The network between nodes: messages are lost, late, doubled, replayed, cut off.

use crate::config::{MAX_DELAY, NetworkFaults};
use dunlin_core::base::{Random, Time};
use dunlin_core::replication::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A replayed message comes this late, at most: after crashes, wipes and restarts.
const MAX_REPLAY_DELAY: Duration = Duration::from_secs(60);

/// How much a clogged link holds back, at most.
const MAX_LINK_STALL: Duration = Duration::from_secs(5);

/// How often something is drawn that was added later.
const EXTRA_SHARE: f64 = 0.2;

/// Among fewer nodes everyone is everyone's neighbour.
const MIN_RING_NODES: usize = 4;

/// Message-level network. Links are directed and keep no order.
pub(crate) struct Network {
    random: Random,
    /// Draws what was added later, so that runs without it are what they were.
    extra_random: Random,
    faults: NetworkFaults,
    /// Links that pass nothing.
    cuts: BTreeSet<(usize, usize)>,
    /// Links that hold everything back until then.
    slow_links: BTreeMap<(usize, usize), Time>,
    /// A kind of message that is lost everywhere until then.
    dropped_kind: Option<(&'static str, Time)>,
}

/// Why a message did not come, or came more than once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Anomaly {
    /// Lost, cut off or muted.
    Lost,
    /// Late by more than a second.
    Late,
    /// Twice.
    Duplicated,
    /// Again, much later.
    Replayed,
}

impl Network {
    /// A whole network under this weather.
    pub(super) fn new(random: Random, weather: NetworkFaults) -> Self {
        let beside = random.clone().fork();
        Self {
            random,
            extra_random: beside,
            faults: weather,
            cuts: BTreeSet::new(),
            slow_links: BTreeMap::new(),
            dropped_kind: None,
        }
    }

    /// When a message sent now arrives: never, once, or more than once.
    pub(super) fn route(
        &mut self,
        now: Time,
        link: (usize, usize),
        kind: &'static str,
    ) -> (Vec<Time>, Option<Anomaly>) {
        let muted = self.dropped_kind.is_some_and(|(name, until)| name == kind && now < until);
        if muted || self.cuts.contains(&link) || self.random.chance(self.faults.loss) {
            return (Vec::new(), Some(Anomaly::Lost));
        }
        let first = now + self.delay(now, link);
        let mut mishap = (first.since(now) > Duration::from_secs(1)).then_some(Anomaly::Late);
        let mut arrivals = vec![first];
        if repeatable(kind) {
            if self.random.chance(self.faults.duplication) {
                arrivals.push(now + self.delay(now, link));
                mishap = Some(Anomaly::Duplicated);
            }
            if self.random.chance(self.faults.replay) {
                arrivals.push(first + self.up_to(MAX_REPLAY_DELAY));
                mishap = Some(Anomaly::Replayed);
            }
        }
        (arrivals, mishap)
    }

    fn delay(&mut self, now: Time, link: (usize, usize)) -> Duration {
        let usual = Duration::from_micros(20) + self.up_to(self.faults.delay);
        let tail = if self.random.chance(self.faults.tail) { self.up_to(MAX_DELAY) } else { Duration::ZERO };
        let held = self.slow_links.get(&link).map_or(Duration::ZERO, |until| until.since(now));
        usual + tail + held
    }

    fn up_to(&mut self, longest: Duration) -> Duration {
        Duration::from_micros(self.random.below(longest.as_micros() as u64 + 1))
    }

    /// Can `link` pass anything?
    pub(super) fn is_cut(&self, link: (usize, usize)) -> bool {
        self.cuts.contains(&link)
    }

    /// Is any link cut?
    pub(super) fn is_partitioned(&self) -> bool {
        !self.cuts.is_empty()
    }

    /// Cuts links in one of the usual shapes; returns the shape's name.
    pub(crate) fn partition(&mut self, nodes: usize) -> &'static str {
        let shape = self.random.below(5);
        let mut order: Vec<usize> = (0..nodes).collect();
        self.random.shuffle(&mut order);
        let (first, half) = (order[0], nodes / 2);
        let left: BTreeSet<usize> = order[..half.max(1)].iter().copied().collect();
        let sides = |a: usize, b: usize| left.contains(&a) != left.contains(&b);
        let everyone = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b))).filter(|(a, b)| a != b);
        let in_ring = nodes >= MIN_RING_NODES && self.extra_random.chance(EXTRA_SHARE);
        let random = &mut self.random;
        let (name, cut): (_, Vec<(usize, usize)>) = match shape {
            _ if in_ring => ("ring", everyone.filter(|(a, b)| !are_neighbours(&order, *a, *b)).collect()),
            0 => ("one", everyone.filter(|(a, b)| *a == first || *b == first).collect()),
            1 => ("halves", everyone.filter(|(a, b)| sides(*a, *b)).collect()),
            2 => ("bridge", everyone.filter(|(a, b)| sides(*a, *b) && *a != first && *b != first).collect()),
            3 => ("one way", everyone.filter(|(a, b)| sides(*a, *b) && left.contains(a)).collect()),
            _ => ("random", everyone.filter(|_| random.chance(0.3)).collect()),
        };
        self.cuts.extend(cut);
        name
    }

    /// Cuts these nodes off from all others.
    pub(crate) fn isolate(&mut self, group: &[usize], nodes: usize) {
        let everyone = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
        self.cuts.extend(everyone.filter(|(a, b)| group.contains(a) != group.contains(b)));
    }

    /// Holds one random link back until some time from now.
    pub(crate) fn slow_down_link(&mut self, now: Time, nodes: usize) {
        let link = (self.random.below(nodes as u64) as usize, self.random.below(nodes as u64) as usize);
        let until = now + self.up_to(MAX_LINK_STALL);
        self.slow_links.insert(link, until);
    }

    /// Loses every message of one random kind until then.
    pub(crate) fn drop_one_kind(&mut self, until: Time) -> &'static str {
        let mut kind = KINDS[self.random.below(KINDS.len() as u64) as usize];
        if self.extra_random.chance(EXTRA_SHARE) {
            kind = EXTRA_KINDS[self.extra_random.below(EXTRA_KINDS.len() as u64) as usize];
        }
        self.dropped_kind = Some((kind, until));
        kind
    }

    /// Mends every link.
    pub(crate) fn heal_partitions(&mut self) {
        self.cuts.clear();
    }

    /// Ends every disturbance.
    pub(crate) fn heal(&mut self) {
        self.heal_partitions();
        self.slow_links.clear();
        self.dropped_kind = None;
        self.faults = NetworkFaults::NONE;
    }
}

/// On a ring in this order, may these two speak, so that every node sees a majority and no two the same one?
fn are_neighbours(order: &[usize], a: usize, b: usize) -> bool {
    let place = |node| order.iter().position(|other| *other == node).unwrap_or_default();
    let steps = place(a).abs_diff(place(b));
    steps.min(order.len() - steps) <= (order.len() / 2).div_ceil(2)
}

/// Transport delivers a request at most once (one stream, never sent again), and a forwarded command is
/// the one message that is not safe to repeat.
fn repeatable(kind: &str) -> bool {
    kind != "forward"
}

/// Kinds of messages, for muting and traces.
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

/// More of them, drawn beside the others.
const EXTRA_KINDS: [&str; 4] = ["list", "list response", "layout", "policy"];

/// A message's kind, by name.
pub(super) fn kind_of(message: &Message) -> &'static str {
    match message {
        Message::Forward { .. } => "forward",
        Message::ForwardResponse { .. } => "forward response",
        Message::Read { .. } => "read",
        Message::ReadResponse { .. } => "read response",
        Message::Replicate { .. } => "replicate",
        Message::ReplicateResponse { .. } => "replicate response",
        Message::ClockDigest { .. } | Message::ClockQuery { .. } => "clock query",
        Message::ClocksDiffer { .. } | Message::ClockResponse { .. } => "clock response",
        Message::Pull { .. } => "pull",
        Message::PullResponse { .. } => "pull response",
        Message::List { .. } => "list",
        Message::ListResponse { .. } => "list response",
        Message::Layout(_) => "layout",
        Message::Policy(_) => "policy",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn foul() -> NetworkFaults {
        NetworkFaults { loss: 0.2, duplication: 0.3, replay: 0.3, tail: 0.2, delay: Duration::from_millis(5) }
    }

    #[test]
    fn foul_weather_loses_delays_doubles_and_replays() {
        let mut network = Network::new(Random::from_seed(1), foul());
        let routes: Vec<_> = (0..500).map(|_| network.route(Time(0), (0, 1), "replicate")).collect();
        for mishap in [Anomaly::Lost, Anomaly::Late, Anomaly::Duplicated, Anomaly::Replayed] {
            assert!(routes.iter().any(|(_, seen)| *seen == Some(mishap)), "{mishap:?}");
        }
        assert!(routes.iter().all(|(arrivals, _)| arrivals.iter().all(|at| *at > Time(0))));
    }

    #[test]
    fn a_forward_comes_at_most_once() {
        let mut network = Network::new(Random::from_seed(1), foul());
        assert!((0..500).all(|_| network.route(Time(0), (0, 1), "forward").0.len() <= 1));
    }

    #[test]
    fn a_cut_link_passes_nothing_until_it_is_mended() {
        let mut network = Network::new(Random::from_seed(3), NetworkFaults::NONE);
        network.cuts.insert((0, 1));
        assert!(network.route(Time(0), (0, 1), "read").0.is_empty());
        assert_eq!(network.route(Time(0), (1, 0), "read").0.len(), 1);
        network.heal_partitions();
        assert_eq!(network.route(Time(0), (0, 1), "read").0.len(), 1);
    }

    #[test]
    fn on_a_ring_every_node_sees_a_majority_and_not_everyone() {
        for nodes in MIN_RING_NODES..10 {
            let order: Vec<usize> = (0..nodes).rev().collect();
            for a in 0..nodes {
                let seen = (0..nodes).filter(|b| are_neighbours(&order, a, *b)).count();
                assert!(seen > nodes / 2 && seen < nodes, "{seen} of {nodes}");
            }
        }
    }

    #[test]
    fn every_partition_cuts_something_and_never_a_node_from_itself() {
        for seed in 0..50 {
            let mut network = Network::new(Random::from_seed(seed), NetworkFaults::NONE);
            let name = network.partition(5);
            assert!(!network.cuts.is_empty() || name == "random", "{name}");
            assert!(network.cuts.iter().all(|(a, b)| a != b));
        }
    }
}
