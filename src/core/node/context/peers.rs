//! How peers have been answering lately: who is silent, who is slow, and when to ask another.

use super::hedge_delay::HedgeDelay;
use crate::base::{NodeId, Nodes, Time};
use crate::replication::Want;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A peer is slow if its answers usually take so many times as long as those of the quickest that can be asked instead: less
/// is the difference between a busy node and an idle one.
const SLOW_TIMES: u32 = 4;

/// Nobody is slow who usually answers sooner than this: on a busy machine all do so now and then.
const SLOW_FROM: Duration = Duration::from_millis(10);

/// A slow peer that was asked nothing for so long is asked again, once: it may have recovered. If it has not, somebody's request
/// was slow for it, and the next one comes after twice as long.
const FIRST_REST: Duration = Duration::from_secs(1);

/// Where that stops to double. Whoever has recovered is missed by nobody meanwhile.
const LONGEST_REST: Duration = Duration::from_secs(32);

/// What one answer weighs in the usual time: the last eight count most.
const WEIGHT: u32 = 8;

/// Requests to a peer that are timed at once. Of more the oldest are forgotten: one in so many is enough to know a peer by.
const MAX_TIMED: usize = 32;

/// What a peer is asked for. Each takes its own time, so that like is compared with like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// To say what it has of a key.
    Read,
    /// To coordinate a command.
    Forward,
}

/// What this shard has seen of each peer. Advice for routing only; the failure detector decides who
/// is down.
#[derive(Debug, Default)]
pub(super) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// Since when a request waits without anything having been heard.
    owes_since: Option<Time>,
    reads: Service,
    forwards: Service,
    values: HedgeDelay,
    /// Apart from those: an outline comes from memory, a value perhaps from the disk.
    outlines: HedgeDelay,
}

/// How quickly a peer does one kind of work.
#[derive(Debug)]
struct Service {
    /// Requests that are timed and not answered, by their numbers, the oldest first.
    timed: VecDeque<(u64, Time)>,
    asked_at: Time,
    answered_at: Time,
    /// How long answers take, the latest counted most.
    usual: Option<Duration>,
    /// How long it is left alone while it is slow.
    rest: Duration,
}

/// How soon an answer can be expected; the first is the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pace {
    Lively,
    Slow,
    Silent,
}

impl Peers {
    /// A request that wants an answer was sent.
    pub(super) fn asked(&mut self, node: NodeId, now: Time) {
        self.peers.entry(node).or_default().owes_since.get_or_insert(now);
    }

    /// The same, of a request whose answer is timed.
    pub(super) fn asked_for(&mut self, node: NodeId, work: Work, request: u64, now: Time) {
        self.asked(node, now);
        self.peers.entry(node).or_default().service_mut(work).asked(request, now);
    }

    /// Anything at all was heard.
    pub(super) fn heard(&mut self, node: NodeId) {
        self.peers.entry(node).or_default().owes_since = None;
    }

    /// A timed request was answered, be it too late.
    pub(super) fn answered(&mut self, node: NodeId, work: Work, request: u64, now: Time) {
        self.peers.entry(node).or_default().service_mut(work).answered(request, now);
    }

    /// A question is answered while the answer is still wanted.
    pub(super) fn in_time(&mut self, node: NodeId, want: Want, asked_at: Time, now: Time) {
        let peer = self.peers.entry(node).or_default();
        match want {
            Want::Values => peer.values.in_time(asked_at, now),
            Want::Outline => peer.outlines.in_time(asked_at, now),
        }
    }

    /// Those first that do this work soon, then the slow ones, then those that owe an answer for longer than `patience`; else
    /// in the order given.
    pub(super) fn in_order(&self, mut nodes: Nodes, work: Work, now: Time, patience: Duration) -> Nodes {
        if nodes.len() < 2 {
            return nodes;
        }
        let lively = nodes.iter().filter_map(|node| self.peers.get(node)).filter(|peer| !peer.is_silent(now, patience));
        let quickest = lively.filter_map(|peer| peer.service(work).usual).min().unwrap_or_default();
        let slow = (quickest * SLOW_TIMES).max(SLOW_FROM);
        nodes.sort_by_key(|node| match self.peers.get(node) {
            Some(peer) if peer.is_silent(now, patience) => Pace::Silent,
            Some(peer) if peer.service(work).is_slower(slow, now) => Pace::Slow,
            _ => Pace::Lively,
        });
        nodes
    }

