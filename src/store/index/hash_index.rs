//! A compact in-memory hash index from key hashes to record locations.

use super::slot::{KEPT_BITS, Slot};
use crate::RecordLocation;

/// Load factor in percent above which the table grows, to keep probe sequences short.
const MAX_LOAD_PERCENT: usize = 85;

/// Load factor in percent below which the table shrinks. Bounds memory at 12 / 0.55 = 21.8 bytes per key. A resize
/// leaves the load at 68 to 70%, so about a fifth of the keys must be added or removed before the next one.
const MIN_LOAD_PERCENT: usize = 55;

/// Load factor in percent after shrinking.
const SHRUNK_LOAD_PERCENT: usize = 70;

/// Number of home slots in the smallest table.
const MIN_HOMES: usize = 8;

/// Number of overflow slots added after the last home slot. At maximum load, one table in 200 needs more.
const TAIL_SLOTS: usize = 16;

/// A table also grows if an entry is further than this from its home. That is very rare with uniform hashes. But a full
/// sync adds and removes keys in hash order, which overloads one part of the table.
const MAX_DISPLACEMENT: usize = 64;

/// A table with fewer keys does not grow because of displaced entries. A linear search is fast enough.
const MIN_KEYS_TO_SPREAD: usize = 1024;

/// Growth because of displaced entries ends at this many home slots per key, because a client can choose equal hashes.
const MAX_HOMES_PER_KEY: usize = 64;

/// Maps each key of a partition to the location of its newest record, without storing the key.
///
/// # Truncated hashes
///
/// The key hashes of a partition share their top bits. The index derives this common *prefix* from the inserted hashes,
/// and a slot stores only the next 28 bits. As a result:
///
/// - [`Index::candidates`] may return locations of other keys, so the caller must compare the key it reads. A key
///   without candidates is absent.
/// - [`Index::holds`] and [`Index::remove`] are exact, because a location belongs to one key.
/// - [`Index::from`] yields truncated hashes, whose remaining bits are zero. Keys with the same truncated hash form a
///   group, and iteration starts with the whole group that contains `from`. Pages that end at group boundaries
///   therefore miss no key, even if the prefix shrinks between pages. The first and last group of a page may include
///   keys outside its hash range.
/// - A truncated hash stays valid for `holds`, because the prefix only shrinks until the index is empty.
///
/// # Layout
///
/// The table uses ordered linear probing. An entry's *home* slot is its hash scaled to the table size. The entry is
/// stored at or after its home with no empty slot in between, and all entries are sorted by hash and location. Tables
/// are 55 to 85% full and grow by a quarter, which costs 14.1 to 21.8 bytes per key. A resize moves every entry of the
/// partition. If the hashes are clustered, the table has the size that their densest range needs.
#[derive(Debug, Clone, Default)]
pub struct Index {
    /// The home slots, followed by the overflow slots.
    slots: Vec<Slot>,
    homes: usize,
    len: usize,
    /// The number of keys at the last resize.
    resized_len: usize,
    /// Sum of the rounded record lengths.
    bytes: u64,
    prefix: Prefix,
}

/// The leading bits shared by all hashes inserted since the index was last empty.
#[derive(Debug, Clone, Copy, Default)]
struct Prefix {
    /// The prefix, padded with zeros.
    base: u64,
    /// The prefix length, at most [`MAX_PREFIX_BITS`].
    bits: u32,
}

/// The prefix must leave enough hash bits to fill a slot.
const MAX_PREFIX_BITS: u32 = u64::BITS - KEPT_BITS;

