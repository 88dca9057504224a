//! Small collections of nodes that do not allocate for a typical replica set.

use super::NodeId;
use smallvec::SmallVec;

/// Inline capacity: three replicas, plus one that replaces another during a layout change.
const INLINE_NODES: usize = 4;

/// A map sorted by node id. Lookup is linear, so use it for the replicas of a key and not for a whole cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMap<V>(SmallVec<[(NodeId, V); INLINE_NODES]>);

/// A list of nodes, stored inline up to the size of a typical replica set.
pub type Nodes = SmallVec<[NodeId; INLINE_NODES]>;

impl<V> NodeMap<V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the map has an entry for `node`.
    pub fn contains_key(&self, node: &NodeId) -> bool {
        self.get(node).is_some()
    }

    /// Returns the value for `node`.
    pub fn get(&self, node: &NodeId) -> Option<&V> {
        self.0.iter().find(|(known, _)| known == node).map(|(_, value)| value)
    }

    /// Returns a mutable reference to the value for `node`.
    pub fn get_mut(&mut self, node: &NodeId) -> Option<&mut V> {
        self.0.iter_mut().find(|(known, _)| known == node).map(|(_, value)| value)
    }

    /// Sets the value for `node`, replacing any previous one.
    pub fn insert(&mut self, node: NodeId, value: V) {
        if self.0.last().is_none_or(|(last, _)| *last < node) {
            return self.0.push((node, value));
        }
        match self.get_mut(&node) {
            Some(kept) => *kept = value,
            None => self.0.insert(self.0.partition_point(|(known, _)| *known < node), (node, value)),
        }
    }

    /// Removes and returns the value for `node`.
    pub fn remove(&mut self, node: &NodeId) -> Option<V> {
        let at = self.keys().position(|known| known == node)?;
        Some(self.0.remove(at).1)
    }

    /// Keeps only the nodes for which `wanted` returns true.
    pub fn retain(&mut self, wanted: impl Fn(NodeId) -> bool) {
        self.0.retain(|(node, _)| wanted(*node));
    }

    /// Returns the entries in node order.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &V)> {
        self.0.iter().map(|(node, value)| (node, value))
    }

    /// Returns the nodes in order.
    pub fn keys(&self) -> impl Iterator<Item = &NodeId> {
        self.0.iter().map(|(node, _)| node)
    }

    /// Returns the values in node order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }

    /// Returns mutable references to the values in node order.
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
        for (node, value) in pairs {
            map.insert(node, value);
        }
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
        fn behaves_like_a_btree_map(steps in proptest::collection::vec((0..9_u64, any::<Option<u8>>()), 0..60)) {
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
