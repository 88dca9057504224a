//! The keys of a change log, stored without an allocation for each key.

use dunlin_model::base::{Key, PartitionKey};
use std::collections::VecDeque;

/// A full buffer grows by its size divided by this. Doubling would leave up to half of a full log unused.
const GROWTH_DIVISOR: usize = 8;

/// Keys by their offsets in the log. A key takes its length and 16 bytes.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyQueue {
    /// In ascending order of their offsets.
    slots: VecDeque<Slot>,
    /// The bytes of the keys in the order of `slots`. Those of removed keys precede them until the buffer is full.
    bytes: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    offset: u64,
    /// The index of the key's first byte.
    start: u32,
    length: u16,
    partition_key: Option<PartitionKey>,
}

impl KeyQueue {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the total length of the keys in bytes.
    pub(super) fn key_bytes(&self) -> usize {
        self.slots.front().map_or(0, |first| self.bytes.len() - first.start as usize)
    }

    pub(super) fn last_offset(&self) -> Option<u64> {
        self.slots.back().map(|slot| slot.offset)
    }

    /// Returns the key at `offset`, if there is one and `is_wanted` accepts its bytes.
    pub(super) fn get_if(&self, offset: u64, is_wanted: impl FnOnce(&[u8]) -> bool) -> Option<Key> {
        let slot = self.slots.get(self.slots.binary_search_by_key(&offset, |slot| slot.offset).ok()?)?;
        if is_wanted(self.bytes_of(slot)) { self.key_of(slot) } else { None }
    }

    pub(super) fn get(&self, offset: u64) -> Option<Key> {
        self.get_if(offset, |_| true)
    }

    /// Returns the offsets and keys in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, Key)> {
        self.slots.iter().filter_map(|slot| Some((slot.offset, self.key_of(slot)?)))
    }

    /// Adds a key. Its offset must be above all others.
    pub(super) fn push(&mut self, offset: u64, key: &Key) {
        self.push_parts(offset, key.as_bytes(), key.partition_key());
    }

    fn push_parts(&mut self, offset: u64, bytes: &[u8], partition_key: Option<PartitionKey>) {
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(1 + self.slots.len() / GROWTH_DIVISOR);
        }
        if self.bytes.len() + bytes.len() > self.bytes.capacity() {
            self.drop_removed_bytes();
            self.bytes.reserve_exact(bytes.len() + self.bytes.len() / GROWTH_DIVISOR);
        }
        let start = self.bytes.len() as u32;
        self.slots.push_back(Slot { offset, start, length: bytes.len() as u16, partition_key });
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes the key with the lowest offset.
    pub(super) fn pop(&mut self) -> Option<(u64, Key)> {
        let slot = self.slots.pop_front()?;
        Some((slot.offset, self.key_of(&slot)?))
    }

    /// Removes the keys from `offset` on, and returns them in ascending order.
    pub(super) fn split_off(&mut self, offset: u64) -> Vec<(u64, Key)> {
        let removed = self.slots.split_off(self.slots.partition_point(|slot| slot.offset < offset));
        let keys = removed.iter().filter_map(|slot| Some((slot.offset, self.key_of(slot)?))).collect();
        if let Some(first) = removed.front() {
            self.bytes.truncate(first.start as usize);
        }
        keys
    }

    /// Keeps the keys whose offsets `keep` accepts, and frees the memory of the others.
    pub(super) fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        let old = std::mem::take(self);
        for slot in old.slots.iter().filter(|slot| keep(slot.offset)) {
            self.push_parts(slot.offset, old.bytes_of(slot), slot.partition_key);
        }
    }

    fn bytes_of(&self, slot: &Slot) -> &[u8] {
        let start = slot.start as usize;
        self.bytes.get(start..start + usize::from(slot.length)).unwrap_or_default()
    }

    fn key_of(&self, slot: &Slot) -> Option<Key> {
        Key::from_parts(self.bytes_of(slot), slot.partition_key).ok()
    }

    fn drop_removed_bytes(&mut self) {
        let removed = self.bytes.len() - self.key_bytes();
        self.bytes.drain(..removed);
        for slot in &mut self.slots {
            slot.start -= removed as u32;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Random;

    #[test]
    fn queue_behaves_like_a_list_of_keys() {
        let mut random = Random::from_seed(1);
        let (mut queue, mut expected) = (KeyQueue::default(), VecDeque::new());
        for offset in 0..2_000 {
            match random.below(20) {
                0 => {
                    let from = offset - random.below(10).min(offset);
                    let removed = expected.split_off(expected.partition_point(|(other, _)| *other < from));
                    assert_eq!(queue.split_off(from), Vec::from(removed));
                }
                1 => {
                    queue.retain(|other| other % 50 != offset % 50);
                    expected.retain(|(other, _)| other % 50 != offset % 50);
                }
                2..8 => assert_eq!(queue.pop(), expected.pop_front()),
                _ => {
                    let bytes = offset.to_be_bytes().repeat(1 + random.below(128) as usize);
                    let key = Key::from_parts(&bytes, PartitionKey::new(random.below(3) as usize, 10)).unwrap();
                    queue.push(offset, &key);
                    expected.push_back((offset, key));
                }
            }
            assert!(queue.iter().eq(expected.iter().cloned()));
            assert_eq!(queue.key_bytes(), expected.iter().map(|(_, key)| key.as_bytes().len()).sum::<usize>());
            let other = random.below(offset + 1);
            assert_eq!(queue.get(other).as_ref(), expected.iter().find(|entry| entry.0 == other).map(|entry| &entry.1));
        }
    }

    #[test]
    fn queue_of_constant_length_has_little_spare_capacity() {
        const KEYS: usize = 1_100;
        let (mut queue, key) = (KeyQueue::default(), Key::new([b'k'; 30]).unwrap());
        for offset in 0..10 * KEYS as u64 {
            if queue.len() == KEYS {
                queue.pop();
            }
            queue.push(offset, &key);
        }
        let allocated = queue.slots.capacity() * size_of::<Slot>() + queue.bytes.capacity();
        assert!(allocated <= KEYS * (30 + 16) * 9 / 8, "{allocated}");
    }
}
