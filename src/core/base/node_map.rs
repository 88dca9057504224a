//! A few nodes, and something about each: what every request keeps several of.

use super::NodeId;
use smallvec::SmallVec;

/// So many lie in place: the usual three replicas, and one that is about to take another's seat.
const INLINE_NODES: usize = 4;

/// A map, ascending by node, that allocates nothing for the replicas of one key. It is searched from its beginning: not for
/// all members of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMap<V>(SmallVec<[(NodeId, V); INLINE_NODES]>);

/// Nodes in some order, any number of them; the replicas of one key lie in place.
pub type Nodes = SmallVec<[NodeId; INLINE_NODES]>;

impl<V> NodeMap<V> {
    /// How many nodes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// No node at all.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Is this one in?
    pub fn contains_key(&self, node: &NodeId) -> bool {
        self.get(node).is_some()
    }

    /// What is kept about it.
    pub fn get(&self, node: &NodeId) -> Option<&V> {
        self.0.iter().find(|(known, _)| known == node).map(|(_, value)| value)
    }

    /// The same, to be changed.
    pub fn get_mut(&mut self, node: &NodeId) -> Option<&mut V> {
        self.0.iter_mut().find(|(known, _)| known == node).map(|(_, value)| value)
    }

    /// Keeps this about it, in place of what was kept.
    pub fn insert(&mut self, node: NodeId, value: V) {
        match self.get_mut(&node) {
            Some(kept) => *kept = value,
            None => self.0.insert(self.0.partition_point(|(known, _)| *known < node), (node, value)),
        }
    }

    /// Takes out what is kept about it.
    pub fn remove(&mut self, node: &NodeId) -> Option<V> {
        let at = self.keys().position(|known| known == node)?;
        Some(self.0.remove(at).1)
    }

    /// Leaves out the nodes that are not wanted.
    pub fn retain(&mut self, wanted: impl Fn(NodeId) -> bool) {
        self.0.retain(|(node, _)| wanted(*node));
    }

    /// Each node with its value.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &V)> {
        self.0.iter().map(|(node, value)| (node, value))
    }

    /// The nodes.
    pub fn keys(&self) -> impl Iterator<Item = &NodeId> {
        self.0.iter().map(|(node, _)| node)
    }

    /// The values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }

    /// The same, to be changed.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }
}

impl<V> Default for NodeMap<V> {
    fn default() -> Self {
        NodeMap(SmallVec::new())
    }
}

impl<V> FromIterator<(NodeId, V)> for NodeMap<V> {
    fn from_iter<I: IntoIterator<Item = (NodeId, V)>>(pairs: I) -> Self {
        let mut map = NodeMap::default();
        pairs.into_iter().for_each(|(node, value)| map.insert(node, value));
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn it_is_an_ordered_map(steps in proptest::collection::vec((0..9_u64, any::<Option<u8>>()), 0..60)) {
            let (mut map, mut model) = (NodeMap::default(), BTreeMap::new());
            for (node, value) in steps {
                let node = NodeId(node);
                prop_assert_eq!(map.get(&node), model.get(&node));
                if let Some(value) = value {
                    map.insert(node, value);
                    model.insert(node, value);
                } else {
                    prop_assert_eq!(map.remove(&node), model.remove(&node));
                }
                prop_assert!(map.iter().eq(&model));
            }
        }
    }
}
