//! The change logs that one watch follows, and the quorums among their nodes.

use crate::control::ReadQuorum;
use crate::control::View;
use crate::replication::{ChangesCommand, Failure, Options, Positions, Quorum, Sloppiness, WatchScope, WatchedKeys};
use dunlin_model::base::NodeId;
use dunlin_model::ring::{Layout, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// A [`TallyCache`] is cleared when it has this many sets of nodes.
const MAX_CACHED_SETS: usize = 256;

/// For sets of unreliable nodes, the distinct tallies of all partitions. It is valid in one view.
#[derive(Debug, Default)]
pub(super) struct TallyCache(BTreeMap<BTreeSet<NodeId>, BTreeSet<Tally>>);

/// The nodes of a [`WatchScope`] in one view.
pub(super) struct ScopeNodes<'a> {
    view: &'a View,
    scope: WatchScope,
    nodes: Vec<NodeId>,
}

/// The replicas from which a watch reads one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

/// Returns the partition that has all keys of one of the prefixes of `keys`, if there is one.
fn partition_of(view: &View, keys: &WatchedKeys, prefix: &[u8]) -> Option<PartitionId> {
    match (view.layouts.partition_of_prefix(prefix), keys) {
        (None, WatchedKeys::Key(key)) => Some(view.layout().partitioning.of(key)),
        (partition, _) => partition,
    }
}

impl<'a> ScopeNodes<'a> {
    /// Returns the owners of `keys`.
    pub(super) fn of_keys(view: &'a View, keys: &WatchedKeys) -> Self {
        let mut partitions = BTreeMap::new();
        for prefix in keys.prefixes() {
            let Some(partition) = partition_of(view, keys, prefix) else { return Self::new(view, WatchScope::Cluster) };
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

    /// Returns the offset that `after` has for each node. Its scope may have single replicas in place of these nodes.
    pub(super) fn offsets_in(&self, after: &Positions) -> BTreeMap<NodeId, u64> {
        let narrowed;
        let nodes = match (&self.scope, &after.scope) {
            (own, other) if own == other => &self.nodes,
            (WatchScope::Partitions(own), WatchScope::Partitions(other)) if own.keys().eq(other.keys()) => {
                narrowed = Self::new(self.view, after.scope.clone());
                &narrowed.nodes
            }
            _ => return BTreeMap::new(),
        };
        // A node has been fenced since, so the positions no longer line up.
        if nodes.len() != after.nodes.len() {
            return BTreeMap::new();
        }
        let known = nodes.iter().zip(&after.nodes).filter(|(_, position)| position.next.log != 0);
        known.map(|(node, position)| (*node, position.next.offset)).collect()
    }

    /// Fails if some partition has no quorum without the `unreachable` nodes.
    pub(super) fn check_quorums(&self, unreachable: &BTreeSet<NodeId>, cache: &mut TallyCache) -> Result<(), Failure> {
        match self.find(unreachable, cache, Tally::lacks_quorum) {
            Some(Tally { replicas, quorum, unreliable }) => {
                Err(Failure::TooFewReplicas { required: quorum, reachable: replicas - unreliable })
            }
            None => Ok(()),
        }
    }

    /// Returns whether some quorum consists only of `unreliable` nodes (gap rule).
    pub(super) fn may_miss_changes(&self, unreliable: &BTreeSet<NodeId>, cache: &mut TallyCache) -> bool {
        self.find(unreliable, cache, |tally| tally.unreliable >= tally.quorum).is_some()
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
            let partition = partition_of(self.view, &command.keys, prefix)?;
            let tally = self.tally(partition, self.view.layout().primaries(partition), unreachable);
            if !tally.lacks_quorum() {
                continue;
            }
            let options = match command.keys {
                // The read of a long poll could use another replica, which stores the change later without a signal.
                WatchedKeys::Key(_) if tally.replicas - tally.unreliable > 1 => return None,
                // A long poll needs only a signal. Its own read checks the quorum.
                WatchedKeys::Key(_) => Options { r: Quorum::Count(1), ..Options::default() },
                WatchedKeys::Prefixes(_) if overlaps_strong_keys(self.view.layouts.newest(), prefix) => return None,
                WatchedKeys::Prefixes(_) => *command.get_options.get(prefix)?,
            };
            let previous = command.after.as_ref().and_then(|after| after.scope.single_replica(partition));
            let replica = self.single_replica(partition, unreachable, &options, previous)?;
            partitions.insert(partition, Some(replica));
        }
        Some(Self::new(self.view, WatchScope::Partitions(partitions)))
    }

    /// Returns one reachable replica of `partition`, if a GET with `options` would succeed. Keeps the `previous` one if possible.
    fn single_replica(
        &self,
        partition: PartitionId,
        unreachable: &BTreeSet<NodeId>,
        options: &Options,
        previous: Option<NodeId>,
    ) -> Option<NodeId> {
        let owners = self.view.owners(partition);
        let ReadQuorum { mut members, required, minimum } = owners.read_quorum(options, self.view.zone()).ok()?;
        let primaries = self.view.layout().primaries(partition);
        members.retain(|node| primaries.contains(node) && self.nodes.contains(node) && !unreachable.contains(node));
        let mut reachable = members.len();
        if options.sloppiness.of(options.r) == Sloppiness::Sloppy {
            reachable += owners.layout().fallbacks(partition).iter().filter(|node| self.view.is_up(**node)).count();
        }
        // The watch reads a single replica, so a larger minimum is of no use.
        if reachable < required && minimum > 1 {
            return None;
        }
        match previous {
            Some(replica) if members.contains(&replica) => Some(replica),
            _ => members.first().copied(),
        }
    }

    /// Returns the tally of a partition for which `is_failing` holds.
    fn find(
        &self,
        unreliable: &BTreeSet<NodeId>,
        cache: &mut TallyCache,
        is_failing: impl Fn(&Tally) -> bool,
    ) -> Option<Tally> {
        let layout = self.view.layout();
        match &self.scope {
            // A minority of the replicas affects no partition, so the scan is usually unnecessary.
            WatchScope::Cluster if 2 * unreliable.len() < layout.copies() && self.nodes.len() == layout.nodes.len() => {
                None
            }
            WatchScope::Cluster => {
                let tally_of = |partition| self.tally(partition, layout.primaries(partition), unreliable);
                if cache.0.len() >= MAX_CACHED_SETS {
                    cache.0.clear();
                }
                let scan = || layout.partitioning.all().map(tally_of).collect();
                cache.0.entry(unreliable.clone()).or_insert_with(scan).iter().copied().find(is_failing)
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
