//! A map for operations in flight.

use std::collections::VecDeque;

/// The map is compacted once it has more than this many slots for each value.
const MAX_SLOTS_PER_VALUE: usize = 4;

/// An ordered map for ids that mostly arrive in ascending order.
///
/// Inserting the highest id and removing the lowest take amortized constant time. Other lookups and removals are
/// logarithmic, and other insertions are linear.
#[derive(Debug)]
pub struct IdMap<K, V> {
    /// Sorted by id. A removal leaves an empty slot, so that no value is moved. The first slot is never empty.
    slots: VecDeque<(K, Option<V>)>,
    len: usize,
}

impl<K: Ord + Copy, V> IdMap<K, V> {
    /// Returns the number of values.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no values.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the lowest id.
    pub fn first_id(&self) -> Option<K> {
        self.slots.front().map(|(id, _)| *id)
    }

    /// Returns the value for `id`.
    pub fn get(&self, id: &K) -> Option<&V> {
        self.slots.get(self.search(id).ok()?)?.1.as_ref()
    }

    /// Returns a mutable reference to the value for `id`.
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        self.slot_mut(id)?.as_mut()
    }

    /// Sets the value for `id`, replacing any previous one.
    pub fn insert(&mut self, id: K, value: V) {
        if self.slots.back().is_none_or(|(last, _)| *last < id) {
            self.slots.push_back((id, Some(value)));
        } else if let Err(at) = self.search(&id) {
            self.slots.insert(at, (id, Some(value)));
        } else if let Some(slot) = self.slot_mut(&id)
            && slot.replace(value).is_some()
        {
            return;
        }
        self.len += 1;
    }

    /// Removes and returns the value for `id`.
    pub fn remove(&mut self, id: &K) -> Option<V> {
        let value =
            if self.first_id() == Some(*id) { self.slots.pop_front()?.1? } else { self.slot_mut(id)?.take()? };
        self.len -= 1;
        while let Some((_, None)) = self.slots.front() {
            self.slots.pop_front();
        }
        if self.slots.len() > MAX_SLOTS_PER_VALUE * self.len {
            self.slots.retain(|(_, value)| value.is_some());
        }
        Some(value)
    }

    /// Returns the values in the order of their ids.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.slots.iter().filter_map(|(_, value)| value.as_ref())
    }

    /// Returns mutable references to the values in the order of their ids.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.slots.iter_mut().filter_map(|(_, value)| value.as_mut())
    }

    fn slot_mut(&mut self, id: &K) -> Option<&mut Option<V>> {
        let at = self.search(id).ok()?;
        self.slots.get_mut(at).map(|(_, value)| value)
    }

    fn search(&self, id: &K) -> Result<usize, usize> {
        if self.first_id() == Some(*id) { Ok(0) } else { self.slots.binary_search_by_key(id, |(id, _)| *id) }
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        IdMap { slots: VecDeque::new(), len: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn id_map_matches_an_ordered_map(steps in proptest::collection::vec((0u8..12, 0u8..3), 0..200)) {
            let (mut map, mut model) = (IdMap::default(), BTreeMap::new());
            for (value, (id, action)) in steps.into_iter().enumerate() {
                if action == 0 {
                    map.insert(id, value);
                    model.insert(id, value);
                } else {
                    prop_assert_eq!(map.remove(&id), model.remove(&id));
                }
                prop_assert_eq!((map.len(), map.first_id()), (model.len(), model.keys().next().copied()));
                prop_assert!(map.values().eq(model.values()));
                prop_assert!((0..12).all(|id| map.get(&id) == model.get(&id)));
                prop_assert!(map.slots.len() <= MAX_SLOTS_PER_VALUE * map.len());
            }
        }
    }
}
