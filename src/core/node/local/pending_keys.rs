//! The keys of one partition that have appends in flight.

use dunlin_model::base::Key;
use dunlin_model::causal::Object;
use dunlin_store::PreviousEntry;
use std::collections::BTreeMap;

/// There is rarely more than one pending key, so the first is stored inline. A `BTreeMap` allocates 2 KiB for its first
/// entry, which would be out of the CPU cache by the partition's next write.
#[derive(Debug, Default)]
pub(super) struct PendingKeys {
    first: Option<(Key, PendingKey)>,
    others: BTreeMap<Key, PendingKey>,
}

#[derive(Debug)]
pub(super) struct PendingKey {
    /// The object of the key's latest append.
    pub(super) object: Object,
    /// The key's entry in the durable index.
    pub(super) previous: PreviousEntry,
    appended: usize,
}

impl PendingKeys {
    pub(super) fn get(&self, key: &Key) -> Option<&PendingKey> {
        match &self.first {
            Some((own, pending)) if own == key => Some(pending),
            _ => self.others.get(key),
        }
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut PendingKey> {
        match &mut self.first {
            Some((own, pending)) if own == key => Some(pending),
            _ => self.others.get_mut(key),
        }
    }

    /// Records an append. `previous` is used only if the key has no other append in flight.
    pub(super) fn append(&mut self, key: &Key, object: Object, previous: PreviousEntry) {
        if let Some(pending) = self.get_mut(key) {
            pending.object = object;
            pending.appended += 1;
        } else if self.first.is_none() {
            self.first = Some((key.clone(), PendingKey { object, previous, appended: 1 }));
        } else {
            self.others.insert(key.clone(), PendingKey { object, previous, appended: 1 });
        }
    }

    /// Records that the key's oldest append is durable. `apply` replaces the key's index entry and returns the new one.
    pub(super) fn commit(&mut self, key: &Key, apply: impl FnOnce(&PreviousEntry) -> PreviousEntry) {
        let Some(pending) = self.get_mut(key) else {
            apply(&PreviousEntry::default());
            return;
        };
        pending.previous = apply(&pending.previous);
        pending.appended -= 1;
        if pending.appended > 0 {
            return;
        }
        if self.first.as_ref().is_some_and(|(_, first)| first.appended == 0) {
            self.first = None;
        } else {
            self.others.remove(key);
            if self.others.is_empty() {
                // Free the memory, which an emptied map would keep.
                self.others = BTreeMap::new();
            }
        }
    }

    /// Returns the keys in ascending order.
    pub(super) fn keys(&self) -> Vec<&Key> {
        let mut keys: Vec<&Key> = self.first.iter().map(|(key, _)| key).chain(self.others.keys()).collect();
        keys.sort();
        keys
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none() && self.others.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::DotSet;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn key_is_pending_until_its_last_append_commits(
            steps in proptest::collection::vec((0u8..4, any::<bool>()), 0..60),
        ) {
            let mut pending = PendingKeys::default();
            // Per key: the appends in flight, and the steps that last set the object and the index entry.
            let mut model: BTreeMap<Key, (usize, u64, u64)> = BTreeMap::new();
            for (step, (key, appends)) in (1..).zip(steps) {
                let (key, previous) = (Key::new([key]).unwrap(), PreviousEntry { location: None, entry_hash: step });
                if appends {
                    let object = Object { residual: DotSet::from_gc_watermark(step), ..Object::default() };
                    pending.append(&key, object, previous);
                    let (count, _, previous) = model.get(&key).copied().unwrap_or((0, 0, step));
                    model.insert(key, (count + 1, step, previous));
                } else {
                    pending.commit(&key, |_| previous);
                    model.entry(key).and_modify(|(count, _, previous)| (*count, *previous) = (*count - 1, step));
                    model.retain(|_, (count, ..)| *count > 0);
                }
                prop_assert_eq!((pending.keys(), pending.is_empty()), (model.keys().collect(), model.is_empty()));
                for (key, (_, object, previous)) in &model {
                    let found = pending.get(key).unwrap();
                    prop_assert_eq!(found.object.residual.gc_watermark(), *object);
                    prop_assert_eq!(found.previous.entry_hash, *previous);
                }
            }
        }
    }
}
