//! The change logs that one watch follows, and the quorums among their nodes.

use crate::control::View;
use crate::replication::{ChangesCommand, Failure, GetQuorum, WatchScope, WatchedKeys};
use dunlin_model::base::NodeId;
use dunlin_model::ring::{Layout, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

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

impl Tally {
    fn lacks_quorum(&self) -> bool {
        self.replicas - self.unreliable < self.quorum
    }
}

/// Returns whether some keys with `prefix` are strong.
pub(super) fn overlaps_strong_keys(layout: &Layout, prefix: &[u8]) -> bool {
    layout
        .strong
        .prefixes
        .iter()
        .any(|strong| strong.as_bytes().starts_with(prefix) || prefix.starts_with(strong.as_bytes()))
}

/// Returns the replicas that a watch follows for one entry of [`WatchScope::Partitions`].
fn followed<'a>(layout: &'a Layout, partition: PartitionId, single: Option<&'a NodeId>) -> &'a [NodeId] {
    single.map_or(layout.primaries(partition), std::slice::from_ref)
}

impl<'a> ScopeNodes<'a> {
    /// Returns the owners of `keys`.
    pub(super) fn of_keys(view: &'a View, keys: &WatchedKeys) -> Self {
        let mut partitions = BTreeMap::new();
        for prefix in keys.prefixes() {
            let partition = match (view.layouts.partition_of_prefix(prefix), keys) {
                (Some(partition), _) => partition,
                (None, WatchedKeys::Key(key)) => view.layout().partitioning.of(key),
                (None, WatchedKeys::Prefixes(_)) => return Self::new(view, WatchScope::Cluster),
            };
            partitions.insert(partition, None);
        }
        Self::new(view, WatchScope::Partitions(partitions))
    }

    fn new(view: &'a View, scope: WatchScope) -> Self {
        let mut nodes = Vec::new();
        match &scope {
            WatchScope::Cluster => nodes.extend(view.layout().nodes.iter().map(|node| node.id)),
            WatchScope::Partitions(partitions) => {
                for (partition, single) in partitions {
                    nodes.extend_from_slice(followed(view.layout(), *partition, single.as_ref()));
                }
                nodes.sort_unstable();
                nodes.dedup();
            }
        }
        // Earlier cursors then have too many positions, and reset. Their reads may have used only fenced nodes.
        nodes.retain(|node| !view.layouts.is_fenced(*node));
        ScopeNodes { view, scope, nodes }
    }

    pub(super) fn scope(&self) -> &WatchScope {
        &self.scope
    }

    /// Returns the nodes in the order of a cursor's positions.
    pub(super) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Fails if some partition has no quorum without the `unreachable` nodes.
    pub(super) fn check_quorums(&self, unreachable: &BTreeSet<NodeId>) -> Result<(), Failure> {
        match self.find(unreachable, Tally::lacks_quorum) {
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

    /// Returns the scope with one replica for each partition that lacks its majority, or `None` if the single-replica rule
    /// does not allow that for one of their prefixes.
    pub(super) fn with_single_replicas(
        &self,
        unreachable: &BTreeSet<NodeId>,
        command: &ChangesCommand,
    ) -> Option<Self> {
        let WatchScope::Partitions(mut partitions) = self.scope.clone() else { return None };
        for prefix in command.keys.prefixes() {
            let partition = self.view.layouts.partition_of_prefix(prefix)?;
            if !self.tally(partition, self.view.layout().primaries(partition), unreachable).lacks_quorum() {
                continue;
            }
            if overlaps_strong_keys(self.view.layouts.newest(), prefix) {
                return None;
            }
            let previous = command.after.as_ref().and_then(|after| after.scope.single_replica(partition));
            let replica = self.single_replica(partition, unreachable, *command.get_quorums.get(prefix)?, previous)?;
            partitions.insert(partition, Some(replica));
        }
        Some(Self::new(self.view, WatchScope::Partitions(partitions)))
    }

    /// Returns one reachable replica of `partition`, if a GET would reach `quorum`. Keeps the `previous` one if possible.
    fn single_replica(
        &self,
        partition: PartitionId,
        unreachable: &BTreeSet<NodeId>,
        quorum: GetQuorum,
        previous: Option<NodeId>,
    ) -> Option<NodeId> {
        let owners = self.view.owners(partition);
        let mut members = owners.quorum_members(quorum.r, self.view.zone());
        let required = owners.quorum_size(&members, quorum.r).ok()?;
        let primaries = self.view.layout().primaries(partition);
        members.retain(|node| primaries.contains(node) && self.nodes.contains(node) && !unreachable.contains(node));
        let mut reachable = members.len();
        if quorum.is_sloppy {
            reachable += owners.layout().fallbacks(partition).iter().filter(|node| self.view.is_up(**node)).count();
        }
        if reachable < required {
            return None;
        }
        match previous {
            Some(replica) if members.contains(&replica) => Some(replica),
            _ => members.first().copied(),
        }
    }

    /// Returns the tally of the first partition for which `is_failing` holds.
    fn find(&self, unreliable: &BTreeSet<NodeId>, is_failing: impl Fn(&Tally) -> bool) -> Option<Tally> {
        let layout = self.view.layout();
        match &self.scope {
            // A minority of the replicas affects no partition, so the scan is usually unnecessary.
            WatchScope::Cluster if 2 * unreliable.len() < layout.copies() && self.nodes.len() == layout.nodes.len() => {
                None
            }
            WatchScope::Cluster => {
                let tally_of = |partition| self.tally(partition, layout.primaries(partition), unreliable);
                layout.partitioning.all().map(tally_of).find(is_failing)
            }
            WatchScope::Partitions(partitions) => partitions
                .iter()
                .map(|(partition, single)| {
                    self.tally(*partition, followed(layout, *partition, single.as_ref()), unreliable)
                })
                .find(is_failing),
        }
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
