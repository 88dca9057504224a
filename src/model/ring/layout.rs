//! The layout: a versioned list of nodes with its placement table.

use super::group::{self, GroupError, ReplicaGroup};
use super::prefixes::{CounterKeys, CounterKeysError, KeySchema, PartitionKeys, PartitionRuleError, SchemaChange};
use super::record::{self, LayoutRecord};
use super::spread::Spread;
use super::{PartitionId, Partitioning, PartitioningError, Placement, StrongKeys};
use crate::base::limits::{MAX_EPOCH, MAX_STRONG_PREFIXES};
use crate::base::{ClusterId, ClusterVersion, Key, KeyPrefix, NodeId, Nodes, VersionRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of nodes in a layout. Planning and peer connections both grow quadratically with it.
pub const MAX_NODES: usize = 512;

/// Maximum replication factor. Every write is sent to all replicas.
pub const MAX_REPLICAS: usize = 16;

/// One version of the assignment of partitions to nodes. Deserialization validates it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "LayoutRecord", into = "LayoutRecord")]
pub struct Layout {
    /// Starts at 1 and increases by one with each change.
    pub version: u64,
    /// The cluster that the layout belongs to.
    pub cluster: ClusterId,
    /// The number of partitions, which is the same in all versions.
    pub partitioning: Partitioning,
    /// The replication factor N, 1 to [`MAX_REPLICAS`]. See [`Self::copies`] for clusters with fewer nodes.
    pub replicas: usize,
    /// The nodes, sorted by id.
    pub nodes: Vec<LayoutNode>,
    /// The primaries and fallbacks of every partition.
    pub placement: Placement,
    /// Nodes of earlier versions that this version declares dead, sorted by id. The change does not wait for them, and
    /// their requests are rejected.
    pub dead: Vec<NodeId>,
    /// The last [`MAX_NODES`] nodes that were removed from the layout, oldest first. A member in this list is added
    /// again only if an operator names it.
    pub departed: Vec<NodeId>,
    /// The last [`MAX_NODES`] nodes that forced changes have declared dead, oldest first. They may have continued as a
    /// cluster of their own, so no data is exchanged with them (fencing rule).
    pub fenced: Vec<NodeId>,
    /// The epoch of actors created under this version. Each actor GC layout increases it by one.
    pub epoch: u64,
    /// In an actor GC layout, the actor that each of `nodes` had when it was proposed. Otherwise empty.
    pub actors: Vec<u64>,
    /// The strongly consistent key prefixes.
    pub strong: StrongKeys,
    /// The static shards, sorted by index. Empty if the planner places each copy by itself.
    pub groups: Vec<ReplicaGroup>,
    /// The formats that the nodes write. A new cluster starts with the newest that its binary supports.
    pub cluster_version: ClusterVersion,
    /// The key prefixes that are placed by partition keys.
    pub partition_keys: PartitionKeys,
    /// The key prefixes of convergent counters.
    pub counters: CounterKeys,
    /// The pending or the last applied change of a schema.
    pub schema_change: Option<SchemaChange>,
}

/// A node's entry in a layout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutNode {
    /// The node's id.
    pub id: NodeId,
    /// The operator's name for the node, unique within the layout.
    pub name: String,
    /// The failure domain, such as a rack or region. Nodes with equal strings are in the same zone.
    pub zone: String,
    /// The node's relative share of the data, at least 1.
    pub capacity: u32,
    /// The peer address, as `host:port`.
    pub address: String,
    /// The membership address, as `host:port`.
    pub membership_address: String,
}

impl LayoutNode {
    /// Returns an example node for tests. It has no zone and capacity 1, and its name and addresses derive from `id`.
    pub fn numbered(id: u64) -> Self {
        let name = format!("n{id}");
        let address = format!("n{id}:7400");
        let membership_address = format!("n{id}:7401");
        Self { id: NodeId(id), name, zone: String::new(), capacity: 1, address, membership_address }
    }
}

