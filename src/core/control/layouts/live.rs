//! The live layout versions, as published to the shards.

use super::state::LayoutFreshness;
use dunlin_model::base::{Key, KeyPrefix, NodeId, Nodes, VersionError, VersionRange};
pub use dunlin_model::ring::TransferMode;
use dunlin_model::ring::{ChangeError, KeySchema, Layout, LayoutNode, PartitionId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of live versions. A normal change needs two. Each repair of an unfinished change adds one, and can
/// declare any number of nodes dead.
pub const MAX_LIVE_LAYOUTS: usize = 64;

/// An immutable snapshot of the live layouts. Its contents are durable before it is published.
///
/// A write needs a quorum in each of `versions`, and a read needs a quorum in `read_version`. There is always at least one
/// version, and `read_version` is one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveLayouts {
    /// Increases with each published snapshot. Starts at 1 in every process.
    pub revision: u64,
    /// The live versions, ascending and consecutive.
    pub versions: Vec<Arc<Layout>>,
    /// Ended versions whose partitions this node may not have dropped yet.
    pub ending: Vec<Arc<Layout>>,
    /// The version that reads use.
    pub read_version: u64,
    /// The newest version that all active members have acknowledged. Not necessarily live.
    pub settled: u64,
    /// The newest version that this node has acknowledged. Not necessarily live. Local data of partitions that it owns
    /// only in later versions is stale and must be dropped first. A change to this field alone is not published.
    pub acknowledged: u64,
    /// The newest version whose partitions this node has reported complete. A change to this field alone is not
    /// published.
    pub synced: u64,
    /// The newest version that all active members have closed for actor GC.
    pub closed: u64,
    /// Whether bootstrap transfers are running or paused.
    pub transfers: TransferMode,
    /// Whether these layouts are known to be current. If not, this node sends no requests to peers.
    pub freshness: LayoutFreshness,
}

impl LiveLayouts {
    /// Returns the snapshot of a cluster with one settled version and no change in progress.
    pub fn single(layout: Arc<Layout>) -> Self {
        let version = layout.version;
        let versions = vec![layout];
        Self {
            revision: 1,
            versions,
            ending: Vec::new(),
            read_version: version,
            settled: version,
            acknowledged: version,
            synced: version,
            closed: version,
            transfers: TransferMode::Running,
            freshness: LayoutFreshness::Current,
        }
    }

    /// Returns the newest version, whose nodes vote on the next one.
    pub fn newest(&self) -> &Arc<Layout> {
        self.versions.last().expect("there is always a live version")
    }

    /// Returns the prefixes that serve strong requests (switch rule).
    pub fn usable_strong_prefixes(&self) -> &[KeyPrefix] {
        let is_recovering = self.oldest().strong_generation() != self.newest().strong_generation();
        if is_recovering && !self.is_settled() { &[] } else { &self.newest().strong.prefixes }
    }

    /// Returns whether the keys with `prefix` serve strong requests, and no forced recovery is in progress.
    pub(crate) fn is_usable(&self, prefix: &[u8]) -> bool {
        let is_recovering = self.oldest().strong_generation() != self.newest().strong_generation();
        self.newest().is_strong(prefix) && !self.is_switching(prefix) && !is_recovering
    }

    /// Returns whether the keys with `prefix` are strong, but do not serve strong requests yet (switch rule).
    pub(crate) fn is_switching(&self, prefix: &[u8]) -> bool {
        let is_usable = self.usable_strong_prefixes().iter().any(|usable| prefix.starts_with(usable.as_bytes()));
        !is_usable && self.newest().is_strong(prefix)
    }

    /// Returns the newest live layout that all active members have acknowledged.
    fn settled_layout(&self) -> &Arc<Layout> {
        self.versions.iter().rfind(|layout| layout.version <= self.settled).unwrap_or(self.oldest())
    }

    /// Returns whether any live layout has a strong prefix.
    pub fn has_strong_keys(&self) -> bool {
        self.versions.iter().any(|layout| !layout.strong.prefixes.is_empty())
    }

    /// Returns the partition of all keys that start with `prefix`, if they share a partition key.
    pub fn partition_of_prefix(&self, prefix: &[u8]) -> Option<PartitionId> {
        let newest = self.newest();
        newest.partition_keys.partition_of(prefix, newest.partitioning)
    }

