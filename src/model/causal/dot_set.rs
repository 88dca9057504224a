//! Exact sets of dots, used for partition clocks and causal contexts.

use super::entries::{Entries, Entry, EntryList};
use super::{Actor, Dot, Intervals};
use crate::base::varint::{put_varint, take_u64, take_varint};
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// A set of dots, stored as counter intervals per actor.
///
/// A *partition clock* is the set of dots that a replica has seen. A *context* is the set that a client or an object
/// has seen. Unlike a version vector, the set can have gaps, so it never claims a write that it has not seen.
///
/// A set may have a *GC watermark*. It then implicitly contains every dot of every older epoch and has no entries for
/// those actors (actor-GC rule). The watermark is stored as the base counter of [`Actor::GC_WATERMARK`], so ordinary
/// set operations merge it.
///
/// Serialized as a sequence of (actor, base, ranges above the base). See docs/internals/causality.md.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DotSet {
    /// Sorted by actor. No entry is empty or below the GC watermark.
    entries: Entries,
}

/// A set without gaps and with up to this many actors is hashed without an allocation.
const MAX_HASHED_ON_STACK: usize = 8;

/// Up to this many actors are inserted one by one. Larger sets are sorted first, because each insertion is linear.
const FEW_ACTORS: usize = 64;

/// Up to this many dots are inserted one by one.
const FEW_DOTS: usize = 64;

/// Number of ranges per actor up to which a compact difference is exact. Writes in flight cause fewer gaps than this,
/// and a bootstrap causes more.
const FEW_GAPS: usize = 8;

impl DotSet {
    /// The empty set.
    pub const EMPTY: DotSet = DotSet { entries: Entries::One(None) };

    /// Returns whether the set is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Loads the first entries into the CPU cache.
    #[inline]
    pub fn prefetch(&self) {
        self.entries.prefetch();
    }

    /// Returns the set of all dots of the epochs before `epoch`.
    pub fn from_gc_watermark(epoch: u64) -> DotSet {
        let mut set = DotSet::default();
        set.insert_all(Actor::GC_WATERMARK, &Intervals::up_to(epoch));
        set
    }

    /// Returns the epoch below which all dots are implicitly contained, or 0 if there is none.
    #[inline]
    pub fn gc_watermark(&self) -> u64 {
        // The watermark actor always sorts first.
        self.entries
            .first()
            .filter(|(actor, _)| *actor == Actor::GC_WATERMARK)
            .map_or(0, |(_, watermark)| watermark.base())
    }

    /// Lowers the GC watermark to at most `epoch`. Dots between the new and the old watermark are no longer contained.
    pub fn cap_gc_watermark(mut self, epoch: u64) -> DotSet {
        if self
            .entries
            .first()
            .is_some_and(|(actor, watermark)| *actor == Actor::GC_WATERMARK && watermark.highest() > epoch)
        {
            self.entries.retain(|(actor, _)| *actor != Actor::GC_WATERMARK);
            self.insert_all(Actor::GC_WATERMARK, &Intervals::up_to(epoch));
        }
        self
    }

    /// Returns the set without the dots in `left_out`. If one of them is below the GC watermark, the watermark is
    /// removed too.
    pub fn without(&self, left_out: &DotSet) -> DotSet {
        if left_out.entries.iter().any(|(actor, _)| self.is_below_watermark(*actor)) {
            return self.clone().cap_gc_watermark(0).difference(left_out);
        }
        self.difference(left_out)
    }

    /// Returns the set without the dots of `actor`.
    pub fn without_actor(mut self, actor: Actor) -> DotSet {
        if self.of(actor).is_some() {
            self.entries.retain(|(other, _)| *other != actor);
        }
        self
    }

    /// Returns the explicitly stored dots of the epochs before `epoch`, without the GC watermark.
    pub fn older_than(&self, epoch: u64) -> DotSet {
        let older = self.entries.iter().filter(|(actor, _)| *actor != Actor::GC_WATERMARK && actor.epoch() < epoch);
        DotSet { entries: older.cloned().collect() }
    }

    /// Returns whether the set contains `dot`, explicitly or through the GC watermark.
    pub fn contains(&self, dot: Dot) -> bool {
        self.is_below_watermark(dot.actor) && dot.counter > 0 || self.contains_explicitly(dot)
    }

    fn contains_explicitly(&self, dot: Dot) -> bool {
        self.of(dot.actor).is_some_and(|counters| counters.contains(dot.counter))
    }