/// Why a layout is invalid or cannot be planned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The layout has no nodes.
    #[error("a layout needs at least one node")]
    NoNodes,
    /// The layout has more than [`MAX_NODES`] nodes.
    #[error("the layout has {0} nodes; at most {MAX_NODES} are allowed")]
    TooManyNodes(usize),
    /// The replication factor is not 1 to [`MAX_REPLICAS`].
    #[error("{0} replicas requested; 1 to {MAX_REPLICAS} are allowed")]
    Replicas(usize),
    /// A node has capacity zero. Remove the node instead.
    #[error("node {0:?} has capacity 0; at least 1 is required")]
    ZeroCapacity(String),
    /// A node's name is empty.
    #[error("node {0} has no name")]
    Nameless(NodeId),
    /// Two nodes have the same id.
    #[error("two nodes have the id {0}")]
    DuplicateId(NodeId),
    /// Two nodes have the same name.
    #[error("two nodes have the name {0:?}")]
    DuplicateName(String),
    /// The nodes are not sorted by id.
    #[error("the nodes are not sorted by id")]
    Unordered,
    /// The version is 0, or its successor would overflow.
    #[error("layout version {0} is out of range")]
    Version(u64),
    /// The number of partitions is invalid.
    #[error(transparent)]
    Partitioning(#[from] PartitioningError),
    /// The table does not have exactly one row per partition.
    #[error("the placement table has {found} rows, expected {expected}")]
    RowCount {
        /// The number of partitions.
        expected: u32,
        /// The number of rows.
        found: usize,
    },
    /// A row has too few primaries, has more entries than there are nodes, or differs in length from the others.
    #[error("the row of partition {partition} has the wrong length")]
    RowLength {
        /// The partition of the invalid row.
        partition: PartitionId,
    },
    /// A row refers to a node that is not in the layout.
    #[error("the row of partition {partition} refers to an unknown node")]
    UnknownNode {
        /// The partition of the invalid row.
        partition: PartitionId,
    },
    /// A row contains a node twice.
    #[error("the row of partition {partition} contains a node twice")]
    RepeatedNode {
        /// The partition of the invalid row.
        partition: PartitionId,
    },
    /// A row's primaries are not spread over the zones as evenly as possible.
    #[error("the copies of partition {partition} are not spread over the zones")]
    CrowdedZone {
        /// The partition of the invalid row.
        partition: PartitionId,
    },
    /// The replica groups are invalid.
    #[error(transparent)]
    Groups(#[from] GroupError),
    /// The layout has replica groups, and a row's primaries are not the nodes of one group.
    #[error("the copies of partition {partition} are not on the nodes of one shard")]
    SplitGroup {
        /// The partition of the invalid row.
        partition: PartitionId,
    },
    /// A node declared dead is still in the layout, or the list of dead nodes is not strictly ascending.
    #[error("node {0} cannot be declared dead: it is still in the layout, or is listed twice")]
    Dead(NodeId),
    /// The epoch is out of range, or an actor GC layout does not have exactly one actor per node.
    #[error("invalid actor GC layout: epoch {epoch} with {actors} actors")]
    ActorGc {
        /// The layout's epoch.
        epoch: u64,
        /// The number of actors in the layout.
        actors: usize,
    },
    /// The layout has more than [`MAX_STRONG_PREFIXES`] strong prefixes.
    #[error("a cluster can have at most {MAX_STRONG_PREFIXES} strong namespaces")]
    TooManyStrongPrefixes,
    /// A rule for partition keys is invalid.
    #[error(transparent)]
    PartitionRule(#[from] PartitionRuleError),
    /// A prefix of counters is invalid.
    #[error(transparent)]
    Counters(#[from] CounterKeysError),
    /// Two virtual nodes have the same position on the hash ring. This is extremely unlikely with random ids.
    #[error("two nodes collide on the hash ring; give one of them another id")]
    RingCollision,
    /// The planner could not balance the table, which indicates a bug.
    #[error("the planner could not balance the placement; please report this bug with the list of nodes")]
    Stuck,
}

impl Layout {
    /// Plans the first layout of a cluster. `nodes` may be in any order.
    pub fn first(
        cluster: ClusterId,
        partitioning: Partitioning,
        replicas: usize,
        nodes: Vec<LayoutNode>,
    ) -> Result<Self, LayoutError> {
        Self::planned(1, cluster, partitioning, replicas, nodes, Vec::new(), None)
    }

    /// Plans the first layout of a cluster with static shards. Each node must be in exactly one of `groups`, whose size
    /// is the replication factor.
    pub fn first_with_groups(
        cluster: ClusterId,
        partitioning: Partitioning,
        groups: Vec<ReplicaGroup>,
        nodes: Vec<LayoutNode>,
    ) -> Result<Self, LayoutError> {
        Self::planned(1, cluster, partitioning, group_size(&groups), nodes, groups, None)
    }

    /// Plans the next version with a new node list and replication factor. The result transfers the fewest copies
    /// possible for the new target loads. It has no replica groups.
    pub fn change(&self, nodes: Vec<LayoutNode>, replicas: usize) -> Result<Self, LayoutError> {
        self.change_replacing(nodes, replicas, Vec::new(), &[])
    }

    /// Plans the next version with a new node list and static shards, as in [`Self::first_with_groups`].
    pub fn change_groups(&self, nodes: Vec<LayoutNode>, groups: Vec<ReplicaGroup>) -> Result<Self, LayoutError> {
        self.change_replacing(nodes, group_size(&groups), groups, &[])
    }

    /// Plans the next version. In each pair of `replacements` the second node inherits the copies of the first.
    pub(super) fn change_replacing(
        &self,
        nodes: Vec<LayoutNode>,
        replicas: usize,
        groups: Vec<ReplicaGroup>,
        replacements: &[(NodeId, NodeId)],
    ) -> Result<Self, LayoutError> {
        let version = self.version.checked_add(1).ok_or(LayoutError::Version(self.version))?;
        let before = self.placement.with_replacements(replacements);
        let next = Self::planned(version, self.cluster, self.partitioning, replicas, nodes, groups, Some(&before))?;
        Ok(self.followed_by(next))
    }

    /// Gives `next` the state that each version inherits from its predecessor.
    fn followed_by(&self, next: Layout) -> Layout {
        let earlier = self.departed.iter().copied().chain(self.nodes.iter().map(|node| node.id));
        let mut departed: Vec<NodeId> = earlier.filter(|id| next.node(*id).is_none()).collect();
        departed.drain(..departed.len().saturating_sub(MAX_NODES));
        let fenced = self.fenced.clone();
        let strong = self.strong.clone();
        let partition_keys = self.partition_keys.clone();
        let counters = self.counters.clone();
        let schema_change = self.schema_change.clone();
        let cluster_version = self.cluster_version;
        Self {
            epoch: self.epoch,
            cluster_version,
            departed,
            fenced,
            strong,
            partition_keys,
            counters,
            schema_change,
            ..next
        }
    }

    /// Returns the next version, with the nodes and the placement of `earlier`.
    pub fn returning_to(&self, earlier: &Layout) -> Result<Self, LayoutError> {
        let version = self.version.checked_add(1).ok_or(LayoutError::Version(self.version))?;
        Ok(self.followed_by(Self { version, dead: Vec::new(), actors: Vec::new(), ..earlier.clone() }))
    }

    /// Returns this layout with its dead nodes fenced. It can then be chosen without their votes.
    pub fn forced(mut self) -> Self {
        self.fenced.extend(&self.dead);
        self.fenced.drain(..self.fenced.len().saturating_sub(MAX_NODES));
        self
    }

    /// Returns whether both layouts have the same nodes, capacities, zones, static shards and replication factor.
    pub fn has_same_nodes(&self, other: &Layout) -> bool {
        let role = |node: &LayoutNode| (node.id, node.capacity, node.zone.clone());
        (self.replicas, &self.groups) == (other.replicas, &other.groups)
            && self.nodes.iter().map(role).eq(other.nodes.iter().map(role))
    }

    /// Returns the next version for a round of actor GC, with the same placement and the next epoch. `actors` contains
    /// the current actor of each node, in order.
    pub fn next_for_actor_gc(&self, actors: Vec<u64>) -> Result<Self, LayoutError> {
        let version = self.version.checked_add(1).ok_or(LayoutError::Version(self.version))?;
        let next = Self { version, epoch: self.epoch + 1, actors, dead: Vec::new(), ..self.clone() };
        next.validate()?;
        Ok(next)
    }

    /// Returns the next version, in which all keys with `prefix` are strong. See [`KeySchema::set_in`].
    pub fn with_strong_prefix(&self, prefix: &KeyPrefix) -> Result<Self, LayoutError> {
        KeySchema { is_strong: true, ..KeySchema::own(self, prefix) }.set_in(self, prefix)
    }

    /// Returns the next version, which forces the recovery of all registers. New revisions start above `base_revision`,
    /// which should exceed every revision that the cluster has ever assigned.
    pub fn with_forced_recovery(&self, base_revision: u64) -> Result<Self, LayoutError> {
        let base_revision = base_revision.max(self.strong.base_revision.saturating_add(1));
        Ok(Self { strong: StrongKeys { base_revision, ..self.strong.clone() }, ..self.returning_to(self)? })
    }

    /// Returns whether `key` is a client's key whose schema is being changed (freeze rule).
    pub fn is_frozen(&self, key: &Key) -> bool {
        SchemaChange::is_freezing(self) && SchemaChange::affects(self, key)
    }

    /// Returns the key with the partition key that the rules give it, if any.
    pub fn place(&self, key: Key) -> Key {
        self.partition_keys.place(key, self.partitioning)
    }

    /// Returns whether `key` differs from the result of [`Self::place`]. Clients never see such a key.
    pub fn is_misplaced(&self, key: &Key) -> bool {
        key.partition_key() != self.partition_keys.of(key.as_bytes(), self.partitioning)
    }

    /// Returns the next version, which only raises the cluster version.
    pub fn upgraded(&self, cluster_version: ClusterVersion) -> Result<Self, LayoutError> {
        Ok(Self { cluster_version, ..self.returning_to(self)? })
    }

    /// Returns whether all keys that start with `bytes` are strong.
    pub fn is_strong(&self, bytes: &[u8]) -> bool {
        self.strong.prefixes.iter().any(|prefix| bytes.starts_with(prefix.as_bytes()))
    }

    /// Returns whether any key is strong or has ever been.
    pub fn has_had_strong_keys(&self) -> bool {
        !self.strong.prefixes.is_empty() || self.partition_keys.revision_floor() > 0
    }

    /// Returns the generation of the registers.
    pub fn strong_generation(&self) -> u64 {
        self.strong.base_revision
    }

    /// Returns the actor that `node` had when this layout was proposed, if it is an actor GC layout.
    pub fn actor_before(&self, node: NodeId) -> Option<u64> {
        self.actors.get(self.index_of(node)?).copied()
    }

    /// Returns this layout with the given former nodes declared dead.
    pub fn declaring_dead(mut self, dead: impl IntoIterator<Item = NodeId>) -> Result<Self, LayoutError> {
        self.dead = dead.into_iter().collect();
        self.dead.sort_unstable();
        self.validate()?;
        Ok(self)
    }

    fn planned(
        version: u64,
        cluster: ClusterId,
        partitioning: Partitioning,
        replicas: usize,
        mut nodes: Vec<LayoutNode>,
        groups: Vec<ReplicaGroup>,
        before: Option<&Placement>,
    ) -> Result<Self, LayoutError> {
        nodes.sort_by_key(|node| node.id);
        check_nodes(&nodes, replicas)?;
        let groups = group::sorted(groups);
        group::check(&groups, &nodes, replicas)?;
        let placement = Placement::plan(partitioning, replicas, &nodes, &groups, before)?;
        let layout = Self {
            version,
            cluster,
            partitioning,
            replicas,
            nodes,
            placement,
            dead: Vec::new(),
            departed: Vec::new(),
            fenced: Vec::new(),
            epoch: 0,
            actors: Vec::new(),
            strong: StrongKeys::default(),
            groups,
            cluster_version: VersionRange::SUPPORTED.newest,
            partition_keys: PartitionKeys::default(),
            counters: CounterKeys::default(),
            schema_change: None,
        };
        layout.validate()?;
        Ok(layout)
    }

    /// Checks all invariants of a layout. Balance is not checked, because the table is stored data and a later planner
    /// may balance differently.
    pub fn validate(&self) -> Result<(), LayoutError> {
        if self.version == 0 {
            return Err(LayoutError::Version(0));
        }
        check_nodes(&self.nodes, self.replicas)?;
        group::check(&self.groups, &self.nodes, self.replicas)?;
        self.check_dead()?;
        if let Some(list) = [&self.departed, &self.fenced].into_iter().find(|list| list.len() > MAX_NODES) {
            return Err(LayoutError::TooManyNodes(list.len()));
        }
        if self.strong.prefixes.len() > MAX_STRONG_PREFIXES {
            return Err(LayoutError::TooManyStrongPrefixes);
        }
        self.partition_keys.validate()?;
        self.counters.validate(&self.strong)?;
        let epoch = self.epoch;
        let actors = self.actors.len();
        if epoch > MAX_EPOCH || (actors > 0 && (epoch == 0 || actors != self.nodes.len())) {
            return Err(LayoutError::ActorGc { epoch, actors });
        }
        let expected = self.partitioning.count();
        let found = self.placement.rows().count();
        if found != expected as usize {
            return Err(LayoutError::RowCount { expected, found });
        }
        let spread = Spread::of(&self.nodes, self.replicas);
        self.partitioning.all().try_for_each(|partition| self.check_row(partition, &spread))
    }

    fn check_dead(&self) -> Result<(), LayoutError> {
        let twice = self.dead.iter().zip(self.dead.iter().skip(1)).find(|(id, next)| id >= next).map(|(id, _)| id);
        let there = self.dead.iter().chain(&self.fenced).find(|id| self.node(**id).is_some());
        there.or(twice).map_or(Ok(()), |id| Err(LayoutError::Dead(*id)))
    }

    fn check_row(&self, partition: PartitionId, spread: &Spread) -> Result<(), LayoutError> {
        let row = self.placement.row(partition);
        if self.primaries(partition).len() != self.copies() || row.len() > self.nodes.len() {
            return Err(LayoutError::RowLength { partition });
        }
        let indices: Vec<usize> = row.iter().filter_map(|&id| self.index_of(id)).collect();
        if indices.len() != row.len() {
            return Err(LayoutError::UnknownNode { partition });
        }
        if indices.iter().collect::<BTreeSet<_>>().len() != row.len() {
            return Err(LayoutError::RepeatedNode { partition });
        }
        if !self.groups.is_empty() {
            let is_group = |group: &ReplicaGroup| self.primaries(partition).iter().all(|id| group.nodes.contains(id));
            let is_valid = self.group_of(partition).is_some_and(is_group);
            return if is_valid { Ok(()) } else { Err(LayoutError::SplitGroup { partition }) };
        }
        let primaries = indices.get(..self.copies()).unwrap_or_default();
        if spread.allows(primaries) { Ok(()) } else { Err(LayoutError::CrowdedZone { partition }) }
    }

    /// Returns a platform-independent hash of the layout. It reads the whole table, so cache the result.
    pub fn hash(&self) -> u64 {
        record::hash(self)
    }

    /// Returns the number of copies of each partition: the replication factor, capped at the number of nodes.
    pub fn copies(&self) -> usize {
        self.replicas.min(self.nodes.len())
    }

    /// Returns the node with this id.
    pub fn node(&self, id: NodeId) -> Option<&LayoutNode> {
        self.index_of(id).and_then(|index| self.nodes.get(index))
    }

    /// Returns the node with this name.
    pub fn node_named(&self, name: &str) -> Option<&LayoutNode> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the partition's primaries, leader first. Empty if the partition does not exist.
    pub fn primaries(&self, partition: PartitionId) -> &[NodeId] {
        self.placement.primaries(partition)
    }

    /// Returns whether this layout places `node` in `zone`.
    pub fn is_in_zone(&self, node: NodeId, zone: &str) -> bool {
        self.node(node).is_some_and(|node| node.zone == zone)
    }

    /// Returns the partition's primaries in `zone`, or all its primaries if that zone has none.
    pub fn local_primaries(&self, partition: PartitionId, zone: &str) -> Nodes {
        let primaries = self.primaries(partition);
        let local: Nodes = primaries.iter().copied().filter(|node| self.is_in_zone(*node, zone)).collect();
        if local.is_empty() { Nodes::from_slice(primaries) } else { local }
    }

    /// Returns the partition's fallbacks in order of preference, at most [`super::MAX_FALLBACKS`].
    pub fn fallbacks(&self, partition: PartitionId) -> &[NodeId] {
        self.placement.fallbacks(partition)
    }

    /// Returns the replica group that stores the partition, if the layout has groups.
    pub fn group_of(&self, partition: PartitionId) -> Option<&ReplicaGroup> {
        let leader = self.primaries(partition).first()?;
        self.groups.iter().find(|group| group.nodes.contains(leader))
    }

    /// Returns whether `node` is a primary of the partition.
    pub fn is_primary(&self, partition: PartitionId, node: NodeId) -> bool {
        self.primaries(partition).contains(&node)
    }

    /// Returns the partitions of which `node` is a primary, in order. Reads the whole table.
    pub fn partitions_of(&self, node: NodeId) -> impl Iterator<Item = PartitionId> + '_ {
        self.partitioning.all().filter(move |&partition| self.is_primary(partition, node))
    }

    pub(super) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.nodes.binary_search_by_key(&id, |node| node.id).ok()
    }
}

fn group_size(groups: &[ReplicaGroup]) -> usize {
    groups.first().map_or(0, |group| group.nodes.len())
}

/// Checks the counts, names and capacities, and the order by id that lookups rely on.
fn check_nodes(nodes: &[LayoutNode], replicas: usize) -> Result<(), LayoutError> {
    match nodes.len() {
        0 => return Err(LayoutError::NoNodes),
        1..=MAX_NODES => {}
        many => return Err(LayoutError::TooManyNodes(many)),
    }
    if !(1..=MAX_REPLICAS).contains(&replicas) {
        return Err(LayoutError::Replicas(replicas));
    }
    let mut names = BTreeSet::new();
    for node in nodes {
        if node.capacity == 0 {
            return Err(LayoutError::ZeroCapacity(node.name.clone()));
        }
        if node.name.is_empty() {
            return Err(LayoutError::Nameless(node.id));
        }
        if !names.insert(node.name.as_str()) {
            return Err(LayoutError::DuplicateName(node.name.clone()));
        }
    }
    for (node, next) in nodes.iter().zip(nodes.iter().skip(1)) {
        match node.id.cmp(&next.id) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => return Err(LayoutError::DuplicateId(node.id)),
            std::cmp::Ordering::Greater => return Err(LayoutError::Unordered),
        }
    }
    Ok(())
}

