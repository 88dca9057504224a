//! P4: after faults end, every node takes those for up that are, and no others.

use crate::checkers::{Property, Violation};
use dunlin_core::base::NodeId;
use dunlin_core::node::View;
use std::collections::BTreeSet;

/// Judges a healed cluster from which these nodes are missing: what each other node, by number, believes.
pub fn check_views<'a>(views: impl Iterator<Item = (usize, &'a View)>, missing: &BTreeSet<NodeId>) -> Vec<Violation> {
    let is_right =
        |view: &View| view.layout().nodes.iter().all(|node| view.is_up(node.id) != missing.contains(&node.id));
    let wrong = views.filter(|(_, view)| !is_right(view));
    let broken = |(node, view): (usize, &View)| Violation {
        property: Property::Convergence,
        detail: format!("node {node} is wrong about the others: {:?}", view.peers),
    };
    wrong.map(broken).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{RunConfig, full_layout, view_of};
    use dunlin_core::base::Random;

    #[test]
    fn a_node_that_misses_one_is_reported() {
        let mut random = Random::from_seed(1);
        let layout = full_layout(&RunConfig { nodes: 3, ..RunConfig::draw(&mut Random::from_seed(1)) }, &mut random);
        let (whole, lonely) =
            (view_of(&layout, 0, &[None, Some(1), Some(4)]), view_of(&layout, 1, &[Some(1), None, None]));
        let judged = |missing: &BTreeSet<NodeId>| check_views([(0, &*whole), (1, &*lonely)].into_iter(), missing);
        let broken = judged(&BTreeSet::new());
        assert_eq!(broken.len(), 1);
        assert!(broken[0].detail.starts_with("node 1 "), "{}", broken[0].detail);
        let broken = judged(&BTreeSet::from([layout.nodes[2].id]));
        assert_eq!(broken.len(), 1, "the first takes the missing one for up");
        assert!(broken[0].detail.starts_with("node 0 "), "{}", broken[0].detail);
    }
}