    fn is_below_watermark(&self, actor: Actor) -> bool {
        actor != Actor::GC_WATERMARK && actor.epoch() < self.gc_watermark()
    }

    /// Returns the explicitly stored counters of `actor`. An actor below the GC watermark has none.
    pub fn of(&self, actor: Actor) -> Option<&Intervals> {
        let at = self.entries.search(actor).ok()?;
        self.entries.get(at).map(|(_, counters)| counters)
    }

    /// Adds a dot.
    #[inline]
    pub fn insert(&mut self, dot: Dot) {
        if dot.counter > 0 {
            self.add(dot.actor, |own| own.contains(dot.counter), |own| own.insert(dot.counter));
        }
    }

    /// Adds several dots. Many dots are collected into a set first, which avoids moving this set's ranges for each one.
    #[inline]
    pub fn insert_each(&mut self, dots: impl ExactSizeIterator<Item = Dot>) {
        if dots.len() > FEW_DOTS {
            self.union(&dots.collect());
        } else {
            dots.for_each(|dot| self.insert(dot));
        }
    }

    /// Adds counters of one actor.
    pub fn insert_all(&mut self, actor: Actor, counters: &Intervals) {
        if !counters.is_empty() {
            self.add(actor, |own| counters.is_subset(own), |own| own.union(counters));
        }
    }

    /// Adds at least one counter of `actor` with `insert`. If `is_contained` holds, shared entries are not copied.
    fn add(&mut self, actor: Actor, is_contained: impl Fn(&Intervals) -> bool, insert: impl Fn(&mut Intervals)) {
        match self.entries.search(actor) {
            Ok(at) if self.entries.get(at).is_some_and(|(_, own)| is_contained(own)) => return,
            Ok(at) => {
                if let Some((_, own)) = self.entries.make_mut().get_mut(at) {
                    insert(own);
                }
            }
            Err(_) if self.is_below_watermark(actor) => return,
            Err(at) => {
                let mut counters = Intervals::default();
                insert(&mut counters);
                self.entries.insert(at, (actor, counters));
            }
        }
        if actor == Actor::GC_WATERMARK {
            let watermark = self.gc_watermark();
            self.entries.retain(|(actor, _)| *actor == Actor::GC_WATERMARK || actor.epoch() >= watermark);
        }
    }

    /// Adds every dot of `other`.
    #[inline]
    pub fn union(&mut self, other: &DotSet) {
        if let Some(dot) = other.single() {
            self.insert(dot);
        } else if !other.is_empty() {
            self.union_with_several(other);
        }
    }

    /// Returns the dot of a set that stores exactly one, as the record of a write does.
    #[inline]
    pub fn single(&self) -> Option<Dot> {
        let [(actor, counters)] = &*self.entries else { return None };
        Some(Dot { actor: *actor, counter: counters.single()? })
    }

    fn union_with_several(&mut self, other: &DotSet) {
        if self.is_empty() {
            return self.clone_from(other);
        }
        if self.entries.are_shared_with(&other.entries) {
            return;
        }
        // A peer's clock is usually equal or ahead. Sharing it saves a copy.
        let is_covered = |(own, theirs): (&Entry, &Entry)| own.0 == theirs.0 && own.1.is_subset(&theirs.1);
        if self.entries.len() == other.entries.len() && self.entries.iter().zip(&*other.entries).all(is_covered) {
            return self.clone_from(other);
        }
        if other.entries.len() > FEW_ACTORS && !other.is_subset(self) {
            let own = std::mem::take(self);
            let mut entries: Vec<&Entry> = own.entries.iter().chain(other.entries.iter()).collect();
            entries.sort_by_key(|(actor, _)| *actor);
            entries.into_iter().for_each(|(actor, counters)| self.insert_all(*actor, counters));
        } else {
            other.entries.iter().for_each(|(actor, counters)| self.insert_all(*actor, counters));
        }
    }

    /// Builds a set from inclusive ranges in any order.
    fn from_ranges(mut ranges: Vec<(Actor, (u64, u64))>) -> Self {
        ranges.sort_unstable();
        let mut set = Self::default();
        for of_one in ranges.chunk_by(|(one, _), (other, _)| one == other) {
            let counters = Intervals::of(of_one.iter().map(|(_, range)| *range).collect());
            if let Some((actor, _)) = of_one.first() {
                set.insert_all(*actor, &counters);
            }
        }
        set
    }