    /// Returns whether a client may write `key`: it is neither frozen nor misplaced, and all nodes have its schema
    /// (freeze rule).
    pub(crate) fn is_writable(&self, key: &Key) -> bool {
        let newest = self.newest();
        let settled = self.settled_layout();
        let schema_in = |layout: &Layout| KeySchema::effective(layout, key.as_bytes());
        let is_settled =
            settled.version == newest.version || key.is_internal() || schema_in(settled) == schema_in(newest);
        is_settled && !newest.is_frozen(key) && !newest.is_misplaced(key)
    }

    /// Checks that a binary can run under these layouts.
    pub fn check_binary(&self, supported: VersionRange) -> Result<(), VersionError> {
        match self.freshness {
            LayoutFreshness::Current => supported.check(self.newest().cluster_version),
            LayoutFreshness::Unknown => supported.check_at_least(self.newest().cluster_version),
        }
    }

    /// Returns the oldest live version. Requests routed by an older version are rejected.
    pub fn oldest(&self) -> &Arc<Layout> {
        self.versions.first().expect("there is always a live version")
    }

    /// Returns the layout that reads use.
    pub fn read_layout(&self) -> &Arc<Layout> {
        self.version(self.read_version).unwrap_or_else(|| self.oldest())
    }

    /// Returns the layout with this version number, if it is live.
    pub fn version(&self, number: u64) -> Option<&Arc<Layout>> {
        self.versions.iter().find(|layout| layout.version == number)
    }

    /// Returns whether all active members have acknowledged the newest version. Only transfers that start afterwards
    /// can complete a bootstrap.
    pub fn is_settled(&self) -> bool {
        self.settled >= self.newest().version
    }

    /// Returns the newest live version that all active members have acknowledged.
    pub(crate) fn settled_version(&self) -> u64 {
        self.settled.max(self.oldest().version)
    }

    /// Returns the actor GC layout, if it is settled and the only live version.
    pub fn gc_layout(&self) -> Option<&Arc<Layout>> {
        let alone = self.versions.len() == 1 && self.ending.is_empty();
        Some(self.newest()).filter(|newest| alone && self.is_settled() && !newest.actors.is_empty())
    }

    /// Returns the actor GC layout once all active members have closed it. From then on, every dot of an older epoch
    /// that can still appear is already stored on some replica.
    pub fn closed_gc_layout(&self) -> Option<&Arc<Layout>> {
        self.gc_layout().filter(|newest| self.closed >= newest.version)
    }

    /// Returns whether an actor GC round may have completed without this node. Data that it still holds for other nodes
    /// may then contain dots that they have pruned.
    pub fn missed_actor_gc(&self) -> bool {
        let oldest = self.oldest();
        let before = self.ending.last();
        self.acknowledged < oldest.version && before.is_some_and(|before| before.epoch < oldest.epoch)
    }

