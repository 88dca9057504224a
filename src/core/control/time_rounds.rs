//! Chooses the peers whose clocks a round measures, so that a round does not grow with the cluster.

use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of peers that a round measures in turn.
const PEERS_PER_ROUND: usize = 8;

/// Rounds grow if they would not reach every peer within this many. A measurement then outlasts one lost request.
const MAX_ROUNDS_PER_CYCLE: usize = 14;

/// A peer is also measured out of turn for this long after it has come up, because the first round trips are often slow.
const NEW_PEER_TIME: Duration = Duration::from_secs(5);

/// The least time between two such measurements. Each peer that comes up starts a round, so a starting node runs many.
const NEW_PEER_INTERVAL: Duration = Duration::from_secs(1);

/// The peers that are up, by id and boot id.
#[derive(Debug, Default)]
pub(super) struct TimeRounds {
    peers: BTreeMap<(NodeId, u64), Peer>,
    requests: u64,
}

#[derive(Debug, Clone, Copy)]
struct Peer {
    up_since: Time,
    /// The earliest time for another measurement as a new peer.
    next_as_new: Time,
    /// The number of the last request that the peer was sent in its turn.
    last_request: u64,
}

impl TimeRounds {
    /// Returns the peers that node `me` measures next. `up` has the id and boot id of each peer that is up.
    pub(super) fn next(&mut self, now: Time, me: NodeId, up: &[(NodeId, u64)]) -> Vec<NodeId> {
        let new = Peer { up_since: now, next_as_new: now, last_request: 0 };
        self.peers = up.iter().map(|process| (*process, self.peers.get(process).copied().unwrap_or(new))).collect();
        let count = PEERS_PER_ROUND.max(up.len().div_ceil(MAX_ROUNDS_PER_CYCLE));
        let mut queue: Vec<_> = self.peers.iter_mut().collect();
        // Each node starts with the peers that follow it by id, which spreads the requests.
        queue.sort_by_key(|((node, _), peer)| (peer.last_request, node.0.wrapping_sub(me.0)));
        let mut chosen = Vec::new();
        for (position, ((node, _), peer)) in queue.into_iter().enumerate() {
            if position < count {
                self.requests += 1;
                peer.last_request = self.requests;
            }
            if position < count || (peer.next_as_new..peer.up_since + NEW_PEER_TIME).contains(&now) {
                peer.next_as_new = now + NEW_PEER_INTERVAL;
                chosen.push(*node);
            }
        }
        chosen.sort_unstable();
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn rounds_are_small_and_reach_every_peer_and_a_restarted_peer_at_once() {
        for (peers, size) in [(2, 2), (11, 8), (99, 8), (280, 20)] {
            let mut up: Vec<_> = (1..=peers).map(|node| (NodeId(node), 1)).collect();
            let mut rounds = TimeRounds::default();
            assert_eq!(rounds.next(Time(0), NodeId(0), &up).len(), up.len());
            assert_eq!(rounds.next(Time(1), NodeId(0), &up).len(), size);
            let now = Time(0) + NEW_PEER_TIME;
            let cycle: Vec<_> = (0..MAX_ROUNDS_PER_CYCLE).map(|_| rounds.next(now, NodeId(0), &up)).collect();
            assert!(cycle.iter().all(|round| round.len() == size));
            assert_eq!(BTreeSet::from_iter(cycle.concat()).len(), up.len());
            up[0].1 = 2;
            assert!(
                (0..2).all(|round| rounds.next(now + NEW_PEER_INTERVAL * round, NodeId(0), &up).contains(&NodeId(1)))
            );
        }
    }
}
