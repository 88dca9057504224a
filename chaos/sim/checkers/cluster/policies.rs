//! Convergence of policies: all nodes have the same policies, and no acknowledged change is lost.

use crate::checkers::{Property, Violation};
use dunlin_model::policy::{Policies, PolicyVersion};
use std::collections::BTreeMap;

/// The policy state of one running node.
#[derive(Debug, Clone, Copy)]
pub struct NodePolicies<'a> {
    /// The index of the node.
    pub node: usize,
    /// The policies in effect on the node.
    pub current: &'a Policies,
    /// The version of each policy that the node has acknowledged to an operator.
    pub acknowledged: &'a BTreeMap<String, PolicyVersion>,
    /// Whether the node has synchronized its policies since it started.
    pub synced: bool,
}

/// Checks that all nodes have the same policies, and that these include every acknowledged change.
pub fn check_policies(nodes: &[NodePolicies<'_>]) -> Vec<Violation> {
    let Some(first) = nodes.first().map(|node| node.current) else { return Vec::new() };
    let mut details = Vec::new();
    // If most nodes stay down, it is possible that no node can synchronize.
    let synced = nodes.iter().filter(|node| node.synced).count();
    if (1..nodes.len()).contains(&synced) {
        details.push(format!("only {synced} of {} running nodes have synchronized their policies", nodes.len()));
    }
    for NodePolicies { node, current, acknowledged, .. } in nodes {
        if *current != first {
            details.push(format!("node {node} has the policies {current:?}, but another node has {first:?}"));
        }
        for (name, version) in *acknowledged {
            if first.version(name).is_none_or(|kept| kept < *version) {
                details.push(format!("node {node} acknowledged {name} at {version:?}, which {first:?} lacks"));
            }
        }
    }
    details.into_iter().map(|detail| Violation::new(Property::Convergence, detail)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{NodeId, WallTime};

    #[test]
    fn different_policies_and_lost_changes_are_reported() {
        let mut new = Policies::default();
        new.write(WallTime(1), NodeId(1), "a", Some("1".into())).unwrap();
        let (old, empty) = (new.clone(), Policies::default());
        new.write(WallTime(2), NodeId(1), "a", None).unwrap();
        let removal = BTreeMap::from([("a".to_owned(), new.version("a").unwrap())]);
        let nothing = BTreeMap::new();
        let node = |current, acknowledged| NodePolicies { node: 0, current, acknowledged, synced: true };
        assert_eq!(check_policies(&[node(&new, &removal), node(&new, &nothing)]), []);
        assert_eq!(check_policies(&[node(&new, &nothing), node(&old, &nothing)]).len(), 1);
        assert_eq!(check_policies(&[node(&old, &removal), node(&old, &nothing)]).len(), 1);
        assert_eq!(check_policies(&[node(&empty, &removal)]).len(), 1);
        let unsynced = NodePolicies { synced: false, ..node(&new, &removal) };
        assert_eq!(check_policies(&[unsynced, node(&new, &nothing)]).len(), 1);
    }
}
