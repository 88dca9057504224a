//! Checks for lost updates and resurrection by using the dots and contexts in responses.
//!
//! The other checkers use only the values that clients observed, so they must accept anything that clients cannot know.
//! Contexts reveal more, but depend on the core's causality tracking. A run must pass both kinds of checks.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, Seen, WriteId, WriteSet, WriteStatus};
use dunlin_model::causal::{Dot, DotSet};
use std::collections::BTreeMap;

/// The known dots and contexts of one key.
#[derive(Debug, Default)]
pub struct Lineage {
    /// The dot of each put that a client has observed.
    pub dots: BTreeMap<WriteId, Dot>,
    /// The dots that each write is known to supersede.
    pub superseded: Vec<(WriteId, Superseded)>,
    /// Pairs of a plain put and another put that is removed with it (race rule).
    pub races: Vec<(WriteId, WriteId)>,
}

/// The dots that a write supersedes, according to its token or, for a plain write, its response.
#[derive(Debug, Clone)]
pub struct Superseded {
    /// The dots that were live when the client read the key. For a plain write, this equals `context`.
    pub live: DotSet,
    /// The dots in `live` and all dots that were already superseded.
    pub context: DotSet,
}

/// Checks the final state of a key, in which all replicas have the values `live` and the context `seen`.
pub fn check_dots(oracle: &Oracle, key: usize, lineage: &Lineage, live: &WriteSet, seen: &DotSet) -> Vec<Violation> {
    let lasting = lineage.dots.iter().filter(|(id, _)| oracle.write(**id).expires.is_none());
    let check = lasting.filter_map(|(id, dot)| {
        if live.contains(*id) {
            let by = superseding_write(oracle, lineage, live, (*id, *dot))?;
            let detail = format!("{id:?} of key {key} is live as {dot:?}, although {by:?} superseded it");
            return Some(Violation::new(Property::NoResurrection, detail));
        }
        let has_lost_race = lineage.races.iter().any(|(winner, loser)| loser == id && !live.contains(*winner));
        let lost = oracle.must_survive(*id) && !has_lost_race && !is_replaced(oracle, key, lineage, seen, (*id, *dot));
        let detail = || format!("{id:?} of key {key} is missing, although no write that observed {dot:?} replaced it");
        lost.then(|| Violation::new(Property::NoLostUpdates, detail()))
    });
    check.collect()
}

/// Returns a write that took effect and supersedes the given live value.
fn superseding_write(
    oracle: &Oracle,
    lineage: &Lineage,
    live: &WriteSet,
    (id, dot): (WriteId, Dot),
) -> Option<WriteId> {
    let took_effect = |by: WriteId| oracle.must_survive(by) || (live.contains(by) && !oracle.lost_any_disk());
    let mut others = lineage.superseded.iter().filter(|(by, _)| *by != id);
    others.find(|(by, superseded)| took_effect(*by) && covers(&superseded.context, dot)).map(|(by, _)| *by)
}

/// Returns whether a write that observed this value may have replaced or deleted it.
///
/// A put whose dot is not in `seen` had no effect. An unacknowledged plain write may have replaced any value
/// that its coordinator had read.
fn is_replaced(oracle: &Oracle, key: usize, lineage: &Lineage, seen: &DotSet, (id, dot): (WriteId, Dot)) -> bool {
    let may_have_happened = |by: &WriteId| {
        oracle.write(*by).status != WriteStatus::NotWritten && lineage.dots.get(by).is_none_or(|dot| covers(seen, *dot))
    };
    let mut others = lineage.superseded.iter().filter(|(by, _)| *by != id && may_have_happened(by));
    let mut unknown =
        oracle.of_key(key).iter().filter(|by| oracle.write(**by).seen == Seen::Unknown && oracle.may_cover(**by, id));
    others.any(|(_, superseded)| covers(&superseded.live, dot)) || unknown.any(may_have_happened)
}

/// Returns whether `context` contains `dot`, explicitly or through its GC watermark.
///
/// This duplicates `DotSet::contains`, because a mutation breaks that function.
pub fn covers(context: &DotSet, dot: Dot) -> bool {
    let named = context.of(dot.actor);
    dot.actor.epoch() < context.gc_watermark()
        || named.is_some_and(|counters| counters.ranges().any(|(low, high)| (low..=high).contains(&dot.counter)))
}

#[cfg(test)]
mod tests {
    use super::super::histories::{acknowledged, set};
    use super::*;
    use crate::oracle::{Write, WriteKind};
    use dunlin_model::causal::Actor;

    fn dots(counters: &[u64]) -> DotSet {
        counters.iter().map(|counter| Dot { actor: Actor(1), counter: *counter }).collect()
    }

    /// Returns a history of two puts with the dots 1 and 2. The token of the second has the given `live` dots and
    /// `context`.
    fn two(live: &[u64], context: &[u64]) -> (Oracle, Lineage) {
        let mut oracle = Oracle::new(1, 3);
        let [a, b] = [0, 10].map(|at| acknowledged(&mut oracle, at, WriteKind::Put, Seen::Exactly(set(&[]))));
        let numbered = [(a, 1), (b, 2)].map(|(id, counter)| (id, Dot { actor: Actor(1), counter }));
        let superseded = Superseded { live: dots(live), context: dots(context) };
        (oracle, Lineage { dots: numbered.into(), superseded: vec![(b, superseded)], races: Vec::new() })
    }

    #[test]
    fn live_value_covered_by_a_context_is_reported() {
        let (oracle, lineage) = two(&[1], &[1]);
        let check = |live: &[u32]| {
            let live = live.iter().map(|id| WriteId(*id)).collect();
            check_dots(&oracle, 0, &lineage, &live, &dots(&[1, 2])).len()
        };
        assert_eq!([check(&[1]), check(&[0, 1]), check(&[0])], [0, 1, 2]);
    }

    #[test]
    fn value_lost_without_being_observed_is_reported() {
        let check = |(oracle, lineage): &(Oracle, Lineage), seen: &[u64]| {
            check_dots(oracle, 0, lineage, &set(&[WriteId(1)]), &dots(seen)).len()
        };
        assert_eq!(check(&two(&[1], &[1]), &[1, 2]), 0);
        assert_eq!(check(&two(&[], &[1]), &[1, 2]), 1, "the context covers a value that the client did not observe");
        assert_eq!(check(&two(&[1], &[1]), &[1]), 1, "the replacing write never took effect");
    }

    #[test]
    fn only_an_unacknowledged_plain_write_may_replace_a_value_without_a_context() {
        let (mut oracle, lineage) = two(&[], &[]);
        let check = |oracle: &Oracle| check_dots(oracle, 0, &lineage, &set(&[WriteId(1)]), &dots(&[1, 2])).len();
        let plain = acknowledged(&mut oracle, 20, WriteKind::Delete, Seen::Unknown);
        assert_eq!(check(&oracle), 1, "an acknowledged write replaces only the values in its context");
        let open = oracle.begin(Write { seen: Seen::Unknown, ..oracle.write(plain).clone() });
        oracle.record_execution(open, &set(&[WriteId(0)]));
        oracle.end(open, WriteStatus::Indeterminate, dunlin_model::base::Time(30));
        assert_eq!(check(&oracle), 0);
        oracle.end(open, WriteStatus::NotWritten, dunlin_model::base::Time(30));
        assert_eq!(check(&oracle), 1);
    }
}
