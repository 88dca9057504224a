//! The preference list: the nodes to contact for a partition, given which nodes are up. Modeled on `riak_core_apl`.

use super::{Layout, PartitionId};
use crate::base::NodeId;

/// One entry of a preference list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// The node to contact.
    pub node: NodeId,
    /// The node's role for this request.
    pub role: Role,
}

/// The role of a node in a preference list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The node owns the partition.
    Primary,
    /// The node holds hints for a primary that is down.
    Fallback {
        /// The primary that it substitutes for.
        primary: NodeId,
    },
}

/// Returns the primaries that are up, followed by one fallback that is up for each primary that is down. The list is
/// shorter than N if the fallbacks run out. `up` is called at most once per node.
pub fn preference(layout: &Layout, partition: PartitionId, up: impl Fn(NodeId) -> bool) -> Vec<Candidate> {
    let (reachable, down): (Vec<NodeId>, Vec<NodeId>) = layout.primaries(partition).iter().partition(|&&node| up(node));
    let fallbacks = layout.fallbacks(partition).iter().copied().filter(|&node| up(node));
    let fallback = |(primary, node)| Candidate { node, role: Role::Fallback { primary } };
    let primaries = reachable.into_iter().map(|node| Candidate { node, role: Role::Primary });
    primaries.chain(down.into_iter().zip(fallbacks).map(fallback)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::{layout, nodes};

    const PARTITION: PartitionId = PartitionId(5);

    #[test]
    fn list_is_the_primaries_if_all_are_up() {
        let layout = layout(8, 3, nodes(5));
        let list = preference(&layout, PARTITION, |_| true);
        assert!(list.iter().all(|candidate| candidate.role == Role::Primary));
        assert!(list.iter().map(|candidate| candidate.node).eq(layout.primaries(PARTITION).iter().copied()));
    }

    #[test]
    fn each_down_primary_gets_the_next_fallback_that_is_up() {
        let layout = layout(8, 3, nodes(7));
        let (primaries, fallbacks) = (layout.primaries(PARTITION), layout.fallbacks(PARTITION));
        let down = [primaries[0], primaries[2], fallbacks[1]];
        let list = preference(&layout, PARTITION, |node| !down.contains(&node));
        let fallback = |position: usize, primary: usize| Candidate {
            node: fallbacks[position],
            role: Role::Fallback { primary: primaries[primary] },
        };
        let expected = [Candidate { node: primaries[1], role: Role::Primary }, fallback(0, 0), fallback(2, 2)];
        assert_eq!(list, expected);
    }

    #[test]
    fn list_is_short_if_too_few_nodes_are_up() {
        let layout = layout(8, 3, nodes(4));
        let lone = layout.fallbacks(PARTITION)[0];
        let first = layout.primaries(PARTITION)[0];
        let list = preference(&layout, PARTITION, |node| node == lone);
        assert_eq!(list, [Candidate { node: lone, role: Role::Fallback { primary: first } }]);
        assert!(preference(&layout, PARTITION, |_| false).is_empty());
    }
}
