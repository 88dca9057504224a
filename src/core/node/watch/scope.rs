//! The change logs that one watch follows, and the quorums among their nodes.

use crate::control::View;
use crate::replication::{Failure, GetQuorum, WatchScope, WatchedKeys};
use dunlin_model::base::NodeId;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeSet;

/// The nodes of a [`WatchScope`] in one view.
pub(super) struct ScopeNodes<'a> {
    view: &'a View,
    scope: WatchScope,
    nodes: Vec<NodeId>,
}

/// The replicas from which a watch reads one partition.
struct Tally {
    replicas: usize,
    /// The number of replicas that a read needs.
    quorum: usize,
    /// The number of replicas whose logs may lack changes.
    unreliable: usize,
}

impl<'a> ScopeNodes<'a> {
    /// Returns the owners of `keys`.
    pub(super) fn of_keys(view: &'a View, keys: &WatchedKeys) -> Self {
        let partition = match (view.layouts.partition_of_prefix(keys.as_bytes()), keys) {
            (None, WatchedKeys::Key(key)) => Some(view.layout().partitioning.of(key)),
            (partition, _) => partition,
        };
        Self::new(view, partition.map_or(WatchScope::Cluster, WatchScope::Partition))
    }

    pub(super) fn new(view: &'a View, scope: WatchScope) -> Self {
        let mut nodes = match scope {
            WatchScope::Cluster => view.layout().nodes.iter().map(|node| node.id).collect(),
            WatchScope::Partition(partition) => view.layout().primaries(partition).to_vec(),
            WatchScope::Replica(_, node) => vec![node],
        };
        // Earlier cursors then have too many positions, and reset. Their reads may have used only fenced nodes.
        nodes.retain(|node| !view.layouts.is_fenced(*node));
        ScopeNodes { view, scope, nodes }
    }

    pub(super) fn scope(&self) -> WatchScope {
        self.scope
    }

    /// Returns the nodes in the order of a cursor's positions.
    pub(super) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Fails if some partition has no quorum without the `unreachable` nodes.
    pub(super) fn check_quorums(&self, unreachable: &BTreeSet<NodeId>) -> Result<(), Failure> {
        match self.find(unreachable, |tally| tally.replicas - tally.unreliable < tally.quorum) {
            Some(Tally { replicas, quorum, unreliable }) => {
                Err(Failure::TooFewReplicas { required: quorum, reachable: replicas - unreliable })
            }
            None => Ok(()),
        }
    }

    /// Returns whether some quorum consists only of `unreliable` nodes (gap rule).
    pub(super) fn may_miss_changes(&self, unreliable: &BTreeSet<NodeId>) -> bool {
        self.find(unreliable, |tally| tally.unreliable >= tally.quorum).is_some()
    }

    /// Returns one reachable replica of a partition, if a GET would reach `quorum` (single-replica rule). Keeps
    /// the replica of the `previous` scope if possible.
    pub(super) fn single_replica(
        &self,
        unreachable: &BTreeSet<NodeId>,
        quorum: GetQuorum,
        previous: Option<WatchScope>,
    ) -> Option<Self> {
        let WatchScope::Partition(partition) = self.scope else { return None };
        let owners = self.view.owners(partition);
        let mut members = owners.quorum_members(quorum.r, self.view.zone());
        let required = owners.quorum_size(&members, quorum.r).ok()?;
        members.retain(|node| self.nodes.contains(node) && !unreachable.contains(node));
        let mut reachable = members.len();
        if quorum.is_sloppy {
            reachable += owners.layout().fallbacks(partition).iter().filter(|node| self.view.is_up(**node)).count();
        }
        if reachable < required {
            return None;
        }
        let replica = match previous {
            Some(WatchScope::Replica(_, replica)) if members.contains(&replica) => replica,
            _ => *members.first()?,
        };
        Some(Self::new(self.view, WatchScope::Replica(partition, replica)))
    }

    /// Returns the tally of the first partition for which `is_failing` holds.
    fn find(&self, unreliable: &BTreeSet<NodeId>, is_failing: impl Fn(&Tally) -> bool) -> Option<Tally> {
        let layout = self.view.layout();
        let tally = match self.scope {
            // A minority of the replicas affects no partition, so the scan is usually unnecessary.
            WatchScope::Cluster if 2 * unreliable.len() < layout.copies() && self.nodes.len() == layout.nodes.len() => {
                return None;
            }
            WatchScope::Cluster => {
                let tally_of = |partition| self.tally(partition, layout.primaries(partition), unreliable);
                return layout.partitioning.all().map(tally_of).find(is_failing);
            }
            WatchScope::Partition(partition) => self.tally(partition, layout.primaries(partition), unreliable),
            WatchScope::Replica(partition, node) => self.tally(partition, &[node], unreliable),
        };
        Some(tally).filter(is_failing)
    }

    fn tally(&self, partition: PartitionId, replicas: &[NodeId], unreliable: &BTreeSet<NodeId>) -> Tally {
        let owners = self.view.owners(partition);
        let unfenced = replicas.iter().filter(|node| !owners.fenced().contains(node));
        Tally {
            replicas: unfenced.clone().count(),
            quorum: owners.majority_size(replicas).max(1),
            unreliable: unfenced.filter(|node| unreliable.contains(node)).count(),
        }
    }
}
