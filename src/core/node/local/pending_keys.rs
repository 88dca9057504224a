//! The keys of a partition that have records on their way to the disk.

use crate::base::Key;
use crate::causal::Object;
use crate::store::PreviousEntry;
use std::collections::BTreeMap;

/// There is seldom more than one, and that lies in place: a map takes two kilobytes for its first entry, which are cold by the
/// partition's next write.
#[derive(Debug, Default)]
pub(super) struct PendingKeys {
    one: Option<(Key, PendingKey)>,
    others: BTreeMap<Key, PendingKey>,
}

/// A key with records on their way to the disk.
#[derive(Debug)]
pub(super) struct PendingKey {
    /// As of the latest of them.
    pub(super) object: Object,
    /// What the durable state holds for it.
    pub(super) slot: PreviousEntry,
    appended: usize,
}

impl PendingKeys {
    pub(super) fn get(&self, key: &Key) -> Option<&PendingKey> {
        match &self.one {
            Some((own, pending)) if own == key => Some(pending),
            _ => self.others.get(key),
        }
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut PendingKey> {
        match &mut self.one {
            Some((own, pending)) if own == key => Some(pending),
            _ => self.others.get_mut(key),
        }
    }

    /// One more record is on its way. `slot` counts only if it is the key's first.
    pub(super) fn append(&mut self, key: &Key, object: Object, slot: PreviousEntry) {
        if let Some(pending) = self.get_mut(key) {
            (pending.object, pending.appended) = (object, pending.appended + 1);
        } else if self.one.is_none() {
            self.one = Some((key.clone(), PendingKey { object, slot, appended: 1 }));
        } else {
            self.others.insert(key.clone(), PendingKey { object, slot, appended: 1 });
        }
    }

    /// The key's oldest record is durable, and has made `slot` of what the durable state holds.
    pub(super) fn publish(&mut self, key: &Key, slot: PreviousEntry) {
        let Some(pending) = self.get_mut(key) else { return };
        (pending.slot, pending.appended) = (slot, pending.appended - 1);
        if pending.appended == 0 && self.one.take_if(|(own, _)| own == key).is_none() {
            self.others.remove(key);
            if self.others.is_empty() {
                // An emptied map keeps its room.
                self.others = BTreeMap::new();
            }
        }
    }

    /// Ascending.
    pub(super) fn keys(&self) -> Vec<&Key> {
        let mut keys: Vec<&Key> = self.one.iter().map(|(key, _)| key).chain(self.others.keys()).collect();
        keys.sort();
        keys
    }

    pub(super) fn is_empty(&self) -> bool {
        self.one.is_none() && self.others.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causal::DotSet;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_key_is_there_until_its_last_record_is_published(steps in proptest::collection::vec((0u8..4, any::<bool>()), 0..60)) {
            let mut pending = PendingKeys::default();
            // Records on their way, and the steps that set object and slot.
            let mut model: BTreeMap<Key, (usize, u64, u64)> = BTreeMap::new();
            for (step, (key, appends)) in (1..).zip(steps) {
                let (key, slot) = (Key::new([key]).unwrap(), PreviousEntry { location: None, entry_hash: step });
                if appends {
                    pending.append(&key, Object { residual: DotSet::from_gc_watermark(step), ..Object::default() }, slot);
                    let (count, _, slot) = model.get(&key).copied().unwrap_or((0, 0, step));
                    model.insert(key, (count + 1, step, slot));
                } else {
                    pending.publish(&key, slot);
                    model.entry(key).and_modify(|(count, _, slot)| (*count, *slot) = (*count - 1, step));
                    model.retain(|_, (count, ..)| *count > 0);
                }
                prop_assert_eq!((pending.keys(), pending.is_empty()), (model.keys().collect(), model.is_empty()));
                for (key, (_, object, slot)) in &model {
                    let found = pending.get(key).unwrap();
                    prop_assert_eq!((found.object.residual.gc_watermark(), found.slot.entry_hash), (*object, *slot));
                }
            }
        }
    }
}