    /// Returns whether every dot of `self` is in `other`.
    pub fn is_subset(&self, other: &DotSet) -> bool {
        let within = |(actor, counters): &(Actor, Intervals)| {
            other.is_below_watermark(*actor) || other.of(*actor).is_some_and(|theirs| counters.is_subset(theirs))
        };
        self.entries.iter().all(within)
    }

    /// Returns the dots of `self` that are not in `other`. If `self` has the higher GC watermark, the result contains
    /// the missing watermark counters, so a union with `other` restores it.
    pub fn difference(&self, other: &DotSet) -> DotSet {
        if let Some(dot) = self.single() {
            return if other.contains(dot) { DotSet::EMPTY } else { self.clone() };
        }
        if self.entries.are_shared_with(&other.entries) {
            return DotSet::EMPTY;
        }
        if other.is_empty() {
            return self.clone();
        }
        let left = self.entries.iter().filter(|(actor, _)| !other.is_below_watermark(*actor)).filter_map(
            |(actor, counters)| {
                let left = other.of(*actor).map_or_else(|| counters.clone(), |theirs| counters.difference(theirs));
                (!left.is_empty()).then_some((*actor, left))
            },
        );
        DotSet { entries: left.collect() }
    }

    /// Like [`Self::difference`], but returns all of an actor's counters if the exact difference would have many
    /// ranges. The union with `other` is the same in both cases.
    pub fn compact_difference(&self, other: &DotSet) -> DotSet {
        let above = self.entries.iter().filter(|(actor, _)| !other.is_below_watermark(*actor));
        let left = above.filter_map(|(actor, counters)| {
            let left = match other.of(*actor) {
                None => counters.clone(),
                // Keep this exact: a complete watermark would claim too much if `other` is later reset.
                Some(theirs) if *actor == Actor::GC_WATERMARK => counters.difference(theirs),
                Some(theirs) => {
                    let max_ranges = counters.ranges().count().max(FEW_GAPS);
                    counters.bounded_difference(max_ranges, theirs).unwrap_or_else(|| counters.clone())
                }
            };
            (!left.is_empty()).then_some((*actor, left))
        });
        DotSet { entries: left.collect() }
    }

    /// Returns the last dot of `self` that is missing in `other`. If dots arrive in order, it is the last to arrive.
    pub fn last_missing_in(&self, other: &DotSet) -> Option<Dot> {
        let nothing = Intervals::default();
        self.entries.iter().rev().filter(|(actor, _)| !other.is_below_watermark(*actor)).find_map(
            |(actor, counters)| {
                let counter = counters.last_missing_in(other.of(*actor).unwrap_or(&nothing))?;
                Some(Dot { actor: *actor, counter })
            },
        )
    }

    /// Returns whether every dot of `self` is in `large` or in `small`. Efficient if `small` has few dots.
    pub fn is_subset_of_union(&self, large: &DotSet, small: &DotSet) -> bool {
        let nothing = Intervals::default();
        self.entries.iter().all(|(actor, counters)| {
            let theirs = large.of(*actor).unwrap_or(&nothing);
            let rest = || small.of(*actor).is_some_and(|small| counters.is_subset_of_union(theirs, small));
            counters.is_subset(theirs) || large.is_below_watermark(*actor) || rest()
        })
    }

    /// Returns the number of explicitly stored dots.
    pub fn len(&self) -> u64 {
        self.entries.iter().fold(0, |sum: u64, (_, counters)| sum.saturating_add(counters.len()))
    }

