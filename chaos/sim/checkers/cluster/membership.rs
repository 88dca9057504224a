//! Safe membership changes: all nodes agree on the layout of each version, and every layout change completes.

use crate::checkers::{Property, Violation};
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;

/// The hash of every layout version that has been durable on any node.
#[derive(Debug, Default)]
pub struct KnownLayouts(BTreeMap<u64, u64>);

/// The layout state of one node in the liveness phase.
#[derive(Debug, Clone, Default)]
pub struct Member {
    /// The index of the node.
    pub node: usize,
    /// The layout versions that are live or ending on the node. Empty if the node is not running.
    pub live: Vec<u64>,
    /// The number of stored keys in each partition for which the node is not a primary.
    pub foreign: Vec<(PartitionId, usize)>,
    /// Whether the node still has to be notified of its removal.
    pub removal: Removal,
}

/// Whether a node is running although it was declared dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Removal {
    /// The node was not declared dead, or it has stopped.
    #[default]
    None,
    /// The node restarted after it was declared dead, and no peer has notified it.
    NotNotified,
}

impl KnownLayouts {
    /// Records a layout that is durable on `node`. Returns a violation if this version had a different hash before.
    pub fn check(&mut self, node: usize, version: u64, hash: u64) -> Option<Violation> {
        let known = *self.0.entry(version).or_insert(hash);
        (known != hash).then(|| violation(node, &format!("stored a conflicting layout for version {version}")))
    }
}

/// Checks that only the `newest` version is live on every node, and that no node stores partitions that it does not
/// own.
pub fn check_changes_finished(newest: u64, members: &[Member]) -> Vec<Violation> {
    let mut found = Vec::new();
    for Member { node, live, foreign, removal } in members {
        if !live.is_empty() && *live != [newest] {
            found.push(violation(*node, &format!("versions {live:?} are live, but only {newest} should be")));
        }
        if *removal == Removal::NotNotified {
            found.push(violation(*node, "was declared dead, but no peer has notified it"));
        }
        let keys = foreign.iter().filter(|(_, keys)| *keys > 0);
        found.extend(keys.map(|(partition, keys)| {
            violation(*node, &format!("stores {keys} keys of partition {partition}, which it does not own"))
        }));
    }
    found
}

fn violation(node: usize, detail: &str) -> Violation {
    Violation::new(Property::SafeMembershipChanges, format!("node {node}: {detail}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_layouts_of_one_version_are_reported() {
        let mut known = KnownLayouts::default();
        assert_eq!([known.check(0, 1, 7), known.check(1, 2, 8), known.check(2, 1, 7)], [None, None, None]);
        assert!(known.check(2, 2, 9).is_some());
    }

    #[test]
    fn unfinished_change_is_reported() {
        let sound = Member { node: 1, live: vec![4], foreign: vec![(PartitionId(0), 0)], removal: Removal::None };
        assert_eq!(check_changes_finished(4, &[sound.clone(), Member::default()]), []);
        let wrong = [
            Member { live: vec![3, 4], ..sound.clone() },
            Member { live: vec![3], ..sound.clone() },
            Member { foreign: vec![(PartitionId(0), 2)], ..sound.clone() },
            Member { removal: Removal::NotNotified, ..sound },
        ];
        assert!(wrong.iter().all(|member| check_changes_finished(4, std::slice::from_ref(member)).len() == 1));
    }
}
