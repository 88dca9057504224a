//! Replica groups: fixed sets of nodes that store whole partitions together. Operators know them as static shards.

use super::{LayoutNode, MAX_REPLICAS};
use crate::base::NodeId;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A named set of nodes. Each partition of a layout with groups is stored on exactly the nodes of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaGroup {
    /// The operator's name for the group, unique within the layout.
    pub name: String,
    /// The operator's number for the group, unique within the layout. It orders the groups.
    pub index: u32,
    /// The group's nodes. All groups of a layout have equally many.
    pub nodes: Vec<NodeId>,
}

/// Why a list of replica groups is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// A name is empty, is too long or contains a control character.
    #[error("invalid shard name {0:?}: 1 to {max} bytes of printable text are allowed", max = ReplicaGroup::MAX_NAME_BYTES)]
    Name(String),
    /// Two groups have the same name.
    #[error("two shards have the name {0:?}")]
    DuplicateName(String),
    /// Two groups have the same index.
    #[error("two shards have the index {0}")]
    DuplicateIndex(u32),
    /// A group's size differs from the replication factor, or is out of range.
    #[error("shard {name:?} has {nodes} nodes; all shards need the same number, from 1 to {MAX_REPLICAS}")]
    Size {
        /// The group's name.
        name: String,
        /// The number of its nodes.
        nodes: usize,
    },
    /// A node is in no group or in several, or a group contains a node that is not in the layout.
    #[error("node {0} must be in the layout and in exactly one shard")]
    Membership(NodeId),
}

impl ReplicaGroup {
    /// Maximum length of a group's name in bytes.
    pub const MAX_NAME_BYTES: usize = 64;

    /// Checks that `name` is 1 to [`Self::MAX_NAME_BYTES`] bytes without control characters.
    pub fn check_name(name: &str) -> Result<(), GroupError> {
        let is_valid = (1..=Self::MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
        if is_valid { Ok(()) } else { Err(GroupError::Name(name.into())) }
    }
}

/// Sorts the groups by index and their nodes by id, so that the order in which they were listed has no effect.
pub(super) fn sorted(mut groups: Vec<ReplicaGroup>) -> Vec<ReplicaGroup> {
    for group in &mut groups {
        group.nodes.sort_unstable();
    }
    groups.sort_by_key(|group| group.index);
    groups
}

/// Checks that `groups` divide `nodes` into sets of `replicas` nodes. An empty list is valid.
pub(super) fn check(groups: &[ReplicaGroup], nodes: &[LayoutNode], replicas: usize) -> Result<(), GroupError> {
    let mut ungrouped: BTreeSet<NodeId> = nodes.iter().map(|node| node.id).collect();
    let mut names = BTreeSet::new();
    let mut indexes = BTreeSet::new();
    for group in groups {
        ReplicaGroup::check_name(&group.name)?;
        if !names.insert(&group.name) {
            return Err(GroupError::DuplicateName(group.name.clone()));
        }
        if !indexes.insert(group.index) {
            return Err(GroupError::DuplicateIndex(group.index));
        }
        if group.nodes.len() != replicas || !(1..=MAX_REPLICAS).contains(&replicas) {
            return Err(GroupError::Size { name: group.name.clone(), nodes: group.nodes.len() });
        }
        if let Some(id) = group.nodes.iter().find(|id| !ungrouped.remove(*id)) {
            return Err(GroupError::Membership(*id));
        }
    }
    match ungrouped.first() {
        Some(id) if !groups.is_empty() => Err(GroupError::Membership(*id)),
        _ => Ok(()),
    }
}

/// Assigns each partition to a group and returns its primaries. `groups`, `before` and the result contain node indices.
///
/// The numbers of partitions per group differ by at most one. Within that limit, a partition stays with the group that
/// has the most of its previous primaries, so renaming or renumbering a group moves no data.
#[allow(clippy::indexing_slicing, reason = "all indices are positions in `groups` or `before`")]
pub(super) fn assign(groups: &[Vec<usize>], before: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let group_of = |node: &usize| groups.iter().position(|group| group.contains(node));
    // One entry per group that has copies of a partition: (copies, partition, group).
    let mut claims = BTreeSet::new();
    let mut counts = vec![0; groups.len()];
    for (partition, row) in before.iter().enumerate() {
        let holders: Vec<usize> = row.iter().filter_map(group_of).collect();
        for &group in &holders {
            claims.insert((Reverse(holders.iter().filter(|other| **other == group).count()), partition, group));
            counts[group] += 1;
        }
    }
    let mut fullest_first: Vec<usize> = (0..groups.len()).collect();
    fullest_first.sort_by_key(|&group| Reverse(counts[group]));
    let mut free_slots = vec![0; groups.len()];
    for &group in fullest_first.iter().cycle().take(before.len()) {
        free_slots[group] += 1;
    }

    let mut rows = vec![Vec::new(); before.len()];
    for (_, partition, group) in claims {
        if rows[partition].is_empty() && free_slots[group] > 0 {
            free_slots[group] -= 1;
            rows[partition].clone_from(&groups[group]);
        }
    }
    let free = groups.iter().zip(free_slots).flat_map(|(group, free_slots)| std::iter::repeat_n(group, free_slots));
    for (row, group) in rows.iter_mut().filter(|row| row.is_empty()).zip(free) {
        row.clone_from(group);
    }
    rows
}