    /// Returns the actors with their counters, sorted by actor.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (Actor, &Intervals)> {
        self.entries.iter().map(|(actor, counters)| (*actor, counters))
    }

    /// Returns every explicitly stored dot in order. Use it only for small sets such as differences, not for clocks.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.iter().flat_map(|(actor, counters)| counters.counters().map(move |counter| Dot { actor, counter }))
    }

    /// Returns the number of stored ranges, which determines the size in memory and on the wire.
    pub fn ranges(&self) -> usize {
        self.entries.iter().map(|(_, counters)| 1 + counters.above().len()).sum()
    }

    /// Appends the encoding of tokens and compact messages: the number of actors, and for each its id, its base and its
    /// ranges as distances. All numbers except the ids are varints.
    pub fn put_compact(&self, out: &mut Vec<u8>) {
        put_varint(out, self.entries.len() as u64);
        for (Actor(actor), counters) in self.iter() {
            out.extend_from_slice(&actor.to_le_bytes());
            put_varint(out, counters.base());
            put_varint(out, counters.above().len() as u64);
            let mut before = counters.base();
            for (start, end) in counters.above() {
                put_varint(out, start - before);
                put_varint(out, end - start);
                before = *end;
            }
        }
    }

    /// Consumes the result of [`Self::put_compact`] from the front of `bytes`. Returns `None` if it is truncated, or if an
    /// entry is empty, out of order or below the GC watermark.
    pub fn take_compact(bytes: &mut &[u8]) -> Option<DotSet> {
        let mut entries = EntryList::new();
        let mut previous = None;
        let mut watermark = 0;
        for _ in 0..take_varint(bytes)? {
            let actor = Actor(take_u64(bytes)?);
            let mut counters = Intervals::up_to(take_varint(bytes)?);
            let mut before = counters.base();
            for _ in 0..take_varint(bytes)? {
                let start = before.checked_add(take_varint(bytes)?)?;
                before = start.checked_add(take_varint(bytes)?)?;
                counters.insert_range(start, before);
            }
            if counters.is_empty() || previous.replace(actor) >= Some(actor) || actor.epoch() < watermark {
                return None;
            }
            if actor == Actor::GC_WATERMARK {
                watermark = counters.base();
            }
            entries.push((actor, counters));
        }
        Some(DotSet { entries: entries.into() })
    }

    /// Returns a platform-independent hash of the set.
    pub fn hash64(&self) -> u64 {
        self.entries.cached_hash(|| self.compute_hash())
    }

    #[inline(never)]
    fn compute_hash(&self) -> u64 {
        // Every write hashes a clock, which usually has no gaps. Both branches hash the same words.
        if self.entries.len() <= MAX_HASHED_ON_STACK && self.iter().all(|(_, counters)| counters.is_contiguous()) {
            let mut rows = [[[0; 8]; 4]; MAX_HASHED_ON_STACK];
            let (rows, _) = rows.split_at_mut(self.entries.len());
            for (row, (actor, counters)) in rows.iter_mut().zip(self.iter()) {
                *row = [actor.0, 1, counters.base(), 0].map(u64::to_le_bytes);
            }
            return xxhash_rust::xxh3::xxh3_64(rows.as_flattened().as_flattened());
        }
        let mut words = Vec::with_capacity(4 * self.ranges());
        for (actor, counters) in self.iter() {
            words.push(actor.0.to_le_bytes());
            for (start, end) in counters.ranges() {
                words.push(start.to_le_bytes());
                words.push(end.to_le_bytes());
            }
            words.push([0; 8]);
        }
        xxhash_rust::xxh3::xxh3_64(words.as_flattened())
    }
}

impl FromIterator<Dot> for DotSet {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut dots = dots.into_iter();
        let mut set = dots.next().map(DotSet::from).unwrap_or_default();
        dots.for_each(|dot| set.insert(dot));
        set
    }
}

impl From<Dot> for DotSet {
    #[inline]
    fn from(dot: Dot) -> Self {
        let mut counters = Intervals::default();
        counters.insert(dot.counter);
        DotSet { entries: Entries::One((!counters.is_empty()).then_some((dot.actor, counters))) }
    }
}

impl Serialize for DotSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(|(actor, counters)| (actor, counters.base(), counters.above())))
    }
}

/// Normalizes untrusted input. Out-of-order entries are sorted once at the end, which keeps decoding O(n log n).
impl<'de> Deserialize<'de> for DotSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(WireEntries)
    }
}

struct WireEntries;

impl<'de> Visitor<'de> for WireEntries {
    type Value = DotSet;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence of (actor, base, ranges)")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<DotSet, A::Error> {
        let mut set = DotSet::default();
        let mut late = Vec::new();
        while let Some((actor, base, WireRanges(mut counters))) = entries.next_element::<(Actor, u64, WireRanges)>()? {
            counters.insert_range(1, base);
            if set.entries.last().is_some_and(|(last, _)| *last >= actor) {
                late.extend(counters.ranges().map(|range| (actor, range)));
            } else if !counters.is_empty() && !set.is_below_watermark(actor) {
                // The watermark actor sorts first, so no earlier entry can be below the watermark.
                set.entries.insert(set.entries.len(), (actor, counters));
            }
        }
        if !late.is_empty() {
            late.extend(set.iter().flat_map(|(actor, counters)| counters.ranges().map(move |range| (actor, range))));
            set = DotSet::from_ranges(late);
        }
        Ok(set)
    }
}

