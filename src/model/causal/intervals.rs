//! A compact set of counters.

use smallvec::SmallVec;
use std::fmt;

/// A set of positive counters: all of `1..=base`, plus disjoint, non-adjacent inclusive ranges above it. The
/// representation is canonical, so equal sets compare equal.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Intervals {
    base: u64,
    above: Ranges,
}

/// One range is stored inline, which is enough for the dot of a single write.
type Ranges = SmallVec<[(u64, u64); 1]>;

/// Up to this many ranges are inserted one by one. Larger sets are sorted first; otherwise a peer could stall the node
/// with a million ranges.
const FEW_RANGES: usize = 16;

/// Implemented by hand so that the ranges are copied with `memcpy`. Clocks are cloned very often.
impl Clone for Intervals {
    #[inline]
    fn clone(&self) -> Self {
        if self.above.is_empty() {
            return Self::up_to(self.base);
        }
        Self { base: self.base, above: Ranges::from_slice(&self.above) }
    }
}

impl Intervals {
    /// Returns the set `1..=base`.
    #[inline]
    pub fn up_to(base: u64) -> Self {
        Self { base, above: Ranges::new() }
    }

    /// Builds a set from inclusive ranges in any order.
    pub(crate) fn of(mut ranges: Vec<(u64, u64)>) -> Self {
        ranges.sort_unstable();
        let mut set = Self::default();
        ranges.into_iter().for_each(|(start, end)| set.insert_range(start, end));
        set
    }

    /// Returns the highest counter `n` such that all of `1..=n` are contained.
    pub fn base(&self) -> u64 {
        self.base
    }

    /// Returns the inclusive ranges above the base, in ascending order.
    #[inline]
    pub fn above(&self) -> &[(u64, u64)] {
        &self.above
    }

