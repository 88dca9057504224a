//! The serialized form and the hash of a layout.

use super::layout::{Layout, LayoutError, LayoutNode};
use super::{CounterKeys, PartitionKeys, Partitioning, Placement, ReplicaGroup, SchemaChange, StrongKeys};
use crate::base::{ClusterId, ClusterVersion, NodeId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

/// A layout whose rows are stored as compact indices into `nodes`. Converting it back validates it.
#[derive(Serialize, Deserialize)]
pub struct LayoutRecord {
    version: u64,
    cluster: ClusterId,
    partitions: Partitioning,
    replicas: usize,
    nodes: Vec<LayoutNode>,
    rows: Vec<Vec<u16>>,
    /// Omitted if empty, unless `actor_gc` follows in a positional encoding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dead: Option<Vec<NodeId>>,
    /// The epoch and the actors. Omitted in epoch 0, unless `departed` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    actor_gc: Option<(u64, Vec<u64>)>,
    /// Omitted if empty, unless `strong` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    departed: Option<Vec<NodeId>>,
    /// Omitted if no key is strong, unless `groups` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    strong: Option<StrongKeys>,
    /// Omitted if empty, unless `fenced` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    groups: Option<Vec<ReplicaGroup>>,
    /// Omitted if empty, unless `cluster_version` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fenced: Option<Vec<NodeId>>,
    /// Omitted in the first cluster version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_version: Option<ClusterVersion>,
    /// Omitted if no namespace has partition keys, unless `counters` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition_keys: Option<PartitionKeys>,
    /// Omitted if no namespace has counters, unless `schema_change` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    counters: Option<CounterKeys>,
    /// Omitted if there is none, as always before cluster version 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    schema_change: Option<SchemaChange>,
}

impl From<Layout> for LayoutRecord {
    fn from(layout: Layout) -> Self {
        let index = |id| layout.index_of(id).and_then(|index| u16::try_from(index).ok());
        // An unknown node gets an index that decoding rejects.
        let rows = layout.placement.rows().map(|row| row.iter().map(|&id| index(id).unwrap_or(u16::MAX)).collect());
        let counters = Some(layout.counters.clone())
            .filter(|counters| !counters.prefixes().is_empty() || layout.schema_change.is_some());
        let cluster_version = Some(layout.cluster_version).filter(|version| *version != ClusterVersion::FIRST);
        let fenced = Some(layout.fenced.clone()).filter(|fenced| !fenced.is_empty() || cluster_version.is_some());
        let groups = Some(layout.groups.clone()).filter(|groups| !groups.is_empty() || fenced.is_some());
        let strong = Some(layout.strong.clone()).filter(|strong| *strong != StrongKeys::default() || groups.is_some());
        let departed = Some(layout.departed.clone()).filter(|departed| !departed.is_empty() || strong.is_some());
        let actor_gc = (layout.epoch > 0 || departed.is_some()).then(|| (layout.epoch, layout.actors.clone()));
        Self {
            rows: rows.collect(),
            version: layout.version,
            cluster: layout.cluster,
            partitions: layout.partitioning,
            replicas: layout.replicas,
            nodes: layout.nodes,
            dead: Some(layout.dead).filter(|dead| !dead.is_empty() || actor_gc.is_some()),
            actor_gc,
            departed,
            strong,
            groups,
            fenced,
            cluster_version,
            partition_keys: Some(layout.partition_keys)
                .filter(|keys| *keys != PartitionKeys::default() || counters.is_some()),
            counters,
            schema_change: layout.schema_change,
        }
    }
}

impl TryFrom<LayoutRecord> for Layout {
    type Error = LayoutError;
    fn try_from(record: LayoutRecord) -> Result<Self, LayoutError> {
        let (epoch, actors) = record.actor_gc.unwrap_or_default();
        let placement = Placement::from_rows(record.replicas.min(record.nodes.len()), &record.nodes, &record.rows)?;
        let layout = Self {
            version: record.version,
            cluster: record.cluster,
            partitioning: record.partitions,
            replicas: record.replicas,
            nodes: record.nodes,
            placement,
            dead: record.dead.unwrap_or_default(),
            departed: record.departed.unwrap_or_default(),
            epoch,
            actors,
            strong: record.strong.unwrap_or_default(),
            groups: record.groups.unwrap_or_default(),
            fenced: record.fenced.unwrap_or_default(),
            cluster_version: record.cluster_version.unwrap_or_default(),
            partition_keys: record.partition_keys.unwrap_or_default(),
            counters: record.counters.unwrap_or_default(),
            schema_change: record.schema_change,
        };
        layout.validate()?;
        Ok(layout)
    }
}

pub(super) fn hash(layout: &Layout) -> u64 {
    let mut hash = Xxh3::new();
    let mut number = |value: u64| hash.update(&value.to_le_bytes());
    number(layout.version);
    number(layout.cluster.0 as u64);
    number((layout.cluster.0 >> 64) as u64);
    number(u64::from(layout.partitioning.count()));
    number(layout.replicas as u64);
    number(layout.nodes.len() as u64);
    for node in &layout.nodes {
        hash_node(&mut hash, node);
    }
    for row in layout.placement.rows() {
        hash.update(&(row.len() as u64).to_le_bytes());
        row.iter().for_each(|id| hash.update(&id.0.to_le_bytes()));
    }
    layout.dead.iter().chain(&layout.departed).chain(&layout.fenced).for_each(|id| hash.update(&id.0.to_le_bytes()));
    if layout.epoch > 0 {
        [layout.epoch].iter().chain(&layout.actors).for_each(|number| hash.update(&number.to_le_bytes()));
    }
    for prefix in &layout.strong.prefixes {
        hash.update(&layout.strong.base_revision.to_le_bytes());
        hash.update(&(prefix.as_bytes().len() as u64).to_le_bytes());
        hash.update(prefix.as_bytes());
    }
    for group in &layout.groups {
        hash.update(&group.index.to_le_bytes());
        hash.update(&(group.name.len() as u64).to_le_bytes());
        hash.update(group.name.as_bytes());
        group.nodes.iter().for_each(|id| hash.update(&id.0.to_le_bytes()));
    }
    if layout.cluster_version > ClusterVersion::FIRST {
        hash.update(&[layout.cluster_version.0]);
    }
    layout.partition_keys.hash(&mut hash);
    layout.counters.hash(&mut hash);
    if let Some(change) = &layout.schema_change {
        change.hash(&mut hash);
    }
    if layout.strong.prefixes.is_empty() && layout.strong.base_revision > 0 {
        hash.update(&layout.strong.base_revision.to_le_bytes());
    }
    hash.digest()
}

/// Strings are length-prefixed so that different nodes never produce the same input.
fn hash_node(hash: &mut Xxh3, node: &LayoutNode) {
    hash.update(&node.id.0.to_le_bytes());
    hash.update(&node.capacity.to_le_bytes());
    for text in [&node.name, &node.zone, &node.address, &node.membership_address] {
        hash.update(&(text.len() as u64).to_le_bytes());
        hash.update(text.as_bytes());
    }
}