/// One actor's ranges, decoded from any order.
struct WireRanges(Intervals);

impl<'de> Deserialize<'de> for WireRanges {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(RangesVisitor)
    }
}

struct RangesVisitor;

impl<'de> Visitor<'de> for RangesVisitor {
    type Value = WireRanges;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence of (first, last)")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut ranges: A) -> Result<WireRanges, A::Error> {
        let mut counters = Intervals::default();
        let mut late = Vec::new();
        while let Some((start, end)) = ranges.next_element()? {
            if start > counters.highest() {
                counters.insert_range(start, end);
            } else {
                late.push((start, end));
            }
        }
        if !late.is_empty() {
            late.extend(counters.ranges());
            counters = Intervals::of(late);
        }
        Ok(WireRanges(counters))
    }
}

impl fmt::Debug for DotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    type Naive = BTreeSet<(u64, u64)>;

    /// (actor, base, ranges above the base)
    type WireEntry = (Actor, u64, Vec<(u64, u64)>);

    fn built(dots: &Naive) -> DotSet {
        dots.iter().map(|(a, c)| Dot { actor: Actor(*a), counter: *c }).collect()
    }

    fn naive(set: &DotSet) -> Naive {
        set.dots().map(|d| (d.actor.0, d.counter)).collect()
    }

    const EPOCHS: u64 = 4;

    /// Returns every dot used in these tests, as (epoch, random bits of the actor, counter).
    fn universe() -> impl Iterator<Item = (u64, u64, u64)> {
        (0..EPOCHS).flat_map(|epoch| (1..3).flat_map(move |low| (1..5).map(move |counter| (epoch, low, counter))))
    }

    /// Model of a set with explicit dots and a GC watermark.
    #[derive(Debug, Clone)]
    struct Model {
        watermark: u64,
        dots: BTreeSet<(u64, u64, u64)>,
    }

    impl Model {
        fn built(&self) -> DotSet {
            let named =
                self.dots.iter().map(|(epoch, low, c)| Dot { actor: Actor::from_random(*epoch, *low), counter: *c });
            let mut set: DotSet = named.collect();
            set.union(&DotSet::from_gc_watermark(self.watermark));
            set
        }

        fn all(&self) -> BTreeSet<(u64, u64, u64)> {
            universe().filter(|dot| dot.0 < self.watermark || self.dots.contains(dot)).collect()
        }

        /// Returns the dots of the universe that `set` contains.
        fn seen(&self, set: &DotSet) -> BTreeSet<(u64, u64, u64)> {
            let of = |(epoch, low, counter)| Dot { actor: Actor::from_random(epoch, low), counter };
            universe().filter(|dot| set.contains(of(*dot))).collect()
        }
    }

    fn models() -> impl Strategy<Value = Model> {
        let dots = prop::collection::btree_set((0..EPOCHS, 1u64..3, 1u64..5), 0..20);
        (prop::sample::select(vec![0, 0, 1, 2, 3, 4]), dots).prop_map(|(watermark, dots)| Model { watermark, dots })
    }

    fn sets() -> impl Strategy<Value = Naive> {
        prop::collection::btree_set((1u64..4, 1u64..9), 0..20)
    }

    proptest! {
        #[test]
        fn operations_with_one_dot_match_a_plain_set(a in sets(), b in sets(), c in sets()) {
            for dot in c {
                let one = Naive::from([dot]);
                let mut union = built(&a);
                union.union(&built(&one));
                prop_assert_eq!(naive(&union), &a | &one);
                prop_assert_eq!(naive(&built(&one).difference(&built(&a))), &one - &a);
                prop_assert!(union.is_subset_of_union(&built(&a), &built(&one)));
                prop_assert_eq!(built(&b).is_subset_of_union(&built(&a), &built(&one)), b.is_subset(&(&a | &one)));
            }
        }

        #[test]
        fn operations_match_a_plain_set(a in sets(), b in sets(), c in sets()) {
            let (x, y) = (built(&a), built(&b));
            prop_assert_eq!(naive(&x), a.clone());
            let mut union = x.clone();
            union.union(&y);
            prop_assert_eq!(naive(&union), &a | &b);
            prop_assert_eq!(naive(&x.difference(&y)), &a - &b);
            prop_assert_eq!(x.is_subset(&y), a.is_subset(&b));
            prop_assert_eq!(x.is_subset_of_union(&y, &built(&c)), a.is_subset(&(&b | &c)));
            prop_assert_eq!(x.len(), a.len() as u64);
            prop_assert_eq!(x.hash64() == y.hash64(), a == b);
        }

        #[test]
        fn watermark_sets_match_a_plain_set(a in models(), b in models(), dot in (0..EPOCHS, 1u64..3, 1u64..5)) {
            let (x, y) = (a.built(), b.built());
            let dot = Dot { actor: Actor::from_random(dot.0, dot.1), counter: dot.2 };
            prop_assert_eq!((a.seen(&x), x.gc_watermark()), (a.all(), a.watermark));
            let mut union = x.clone();
            union.union(&y);
            let both = Model { watermark: a.watermark.max(b.watermark), dots: &a.dots | &b.dots };
            prop_assert_eq!(&union, &both.built());
            prop_assert_eq!(a.seen(&union), &a.all() | &b.all());
            prop_assert_eq!(x.is_subset(&y), a.watermark <= b.watermark && a.all().is_subset(&b.all()));
            prop_assert_eq!(x.hash64() == y.hash64(), a.watermark == b.watermark && a.all() == b.all());
            let mut one_more = x.clone();
            one_more.insert(dot);
            prop_assert!(one_more.contains(dot) && x.is_subset(&one_more));
            prop_assert_eq!(one_more == x, x.contains(dot));
        }

        #[test]
        fn difference_completes_the_other_set_and_claims_no_more(a in models(), b in models()) {
            let (x, y) = (a.built(), b.built());
            let left = x.difference(&y);
            prop_assert!(left.is_subset(&x));
            prop_assert_eq!(left.is_empty(), x.is_subset(&y));
            let (mut again, mut union) = (y.clone(), y.clone());
            again.union(&left);
            union.union(&x);
            prop_assert_eq!(again, union);
            if a.watermark <= b.watermark {
                prop_assert_eq!(a.seen(&left), &a.all() - &b.all());
            }
        }

        #[test]
        fn compact_difference_completes_the_other_set_and_claims_no_more(a in models(), b in models()) {
            let (x, y) = (a.built(), b.built());
            let (left, beyond) = (x.difference(&y), x.compact_difference(&y));
            prop_assert!(left.is_subset(&beyond) && beyond.is_subset(&x));
            prop_assert_eq!(beyond.is_empty(), left.is_empty());
            prop_assert_eq!(x.last_missing_in(&y), left.dots().last());
            prop_assert_eq!(beyond.last_missing_in(&y), left.dots().last());
            let (mut again, mut union) = (y.clone(), y.clone());
            again.union(&beyond);
            union.union(&x);
            prop_assert_eq!(again, union);
        }

        #[test]
        fn compact_difference_takes_the_whole_actor_if_there_are_many_gaps(gaps in 1u64..30, more in 1u64..5) {
            let [seen, clock] = [(1, 2 * gaps + more), (2, 2 * gaps)].map(|(first, last)| {
                let step = first as usize;
                (1..=last).step_by(step).map(|counter| Dot { actor: Actor(1), counter }).collect::<DotSet>()
            });
            let left = seen.difference(&clock);
            prop_assert_eq!(seen.compact_difference(&clock), if left.ranges() > FEW_GAPS + 1 { seen } else { left });
        }

        #[test]
        fn decoding_drops_entries_below_the_watermark(a in models(), reversed in any::<bool>()) {
            let set = a.built();
            prop_assert_eq!(&rmp_serde::from_slice::<DotSet>(&rmp_serde::to_vec(&set).unwrap()).unwrap(), &set);
            let named = a.dots.iter().map(|(epoch, low, c)| (Actor::from_random(*epoch, *low), 0, vec![(*c, *c)]));
            let mut entries: Vec<WireEntry> = named.chain([(Actor::GC_WATERMARK, a.watermark, Vec::new())]).collect();
            if reversed {
                entries.reverse();
            }
            prop_assert_eq!(rmp_serde::from_slice::<DotSet>(&rmp_serde::to_vec(&entries).unwrap()).unwrap(), set);
        }

        #[test]
        fn compact_encoding_round_trips_and_detects_truncation(a in models(), b in models()) {
            for set in [a.built(), a.built().difference(&b.built())] {
                let mut bytes = Vec::new();
                set.put_compact(&mut bytes);
                prop_assert_eq!(DotSet::take_compact(&mut &bytes[..]), Some(set));
                prop_assert_eq!(DotSet::take_compact(&mut &bytes[..bytes.len() - 1]), None);
            }
        }

        #[test]
        fn without_excludes_the_given_dots(a in models(), b in models()) {
            let left_out = Model { watermark: 0, ..b };
            let left = a.built().without(&left_out.built());
            prop_assert!(a.seen(&left).is_disjoint(&left_out.dots) && left.is_subset(&a.built()));
            if left_out.dots.iter().all(|dot| dot.0 >= a.watermark) {
                prop_assert_eq!(a.seen(&left), &a.all() - &left_out.dots);
            }
        }

        #[test]
        fn capping_the_watermark_yields_a_subset(a in models(), epoch in 0..=EPOCHS) {
            let (set, lowered) = (a.built(), a.built().cap_gc_watermark(epoch));
            prop_assert!(lowered.is_subset(&set) && lowered.gc_watermark() == a.watermark.min(epoch));
            prop_assert_eq!(lowered == set, a.watermark <= epoch);
        }

        #[test]
        fn wire_format_is_a_list_of_tuples(a in sets()) {
            let set = built(&a);
            let wire: Vec<WireEntry> = set.iter().map(|(actor, c)| (actor, c.base(), c.above().to_vec())).collect();
            prop_assert_eq!(rmp_serde::to_vec(&set).unwrap(), rmp_serde::to_vec(&wire).unwrap());
        }

        #[test]
        fn decoding_accepts_entries_in_any_order(a in sets(), split in any::<bool>()) {
            let set = built(&a);
            let mut wire = rmp_serde::to_vec(&set).unwrap();
            if split {
                let entries: Vec<WireEntry> =
                    a.iter().rev().map(|(actor, c)| (Actor(*actor), 0, vec![(*c, *c)])).collect();
                wire = rmp_serde::to_vec(&entries).unwrap();
            }
            prop_assert_eq!(rmp_serde::from_slice::<DotSet>(&wire).unwrap(), set);
        }
    }

    #[test]
    fn compact_encoding_refuses_invalid_entries() {
        let is_valid = |entries: [(u64, u8); 2]| {
            let entries = entries.map(|(actor, base)| [&actor.to_le_bytes()[..], &[base, 0]].concat());
            DotSet::take_compact(&mut &[vec![2], entries.concat()].concat()[..]).is_some()
        };
        assert!(is_valid([(1, 1), (2, 1)]));
        assert_eq!([[(2, 1), (1, 1)], [(1, 1), (1, 2)], [(1, 0), (2, 1)], [(0, 1), (2, 1)]].map(is_valid), [false; 4]);
    }

    #[test]
    fn hash_covers_each_actor_and_its_ranges() {
        for (counter, words) in [(2, &[7u64, 1, 2, 0][..]), (3, &[7, 1, 1, 3, 3, 0])] {
            let set: DotSet = [1, counter].map(|counter| Dot { actor: Actor(7), counter }).into_iter().collect();
            let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
            assert_eq!(set.hash64(), xxhash_rust::xxh3::xxh3_64(&bytes));
        }
    }

    /// With one insertion per entry, these inputs would take minutes.
    #[test]
    fn adversarial_order_does_not_cause_quadratic_time() {
        const MANY: u64 = 300_000;
        let ranges: Vec<(u64, u64)> = (1..=MANY).rev().map(|number| (number * 2, number * 2)).collect();
        let actors: Vec<WireEntry> = (1..=MANY).rev().map(|actor| (Actor(actor), 1, Vec::new())).collect();
        let taken = |wire: &[WireEntry]| rmp_serde::from_slice::<DotSet>(&rmp_serde::to_vec(wire).unwrap()).unwrap();
        let (even, actors) = (taken(&[(Actor(1), 0, ranges)]), taken(&actors));
        assert_eq!((even.len(), actors.len()), (MANY, MANY));
        let odd: DotSet = (1..=MANY).map(|number| Dot { actor: Actor(1), counter: number * 2 + 1 }).collect();
        let mut all = odd.clone();
        all.union(&even);
        assert_eq!((all.ranges(), all.difference(&even)), (2, odd.clone()));
        assert!(odd.is_subset(&all) && !odd.is_subset(&even));
        let mut both = actors.clone();
        both.union(&actors);
        assert_eq!(both, actors);
    }
}