    /// Returns whether the set is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.base == 0 && self.above.is_empty()
    }

    /// Returns whether the set has no gaps below its highest counter.
    pub fn is_contiguous(&self) -> bool {
        self.above.is_empty()
    }

    /// Returns the highest counter, or 0 if the set is empty.
    #[inline]
    pub fn highest(&self) -> u64 {
        self.above.last().map_or(self.base, |(_, end)| *end)
    }

    /// Returns the number of counters.
    pub fn len(&self) -> u64 {
        self.above.iter().fold(self.base, |sum, (start, end)| sum.saturating_add(end - start + 1))
    }

    /// Returns whether the set contains `counter`.
    #[inline]
    pub fn contains(&self, counter: u64) -> bool {
        if counter <= self.base {
            return counter != 0;
        }
        let after = self.above.partition_point(|(start, _)| *start <= counter);
        after.checked_sub(1).and_then(|i| self.above.get(i)).is_some_and(|(_, end)| counter <= *end)
    }

    /// Adds a counter. Zero is ignored.
    #[inline]
    pub fn insert(&mut self, counter: u64) {
        self.insert_range(counter, counter);
    }

    /// Adds `start..=end`. Zero and empty ranges are ignored.
    #[inline]
    pub fn insert_range(&mut self, start: u64, end: u64) {
        let start = start.max(1);
        if end < start || end <= self.base {
            return;
        }
        // Fast path: dots usually arrive in order, or the set holds a single write.
        if self.above.is_empty() {
            if start - 1 <= self.base {
                self.base = end;
            } else {
                self.above.push((start, end));
            }
            return;
        }
        self.insert_among_ranges(start, end);
    }

    /// Adds a range that is not empty, starts above 0 and ends above the base.
    fn insert_among_ranges(&mut self, start: u64, end: u64) {
        if let Some((_, last)) = self.above.last_mut()
            && *last == start - 1
        {
            *last = end;
            return;
        }
        let mut low = start;
        let mut high = end;
        // Ranges that overlap or touch the new one are a contiguous run of `above`.
        let first = self.above.partition_point(|(_, e)| e.saturating_add(1) < low);
        let last = self.above.partition_point(|(s, _)| *s <= high.saturating_add(1));
        if let Some(run) = self.above.get(first..last) {
            for (s, e) in run {
                low = low.min(*s);
                high = high.max(*e);
            }
        }
        if low <= self.base.saturating_add(1) {
            self.base = self.base.max(high);
            self.above.drain(..last.max(first));
        } else {
            self.above.drain(first..last.max(first));
            self.above.insert(first, (low, high));
        }
    }

    /// Adds every counter of `other`.
    pub fn union(&mut self, other: &Intervals) {
        if other.above.len() > FEW_RANGES {
            *self = Self::of(self.ranges().chain(other.ranges()).collect());
        } else {
            self.insert_range(1, other.base);
            other.above.iter().for_each(|(start, end)| self.insert_range(*start, *end));
        }
    }

    /// Returns whether every counter of `self` is in `other`.
    #[inline]
    pub fn is_subset(&self, other: &Intervals) -> bool {
        self.base <= other.base && self.above.iter().all(|(start, end)| other.contains_range(*start, *end))
    }

    /// Returns whether every counter of `self` is in `large` or in `small`.
    pub(super) fn is_subset_of_union(&self, large: &Intervals, small: &Intervals) -> bool {
        // Usually `small` continues the base of `large`.
        small.contains_range(large.base.saturating_add(1), self.highest()) || self.difference(small).is_subset(large)
    }

    /// Returns the counter of a set that has exactly one.
    #[inline]
    pub(super) fn single(&self) -> Option<u64> {
        match (self.base, self.above()) {
            (1, []) => Some(1),
            (0, [(start, end)]) if start == end => Some(*start),
            _ => None,
        }
    }

    /// Returns the counters of `self` that are not in `other`.
    pub fn difference(&self, other: &Intervals) -> Intervals {
        self.bounded_difference(usize::MAX, other).unwrap_or_default()
    }

    /// Returns the difference, or `None` if it has more than `max_ranges` ranges.
    pub fn bounded_difference(&self, max_ranges: usize, other: &Intervals) -> Option<Intervals> {
        let mut left = Intervals::default();
        if self.highest() <= other.base {
            return Some(left);
        }
        for (start, end) in self.ranges() {
            let mut next = other.base.checked_add(1).map(|above| above.max(start));
            // Binary search, because `other` can have thousands of ranges while `self` is often a single dot.
            let first = other.above.partition_point(|(_, last)| *last < start);
            for (first, last) in other.above.iter().skip(first).take_while(|(first, _)| *first <= end) {
                if let Some(from) = next
                    && from < *first
                {
                    left.insert_range(from, first - 1);
                }
                next = last.checked_add(1);
                if left.ranges().count() > max_ranges {
                    return None;
                }
            }
            if let Some(from) = next {
                left.insert_range(from, end);
            }
        }
        (left.ranges().count() <= max_ranges).then_some(left)
    }

    /// Returns the highest counter of `self` that is missing in `other`.
    pub fn last_missing_in(&self, other: &Intervals) -> Option<u64> {
        let base = (self.base > 0).then_some((1, self.base));
        self.above.iter().rev().copied().chain(base).find_map(|(start, end)| {
            let after = other.above.partition_point(|(first, _)| *first <= end);
            // Ranges are never adjacent, so the counter before a range is missing.
            let covering = after.checked_sub(1).and_then(|at| other.above.get(at)).filter(|(_, last)| *last >= end);
            let last = covering.map_or(end, |(first, _)| first - 1);
            (last >= start && last > other.base).then_some(last)
        })
    }

    /// Returns the set as inclusive ranges in ascending order, starting with the base.
    pub fn ranges(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        (self.base > 0).then_some((1, self.base)).into_iter().chain(self.above.iter().copied())
    }

    /// Returns every counter in ascending order.
    pub fn counters(&self) -> impl Iterator<Item = u64> + '_ {
        self.ranges().flat_map(|(start, end)| start..=end)
    }

    fn contains_range(&self, start: u64, end: u64) -> bool {
        if end <= self.base {
            return true;
        }
        let after = self.above.partition_point(|(first, _)| *first <= start);
        after.checked_sub(1).and_then(|at| self.above.get(at)).is_some_and(|(_, last)| end <= *last)
    }
}

