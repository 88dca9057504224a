//! An exact set of dots: the form of partition clocks, of contexts and of leftovers alike.

use super::entries::{Entries, Entry};
use super::{Actor, Dot, Intervals};
use crate::base::{Mutation, broken};
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;
use std::fmt;

/// A set of dots, per actor in compact form. A *partition clock* is the set a replica has seen; a
/// *context* is the set a client or a key has seen. Exact: it never claims a lower counter it was not
/// given (a plain version vector does, and loses writes).
///
/// It may have a *floor*: then it holds every dot of every actor of an epoch below, those that nobody has seen included.
/// The floor is the base of [`Actor::SEAL`]: its dots 1 to the floor are in the set like any others, so sets merge as
/// ever, and what lies below the floor has no entry of its own (PROTOCOL R10, docs/causality.md).
///
/// On the wire and on the disk: a sequence of (actor, base, ranges above it).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DotSet {
    /// Ascending by actor; no entry is empty, and none lies below the floor.
    entries: Entries,
}

/// Room for three actors with two ranges each, when a set is hashed.
const INLINE_WORDS: usize = 3 * 6;

/// So many actors are added one by one: each moves all those behind it. More are sorted in.
const FEW_ACTORS: usize = 64;

/// So many dots are added one by one, for the same reason.
const FEW_DOTS: usize = 64;

/// As many gaps of an actor are told one by one: more than writes under way make, fewer than a replica that fills has.
const FEW_GAPS: usize = 8;

impl DotSet {
    /// The set with no dot.
    pub const EMPTY: DotSet = DotSet { entries: Entries::One(None) };

    /// No dot at all.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Fetches its first entries into the processor's cache.
    pub fn prefetch(&self) {
        self.entries.prefetch();
    }

    /// The set of the seal dots of this epoch: every dot of an older one.
    pub fn from_gc_watermark(epoch: u64) -> DotSet {
        let mut set = DotSet::default();
        set.insert_all(Actor::GC_WATERMARK, &Intervals::up_to(epoch));
        set
    }

    /// Every dot of an epoch below this is in; 0 if no epoch is sealed.
    pub fn gc_watermark(&self) -> u64 {
        // The least of all actors.
        self.entries.first().filter(|(actor, _)| *actor == Actor::GC_WATERMARK).map_or(0, |(_, seals)| seals.base())
    }

    /// The set with its floor at this epoch at most. It claims less: what was below the old floor has no entry.
    pub fn cap_gc_watermark(mut self, epoch: u64) -> DotSet {
        if self.entries.first().is_some_and(|(actor, seals)| *actor == Actor::GC_WATERMARK && seals.highest() > epoch) {
            self.entries.retain(|(actor, _)| *actor != Actor::GC_WATERMARK);
            self.insert_all(Actor::GC_WATERMARK, &Intervals::up_to(epoch));
        }
        self
    }

    /// The set without these dots. If the floor covers one of them, it claims nothing below any more but what has a name.
    pub fn without(&self, left_out: &DotSet) -> DotSet {
        if left_out.entries.iter().any(|(actor, _)| self.is_below_watermark(*actor)) {
            return self.clone().cap_gc_watermark(0).difference(left_out);
        }
        self.difference(left_out)
    }

    /// The dots of epochs below this one that are in by name, seal dots left out.
    pub fn older_than(&self, epoch: u64) -> DotSet {
        let older = self.entries.iter().filter(|(actor, _)| *actor != Actor::GC_WATERMARK && actor.epoch() < epoch);
        DotSet { entries: older.cloned().collect() }
    }

    /// Is this dot in?
    pub fn contains(&self, dot: Dot) -> bool {
        self.is_below_watermark(dot.actor) && dot.counter > 0 || self.contains_explicitly(dot)
    }

    fn contains_explicitly(&self, dot: Dot) -> bool {
        self.of(dot.actor).is_some_and(|counters| {
            if broken(Mutation::BaseOverclaim) {
                return dot.counter <= counters.highest();
            }
            counters.contains(dot.counter)
        })
    }

    /// Are all dots of this actor in, whatever it has minted?
    fn is_below_watermark(&self, actor: Actor) -> bool {
        actor != Actor::GC_WATERMARK && actor.epoch() < self.gc_watermark()
    }

    /// The counters of one actor that are in by name: none if it lies below the floor.
    pub fn of(&self, actor: Actor) -> Option<&Intervals> {
        let at = self.entries.binary_search_by_key(&actor, |(a, _)| *a).ok()?;
        self.entries.get(at).map(|(_, counters)| counters)
    }

    /// Adds a dot.
    pub fn insert(&mut self, dot: Dot) {
        let is_new = || self.of(dot.actor).is_none_or(|own| !own.contains(dot.counter));
        if dot.counter > 0 && !self.is_below_watermark(dot.actor) && is_new() {
            self.entry(dot.actor).insert(dot.counter);
            self.prune_below_watermark(dot.actor);
        }
    }