impl Index {
    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the index has no keys.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the total size of the indexed records. Each length is rounded up by at most a quarter.
    pub fn record_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the memory used by the index, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.slots.capacity() * size_of::<Slot>()
    }

    /// Returns the locations that may hold a key with this hash, in ascending order and with rounded-up lengths. If
    /// there are none, the key is absent.
    #[inline]
    pub fn candidates(&self, hash: u64) -> impl Iterator<Item = RecordLocation> + '_ {
        let kept = if self.len > 0 { self.prefix.kept(hash) } else { None };
        let start = kept.map_or(self.slots.len(), |kept| self.search(Slot::before_all_of(kept)));
        let group = self.slots_from(start).take_while(move |slot| !slot.is_empty() && Some(slot.kept()) == kept);
        group.map(Slot::location)
    }

    /// Prefetches the home slot of `hash` into the CPU cache.
    pub fn prefetch(&self, hash: u64) {
        let home = self.prefix.kept(hash).map(|kept| self.home(Slot::before_all_of(kept)));
        std::hint::black_box(home.and_then(|home| self.slots.get(home).copied()));
    }

    /// Returns whether `location` is still the newest record of its key. `hash` is the key's full or truncated hash.
    #[inline]
    pub fn holds(&self, hash: u64, location: RecordLocation) -> bool {
        self.find(hash, location).is_some()
    }

    /// Adds an entry. `location` must not already be in the index.
    pub fn insert(&mut self, hash: u64, location: RecordLocation) {
        let mut prefix = self.prefix;
        if self.is_empty() {
            prefix = Prefix::of(hash);
        }
        prefix.widen(hash);
        if prefix.bits != self.prefix.bits || self.is_full() {
            let homes = if self.is_full() { grown(self.homes) } else { self.homes };
            self.rebuild(homes, prefix);
        }
        let kept = self.prefix.kept(hash).expect("the prefix was adjusted to cover this hash");
        let slot = Slot::new(kept, location);
        let displacement = self.put(slot);
        self.len += 1;
        self.bytes += u64::from(slot.location().length);
        self.spread(displacement);
    }

    /// Removes the entry for `old` if it exists, and adds one for `new`, which must not already be in the index.
    pub(super) fn replace(&mut self, hash: u64, old: RecordLocation, new: RecordLocation) {
        // Removing the only entry resets the prefix, and the entries of a group must stay sorted by location.
        if self.len > 1
            && let Some(at) = self.find(hash, old)
            && self.is_alone_in_group(at)
            && let Some(slot) = self.slots.get_mut(at)
        {
            self.bytes -= u64::from(slot.location().length);
            *slot = Slot::new(slot.kept(), new);
            self.bytes += u64::from(slot.location().length);
        } else {
            self.remove(hash, old);
            self.insert(hash, new);
        }
    }

    /// Removes an entry if it exists.
    pub fn remove(&mut self, hash: u64, location: RecordLocation) {
        let Some(at) = self.find(hash, location) else { return };
        self.take(at);
        let length = self.prefix.kept(hash).map_or(0, |kept| Slot::new(kept, location).location().length);
        self.len -= 1;
        self.bytes -= u64::from(length);
        if self.len == 0 {
            *self = Self::default();
        } else if self.is_sparse() {
            self.rebuild((self.len * 100 / SHRUNK_LOAD_PERCENT).max(MIN_HOMES), self.prefix);
        }
    }

    /// Returns the entries whose full hash may be at least `from`, sorted by hash and location. Hashes are truncated
    /// and lengths rounded up.
    pub fn from(&self, from: u64) -> impl Iterator<Item = (u64, RecordLocation)> + '_ {
        let start = match self.prefix.kept(from) {
            Some(kept) if self.len > 0 => self.search(Slot::before_all_of(kept)),
            None if from > self.prefix.base => self.slots.len(),
            _ => 0,
        };
        let full = self.slots_from(start).filter(|slot| !slot.is_empty());
        full.map(|slot| (self.prefix.hash(slot.kept()), slot.location()))
    }

    fn slots_from(&self, start: usize) -> impl Iterator<Item = Slot> + '_ {
        self.slots.get(start..).unwrap_or_default().iter().copied()
    }

    fn is_alone_in_group(&self, at: usize) -> bool {
        let kept = |at: usize| self.slots.get(at).map(|slot| slot.kept());
        at.checked_sub(1).and_then(kept) != kept(at) && kept(at + 1) != kept(at)
    }

    fn find(&self, hash: u64, location: RecordLocation) -> Option<usize> {
        let slot = Slot::new(self.prefix.kept(hash)?, location);
        let at = self.search(slot);
        (self.slots.get(at) == Some(&slot)).then_some(at)
    }

    /// Returns the position of `slot`, or the position at which to insert it.
    fn search(&self, slot: Slot) -> usize {
        let home = self.home(slot);
        let before = self.slots_from(home).take_while(|other| !other.is_empty() && *other < slot).count();
        home + before
    }

    fn home(&self, slot: Slot) -> usize {
        ((slot.kept() as u64 * self.homes as u64) >> KEPT_BITS) as usize
    }

    /// Inserts `slot` in order, shifting later entries up to the next empty slot. Returns its distance from its home.
    fn put(&mut self, slot: Slot) -> usize {
        let at = self.search(slot);
        let run = self.slots_from(at).take_while(|other| !other.is_empty()).count();
        if at + run >= self.slots.len() {
            self.lengthen(at + run + 1);
        }
        if let Some(run) = self.slots.get_mut(at..=at + run) {
            run.rotate_right(1);
            if let Some(first) = run.first_mut() {
                *first = slot;
            }
        }
        at - self.home(slot)
    }

    /// Removes the entry at `at`, shifting displaced entries back toward their homes.
    fn take(&mut self, at: usize) {
        let rest = self.slots.get(at + 1..).unwrap_or_default().iter().zip(at + 1..);
        let run = rest.take_while(|(slot, at)| !slot.is_empty() && self.home(**slot) < *at).count();
        if let Some(run) = self.slots.get_mut(at..=at + run) {
            run.rotate_left(1);
            if let Some(last) = run.last_mut() {
                *last = Slot::EMPTY;
            }
        }
    }

    /// Adds overflow slots. Reserves exactly, because doubling the vector would waste memory.
    fn lengthen(&mut self, needed: usize) {
        // A long overflow grows geometrically, or it would be copied once for every few entries.
        let length = needed + TAIL_SLOTS.max((needed - self.homes) / 4);
        self.slots.reserve_exact(length.saturating_sub(self.slots.len()));
        self.slots.resize(length, Slot::EMPTY);
    }

    fn is_full(&self) -> bool {
        (self.len + 1) * 100 > self.homes * MAX_LOAD_PERCENT
    }

    /// A table that has grown for clustered hashes has a low load from the start, so it must lose keys before it shrinks.
    fn is_sparse(&self) -> bool {
        self.homes > MIN_HOMES
            && self.len * 100 < self.homes * MIN_LOAD_PERCENT
            && self.len < self.resized_len - self.resized_len / 8
    }

    /// Grows the table if an entry with this `displacement` is too far from its home.
    fn spread(&mut self, displacement: usize) {
        if displacement > MAX_DISPLACEMENT
            && self.len >= MIN_KEYS_TO_SPREAD
            && self.homes < self.len * MAX_HOMES_PER_KEY
        {
            self.rebuild(grown(self.homes), self.prefix);
        }
    }

    /// Rebuilds the table with a new size and a prefix no longer than the current one.
    fn rebuild(&mut self, homes: usize, prefix: Prefix) {
        let old = std::mem::take(self);
        let kept = |slot: Slot| prefix.kept(old.prefix.hash(slot.kept())).map(|kept| slot.with_kept(kept));
        *self = Index {
            slots: Vec::new(),
            homes: homes.max(MIN_HOMES),
            len: old.len,
            resized_len: old.len,
            bytes: old.bytes,
            prefix,
        };
        self.lengthen(self.homes);
        let slots = old.slots.iter().copied().filter(|slot| !slot.is_empty());
        let displacement = if prefix.bits == old.prefix.bits {
            self.fill(slots)
        } else {
            // A shorter prefix merges groups, whose locations must be sorted again.
            let mut slots: Vec<Slot> = slots.filter_map(kept).collect();
            slots.sort_unstable();
            self.fill(slots.into_iter())
        };
        drop(old);
        self.spread(displacement);
    }

    /// Fills an empty table from sorted entries. Returns the greatest distance of an entry from its home.
    fn fill(&mut self, slots: impl Iterator<Item = Slot>) -> usize {
        let mut displacement = 0;
        let mut next = 0;
        for slot in slots {
            let at = self.home(slot).max(next);
            if at >= self.slots.len() {
                self.lengthen(at + 1);
            }
            if let Some(target) = self.slots.get_mut(at) {
                *target = slot;
            }
            displacement = displacement.max(at - self.home(slot));
            next = at + 1;
        }
        displacement
    }
}