impl fmt::Debug for Intervals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.base)?;
        self.above.iter().try_for_each(|(s, e)| if s == e { write!(f, "+{s}") } else { write!(f, "+{s}..{e}") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn built(ranges: &[(u64, u64)]) -> (Intervals, BTreeSet<u64>) {
        let (mut compact, mut naive) = (Intervals::default(), BTreeSet::new());
        for (start, length) in ranges {
            compact.insert_range(*start, start + length);
            naive.extend(*start.max(&1)..=start + length);
        }
        naive.remove(&0);
        (compact, naive)
    }

    fn canonical(set: &Intervals) -> bool {
        let mut before = set.base;
        set.above.iter().all(|(start, end)| {
            let apart = *start > before + 1 && start <= end;
            before = *end;
            apart
        })
    }

    proptest! {
        #[test]
        fn operations_match_a_plain_set(a in prop::collection::vec((0u64..40, 0u64..6), 0..9),
                                           b in prop::collection::vec((0u64..40, 0u64..6), 0..9)) {
            let ((a, na), (b, nb)) = (built(&a), built(&b));
            prop_assert!(canonical(&a));
            prop_assert_eq!(a.counters().collect::<BTreeSet<_>>(), na.clone());
            prop_assert_eq!(a.len(), na.len() as u64);
            prop_assert_eq!(a.highest(), na.last().copied().unwrap_or(0));
            prop_assert!((0..60).all(|c| a.contains(c) == na.contains(&c)));
            let mut union = a.clone();
            union.union(&b);
            prop_assert!(canonical(&union));
            prop_assert_eq!(union.counters().collect::<BTreeSet<_>>(), &na | &nb);
            let less = a.difference(&b);
            prop_assert!(canonical(&less));
            prop_assert_eq!(less.counters().collect::<BTreeSet<_>>(), &na - &nb);
            prop_assert_eq!(a.is_subset(&b), na.is_subset(&nb));
        }

        #[test]
        fn operations_on_many_ranges_match_a_plain_set(a in prop::collection::vec((0u64..400, 0u64..6), 0..99),
                                     b in prop::collection::vec((0u64..400, 0u64..6), 0..99)) {
            let ((a, na), (b, nb)) = (built(&a), built(&b));
            let mut union = a.clone();
            union.union(&b);
            prop_assert!(canonical(&union));
            prop_assert_eq!(union.counters().collect::<BTreeSet<_>>(), &na | &nb);
            prop_assert_eq!(a.difference(&b).counters().collect::<BTreeSet<_>>(), &na - &nb);
            prop_assert_eq!(a.last_missing_in(&b), (&na - &nb).last().copied());
            let few = a.difference(&b).ranges().count();
            prop_assert_eq!(a.bounded_difference(few, &b), Some(a.difference(&b)));
            prop_assert_eq!(few.checked_sub(1).and_then(|fewer| a.bounded_difference(fewer, &b)), None);
            prop_assert!(a.is_subset(&union) && b.is_subset(&union));
        }
    }

    #[test]
    fn largest_counter_does_not_overflow() {
        let mut set = Intervals::up_to(3);
        set.insert_range(u64::MAX - 1, u64::MAX);
        set.insert_range(5, u64::MAX);
        assert_eq!(set.ranges().collect::<Vec<_>>(), [(1, 3), (5, u64::MAX)]);
        assert_eq!(Intervals::up_to(u64::MAX).difference(&set).ranges().collect::<Vec<_>>(), [(4, 4)]);
    }
}