    /// Adds dots, in a time that grows with their number also when a peer says which they are.
    pub fn insert_each(&mut self, dots: impl ExactSizeIterator<Item = Dot>) {
        if dots.len() > FEW_DOTS {
            self.union(&dots.collect());
        } else {
            dots.for_each(|dot| self.insert(dot));
        }
    }

    /// Adds counters of one actor.
    pub fn insert_all(&mut self, actor: Actor, counters: &Intervals) {
        // Nearly always there is nothing new, and then the entries stay shared.
        let is_new = || self.of(actor).is_none_or(|own| !counters.is_subset(own));
        if !counters.is_empty() && !self.is_below_watermark(actor) && is_new() {
            self.entry(actor).union(counters);
            self.prune_below_watermark(actor);
        }
    }

    /// What was added to this actor may have raised the floor.
    fn prune_below_watermark(&mut self, added: Actor) {
        if added == Actor::GC_WATERMARK {
            let floor = self.gc_watermark();
            self.entries.retain(|(actor, _)| *actor == Actor::GC_WATERMARK || actor.epoch() >= floor);
        }
    }

    /// Adds every dot of `other`.
    pub fn union(&mut self, other: &DotSet) {
        if self.is_empty() {
            return self.clone_from(other);
        }
        if self.entries.are_shared_with(&other.entries) {
            return;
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

    /// The dots of these ranges, which may be in any order.
    fn from_ranges(mut ranges: Vec<(Actor, (u64, u64))>) -> Self {
        ranges.sort_unstable();
        let mut set = Self::default();
        for of_one in ranges.chunk_by(|(one, _), (other, _)| one == other) {
            let counters = Intervals::of(of_one.iter().map(|(_, range)| *range).collect());
            of_one.first().into_iter().for_each(|(actor, _)| set.insert_all(*actor, &counters));
        }
        set
    }

    /// Every dot of `self` is in `other`.
    pub fn is_subset(&self, other: &DotSet) -> bool {
        let within = |(actor, counters): &(Actor, Intervals)| {
            other.is_below_watermark(*actor) || other.of(*actor).is_some_and(|theirs| counters.is_subset(theirs))
        };
        self.entries.iter().all(within)
    }

    /// The dots of `self` that are not in `other`. Of a floor that `other` has not, or lower, it has the seal dots that
    /// `other` lacks: added to `other` they make the floor again.
    pub fn difference(&self, other: &DotSet) -> DotSet {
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

    /// What `other` lacks of `self`, and in a few ranges: the [difference](Self::difference) has one for each gap of `other`.
    /// Where that makes many, all that `self` has of the actor is taken instead. Added to `other` both make the same set.
    pub fn compact_difference(&self, other: &DotSet) -> DotSet {
        let above = self.entries.iter().filter(|(actor, _)| !other.is_below_watermark(*actor));
        let left = above.filter_map(|(actor, counters)| {
            let left = match other.of(*actor) {
                None => counters.clone(),
                // A floor of its own would claim more than what is lacking, once `other` is void.
                Some(theirs) if *actor == Actor::GC_WATERMARK => counters.difference(theirs),
                Some(theirs) => {
                    let most = counters.ranges().count().max(FEW_GAPS);
                    counters.bounded_difference(most, theirs).unwrap_or_else(|| counters.clone())
                }
            };
            (!left.is_empty()).then_some((*actor, left))
        });
        DotSet { entries: left.collect() }
    }

    /// A dot of `self` that is missing in `other`: the last, so that it comes late where dots come in order.
    pub fn last_missing_in(&self, other: &DotSet) -> Option<Dot> {
        let nothing = Intervals::default();
        self.entries.iter().rev().filter(|(actor, _)| !other.is_below_watermark(*actor)).find_map(
            |(actor, counters)| {
                let counter = counters.last_missing_in(other.of(*actor).unwrap_or(&nothing))?;
                Some(Dot { actor: *actor, counter })
            },
        )
    }

    /// Is each dot in one of these two? `few` has but a few.
    pub fn is_subset_of_union(&self, most: &DotSet, few: &DotSet) -> bool {
        let nothing = Intervals::default();
        self.entries.iter().all(|(actor, counters)| {
            let theirs = most.of(*actor).unwrap_or(&nothing);
            let rest = || few.of(*actor).is_some_and(|few| counters.difference(few).is_subset(theirs));
            most.is_below_watermark(*actor) || counters.is_subset(theirs) || rest()
        })
    }

    /// How many dots, by name.
    pub fn len(&self) -> u64 {
        self.entries.iter().fold(0, |sum: u64, (_, counters)| sum.saturating_add(counters.len()))
    }

    /// Actors with their counters, ascending by actor.
    pub fn iter(&self) -> impl Iterator<Item = (Actor, &Intervals)> {
        self.entries.iter().map(|(actor, counters)| (*actor, counters))
    }

    /// Every dot that is in by name, ascending. Only for sets known to be small: differences, not clocks.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.iter().flat_map(|(actor, counters)| counters.counters().map(move |counter| Dot { actor, counter }))
    }

    /// How many ranges the compact form has: its size in memory and on the wire.
    pub fn ranges(&self) -> usize {
        self.entries.iter().map(|(_, counters)| 1 + counters.above().len()).sum()
    }

    /// A hash of the set, the same on every node.
    pub fn hash64(&self) -> u64 {
        // The state for a stream is much larger than what most sets come to.
        let mut words: SmallVec<[[u8; 8]; INLINE_WORDS]> = SmallVec::new();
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

    fn entry(&mut self, actor: Actor) -> &mut Intervals {
        let at = match self.entries.binary_search_by_key(&actor, |(a, _)| *a) {
            Ok(at) => at,
            Err(at) => {
                self.entries.insert(at, (actor, Intervals::default()));
                at
            }
        };
        #[expect(clippy::indexing_slicing, reason = "found or inserted at this very place")]
        &mut self.entries.make_mut()[at].1
    }
}

impl FromIterator<Dot> for DotSet {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut set = DotSet::default();
        dots.into_iter().for_each(|dot| set.insert(dot));
        set
    }
}

impl From<Dot> for DotSet {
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

/// Whatever a peer sends becomes canonical on the way in, at a cost that grows with its length: what is not in the order in
/// which nodes send it is sorted at the end.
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
        let (mut set, mut late) = (DotSet::default(), Vec::new());
        while let Some((actor, base, WireRanges(mut counters))) = entries.next_element::<(Actor, u64, WireRanges)>()? {
            counters.insert_range(1, base);
            if set.entries.last().is_some_and(|(last, _)| *last >= actor) {
                late.extend(counters.ranges().map(|range| (actor, range)));
            } else if !counters.is_empty() && !set.is_below_watermark(actor) {
                // The seal dots are the least: no entry is there yet when they raise the floor.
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

/// Ranges as they come.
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
        let (mut counters, mut late) = (Intervals::default(), Vec::new());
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

    /// actor, base, ranges above it
    type WireEntry = (Actor, u64, Vec<(u64, u64)>);

    fn built(dots: &Naive) -> DotSet {
        dots.iter().map(|(a, c)| Dot { actor: Actor(*a), counter: *c }).collect()
    }

    fn naive(set: &DotSet) -> Naive {
        set.dots().map(|d| (d.actor.0, d.counter)).collect()
    }

    const EPOCHS: u64 = 4;

    /// All there is: (epoch, random part of the actor, counter).
    fn universe() -> impl Iterator<Item = (u64, u64, u64)> {
        (0..EPOCHS).flat_map(|epoch| (1..3).flat_map(move |low| (1..5).map(move |counter| (epoch, low, counter))))
    }

    /// Some of them by name, and all below a floor.
    #[derive(Debug, Clone)]
    struct Floored {
        floor: u64,
        dots: BTreeSet<(u64, u64, u64)>,
    }

    impl Floored {
        fn built(&self) -> DotSet {
            let named =
                self.dots.iter().map(|(epoch, low, c)| Dot { actor: Actor::from_random(*epoch, *low), counter: *c });
            let mut set: DotSet = named.collect();
            set.union(&DotSet::from_gc_watermark(self.floor));
            set
        }

        fn all(&self) -> BTreeSet<(u64, u64, u64)> {
            universe().filter(|dot| dot.0 < self.floor || self.dots.contains(dot)).collect()
        }

        /// What a set says of everything there is.
        fn seen(&self, set: &DotSet) -> BTreeSet<(u64, u64, u64)> {
            let of = |(epoch, low, counter)| Dot { actor: Actor::from_random(epoch, low), counter };
            universe().filter(|dot| set.contains(of(*dot))).collect()
        }
    }

    fn floored() -> impl Strategy<Value = Floored> {
        let dots = prop::collection::btree_set((0..EPOCHS, 1u64..3, 1u64..5), 0..20);
        (prop::sample::select(vec![0, 0, 1, 2, 3, 4]), dots).prop_map(|(floor, dots)| Floored { floor, dots })
    }

    fn sets() -> impl Strategy<Value = Naive> {
        prop::collection::btree_set((1u64..4, 1u64..9), 0..20)
    }

    proptest! {
        #[test]
        fn a_dot_set_is_a_set(a in sets(), b in sets(), c in sets()) {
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
        fn a_dot_set_with_a_floor_is_a_set(a in floored(), b in floored(), dot in (0..EPOCHS, 1u64..3, 1u64..5)) {
            let (x, y) = (a.built(), b.built());
            let dot = Dot { actor: Actor::from_random(dot.0, dot.1), counter: dot.2 };
            prop_assert_eq!((a.seen(&x), x.gc_watermark()), (a.all(), a.floor));
            let mut union = x.clone();
            union.union(&y);
            let both = Floored { floor: a.floor.max(b.floor), dots: &a.dots | &b.dots };
            prop_assert_eq!(&union, &both.built());
            prop_assert_eq!(a.seen(&union), &a.all() | &b.all());
            prop_assert_eq!(x.is_subset(&y), a.floor <= b.floor && a.all().is_subset(&b.all()));
            prop_assert_eq!(x.hash64() == y.hash64(), a.floor == b.floor && a.all() == b.all());
            let mut one_more = x.clone();
            one_more.insert(dot);
            prop_assert!(one_more.contains(dot) && x.is_subset(&one_more));
            prop_assert_eq!(one_more == x, x.contains(dot));
        }

        #[test]
        fn a_difference_makes_up_for_what_the_other_lacks_and_claims_no_more(a in floored(), b in floored()) {
            let (x, y) = (a.built(), b.built());
            let left = x.difference(&y);
            prop_assert!(left.is_subset(&x));
            prop_assert_eq!(left.is_empty(), x.is_subset(&y));
            let (mut again, mut union) = (y.clone(), y.clone());
            again.union(&left);
            union.union(&x);
            prop_assert_eq!(again, union);
            if a.floor <= b.floor {
                prop_assert_eq!(a.seen(&left), &a.all() - &b.all());
            }
        }

        #[test]
        fn what_is_beyond_makes_up_for_it_too_and_claims_no_more(a in floored(), b in floored()) {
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
        fn beyond_many_gaps_is_all_of_an_actor(gaps in 1u64..30, more in 1u64..5) {
            let [seen, clock] = [(1, 2 * gaps + more), (2, 2 * gaps)].map(|(first, last)| {
                let step = first as usize;
                (1..=last).step_by(step).map(|counter| Dot { actor: Actor(1), counter }).collect::<DotSet>()
            });
            let left = seen.difference(&clock);
            prop_assert_eq!(seen.compact_difference(&clock), if left.ranges() > FEW_GAPS + 1 { seen } else { left });
        }

        #[test]
        fn whatever_passes_the_wire_lies_above_the_floor(a in floored(), reversed in any::<bool>()) {
            let set = a.built();
            prop_assert_eq!(&rmp_serde::from_slice::<DotSet>(&rmp_serde::to_vec(&set).unwrap()).unwrap(), &set);
            let named = a.dots.iter().map(|(epoch, low, c)| (Actor::from_random(*epoch, *low), 0, vec![(*c, *c)]));
            let mut entries: Vec<WireEntry> = named.chain([(Actor::GC_WATERMARK, a.floor, Vec::new())]).collect();
            if reversed {
                entries.reverse();
            }
            prop_assert_eq!(rmp_serde::from_slice::<DotSet>(&rmp_serde::to_vec(&entries).unwrap()).unwrap(), set);
        }

        #[test]
        fn what_is_left_out_is_not_in(a in floored(), b in floored()) {
            let left_out = Floored { floor: 0, ..b };
            let left = a.built().without(&left_out.built());
            prop_assert!(a.seen(&left).is_disjoint(&left_out.dots) && left.is_subset(&a.built()));
            if left_out.dots.iter().all(|dot| dot.0 >= a.floor) {
                prop_assert_eq!(a.seen(&left), &a.all() - &left_out.dots);
            }
        }

        #[test]
        fn a_lowered_floor_claims_no_more(a in floored(), epoch in 0..=EPOCHS) {
            let (set, lowered) = (a.built(), a.built().cap_gc_watermark(epoch));
            prop_assert!(lowered.is_subset(&set) && lowered.gc_watermark() == a.floor.min(epoch));
            prop_assert_eq!(lowered == set, a.floor <= epoch);
        }

        #[test]
        fn the_wire_form_is_a_list_of_tuples(a in sets()) {
            let set = built(&a);
            let wire: Vec<WireEntry> = set.iter().map(|(actor, c)| (actor, c.base(), c.above().to_vec())).collect();
            prop_assert_eq!(rmp_serde::to_vec(&set).unwrap(), rmp_serde::to_vec(&wire).unwrap());
        }

        #[test]
        fn the_wire_form_comes_back_whatever_its_order(a in sets(), split in any::<bool>()) {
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

    /// Were each put into its place among the others, these would take minutes.
    #[test]
    fn a_peer_cannot_stop_a_node_by_the_order_of_its_dots() {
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
