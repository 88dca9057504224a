//! Who talks to whom: all reachable members stand on a circle, and each has a few neighbours there.

use crate::base::NodeId;
use xxhash_rust::xxh3::xxh3_64;

/// The next so many on either side watch each other. Six watchers: with two of them gone, four still find a
/// death by themselves, as many as Lifeguard wants. And any two that watch each other have two in common at
/// least, who can be asked without a new connection.
const NEAR: usize = 3;

/// Links across the circle, each to another place. News would take a sixth of the circle's length in steps
/// without them; with them about as many as the length has doublings.
const FAR: usize = 2;

/// All reachable members, this node among them, in order of their places. All who know the same members see
/// the same circle, so connections stand, as many at 10,000 members as at ten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Circle(Vec<NodeId>);

/// What a neighbour is there for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proximity {
    /// Both watch each other, and accuse each other if they must.
    Near,
    /// It is told news. Its silence is left to its own near ones.
    Far,
}

impl Circle {
    /// Of members in any order.
    pub(crate) fn new(members: impl Iterator<Item = NodeId>) -> Self {
        let mut members: Vec<NodeId> = members.collect();
        members.sort_unstable_by_key(|node| position(*node));
        Self(members)
    }

    /// How many stand on it.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds a member; false if it was there.
    pub(crate) fn insert(&mut self, node: NodeId) -> bool {
        let found = self.find(position(node));
        found.is_err_and(|at| {
            self.0.insert(at, node);
            true
        })
    }

    /// Takes a member away; false if it was not there.
    pub(crate) fn remove(&mut self, node: NodeId) -> bool {
        let found = self.find(position(node));
        found.is_ok_and(|at| {
            self.0.remove(at);
            true
        })
    }

    /// The near neighbours of a member: everyone, if there are no more.
    pub(crate) fn near(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let (Ok(at) | Err(at)) = self.find(position(node));
        let others = self.len().saturating_sub(1);
        let before = NEAR.min(others / 2);
        let after = NEAR.min(others - before);
        (1..=after).chain(self.len() - before..self.len()).filter_map(move |step| self.step(at, step))
    }

    /// All neighbours of a member.
    pub(crate) fn neighbours(&self, node: NodeId) -> Vec<(NodeId, Proximity)> {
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

/// Ids may be alike; their places are spread: a multiplication by an odd number is a permutation, and by
/// this one, the golden ratio's, it takes equal steps far apart.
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

    /// Rule: in a small cluster everyone watches everyone; in a larger one each has six watchers, whom it
    /// watches itself.
    #[test]
    fn near_ones_watch_each_other() {
        for members in 1..=50 {
            let circle = circle(members);
            for node in 0..members {
                let watched = near(&circle, node);
                assert_eq!(watched.len() as u64, (members - 1).min(6), "{members} members");
                assert!(watched.iter().all(|other| near(&circle, other.0).contains(&NodeId(node))));
            }
        }
    }

    /// Rule: two that watch each other have at least two others in common to ask.
    #[test]
    fn near_ones_have_others_in_common() {
        for members in 4..=50 {
            let circle = circle(members);
            let watched = near(&circle, 1);
            for other in &watched {
                assert!(near(&circle, other.0).intersection(&watched).count() >= 2, "{members} members");
            }
        }
    }

    /// Rule: when one member is gone, hardly anybody has other neighbours than before: connections stand.
    #[test]
    fn one_death_moves_few_neighbours() {
        let (before, mut after) = (circle(1000), circle(1000));
        assert!(after.remove(NodeId(5)) && !after.remove(NodeId(5)));
        let moved = (0..1000).filter(|node| before.neighbours(NodeId(*node)) != after.neighbours(NodeId(*node)));
        assert!(moved.count() <= 25);
        assert!(after.insert(NodeId(5)) && !after.insert(NodeId(5)));
        assert_eq!(before, after);
    }

    /// Rule: news passed on by all neighbours has reached everyone after few steps.
    #[test]
    fn everyone_is_a_few_steps_away() {
        let circle = circle(1000);
        let mut reached = BTreeSet::from([NodeId(0)]);
        let mut steps = 0;
        while reached.len() < circle.len() {
            let next: Vec<NodeId> =
                reached.iter().flat_map(|node| circle.neighbours(*node)).map(|(neighbour, _)| neighbour).collect();
            reached.extend(next);
            steps += 1;
        }
        assert!(steps <= 10, "{steps}");
    }
}
