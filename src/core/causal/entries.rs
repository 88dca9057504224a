//! The entries of a dot set, cheap to copy.

use super::{Actor, Intervals};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::hint::black_box;
use std::ops::Deref;
use std::sync::Arc;

/// The counters of one actor.
pub(super) type Entry = (Actor, Intervals);

/// As many are kept in one piece as most clocks have: one of each replica.
const INLINE_ENTRIES: usize = 3;

/// One entry lies in place: the set of a single write takes no allocation. Several are shared by all copies until one of
/// these changes: a partition's clock is part of every context that is read, sent or compared.
#[derive(Debug, Clone)]
pub(super) enum Entries {
    One(Option<Entry>),
    Several(Arc<SmallVec<[Entry; INLINE_ENTRIES]>>),
}

impl Entries {
    /// For certain the same, without a look at them.
    pub(super) fn are_shared_with(&self, other: &Entries) -> bool {
        matches!((self, other), (Entries::Several(own), Entries::Several(theirs)) if Arc::ptr_eq(own, theirs))
    }

    /// Loads a word of each line of memory that the usual ones take. No load needs what another has fetched, but for a branch that is
    /// easily predicted.
    pub(super) fn prefetch(&self) {
        if let Entries::Several(several) = self {
            black_box(Arc::strong_count(several));
            if several.len() == INLINE_ENTRIES {
                black_box(several.iter().take(INLINE_ENTRIES).fold(0, |all, (actor, _)| all | actor.0));
            }
        }
    }

    /// All of them, one of which is about to change.
    pub(super) fn make_mut(&mut self) -> &mut [Entry] {
        match self {
            Entries::One(one) => one.as_mut_slice(),
            Entries::Several(several) => Arc::make_mut(several).as_mut_slice(),
        }
    }

    /// Puts an entry before the one at this place, which is no further than the end.
    pub(super) fn insert(&mut self, at: usize, entry: Entry) {
        match self {
            Entries::One(one @ None) => *one = Some(entry),
            Entries::One(one) => {
                let mut several: SmallVec<_> = one.take().into_iter().collect();
                several.insert(at, entry);
                *self = Entries::Several(Arc::new(several));
            }
            Entries::Several(several) => Arc::make_mut(several).insert(at, entry),
        }
    }

    /// Leaves out what is not wanted.
    pub(super) fn retain(&mut self, wanted: impl Fn(&Entry) -> bool) {
        match self {
            Entries::One(one) => *one = one.take().filter(wanted),
            Entries::Several(several) => Arc::make_mut(several).retain(|entry| wanted(entry)),
        }
    }
}

impl Default for Entries {
    fn default() -> Self {
        Entries::One(None)
    }
}

impl Deref for Entries {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        match self {
            Entries::One(one) => one.as_slice(),
            Entries::Several(several) => several,
        }
    }
}

impl FromIterator<Entry> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let mut entries = entries.into_iter();
        let first = entries.next();
        match entries.next() {
            None => Entries::One(first),
            second => Entries::Several(Arc::new(first.into_iter().chain(second).chain(entries).collect())),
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
    fn a_copy_that_changes_leaves_the_others_as_they_were() {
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
    fn what_is_equal_does_not_depend_on_how_it_came_to_be() {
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
}