    /// Those first that were asked to read at this very instant: what a driver sends to one peer in one turn shares datagrams,
    /// and so do the answers. Else in the order given.
    pub(super) fn just_asked_first(&self, nodes: &[NodeId], now: Time) -> Nodes {
        let just_asked = |peer: &Peer| peer.reads.timed.back().is_some_and(|(_, asked_at)| *asked_at == now);
        let mut nodes = Nodes::from_slice(nodes);
        nodes.sort_by_key(|node| !self.peers.get(node).is_some_and(just_asked));
        nodes
    }

    /// When to ask another besides `node` for the same.
    pub(super) fn hedge_delay(&self, node: NodeId, want: Want) -> Option<Duration> {
        let peer = self.peers.get(&node)?;
        match want {
            Want::Values => peer.values.get(),
            Want::Outline => peer.outlines.get(),
        }
    }
}

impl Peer {
    fn is_silent(&self, now: Time, patience: Duration) -> bool {
        self.owes_since.is_some_and(|since| now.since(since) > patience)
    }

    fn service(&self, work: Work) -> &Service {
        match work {
            Work::Read => &self.reads,
            Work::Forward => &self.forwards,
        }
    }

    fn service_mut(&mut self, work: Work) -> &mut Service {
        match work {
            Work::Read => &mut self.reads,
            Work::Forward => &mut self.forwards,
        }
    }
}

impl Default for Service {
    fn default() -> Self {
        let (timed, never) = (VecDeque::new(), Time::default());
        Service { timed, asked_at: never, answered_at: never, usual: None, rest: FIRST_REST }
    }
}

impl Service {
    fn asked(&mut self, request: u64, now: Time) {
        if self.timed.len() == MAX_TIMED {
            self.timed.pop_front();
        }
        self.timed.push_back((request, now));
        self.asked_at = now;
    }

    fn answered(&mut self, request: u64, now: Time) {
        // Older ones that were not answered by now may never be.
        let at = self.timed.iter().position(|(timed, _)| *timed == request);
        let Some((_, asked_at)) = at.and_then(|at| self.timed.drain(..=at).next_back()) else { return };
        let after = now.since(asked_at);
        // What it was like long ago says nothing of now.
        let usual = self.usual.filter(|_| now.since(self.answered_at) < FIRST_REST);
        if after <= SLOW_FROM {
            self.rest = FIRST_REST;
        } else if usual != self.usual {
            self.rest = (2 * self.rest).min(LONGEST_REST);
        }
        self.usual = Some(usual.map_or(after, |usual| (usual * (WEIGHT - 1) + after) / WEIGHT));
        self.answered_at = now;
    }

