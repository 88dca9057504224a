//! P9: two layouts are never both the one of a number, and every change of the layout comes to its end.

use crate::checkers::{Property, Violation};
use dunlin_core::ring::PartitionId;
use std::collections::BTreeMap;

/// The layouts that any node ever had on its disk: the hash of each version.
#[derive(Debug, Default)]
pub struct KnownLayouts(BTreeMap<u64, u64>);

/// A node in the calm, when all changes should be over.
#[derive(Debug, Clone, Default)]
pub struct Member {
    /// Its number.
    pub node: usize,
    /// The versions it goes by, and those that it has not quite given up; none if it does not run.
    pub live: Vec<u64>,
    /// Partitions of which it is no primary, with the keys that it still holds.
    pub foreign: Vec<(PartitionId, usize)>,
    /// What it was told of its own removal.
    pub removal: Removal,
}

/// Does a node know that it was declared dead?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Removal {
    /// It was not.
    #[default]
    None,
    /// It runs again, and nobody tells it.
    NotNotified,
}

impl KnownLayouts {
    /// A node keeps this one.
    pub fn check(&mut self, node: usize, version: u64, hash: u64) -> Option<Violation> {
        let known = *self.0.entry(version).or_insert(hash);
        (known != hash).then(|| violation(node, &format!("has another layout {version} than was there before")))
    }
}

/// One version alone, the newest, is live everywhere, and nobody has what is not its own.
pub fn check_changes_finished(newest: u64, members: &[Member]) -> Vec<Violation> {
    let mut found = Vec::new();
    for Member { node, live, foreign, removal } in members {
        if !live.is_empty() && *live != [newest] {
            found.push(violation(*node, &format!("versions {live:?} are live, the newest is {newest}")));
        }
        if *removal == Removal::NotNotified {
            found.push(violation(*node, "was declared dead, and nobody tells it"));
        }
        let keys = foreign.iter().filter(|(_, keys)| *keys > 0);
        found.extend(keys.map(|(partition, keys)| {
            violation(*node, &format!("{keys} keys of partition {partition}, which it does not own"))
        }));
    }
    found
}

fn violation(node: usize, what: &str) -> Violation {
    Violation::new(Property::SafeMembershipChanges, format!("node {node}: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_layouts_of_one_number_are_reported() {
        let mut known = KnownLayouts::default();
        assert_eq!([known.check(0, 1, 7), known.check(1, 2, 8), known.check(2, 1, 7)], [None, None, None]);
        assert!(known.check(2, 2, 9).is_some());
    }

    #[test]
    fn a_change_that_has_not_ended_somewhere_is_reported() {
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