    /// Returns whether `node` owns the partition in any live version.
    pub fn is_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        self.versions.iter().any(|layout| layout.is_primary(partition, node))
    }

    /// Returns the distinct owners of the partition in all live versions, starting with those of the read version.
    pub(in crate::control) fn replicas(&self, partition: PartitionId) -> Nodes {
        let mut replicas = Nodes::from_slice(self.read_layout().primaries(partition));
        for node in self.versions.iter().flat_map(|layout| layout.primaries(partition)) {
            if !replicas.contains(node) {
                replicas.push(*node);
            }
        }
        replicas
    }

    /// Returns the oldest live version in which `node` owns the partition.
    pub fn owned_since(&self, partition: PartitionId, node: NodeId) -> Option<u64> {
        self.versions.iter().find(|layout| layout.is_primary(partition, node)).map(|layout| layout.version)
    }

    /// Returns whether `node` was declared dead. Its requests are rejected, and layout changes do not wait for it.
    pub fn declared_dead(&self, node: NodeId) -> bool {
        declared_dead(&self.versions, node)
    }

    /// Returns whether this node must exchange no data with `node` (fencing rule). During a forced recovery that applies
    /// to all dead nodes, because they may have the revisions that the recovery gives up.
    pub fn is_fenced(&self, node: NodeId) -> bool {
        self.newest().fenced.contains(&node) || (self.changes_generation() && self.declared_dead(node))
    }

    fn changes_generation(&self) -> bool {
        self.oldest().strong.base_revision != self.newest().strong.base_revision
    }

    /// Plans the version that undoes the changes in progress. It declares those of their new nodes dead that are down,
    /// so that it need not wait for them. Nodes that were declared dead stay removed.
    pub fn reverted(&self, is_down: impl Fn(NodeId) -> bool) -> Result<Layout, ChangeError> {
        let mut target = Layout::clone(self.read_layout());
        let newest = self.newest();
        let living: Vec<_> = target.nodes.iter().filter(|node| !self.declared_dead(node.id)).cloned().collect();
        if target.version == newest.version || (living.len() < target.nodes.len() && !target.groups.is_empty()) {
            return Err(ChangeError::NothingToRevert);
        }
        if living.len() < target.nodes.len() {
            target = target.change(living, target.replicas)?;
        }
        let dead = self.active_members().into_iter().filter(|node| target.node(*node).is_none() && is_down(*node));
        let next = newest.returning_to(&target)?.declaring_dead(dead)?;
        if next.dead.is_empty() && next.has_same_nodes(newest) { Err(ChangeError::NothingToRevert) } else { Ok(next) }
    }

    /// Plans the next version with the nodes of `target`, a forced layout that was planned before the newest one. Like
    /// [`Self::reverted`], it declares the new nodes of the newest layout dead if they are down. Returns `None` if a node
    /// of `target` has been declared dead.
    pub(super) fn forced_to(&self, target: &Layout, is_down: impl Fn(NodeId) -> bool) -> Option<Layout> {
        if target.nodes.iter().any(|node| self.declared_dead(node.id)) {
            return None;
        }
        let mut dead: BTreeSet<NodeId> = target.dead.iter().copied().collect();
        for node in &self.newest().nodes {
            if target.node(node.id).is_none() && is_down(node.id) {
                dead.insert(node.id);
            }
        }
        self.newest().returning_to(target).and_then(|next| next.declaring_dead(dead)).ok().map(Layout::forced)
    }

    /// Adds a forced recovery to `next` if its dead nodes may include half of the voters of a register. The change could
    /// never hand over their votes. New revisions then start above `base_revision`.
    pub fn with_needed_recovery(&self, mut next: Layout, base_revision: u64) -> Layout {
        let voters = self.versions.iter().map(|layout| layout.copies()).min().unwrap_or_default();
        let is_dead = |node: &&NodeId| next.dead.contains(node) || self.declared_dead(**node);
        let lacks_quorum = |partition| 2 * self.replicas(partition).iter().filter(is_dead).count() >= voters;
        if !next.dead.is_empty() && next.partitioning.all().any(lacks_quorum) {
            next.strong.base_revision = base_revision.max(next.strong.base_revision.saturating_add(1));
        }
        next
    }

    /// Returns whether `peer` uses a layout version that has ended, or has been declared dead. Its quorums may then not
    /// intersect the current ones (complete-replica rule).
    pub(crate) fn refuses_writes_from(&self, peer: NodeId, layout: u64) -> bool {
        layout < self.oldest().version || self.declared_dead(peer)
    }

    /// Returns whether `peer`, which reads from the version `layout`, may miss writes because layout changes do not wait
    /// for it: it is declared dead, or it is in no live version and is behind this node's read version.
    pub(crate) fn is_stale_reader(&self, peer: NodeId, layout: u64) -> bool {
        self.declared_dead(peer)
            || (layout < self.read_version && self.versions.iter().all(|version| version.node(peer).is_none()))
    }

    /// Returns the nodes of all live versions, including those declared dead.
    pub fn members(&self) -> BTreeSet<NodeId> {
        members(&self.versions)
    }

    /// Returns the nodes of all live versions that are not declared dead. Layout changes wait for these.
    pub fn active_members(&self) -> BTreeSet<NodeId> {
        active_members(&self.versions)
    }

    /// Returns the entries of [`Self::active_members`] in each live version.
    pub fn active_nodes(&self) -> impl Iterator<Item = &LayoutNode> {
        self.versions.iter().flat_map(|layout| &layout.nodes).filter(|node| !self.declared_dead(node.id))
    }
}

pub(super) fn members(versions: &[Arc<Layout>]) -> BTreeSet<NodeId> {
    versions.iter().flat_map(|layout| &layout.nodes).map(|node| node.id).collect()
}

/// Returns whether one of `versions` declares `node` dead and no later one contains it.
pub(super) fn declared_dead(versions: &[Arc<Layout>], node: NodeId) -> bool {
    // Every request during a layout change gets here, and the lists of dead nodes are usually empty.
    let declared = versions.iter().rposition(|layout| layout.dead.contains(&node));
    declared.is_some_and(|at| versions.iter().skip(at).all(|layout| layout.node(node).is_none()))
}

pub(super) fn active_members(versions: &[Arc<Layout>]) -> BTreeSet<NodeId> {
    members(versions).into_iter().filter(|node| !declared_dead(versions, *node)).collect()
}
