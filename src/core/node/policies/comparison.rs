//! What a node that has just started must find out: has the cluster agreed on something while it was away?

use crate::base::{NodeId, Time};
use std::collections::BTreeSet;
use std::time::Duration;

/// Where most nodes have just started, how long they wait for the others: a cluster that comes back with a node less must
/// not stay closed.
const PATIENCE: Duration = Duration::from_secs(3);

/// Who has answered so far. One that is sure of its document ends it; of those that have just started too, all are needed, or
/// most of them and patience.
#[derive(Debug)]
pub(super) struct Comparison {
    me: NodeId,
    /// The nodes of the layout, this one left out.
    others: BTreeSet<NodeId>,
    /// Those of them that have just started.
    unsure: BTreeSet<NodeId>,
    /// When most nodes are enough.
    patient_until: Time,
}

impl Comparison {
    /// None if there is nobody to compare with.
    pub(super) fn with(me: NodeId, nodes: impl IntoIterator<Item = NodeId>) -> Option<Comparison> {
        let others: BTreeSet<NodeId> = nodes.into_iter().filter(|node| *node != me).collect();
        let comparison = Comparison { me, others, unsure: BTreeSet::new(), patient_until: Time::NEVER };
        (!comparison.others.is_empty()).then_some(comparison)
    }

    /// This one has just started, too, and told what it has.
    pub(super) fn hear(&mut self, now: Time, node: NodeId) {
        if node != self.me && self.others.contains(&node) {
            self.unsure.insert(node);
        }
        if self.are_most() {
            self.patient_until = self.patient_until.min(now + PATIENCE);
        }
    }

    /// Have all answered who could know more?
    pub(super) fn is_over(&self, now: Time) -> bool {
        self.unsure.len() == self.others.len() || (self.are_most() && now >= self.patient_until)
    }

    /// With this node.
    fn are_most(&self) -> bool {
        2 * (self.unsure.len() + 1) > self.others.len() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_start_together_are_enough_at_once_and_most_of_them_after_a_while() {
        let nodes = || [1, 2, 3].map(NodeId);
        let mut comparison = Comparison::with(NodeId(1), nodes()).unwrap();
        comparison.hear(Time(0), NodeId(9));
        assert!(!comparison.is_over(Time(u64::MAX - 1)), "a stranger to the layout counts for nothing");
        comparison.hear(Time(5), NodeId(2));
        let late = Time(5) + PATIENCE;
        assert!(!comparison.is_over(Time(late.0 - 1)) && comparison.is_over(late));
        comparison.hear(Time(6), NodeId(3));
        assert!(comparison.is_over(Time(6)));
        assert!(Comparison::with(NodeId(1), [NodeId(1)]).is_none(), "a cluster of one asks nobody");
    }

    #[test]
    fn half_of_the_nodes_are_not_most() {
        let mut comparison = Comparison::with(NodeId(1), [1, 2, 3, 4].map(NodeId)).unwrap();
        comparison.hear(Time(0), NodeId(2));
        assert!(!comparison.is_over(Time(u64::MAX - 1)));
    }
}