impl Prefix {
    /// Returns the longest allowed prefix of `hash`.
    fn of(hash: u64) -> Prefix {
        Prefix { base: hash & !(u64::MAX >> MAX_PREFIX_BITS), bits: MAX_PREFIX_BITS }
    }

    /// Shortens the prefix until it covers `hash`.
    fn widen(&mut self, hash: u64) {
        self.bits = self.bits.min((self.base ^ hash).leading_zeros());
        self.base &= !(u64::MAX >> self.bits);
    }

    /// Returns the bits of `hash` that a slot stores, or `None` if `hash` does not start with the prefix.
    fn kept(self, hash: u64) -> Option<u32> {
        let inside = (self.base ^ hash).leading_zeros() >= self.bits;
        inside.then_some((hash << self.bits >> (u64::BITS - KEPT_BITS)) as u32)
    }

    /// Returns the lowest hash with these stored bits.
    fn hash(self, kept: u32) -> u64 {
        self.base | u64::from(kept) << (u64::BITS - KEPT_BITS - self.bits)
    }
}

/// Compares the entries as [`Index::from`] yields them. Table size is ignored, but prefix length affects the result.
impl PartialEq for Index {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.from(0).eq(other.from(0))
    }
}

impl Eq for Index {}

/// Returns the next larger table size.
fn grown(homes: usize) -> usize {
    (homes + homes / 4).max(MIN_HOMES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Random;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// Returns a distinct location for each number.
    fn location(number: u32) -> RecordLocation {
        RecordLocation { segment: number >> 4, offset: (number & 15) * 8, length: 8 }
    }

    #[test]
    fn colliding_keys_are_all_candidates() {
        let mut index = Index::default();
        index.insert(5, location(0));
        index.insert(5, location(1));
        index.insert(6 << 40, location(2));
        assert_eq!(index.candidates(5).collect::<Vec<_>>(), [location(0), location(1)]);
        index.remove(5, location(0));
        assert_eq!(index.candidates(5).collect::<Vec<_>>(), [location(1)]);
        assert_eq!(index.from(6 << 40).collect::<Vec<_>>(), [(6 << 40, location(2))]);
    }

    #[test]
    fn iteration_starts_with_the_whole_hash_group() {
        let mut index = Index::default();
        // The first and last hash share no prefix, so the two in the middle truncate to the same 28 bits.
        for (hash, number) in [(0, 1), (7 << 36 | 9, 2), (7 << 36 | 5, 3), (1 << 63, 4)] {
            index.insert(hash, location(number));
        }
        let listed = |from| index.from(from).map(|(hash, location)| (hash, location.offset / 8)).collect::<Vec<_>>();
        assert_eq!(listed(0), [(0, 1), (7 << 36, 2), (7 << 36, 3), (1 << 63, 4)]);
        assert_eq!(listed(7 << 36 | 8), [(7 << 36, 2), (7 << 36, 3), (1 << 63, 4)]);
        assert_eq!(listed(8 << 36), [(1 << 63, 4)]);
        assert!(listed(u64::MAX).is_empty());
        assert!(index.holds(7 << 36, location(2)) && index.holds(7 << 36 | 9, location(2)));
        assert!(!index.holds(8 << 36, location(2)));
    }

    #[test]
    fn iteration_from_outside_the_prefix_yields_all_or_nothing() {
        let mut index = Index::default();
        index.insert(5 << 60, location(1));
        index.insert((5 << 60) + 1, location(2));
        assert_eq!(index.from(4 << 60).count(), 2);
        assert_eq!(index.from(6 << 60).count(), 0);
        assert_eq!(index.candidates(6 << 60).count(), 0);
        assert_eq!(Index::default().from(0).count(), 0);
        assert_eq!(Index::default().candidates(0).count(), 0);
    }

    #[test]
    fn index_stores_the_bits_after_the_common_prefix() {
        let mut index = Index::default();
        let hash = |low: u64| 923 << 54 | low;
        let mut random = Random::from_seed(7);
        for number in 0..1000 {
            index.insert(hash(random.below(1 << 54)), location(number));
        }
        assert_eq!(index.prefix.bits, 10);
        assert!(
            index.slots.len() <= index.homes + 2 * TAIL_SLOTS,
            "home slots must be spread over the partition's hash range"
        );
    }

    #[test]
    fn table_shrinks_as_keys_are_removed() {
        let mut index = Index::default();
        let mut random = Random::from_seed(7);
        let keys: Vec<(u64, RecordLocation)> = (0..10_000).map(|n| (random.below(u64::MAX), location(n))).collect();
        keys.iter().for_each(|(hash, location)| index.insert(*hash, *location));
        for (left, (hash, location)) in (0..keys.len()).rev().zip(&keys) {
            index.remove(*hash, *location);
            let max_bytes = (left * 24).max((MIN_HOMES + 2 * TAIL_SLOTS + 2) * size_of::<Slot>()) + 512;
            assert!(index.memory_bytes() <= max_bytes, "{} bytes for {left} keys", index.memory_bytes());
        }
        assert_eq!(index.memory_bytes(), size_of::<Index>());
    }

    #[test]
    fn entries_stay_near_their_homes_when_keys_come_and_go_in_hash_order() {
        let mut random = Random::from_seed(7);
        let mut keys: Vec<(u64, RecordLocation)> = (0..30_000).map(|n| (random.u64(), location(n))).collect();
        // The first keys are concurrent writes, which span all hashes.
        keys[100..].sort_unstable();
        let check = |index: &Index| {
            let full = index.slots.iter().enumerate().filter(|(_, slot)| !slot.is_empty());
            let displacement = full.map(|(at, slot)| at - index.home(*slot)).max();
            assert!(displacement < Some(2 * MAX_DISPLACEMENT), "{displacement:?} with {} keys", index.len());
            assert!(index.memory_bytes() < 24 * keys.len());
        };
        let mut index = Index::default();
        for page in keys.chunks(3_000) {
            page.iter().for_each(|(hash, location)| index.insert(*hash, *location));
            check(&index);
        }
        for page in keys.chunks(3_000) {
            check(&index);
            page.iter().for_each(|(hash, location)| index.remove(*hash, *location));
        }
        assert!(index.is_empty());
    }

    /// Asserts that entries are sorted and that no empty slot lies between an entry and its home.
    fn is_well_formed(index: &Index) {
        let full: Vec<Slot> = index.slots.iter().copied().filter(|slot| !slot.is_empty()).collect();
        assert!(full.is_sorted_by(|a, b| a < b));
        assert_eq!(full.len(), index.len);
        assert_eq!(full.iter().map(|slot| u64::from(slot.location().length)).sum::<u64>(), index.bytes);
        for (at, slot) in index.slots.iter().enumerate().filter(|(_, slot)| !slot.is_empty()) {
            let home = index.home(*slot);
            assert!(home <= at && index.slots[home..at].iter().all(|slot| !slot.is_empty()));
        }
    }

    /// Checks every query method against a set of full hashes.
    fn agrees(index: &Index, model: &BTreeSet<(u64, RecordLocation)>, probes: &[u64]) {
        is_well_formed(index);
        assert_eq!((index.len(), index.is_empty()), (model.len(), model.is_empty()));
        let cut = |hash: u64| index.prefix.kept(hash).map(|kept| index.prefix.hash(kept));
        let mut all: Vec<(u64, RecordLocation)> =
            model.iter().map(|(hash, location)| (cut(*hash).unwrap(), *location)).collect();
        all.sort_unstable();
        assert_eq!(index.from(0).collect::<Vec<_>>(), all);
        for &probe in probes {
            let like = all.iter().filter(|(hash, _)| Some(*hash) == cut(probe)).map(|(_, location)| *location);
            assert!(index.candidates(probe).eq(like), "candidates of {probe:x}");
            let beyond = index.from(probe).collect::<BTreeSet<_>>();
            for (hash, location) in model {
                let shown = (cut(*hash).unwrap(), *location);
                assert!(*hash < probe || beyond.contains(&shown), "{hash:x} is missing from {probe:x} on");
                assert!(index.holds(*hash, *location) && index.holds(shown.0, *location));
            }
            assert!(beyond.iter().all(|(hash, _)| cut(probe).is_some_and(|cut| *hash == cut) || *hash >= probe));
        }
    }

    #[derive(Debug, Clone)]
    enum Step {
        Insert(u64),
        /// Removes the key at this rank, scaled to the number of keys.
        Remove(u16),
        /// Removes this many keys, starting from the lowest hash.
        RemoveMany(u8),
    }

    /// Generates uniform, clustered, nearly equal, equal and extreme hashes.
    fn hash() -> impl Strategy<Value = u64> {
        prop_oneof![
            4 => any::<u64>(),
            4 => (0u64..1 << 20).prop_map(|low| 923 << 54 | low << 20),
            4 => (0u64..64).prop_map(|low| 923 << 54 | low),
            2 => (0u64..64).prop_map(|low| !low),
            1 => Just(923 << 54),
            1 => Just(0),
            1 => Just(u64::MAX),
        ]
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => hash().prop_map(Step::Insert),
            3 => any::<u16>().prop_map(Step::Remove),
            1 => (0u8..40).prop_map(Step::RemoveMany),
        ]
    }

    /// Generates steps either with arbitrary hashes or, as in a real partition, within one hash range.
    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let sliced = |steps: Vec<Step>| {
            let slice = |step| match step {
                Step::Insert(hash) => Step::Insert(923 << 54 | hash >> 10),
                other => other,
            };
            steps.into_iter().map(slice).collect()
        };
        let any = || proptest::collection::vec(step(), 0..300);
        prop_oneof![any(), any().prop_map(sliced)]
    }

    proptest! {
        #[test]
        fn index_matches_a_set_of_full_hashes(
            steps in steps(),
            probes in proptest::collection::vec(hash(), 4),
        ) {
            let (mut index, mut model) = (Index::default(), BTreeSet::new());
            for (step, number) in steps.into_iter().zip(1..) {
                let (count, skipped) = match step {
                    Step::Insert(hash) => {
                        index.insert(hash, location(number));
                        model.insert((hash, location(number)));
                        (0, 0)
                    }
                    Step::Remove(rank) => (1, (usize::from(rank) * model.len()) >> 16),
                    Step::RemoveMany(count) => (usize::from(count), 0),
                };
                for (hash, location) in model.iter().copied().skip(skipped).take(count).collect::<Vec<_>>() {
                    index.remove(hash, location);
                    index.remove(hash, location);
                    model.remove(&(hash, location));
                }
                is_well_formed(&index);
            }
            agrees(&index, &model, &probes);
        }

        #[test]
        fn replacing_an_entry_equals_removing_and_inserting(hashes in proptest::collection::vec(hash(), 1..60)) {
            let mut index = Index::default();
            hashes.iter().zip(0..).for_each(|(hash, number)| index.insert(*hash, location(number)));
            let mut expected = index.clone();
            for (hash, number) in hashes.into_iter().zip(0..) {
                let new = RecordLocation { length: 100, ..location(1000 - number) };
                index.replace(hash, location(number), new);
                expected.remove(hash, location(number));
                expected.insert(hash, new);
                is_well_formed(&index);
                prop_assert_eq!(&index, &expected);
            }
        }

        /// Pages through the index as a full sync does, inserting keys between pages.
        #[test]
        fn paging_misses_no_key_when_the_prefix_shrinks(
            keys in proptest::collection::vec(hash(), 1..60),
            others in proptest::collection::vec(hash(), 0..60),
            page in 1usize..4,
        ) {
            let mut index = Index::default();
            let keys: Vec<(u64, RecordLocation)> = keys.into_iter().zip((0..).map(location)).collect();
            keys.iter().for_each(|(hash, location)| index.insert(*hash, *location));
            let mut others = others.into_iter().zip((1000..).map(location));
            let (mut from, mut listed) = (0, BTreeSet::new());
            loop {
                let mut slots: Vec<(u64, RecordLocation)> = Vec::new();
                let whole = |slots: &[(u64, RecordLocation)], hash| slots.last().is_none_or(|(last, _)| *last != hash);
                let mut next = None;
                for (hash, location) in index.from(from) {
                    if slots.len() >= page && whole(&slots, hash) {
                        next = Some(hash);
                        break;
                    }
                    slots.push((hash, location));
                }
                listed.extend(slots.iter().map(|(_, location)| *location));
                let missing = keys.iter().find(|(hash, location)| {
                    *hash >= from && next.is_none_or(|next| *hash < next) && !slots.iter().any(|slot| slot.1 == *location)
                });
                prop_assert_eq!(missing, None, "from {:x} to {:x?}", from, next);
                let Some(next) = next else { break };
                prop_assert!(next > from);
                from = next;
                others.next().into_iter().for_each(|(hash, location)| index.insert(hash, location));
            }
            prop_assert!(keys.iter().all(|(_, location)| listed.contains(location)));
        }
    }

    #[test]
    fn index_uses_less_than_24_bytes_per_key() {
        let mut tables = vec![Index::default(); 1024];
        let mut random = Random::from_seed(2);
        for count in 1..=1_300_000u32 {
            let hash = random.u64();
            tables[(hash >> 54) as usize].insert(hash, location(count));
            if count >= 1_000_000 && count % 20_000 == 0 {
                let bytes: usize = tables.iter().map(Index::memory_bytes).sum();
                assert!(bytes < 24 * count as usize, "{bytes} bytes for {count} keys");
            }
        }
    }
}
