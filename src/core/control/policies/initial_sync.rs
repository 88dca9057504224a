//! What a node that has just started must find out: has the cluster agreed on something while it was away?

use crate::base::{NodeId, Time};
use std::collections::BTreeSet;
use std::time::Duration;

/// Where most nodes have just started, how long they wait for the others: a cluster that comes back with a node less must
/// not stay closed.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Who has answered so far. One that is sure of its document ends it; of those that have just started too, all are needed, or
/// most of them and patience.
#[derive(Debug)]
pub(super) struct InitialSync {
    me: NodeId,
    /// The nodes of the layout, this one left out.
    others: BTreeSet<NodeId>,
    /// Those of them that have just started.
    starting: BTreeSet<NodeId>,
    /// When most nodes are enough.
    grace_ends: Time,
}

impl InitialSync {
    /// None if there is nobody to compare with.
    pub(super) fn with(me: NodeId, nodes: impl IntoIterator<Item = NodeId>) -> Option<InitialSync> {
        let others: BTreeSet<NodeId> = nodes.into_iter().filter(|node| *node != me).collect();
        let comparison = InitialSync { me, others, starting: BTreeSet::new(), grace_ends: Time::NEVER };
        (!comparison.others.is_empty()).then_some(comparison)
    }

    /// This one has just started, too, and told what it has.
    pub(super) fn on_starting_peer(&mut self, now: Time, node: NodeId) {
        if node != self.me && self.others.contains(&node) {
            self.starting.insert(node);
        }
        if self.has_majority() {
            self.grace_ends = self.grace_ends.min(now + GRACE_PERIOD);
        }
    }

    /// Have all answered who could know more?
    pub(super) fn is_complete(&self, now: Time) -> bool {
        self.starting.len() == self.others.len() || (self.has_majority() && now >= self.grace_ends)
    }

    /// With this node.
    fn has_majority(&self) -> bool {
        2 * (self.starting.len() + 1) > self.others.len() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_start_together_are_enough_at_once_and_most_of_them_after_a_while() {
        let nodes = || [1, 2, 3].map(NodeId);
        let mut comparison = InitialSync::with(NodeId(1), nodes()).unwrap();
        comparison.on_starting_peer(Time(0), NodeId(9));
        assert!(!comparison.is_complete(Time(u64::MAX - 1)), "a stranger to the layout counts for nothing");
        comparison.on_starting_peer(Time(5), NodeId(2));
        let late = Time(5) + GRACE_PERIOD;
        assert!(!comparison.is_complete(Time(late.0 - 1)) && comparison.is_complete(late));
        comparison.on_starting_peer(Time(6), NodeId(3));
        assert!(comparison.is_complete(Time(6)));
        assert!(InitialSync::with(NodeId(1), [NodeId(1)]).is_none(), "a cluster of one asks nobody");
    }

    #[test]
    fn half_of_the_nodes_are_not_most() {
        let mut comparison = InitialSync::with(NodeId(1), [1, 2, 3, 4].map(NodeId)).unwrap();
        comparison.on_starting_peer(Time(0), NodeId(2));
        assert!(!comparison.is_complete(Time(u64::MAX - 1)));
    }
}
