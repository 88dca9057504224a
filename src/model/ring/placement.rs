//! The placement table and the top level of its planner.

use super::group::{self, ReplicaGroup};
use super::order::RingOrder;
use super::spread::Spread;
use super::table::Table;
use super::target::targets;
use super::{LayoutError, LayoutNode, PartitionId, Partitioning, balance, leader};
use crate::base::NodeId;

/// Maximum number of fallbacks per partition. A write needs only a few, and listing all of 100 nodes would make the
/// table five times larger.
pub const MAX_FALLBACKS: usize = 16;

/// One row per partition: its primaries, followed by its fallbacks in ring order. All rows have the same length.
#[derive(Clone, PartialEq, Eq)]
pub struct Placement {
    primaries: usize,
    row_length: usize,
    nodes: Vec<NodeId>,
}

impl Placement {
    /// Returns the partition's primaries, leader first. Empty if the partition does not exist.
    #[inline]
    pub fn primaries(&self, partition: PartitionId) -> &[NodeId] {
        self.row(partition).get(..self.primaries).unwrap_or_default()
    }

    /// Returns the partition's fallbacks in order of preference. Empty if the partition does not exist.
    #[inline]
    pub fn fallbacks(&self, partition: PartitionId) -> &[NodeId] {
        self.row(partition).get(self.primaries..).unwrap_or_default()
    }

    /// Returns the partition's primaries followed by its fallbacks.
    pub fn row(&self, partition: PartitionId) -> &[NodeId] {
        let start = (partition.0 as usize).saturating_mul(self.row_length);
        self.nodes.get(start..).and_then(|rest| rest.get(..self.row_length)).unwrap_or_default()
    }

    /// Returns all rows in partition order.
    pub(super) fn rows(&self) -> impl Iterator<Item = &[NodeId]> {
        self.nodes.chunks(self.row_length.max(1))
    }

    /// Returns the table with the first node of each pair replaced by the second. Planning from this table lets a
    /// replacement inherit the old node's copies and leaderships.
    pub(super) fn with_replacements(&self, replacements: &[(NodeId, NodeId)]) -> Self {
        let replacement_of = |id: NodeId| replacements.iter().find(|(gone, _)| *gone == id).map_or(id, |(_, new)| *new);
        Self { nodes: self.nodes.iter().map(|&id| replacement_of(id)).collect(), ..*self }
    }

    /// Builds a table from rows of indices into `nodes`. Checks only the row lengths and the indices;
    /// [`super::Layout::validate`] checks the rest.
    pub(super) fn from_rows(
        primaries: usize,
        nodes: &[LayoutNode],
        rows: &[impl AsRef<[u16]>],
    ) -> Result<Self, LayoutError> {
        let row_length = rows.first().map_or(0, |row| row.as_ref().len());
        let mut ids = Vec::with_capacity(rows.len() * row_length);
        for (row, partition) in rows.iter().zip((0..).map(PartitionId)) {
            if row.as_ref().len() != row_length {
                return Err(LayoutError::RowLength { partition });
            }
            for &index in row.as_ref() {
                ids.push(nodes.get(usize::from(index)).ok_or(LayoutError::UnknownNode { partition })?.id);
            }
        }
        Ok(Self { primaries, row_length, nodes: ids })
    }

    /// Plans the table for `nodes`, which are sorted by id, with the fewest transfers from `before`. If there are
    /// `groups`, the primaries of each partition are the nodes of one group.
    pub(super) fn plan(
        partitioning: Partitioning,
        replicas: usize,
        nodes: &[LayoutNode],
        groups: &[ReplicaGroup],
        before: Option<&Placement>,
    ) -> Result<Self, LayoutError> {
        let order = RingOrder::of(partitioning, nodes)?;
        let spread = Spread::of(nodes, replicas);
        let before = previous_rows(partitioning, nodes, before);
        let rows = if groups.is_empty() {
            let targets = targets(partitioning.count() as usize, nodes, &spread, &load_of(nodes.len(), &before.rows));
            let mut table = Table::new(&spread, &before.rows);
            keep(&mut table, &before.rows, &targets);
            fill(&mut table, &targets, &order);
            balance::even_out(&mut table, &targets, &order)?;
            table.rows().to_vec()
        } else {
            let index = |id: &NodeId| nodes.binary_search_by_key(id, |node| node.id).ok();
            let indices = |group: &ReplicaGroup| group.nodes.iter().filter_map(index).collect();
            group::assign(&groups.iter().map(indices).collect::<Vec<Vec<usize>>>(), &before.rows)
        };
        let rows = leader::arrange(&rows, &load_of(nodes.len(), &rows), &before.leaders, &order)?;
        let with_fallbacks: Vec<Vec<u16>> = rows
            .into_iter()
            .zip(0..)
            .map(|(row, partition)| {
                let others = order.nodes_of(partition).filter(|node| !row.contains(node)).take(MAX_FALLBACKS);
                row.iter().copied().chain(others).map(|node| node as u16).collect()
            })
            .collect();
        Self::from_rows(spread.copies(), nodes, &with_fallbacks)
    }
}

/// The previous primaries and leaders as indices into the new nodes. Removed nodes are omitted.
struct Before {
    rows: Vec<Vec<usize>>,
    leaders: Vec<Option<usize>>,
}

fn previous_rows(partitioning: Partitioning, nodes: &[LayoutNode], before: Option<&Placement>) -> Before {
    let index = |id: &NodeId| nodes.binary_search_by_key(id, |node| node.id).ok();
    let row = |partition| before.map_or(&[][..], |placement| placement.primaries(partition));
    Before {
        rows: partitioning.all().map(|partition| row(partition).iter().filter_map(index).collect()).collect(),
        leaders: partitioning.all().map(|partition| row(partition).first().and_then(index)).collect(),
    }
}

fn load_of(nodes: usize, rows: &[Vec<usize>]) -> Vec<usize> {
    let mut load = vec![0; nodes];
    for &node in rows.iter().flatten() {
        if let Some(count) = load.get_mut(node) {
            *count += 1;
        }
    }
    load
}

/// Keeps as many old copies per row as the zone constraints allow, dropping those of overloaded nodes first. The greedy
/// choice is optimal because the valid rows form a matroid.
fn keep(table: &mut Table<'_>, before: &[Vec<usize>], targets: &[usize]) {
    let load = load_of(targets.len(), before);
    let crowding: Vec<i64> = load.iter().zip(targets).map(|(&load, &target)| load as i64 - target as i64).collect();
    for (partition, row) in before.iter().enumerate() {
        let mut row = row.clone();
        row.sort_by_key(|&node| crowding.get(node).copied());
        for node in row {
            if table.fits(partition, node) {
                table.put(partition, node);
            }
        }
    }
}

/// Fills each empty slot with the first eligible node in ring order, preferring nodes below their target.
fn fill(table: &mut Table<'_>, targets: &[usize], order: &RingOrder) {
    for partition in 0..table.rows().len() {
        while table.lacks(partition) {
            let fitting = || order.nodes_of(partition).filter(|&node| table.fits(partition, node));
            let under_target = |node: &usize| table.load().get(*node) < targets.get(*node);
            let Some(node) = fitting().find(under_target).or_else(|| fitting().next()) else { break };
            table.put(partition, node);
        }
    }
}
