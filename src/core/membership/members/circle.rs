//! The gossip topology. Reachable members are arranged on a circle, and each monitors a few neighbors.

use dunlin_model::base::NodeId;
use xxhash_rust::xxh3::xxh3_64;

/// Number of near neighbors on each side. With six monitors, two can fail and the four that Lifeguard needs remain.
/// Any two near neighbors also share at least two others, which can relay pings over existing connections.
const NEAR: usize = 3;

/// Number of links to distant members. They reduce the gossip diameter from n/6 hops to about log2(n).
const FAR: usize = 2;

/// All reachable members including this node, sorted by position. Nodes with the same members compute the same circle,
/// so connections are stable and their number does not grow with the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Circle(Vec<NodeId>);

/// The kind of link to a neighbor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proximity {
    /// Both nodes probe each other and raise suspicions.
    Near,
    /// The link only carries gossip. Suspicion is left to the member's near neighbors.
    Far,
}

impl Circle {
    pub(crate) fn new(members: impl Iterator<Item = NodeId>) -> Self {
        let mut members: Vec<NodeId> = members.collect();
        members.sort_unstable_by_key(|node| position(*node));
        Self(members)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds a member. Returns false if it was already present.
    pub(crate) fn insert(&mut self, node: NodeId) -> bool {
        let found = self.find(position(node));
        found.is_err_and(|at| {
            self.0.insert(at, node);
            true
        })
    }

    /// Removes a member. Returns false if it was not present.
    pub(crate) fn remove(&mut self, node: NodeId) -> bool {
        let found = self.find(position(node));
        found.is_ok_and(|at| {
            self.0.remove(at);
            true
        })
    }

    /// Returns a member's near neighbors. In a small cluster these are all other members.
    pub(crate) fn near(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let (Ok(at) | Err(at)) = self.find(position(node));
        let others = self.len().saturating_sub(1);
        let before = NEAR.min(others / 2);
        let after = NEAR.min(others - before);
        (1..=after).chain(self.len() - before..self.len()).filter_map(move |step| self.step(at, step))
    }

    /// Returns a member's near and far neighbors.
    pub(crate) fn neighbors(&self, node: NodeId) -> Vec<(NodeId, Proximity)> {
        let mut found: Vec<(NodeId, Proximity)> = self.near(node).map(|near| (near, Proximity::Near)).collect();
        for link in 0..FAR as u64 {
            let (Ok(at) | Err(at)) = self.find(xxh3_64(&[node.0.to_le_bytes(), link.to_le_bytes()].concat()));
            let far = self.step(at, 0).filter(|far| *far != node && found.iter().all(|(known, _)| known != far));
            found.extend(far.map(|far| (far, Proximity::Far)));
        }
        found
    }

    fn step(&self, at: usize, step: usize) -> Option<NodeId> {
        self.0.get((at + step) % self.len().max(1)).copied()
    }

    fn find(&self, wanted: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&wanted, |node| position(*node))
    }
}

/// Maps an id to its position by Fibonacci hashing, a bijection that spreads similar ids evenly.
fn position(node: NodeId) -> u64 {
    node.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn circle(members: u64) -> Circle {
        Circle::new((0..members).map(NodeId))
    }

    fn near(circle: &Circle, node: u64) -> BTreeSet<NodeId> {
        circle.near(NodeId(node)).collect()
    }

    #[test]
    fn near_neighbors_are_symmetric_and_at_most_six() {
        for members in 1..=50 {
            let circle = circle(members);
            for node in 0..members {
                let watched = near(&circle, node);
                assert_eq!(watched.len() as u64, (members - 1).min(6), "{members} members");
                assert!(watched.iter().all(|other| near(&circle, other.0).contains(&NodeId(node))));
            }
        }
    }

    #[test]
    fn near_neighbors_share_at_least_two_others() {
        for members in 4..=50 {
            let circle = circle(members);
            let watched = near(&circle, 1);
            for other in &watched {
                assert!(near(&circle, other.0).intersection(&watched).count() >= 2, "{members} members");
            }
        }
    }

    #[test]
    fn removing_a_member_changes_few_neighbor_sets() {
        let (before, mut after) = (circle(1000), circle(1000));
        assert!(after.remove(NodeId(5)) && !after.remove(NodeId(5)));
        let moved = (0..1000).filter(|node| before.neighbors(NodeId(*node)) != after.neighbors(NodeId(*node)));
        assert!(moved.count() <= 25);
        assert!(after.insert(NodeId(5)) && !after.insert(NodeId(5)));
        assert_eq!(before, after);
    }

    #[test]
    fn every_member_is_within_a_few_hops() {
        let circle = circle(1000);
        let mut reached = BTreeSet::from([NodeId(0)]);
        let mut steps = 0;
        while reached.len() < circle.len() {
            let next: Vec<NodeId> =
                reached.iter().flat_map(|node| circle.neighbors(*node)).map(|(neighbor, _)| neighbor).collect();
            reached.extend(next);
            steps += 1;
        }
        assert!(steps <= 10, "{steps}");
    }
}
