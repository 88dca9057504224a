//! Decides when a node that has just started has seen enough peers to rely on its policies.

use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a majority of starting nodes waits for the rest. A cluster that restarts with a node missing must still
/// become available.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Tracks responses from peers that have just started too. The sync completes when all of them have responded, or a
/// majority has and the grace period is over. A response from a synced peer completes it without this type.
#[derive(Debug)]
pub(super) struct InitialSync {
    me: NodeId,
    /// The other nodes of the layout.
    others: BTreeSet<NodeId>,
    /// The other nodes that have responded while unsynced themselves.
    starting: BTreeSet<NodeId>,
    /// From this time on, a majority is enough.
    grace_ends: Time,
}

impl InitialSync {
    /// Returns `None` if there are no other nodes.
    pub(super) fn with(me: NodeId, nodes: impl IntoIterator<Item = NodeId>) -> Option<InitialSync> {
        let others: BTreeSet<NodeId> = nodes.into_iter().filter(|node| *node != me).collect();
        let sync = InitialSync { me, others, starting: BTreeSet::new(), grace_ends: Time::NEVER };
        (!sync.others.is_empty()).then_some(sync)
    }

    /// Records a response from a peer that has not completed its own initial sync.
    pub(super) fn on_starting_peer(&mut self, now: Time, node: NodeId) {
        if node != self.me && self.others.contains(&node) {
            self.starting.insert(node);
        }
        if self.has_majority() {
            self.grace_ends = self.grace_ends.min(now + GRACE_PERIOD);
        }
    }

    pub(super) fn is_complete(&self, now: Time) -> bool {
        self.starting.len() == self.others.len() || (self.has_majority() && now >= self.grace_ends)
    }

    /// Counts this node as part of the majority.
    fn has_majority(&self) -> bool {
        2 * (self.starting.len() + 1) > self.others.len() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_with_all_nodes_or_with_majority_after_grace_period() {
        let nodes = || [1, 2, 3].map(NodeId);
        let mut sync = InitialSync::with(NodeId(1), nodes()).unwrap();
        sync.on_starting_peer(Time(0), NodeId(9));
        assert!(!sync.is_complete(Time(u64::MAX - 1)), "a node outside the layout must not count");
        sync.on_starting_peer(Time(5), NodeId(2));
        let late = Time(5) + GRACE_PERIOD;
        assert!(!sync.is_complete(Time(late.0 - 1)) && sync.is_complete(late));
        sync.on_starting_peer(Time(6), NodeId(3));
        assert!(sync.is_complete(Time(6)));
        assert!(InitialSync::with(NodeId(1), [NodeId(1)]).is_none(), "a single node needs no sync");
    }

    #[test]
    fn half_of_the_nodes_is_not_a_majority() {
        let mut sync = InitialSync::with(NodeId(1), [1, 2, 3, 4].map(NodeId)).unwrap();
        sync.on_starting_peer(Time(0), NodeId(2));
        assert!(!sync.is_complete(Time(u64::MAX - 1)));
    }
}
