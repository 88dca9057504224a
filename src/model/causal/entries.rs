//! Copy-on-write storage for the entries of a dot set.

use super::{Actor, Intervals};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::hint::black_box;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// An actor with its counters.
pub(super) type Entry = (Actor, Intervals);

/// Inline capacity of the shared allocation. A typical clock has one entry for each of three replicas, and one for
/// the GC watermark or for strong keys.
const INLINE_ENTRIES: usize = 4;

/// A single entry is stored inline, so the set of one write does not allocate. Several entries are shared between
/// clones until one changes, because the partition clock is cloned into every context.
#[derive(Debug, Clone)]
pub(super) enum Entries {
    One(Option<Entry>),
    Several(Arc<SharedEntries>),
}

/// The entries that clones share.
#[derive(Debug)]
pub(super) struct SharedEntries {
    list: EntryList,
    /// The hash of `list`, or 0 if it has not been computed since the last change.
    hash: AtomicU64,
}

impl SharedEntries {
    fn new(list: EntryList) -> Self {
        Self { list, hash: AtomicU64::new(0) }
    }

    /// Returns the list for modification, copying it if it is shared.
    #[inline]
    fn make_mut(shared: &mut Arc<Self>) -> &mut EntryList {
        let own = Arc::make_mut(shared);
        *own.hash.get_mut() = 0;
        &mut own.list
    }
}

impl Clone for SharedEntries {
    fn clone(&self) -> Self {
        Self::new(self.list.clone())
    }
}

/// Entries that are not shared.
pub(super) type EntryList = SmallVec<[Entry; INLINE_ENTRIES]>;

impl Entries {
    /// Returns whether both use the same allocation, which implies equality.
    pub(super) fn are_shared_with(&self, other: &Entries) -> bool {
        matches!((self, other), (Entries::Several(own), Entries::Several(theirs)) if Arc::ptr_eq(own, theirs))
    }

    /// Returns the result of `compute`, which must depend only on the entries. Clones share it until they change.
    pub(super) fn cached_hash(&self, compute: impl FnOnce() -> u64) -> u64 {
        let Entries::Several(several) = self else { return compute() };
        let mut hash = several.hash.load(Relaxed);
        if hash == 0 {
            hash = compute();
            several.hash.store(hash, Relaxed);
        }
        hash
    }

    /// Returns the index of the entry of `actor`, or else the index at which it belongs.
    #[inline]
    pub(super) fn search(&self, actor: Actor) -> Result<usize, usize> {
        let entries: &[Entry] = self;
        if entries.len() > INLINE_ENTRIES {
            return entries.binary_search_by_key(&actor, |(other, _)| *other);
        }
        for (at, (other, _)) in entries.iter().enumerate() {
            if *other >= actor {
                return if *other == actor { Ok(at) } else { Err(at) };
            }
        }
        Err(entries.len())
    }

    /// Touches each cache line of a typical clock. The loads are independent, so the CPU can overlap them.
    pub(super) fn prefetch(&self) {
        if let Entries::Several(several) = self {
            black_box(Arc::strong_count(several));
            if !several.list.spilled() {
                black_box(several.list.iter().fold(0, |all, (actor, _)| all | actor.0));
            }
        }
    }

    /// Returns the entries for modification, copying them if they are shared.
    #[inline]
    pub(super) fn make_mut(&mut self) -> &mut [Entry] {
        match self {
            Entries::One(one) => one.as_mut_slice(),
            Entries::Several(several) => SharedEntries::make_mut(several).as_mut_slice(),
        }
    }

    /// Inserts an entry at index `at`, which must not exceed the length.
    pub(super) fn insert(&mut self, at: usize, entry: Entry) {
        match self {
            Entries::One(one @ None) => *one = Some(entry),
            Entries::One(one) => {
                let mut several: SmallVec<_> = one.take().into_iter().collect();
                several.insert(at, entry);
                *self = Entries::Several(Arc::new(SharedEntries::new(several)));
            }
            Entries::Several(several) => SharedEntries::make_mut(several).insert(at, entry),
        }
    }

    pub(super) fn retain(&mut self, wanted: impl Fn(&Entry) -> bool) {
        match self {
            Entries::One(one) => *one = one.take().filter(wanted),
            Entries::Several(several) => SharedEntries::make_mut(several).retain(|entry| wanted(entry)),
        }
    }
}

impl From<EntryList> for Entries {
    #[inline]
    fn from(mut list: EntryList) -> Self {
        if list.len() > 1 { Entries::Several(Arc::new(SharedEntries::new(list))) } else { Entries::One(list.pop()) }
    }
}

impl Default for Entries {
    fn default() -> Self {
        Entries::One(None)
    }
}

impl Deref for Entries {
    type Target = [Entry];

    #[inline]
    fn deref(&self) -> &[Entry] {
        match self {
            Entries::One(one) => one.as_slice(),
            Entries::Several(several) => &several.list,
        }
    }
}

impl FromIterator<Entry> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let mut entries = entries.into_iter();
        let first = entries.next();
        match entries.next() {
            None => Entries::One(first),
            second => first.into_iter().chain(second).chain(entries).collect::<EntryList>().into(),
        }
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.are_shared_with(other) || **self == **other
    }
}

impl Eq for Entries {}

impl PartialOrd for Entries {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entries {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl Hash for Entries {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(actor: u64) -> Entry {
        (Actor(actor), Intervals::up_to(actor))
    }

    fn of(actors: &[u64]) -> Entries {
        actors.iter().map(|actor| entry(*actor)).collect()
    }

    #[test]
    fn modifying_a_clone_leaves_the_original_unchanged() {
        let before = of(&[1, 2]);
        let mut copy = before.clone();
        assert!(copy.are_shared_with(&before));
        copy.make_mut()[0].1.insert(2);
        assert_eq!((before.len(), &before, before == copy), (2, &of(&[1, 2]), false));
        copy.insert(1, entry(9));
        copy.retain(|(actor, _)| actor.0 > 1);
        assert_eq!((copy, before), (of(&[9, 2]), of(&[1, 2])));
    }

    #[test]
    fn equality_is_independent_of_representation() {
        let mut grown = Entries::default();
        assert_eq!((grown.len(), grown.make_mut().len()), (0, 0));
        grown.insert(0, entry(2));
        assert_eq!(grown, of(&[2]));
        grown.insert(0, entry(1));
        assert_eq!(grown, of(&[1, 2]));
        grown.retain(|(actor, _)| actor.0 == 2);
        assert_eq!((grown.len(), &grown), (1, &of(&[2])));
        grown.retain(|_| false);
        assert_eq!(grown, Entries::default());
    }

    #[test]
    fn hash_is_cached_until_the_entries_change() {
        let mut entries = of(&[1, 2]);
        assert_eq!(entries.clone().cached_hash(|| 1), 1);
        assert_eq!(entries.cached_hash(|| 2), 1);
        entries.make_mut()[0].1.insert(2);
        assert_eq!(entries.cached_hash(|| 3), 3);
        entries.insert(2, entry(3));
        assert_eq!(entries.cached_hash(|| 4), 4);
        entries.retain(|(actor, _)| actor.0 > 1);
        assert_eq!(entries.cached_hash(|| 5), 5);
    }
}
