//! Decides when a node that has just started has seen enough peers to rely on its policies.

use dunlin_model::base::{NodeId, Time};
use dunlin_model::policy::{PeerRules, Policies};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::replication::PolicyMessage;

/// How long a majority of starting nodes waits for the rest. A cluster that restarts with a node missing must still
/// become available.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// How long a document with changes waits for the responses of other peers, which may revoke its sender.
const HOLD_TIME: Duration = Duration::from_secs(1);

/// Tracks responses from peers that have just started too. The sync completes when all of them have responded, or a
/// majority has, the grace period is over, and this node has not lost its policies. A response from a synced peer completes it without this type.
#[derive(Debug)]
pub(super) struct InitialSync {
    me: NodeId,
    /// The other nodes of the layout.
    others: BTreeSet<NodeId>,
    /// The other nodes that have responded while unsynced themselves.
    starting: BTreeSet<NodeId>,
    /// A majority of nodes that have lost their policies would conclude that authentication is off.
    has_lost_policies: bool,
    /// Whether this node's document may lack a revocation that it has acknowledged, and still have the credential.
    has_lost_changes: bool,
    /// From this time on, a majority is enough.
    grace_ends: Time,
    /// The last document of each sender that has not been merged yet, and the time until which they wait.
    held: BTreeMap<NodeId, PolicyMessage>,
    hold_ends: Time,
}

pub(super) fn document_of(message: &PolicyMessage) -> Option<&Policies> {
    match message {
        PolicyMessage::Document(document) | PolicyMessage::UnsyncedDocument(document) => Some(document),
        _ => None,
    }
}

impl InitialSync {
    /// Returns `None` if there are no other nodes.
    pub(super) fn with(me: NodeId, nodes: impl IntoIterator<Item = NodeId>) -> Option<InitialSync> {
        let others: BTreeSet<NodeId> = nodes.into_iter().filter(|node| *node != me).collect();
        let sync = InitialSync {
            me,
            others,
            starting: BTreeSet::new(),
            has_lost_policies: false,
            has_lost_changes: false,
            grace_ends: Time::NEVER,
            held: BTreeMap::new(),
            hold_ends: Time::NEVER,
        };
        (!sync.others.is_empty()).then_some(sync)
    }

    /// Makes the sync wait for a synced peer or for all nodes.
    pub(super) fn on_lost_policies(&mut self) {
        self.has_lost_policies = true;
    }

    pub(super) fn has_lost_policies(&self) -> bool {
        self.has_lost_policies
    }

    pub(super) fn on_lost_changes(&mut self) {
        self.has_lost_policies = true;
        self.has_lost_changes = true;
    }

    pub(super) fn has_lost_changes(&self) -> bool {
        self.has_lost_changes
    }

    /// Replaces the nodes whose responses count.
    pub(super) fn set_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.others = nodes.into_iter().filter(|node| *node != self.me).collect();
        self.starting.retain(|node| self.others.contains(node));
    }

    /// Records a response from a peer that has not completed its own initial sync.
    pub(super) fn on_starting_peer(&mut self, now: Time, node: NodeId) {
        if node != self.me && self.others.contains(&node) {
            self.starting.insert(node);
        }
        if self.has_majority() && !self.has_lost_policies {
            self.grace_ends = self.grace_ends.min(now + GRACE_PERIOD);
        }
    }

    /// Keeps a document for [`Self::release`]. Its sender may have been removed while this node was down.
    pub(super) fn hold(&mut self, now: Time, from: NodeId, document: PolicyMessage) {
        self.held.insert(from, document);
        self.hold_ends = self.hold_ends.min(now + HOLD_TIME);
    }

    /// Returns the held documents once most other nodes have responded or the time is over, except those of revoked nodes.
    pub(super) fn release(&mut self, now: Time) -> BTreeMap<NodeId, PolicyMessage> {
        let responded = self.others.iter().filter(|node| self.held.contains_key(node) || self.starting.contains(node));
        if now < self.hold_ends && 2 * responded.count() <= self.others.len() {
            return BTreeMap::new();
        }
        let mut held = std::mem::take(&mut self.held);
        let mut all = Policies::default();
        for document in held.values().filter_map(document_of) {
            all.merge(document);
        }
        held.retain(|node, _| all.get(&PeerRules::revocation_name(*node)).is_none());
        held
    }

    pub(super) fn is_holding(&self) -> bool {
        !self.held.is_empty()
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
    fn node_that_has_lost_its_policies_waits_for_all_nodes() {
        let mut sync = InitialSync::with(NodeId(1), [1, 2, 3].map(NodeId)).unwrap();
        sync.on_lost_policies();
        sync.on_starting_peer(Time(0), NodeId(2));
        assert!(!sync.is_complete(Time(u64::MAX - 1)));
        sync.on_starting_peer(Time(0), NodeId(3));
        assert!(sync.is_complete(Time(0)));
    }

    #[test]
    fn half_of_the_nodes_is_not_a_majority() {
        let mut sync = InitialSync::with(NodeId(1), [1, 2, 3, 4].map(NodeId)).unwrap();
        sync.on_starting_peer(Time(0), NodeId(2));
        assert!(!sync.is_complete(Time(u64::MAX - 1)));
    }
}