    /// Does it usually take longer, or is it taking longer just now? To wait for the answer would cost all that come until then.
    fn is_slower(&self, than: Duration, now: Time) -> bool {
        let awaited = self.timed.front().map(|(_, asked_at)| now.since(*asked_at));
        self.usual.max(awaited).is_some_and(|time| time > than) && now.since(self.asked_at) < self.rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_millis(200);
    const BOTH: [NodeId; 2] = [NodeId(1), NodeId(2)];

    fn at(ms: u64) -> Time {
        Time(ms * 1000)
    }

    fn first(peers: &Peers, work: Work, now: Time) -> NodeId {
        peers.in_order(Nodes::from_slice(&BOTH), work, now, PATIENCE)[0]
    }

    /// Asks at this time, and is answered after so long.
    fn ask(peers: &mut Peers, node: u64, work: Work, from_ms: u64, for_ms: u64) {
        peers.asked_for(NodeId(node), work, from_ms, at(from_ms));
        peers.heard(NodeId(node));
        peers.answered(NodeId(node), work, from_ms, at(from_ms + for_ms));
    }

    #[test]
    fn a_peer_is_silent_only_while_it_owes_an_answer() {
        let mut peers = Peers::default();
        peers.asked(NodeId(1), at(0));
        peers.asked(NodeId(1), at(150));
        assert_eq!(first(&peers, Work::Read, at(200)), NodeId(1));
        assert_eq!(first(&peers, Work::Read, at(201)), NodeId(2));
        peers.heard(NodeId(1));
        assert_eq!(first(&peers, Work::Read, at(9_000)), NodeId(1));
    }

    #[test]
    fn a_slow_peer_is_passed_over_until_it_has_recovered() {
        let mut peers = Peers::default();
        ask(&mut peers, 2, Work::Read, 0, 5);
        ask(&mut peers, 1, Work::Read, 10, 20);
        assert_eq!(first(&peers, Work::Read, at(30)), NodeId(1), "four times as long");
        ask(&mut peers, 1, Work::Read, 40, 200);
        assert_eq!(first(&peers, Work::Read, at(300)), NodeId(2));
        assert_eq!(first(&peers, Work::Forward, at(300)), NodeId(1), "that is other work");
        assert_eq!(first(&peers, Work::Read, at(1_040)), NodeId(1), "it may have recovered");
        peers.asked_for(NodeId(1), Work::Read, 7, at(1_040));
        peers.heard(NodeId(1));
        assert_eq!(first(&peers, Work::Read, at(1_041)), NodeId(2), "one request tells");
        peers.answered(NodeId(1), Work::Read, 7, at(1_300));
        assert_eq!(first(&peers, Work::Read, at(2_100)), NodeId(2), "it has not, and rests for longer");
        assert_eq!(first(&peers, Work::Read, at(3_040)), NodeId(1));
        ask(&mut peers, 1, Work::Read, 3_040, 5);
        assert_eq!(first(&peers, Work::Read, at(3_046)), NodeId(1), "it has");
    }

    #[test]
    fn a_peer_is_slow_as_soon_as_an_answer_is_late() {
        let mut peers = Peers::default();
        for request in 0..2 {
            peers.asked_for(NodeId(1), Work::Forward, request, at(0));
        }
        assert_eq!(first(&peers, Work::Forward, at(10)), NodeId(1));
        assert_eq!(first(&peers, Work::Forward, at(11)), NodeId(2));
        peers.answered(NodeId(1), Work::Forward, 1, at(1));
        assert_eq!(first(&peers, Work::Forward, at(11)), NodeId(1), "what was asked before is not waited for");
    }

    #[test]
    fn nobody_is_slow_among_the_slow_nor_among_the_very_quick() {
        let mut peers = Peers::default();
        ask(&mut peers, 1, Work::Forward, 0, 10);
        ask(&mut peers, 2, Work::Forward, 0, 0);
        assert_eq!(first(&peers, Work::Forward, at(11)), NodeId(1));
        ask(&mut peers, 1, Work::Forward, 20, 900);
        assert_eq!(first(&peers, Work::Forward, at(921)), NodeId(2));
        peers.asked(NodeId(2), at(921));
        assert_eq!(first(&peers, Work::Forward, at(1_200)), NodeId(1), "the quick one is silent");
    }

    #[test]
    fn quick_outlines_do_not_make_values_late() {
        let (mut peers, node) = (Peers::default(), NodeId(1));
        peers.in_time(node, Want::Values, at(0), at(5));
        (10..100).for_each(|ms| peers.in_time(node, Want::Outline, at(ms), at(ms + 1)));
        let delays = [Want::Values, Want::Outline].map(|want| peers.hedge_delay(node, want));
        assert_eq!(delays, [5, 1].map(Duration::from_millis).map(Some));
    }

    #[test]
    fn reads_of_one_instant_go_to_one_peer() {
        let mut peers = Peers::default();
        peers.asked_for(NodeId(2), Work::Read, 1, at(5));
        assert_eq!(peers.just_asked_first(&BOTH, at(5))[..], [NodeId(2), NodeId(1)]);
        assert_eq!(peers.just_asked_first(&BOTH, at(6))[..], BOTH);
    }
}
