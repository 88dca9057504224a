//! Ring order: for each partition, the order in which a walk around the consistent hash ring visits the nodes.

use super::hasher::RingHasher;
use super::{LayoutError, LayoutNode, PartitionId, Partitioning};
use crate::base::NodeId;
use consistent_hash_ring::{Ring, RingBuilder};
use std::hash::{Hash, Hasher};

/// Virtual nodes for a node of average capacity. Enough to mix the successors well.
const POINTS_PER_NODE: u64 = 128;

/// Maximum number of virtual nodes. Building the ring is quadratic, because it inserts into a sorted vector.
const MAX_POINTS: u64 = 16_384;

/// For each partition, the node indices in ring order and the rank of each node.
pub(super) struct RingOrder {
    nodes: usize,
    order: Vec<u16>,
    rank: Vec<u16>,
}

/// A node on the ring. Its hash input is tagged so that it differs from the inputs that derive further virtual nodes.
#[derive(Clone, PartialEq, Eq)]
struct RingNode {
    id: NodeId,
    index: u16,
}

impl Hash for RingNode {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u8(b'n');
        state.write_u64(self.id.0);
    }
}

impl RingOrder {
    /// Walks the ring once per partition. Fails if two virtual nodes collide, because the walk would never end for a
    /// node without any.
    pub(super) fn of(partitioning: Partitioning, nodes: &[LayoutNode]) -> Result<Self, LayoutError> {
        let ring = ring_of(nodes)?;
        let mut order = Vec::with_capacity(partitioning.count() as usize * nodes.len());
        let mut rank = vec![0; partitioning.count() as usize * nodes.len()];
        for (PartitionId(partition), ranks) in partitioning.all().zip(rank.chunks_mut(nodes.len())) {
            for (position, node) in ring.replicas(partition).enumerate() {
                order.push(node.index);
                if let Some(rank) = ranks.get_mut(usize::from(node.index)) {
                    *rank = position as u16;
                }
            }
        }
        Ok(Self { nodes: nodes.len(), order, rank })
    }

    /// Returns all nodes in the partition's ring order.
    pub(super) fn nodes_of(&self, partition: usize) -> impl Iterator<Item = usize> + '_ {
        self.order.iter().skip(partition * self.nodes).take(self.nodes).map(|&index| usize::from(index))
    }

    /// Returns the node's position in the partition's ring order.
    pub(super) fn rank(&self, partition: usize, node: usize) -> u16 {
        self.rank.get(partition * self.nodes + node).copied().unwrap_or(u16::MAX)
    }
}

fn ring_of(nodes: &[LayoutNode]) -> Result<Ring<RingNode, RingHasher>, LayoutError> {
    let capacity: u64 = nodes.iter().map(|node| u64::from(node.capacity)).sum();
    let points = (POINTS_PER_NODE * nodes.len() as u64).min(MAX_POINTS);
    let weights = nodes.iter().map(|node| (points * u64::from(node.capacity) / capacity.max(1)).max(1) as usize);
    let members = nodes.iter().zip(0..).map(|(node, index)| RingNode { id: node.id, index });
    let expected: usize = weights.clone().sum();
    let ring = RingBuilder::new(RingHasher::default()).weighted_nodes_iter(members.zip(weights)).build();
    if ring.vnodes() == expected && ring.len() == nodes.len() { Ok(ring) } else { Err(LayoutError::RingCollision) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::nodes;

    #[test]
    fn every_node_appears_once_in_every_order() {
        let order = RingOrder::of(Partitioning::new(64).unwrap(), &nodes(9)).unwrap();
        for partition in 0..64 {
            let mut seen: Vec<usize> = order.nodes_of(partition).collect();
            assert!(seen.iter().enumerate().all(|(rank, &node)| usize::from(order.rank(partition, node)) == rank));
            seen.sort_unstable();
            assert_eq!(seen, (0..9).collect::<Vec<_>>());
        }
    }

    #[test]
    fn node_with_tiny_relative_capacity_is_still_on_the_ring() {
        let mut nodes = nodes(3);
        nodes[0].capacity = u32::MAX;
        let order = RingOrder::of(Partitioning::new(16).unwrap(), &nodes).unwrap();
        assert_eq!(order.nodes_of(0).count(), 3);
    }
}
