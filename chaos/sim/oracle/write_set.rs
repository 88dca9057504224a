//! Write ids and sets of them.

use std::fmt;

/// The index of a write in the history, starting at 0. Every test value contains the id of its write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u32);

/// A set of writes. It is a bit set because the checkers compute many unions.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct WriteSet(Vec<u64>);

impl WriteSet {
    /// Adds a write. Returns whether it was new.
    pub fn insert(&mut self, write: WriteId) -> bool {
        let word = write.0 as usize / 64;
        let bit = 1 << (write.0 % 64);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        new
    }

    /// Returns whether the set contains `write`.
    pub fn contains(&self, write: WriteId) -> bool {
        self.0.get(write.0 as usize / 64).is_some_and(|word| word & (1 << (write.0 % 64)) != 0)
    }

    /// Adds all writes of `other`. Returns whether the set changed.
    pub fn union(&mut self, other: &WriteSet) -> bool {
        if self.0.len() < other.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        let mut changed = false;
        for (mine, theirs) in self.0.iter_mut().zip(&other.0) {
            changed |= *theirs & !*mine != 0;
            *mine |= theirs;
        }
        changed
    }

    /// Returns the writes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = WriteId> + '_ {
        self.0.iter().enumerate().flat_map(|(at, word)| {
            let base = at as u32 * 64;
            let mut word = *word;
            std::iter::from_fn(move || {
                if word == 0 {
                    return None;
                }
                let bit = word.trailing_zeros();
                word &= word - 1;
                Some(WriteId(base + bit))
            })
        })
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Returns the number of writes.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }
}

impl FromIterator<WriteId> for WriteSet {
    fn from_iter<I: IntoIterator<Item = WriteId>>(writes: I) -> Self {
        let mut set = WriteSet::default();
        writes.into_iter().for_each(|write| {
            set.insert(write);
        });
        set
    }
}

impl fmt::Debug for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{}", self.0)
    }
}

impl fmt::Debug for WriteSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn insert_union_and_iteration_work_across_words() {
        let mut set: WriteSet = [WriteId(3), WriteId(200), WriteId(64)].into_iter().collect();
        assert_eq!(set.iter().collect::<Vec<_>>(), [WriteId(3), WriteId(64), WriteId(200)]);
        assert!(set.contains(WriteId(64)) && !set.contains(WriteId(65)) && !set.contains(WriteId(9_999)));
        assert!(!set.union(&[WriteId(3)].into_iter().collect()));
        assert!(set.union(&[WriteId(4)].into_iter().collect()));
        assert_eq!(set.len(), 4);
    }
}