impl std::fmt::Debug for Layout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Layout")
            .field("version", &self.version)
            .field("cluster", &self.cluster)
            .field("partitions", &self.partitioning.count())
            .field("replicas", &self.replicas)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(super) mod testing {
    use super::*;
    use crate::base::Random;

    /// Returns `count` nodes with equal capacity in one zone, sorted by their random ids.
    pub(in crate::ring) fn nodes(count: usize) -> Vec<LayoutNode> {
        zoned(&[count])
    }

    /// Returns `sizes[z]` nodes for each zone `z`, with names and ids ascending across the zones.
    pub(in crate::ring) fn zoned(sizes: &[usize]) -> Vec<LayoutNode> {
        let zones = sizes.iter().enumerate().flat_map(|(zone, &size)| std::iter::repeat_n(zone, size));
        let mut random = Random::from_seed(1);
        let mut ids: Vec<u64> = (0..sizes.iter().sum()).map(|_| random.u64()).collect();
        ids.sort_unstable();
        zones.zip(ids).enumerate().map(|(index, (zone, id))| node(id, &format!("n{index}"), zone)).collect()
    }

    /// Returns a node with capacity 1.
    pub(in crate::ring) fn node(id: u64, name: &str, zone: usize) -> LayoutNode {
        LayoutNode {
            id: NodeId(id),
            name: name.into(),
            zone: format!("z{zone}"),
            capacity: 1,
            address: format!("{name}:7400"),
            membership_address: format!("{name}:7401"),
        }
    }

    /// Returns the first layout of a cluster.
    pub(in crate::ring) fn layout(partitions: u32, replicas: usize, nodes: Vec<LayoutNode>) -> Layout {
        Layout::first(ClusterId(1), Partitioning::new(partitions).unwrap(), replicas, nodes).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{layout, node, nodes, zoned};
    use super::*;

    #[test]
    fn layout_round_trips_through_encoding() {
        let layout = layout(64, 3, zoned(&[3, 2, 2]));
        let bytes = rmp_serde::to_vec(&layout).unwrap();
        let decoded: Layout = rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!(decoded, layout);
        assert_eq!(decoded.hash(), layout.hash());
    }

    #[test]
    fn decoding_validates_the_layout() {
        let rejection = |change: fn(&mut Layout)| {
            let mut layout = layout(8, 3, nodes(5));
            change(&mut layout);
            rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&layout).unwrap()).unwrap_err().to_string()
        };
        assert!(rejection(|l| l.nodes[2].capacity = 0).contains("capacity 0"));
        assert!(rejection(|l| l.nodes.truncate(3)).contains("unknown node"));
        assert!(rejection(|l| l.replicas = usize::MAX).contains("replicas"));
    }

    #[test]
    fn validation_rejects_each_broken_invariant() {
        let good = layout(8, 2, zoned(&[2, 2]));
        let broken = |change: fn(&mut Layout)| {
            let mut layout = good.clone();
            change(&mut layout);
            layout.validate()
        };
        let partition = PartitionId(0);
        assert_eq!(broken(|_| {}), Ok(()));
        assert_eq!(broken(|l| l.version = 0), Err(LayoutError::Version(0)));
        assert_eq!(broken(|l| l.replicas = 0), Err(LayoutError::Replicas(0)));
        assert_eq!(broken(|l| l.replicas = 3), Err(LayoutError::RowLength { partition }));
        assert_eq!(broken(|l| l.nodes[1].capacity = 0), Err(LayoutError::ZeroCapacity("n1".into())));
        assert_eq!(broken(|l| l.nodes[1].name = "n0".into()), Err(LayoutError::DuplicateName("n0".into())));
        assert_eq!(broken(|l| l.nodes[1].name.clear()), Err(LayoutError::Nameless(id_at(1))));
        assert_eq!(broken(|l| l.nodes[1].id = l.nodes[0].id), Err(LayoutError::DuplicateId(id_at(0))));
        assert_eq!(broken(|l| l.nodes.swap(0, 1)), Err(LayoutError::Unordered));
        assert_eq!(broken(|l| l.nodes[3].id.0 += 1), Err(LayoutError::UnknownNode { partition }));
        let halved = |l: &mut Layout| l.partitioning = Partitioning::new(4).unwrap();
        assert_eq!(broken(halved), Err(LayoutError::RowCount { expected: 4, found: 8 }));
        let crowded = |l: &mut Layout| {
            let zones = ["z0", "z0", "z0", "z1"];
            l.nodes.iter_mut().zip(zones).for_each(|(node, zone)| node.zone = zone.into());
        };
        assert!(matches!(broken(crowded), Err(LayoutError::CrowdedZone { .. })));
    }

    fn id_at(index: usize) -> NodeId {
        zoned(&[2, 2])[index].id
    }

    #[test]
    fn dead_nodes_must_be_distinct_and_outside_the_layout() {
        let layout = layout(8, 2, nodes(3));
        let there = layout.nodes[0].id;
        let declared = |dead: &[u64]| layout.clone().declaring_dead(dead.iter().copied().map(NodeId));
        assert_eq!(declared(&[9, 7]).unwrap().dead, [NodeId(7), NodeId(9)]);
        assert_ne!(declared(&[9]).unwrap().hash(), layout.hash());
        assert_eq!(declared(&[7, 7]), Err(LayoutError::Dead(NodeId(7))));
        assert_eq!(declared(&[there.0]), Err(LayoutError::Dead(there)));
        let bytes = rmp_serde::to_vec(&declared(&[9]).unwrap()).unwrap();
        assert_eq!(rmp_serde::from_slice::<Layout>(&bytes).unwrap().dead, [NodeId(9)]);
    }

    #[test]
    fn removed_node_is_recorded_until_it_is_added_again() {
        let all = nodes(3);
        let smaller = layout(8, 2, all.clone()).change(all[1..].to_vec(), 2).unwrap();
        let later = smaller.change(all[1..].to_vec(), 1).unwrap();
        assert_eq!(later.departed, [all[0].id]);
        assert_eq!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&later).unwrap()).unwrap(), later);
        assert!(later.change(all, 2).unwrap().departed.is_empty());
    }

    #[test]
    fn actor_gc_layout_moves_nothing_and_has_one_actor_per_node() {
        let layout = layout(8, 2, nodes(3));
        let gc_layout = layout.next_for_actor_gc(vec![7, 8, 9]).unwrap();
        assert_eq!((gc_layout.version, gc_layout.epoch), (2, 1));
        assert!(gc_layout.placement == layout.placement);
        assert_eq!(gc_layout.actor_before(layout.nodes[1].id), Some(8));
        assert_ne!(gc_layout.hash(), Layout { epoch: 0, actors: Vec::new(), ..gc_layout.clone() }.hash());
        assert_eq!(layout.next_for_actor_gc(vec![7, 8]), Err(LayoutError::ActorGc { epoch: 1, actors: 2 }));
        let next = gc_layout.change(layout.nodes.clone(), 2).unwrap();
        assert_eq!((next.epoch, next.actors.len()), (1, 0));
        for layout in [gc_layout, next] {
            let bytes = rmp_serde::to_vec(&layout).unwrap();
            assert_eq!(rmp_serde::from_slice::<Layout>(&bytes).unwrap(), layout);
        }
    }

    #[test]
    fn rows_with_repeated_nodes_or_wrong_length_are_rejected() {
        let nodes = nodes(3);
        let with = |rows: &[Vec<u16>]| {
            let mut layout = layout(2, 2, nodes.clone());
            layout.placement = Placement::from_rows(2, &nodes, rows)?;
            layout.validate()
        };
        let second = PartitionId(1);
        assert_eq!(with(&[vec![0, 1], vec![1, 1]]), Err(LayoutError::RepeatedNode { partition: second }));
        assert_eq!(with(&[vec![0, 1], vec![1]]), Err(LayoutError::RowLength { partition: second }));
        assert_eq!(with(&[vec![0, 1], vec![1, 3]]), Err(LayoutError::UnknownNode { partition: second }));
        assert_eq!(with(&[vec![0, 1], vec![1, 2]]), Ok(()));
    }

    #[test]
    fn hash_covers_every_field_of_a_node() {
        let base = layout(8, 2, nodes(3));
        let changes: [fn(&mut Layout); 8] = [
            |l| l.version += 1,
            |l| l.cluster = ClusterId(1 << 64),
            |l| l.replicas += 1,
            |l| l.nodes[0].name.push('x'),
            |l| l.nodes[0].zone.push('x'),
            |l| l.nodes[0].capacity += 1,
            |l| l.nodes[0].address.push('x'),
            |l| l.nodes[0].membership_address.push('x'),
        ];
        let mut seen = BTreeSet::from([base.hash()]);
        for change in changes {
            let mut other = base.clone();
            change(&mut other);
            assert!(seen.insert(other.hash()));
        }
    }

    #[test]
    fn lookups_find_existing_nodes_and_partitions_only() {
        let layout = layout(8, 2, vec![node(9, "b", 0), node(4, "a", 0)]);
        assert_eq!(layout.nodes[0].name, "a");
        assert_eq!(layout.node(NodeId(9)), layout.node_named("b"));
        assert_eq!(layout.node(NodeId(5)), None);
        assert!(layout.primaries(PartitionId(8)).is_empty());
        assert!(layout.fallbacks(PartitionId(u32::MAX)).is_empty());
    }
}
