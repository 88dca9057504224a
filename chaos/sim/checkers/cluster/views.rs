//! Convergence of failure detection: after faults end, every node considers exactly the running nodes up.

use crate::checkers::{Property, Violation};
use dunlin_core::control::View;
use dunlin_model::base::NodeId;
use std::collections::BTreeSet;

/// Checks the view of each running node, given with its index. The nodes in `missing` must be down, and all others up.
pub fn check_views<'a>(views: impl Iterator<Item = (usize, &'a View)>, missing: &BTreeSet<NodeId>) -> Vec<Violation> {
    let is_right =
        |view: &View| view.layout().nodes.iter().all(|node| view.is_up(node.id) != missing.contains(&node.id));
    let wrong = views.filter(|(_, view)| !is_right(view));
    let violation = |(node, view): (usize, &View)| Violation {
        property: Property::Convergence,
        detail: format!("node {node} has a wrong view of its peers: {:?}", view.peers),
    };
    wrong.map(violation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{RunConfig, full_layout, view_of};
    use dunlin_model::base::Random;

    #[test]
    fn wrong_view_is_reported() {
        let mut random = Random::from_seed(1);
        let layout = full_layout(&RunConfig { nodes: 3, ..RunConfig::draw(&mut Random::from_seed(1)) }, &mut random);
        let (whole, isolated) =
            (view_of(&layout, 0, &[None, Some(1), Some(4)]), view_of(&layout, 1, &[Some(1), None, None]));
        let check = |missing: &BTreeSet<NodeId>| check_views([(0, &*whole), (1, &*isolated)].into_iter(), missing);
        let violations = check(&BTreeSet::new());
        assert_eq!(violations.len(), 1);
        assert!(violations[0].detail.starts_with("node 1 "), "{}", violations[0].detail);
        let violations = check(&BTreeSet::from([layout.nodes[2].id]));
        assert_eq!(violations.len(), 1, "node 0 considers the missing node up");
        assert!(violations[0].detail.starts_with("node 0 "), "{}", violations[0].detail);
    }
}
