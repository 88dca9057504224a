//! P2 and P5 once more, in dots: what is live at the end follows from which write superseded which dots.
//!
//! The other judges know what clients saw of values, and let pass what none can know. This one goes by the dots and contexts of answers,
//! which cover more than was shown. A run is sound only if both say so.

use crate::checkers::{Property, Violation};
use crate::oracle::{Oracle, Seen, WriteId, WriteSet, WriteStatus};
use dunlin_core::causal::{Dot, DotSet};
use std::collections::BTreeMap;

/// A key's history in dots.
#[derive(Debug, Default)]
pub struct Lineage {
    /// The dots of its values, as far as anybody was shown them.
    pub dots: BTreeMap<WriteId, Dot>,
    /// What its writes have superseded, as far as anybody knows.
    pub superseded: Vec<(WriteId, Superseded)>,
}

/// What a write supersedes: with a token, what that says; without, what the answer says.
#[derive(Debug, Clone)]
pub struct Superseded {
    /// What was live when its author looked. Of a write without token no more is known than its context.
    pub live: DotSet,
    /// That, and all that was dead.
    pub context: DotSet,
}

/// At the end, when replicas agree that `live` is live and `seen` is seen.
pub fn check_dots(oracle: &Oracle, key: usize, lineage: &Lineage, live: &WriteSet, seen: &DotSet) -> Vec<Violation> {
    let lasting = lineage.dots.iter().filter(|(id, _)| oracle.write(**id).expires.is_none());
    let judged = lasting.filter_map(|(id, dot)| {
        if live.contains(*id) {
            let by = superseding_write(oracle, lineage, live, (*id, *dot))?;
            let what = format!("{id:?} of key {key} is live as {dot:?}, which {by:?} has superseded");
            return Some(Violation::new(Property::NoResurrection, what));
        }
        let lost = oracle.must_survive(*id) && !is_replaced(oracle, key, lineage, seen, (*id, *dot));
        let what = || format!("{id:?} of key {key} is gone, and nobody who was shown {dot:?} has replaced it");
        lost.then(|| Violation::new(Property::NoLostUpdates, what()))
    });
    judged.collect()
}

/// The write that took effect and had superseded what is live.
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

/// Has somebody replaced or deleted it who was shown it live? One whose dot nobody has seen has not. A write without token that was not
/// answered may have replaced anything.
fn is_replaced(oracle: &Oracle, key: usize, lineage: &Lineage, seen: &DotSet, (id, dot): (WriteId, Dot)) -> bool {
    let may_have_happened = |by: &WriteId| {
        oracle.write(*by).status != WriteStatus::NotWritten && lineage.dots.get(by).is_none_or(|dot| covers(seen, *dot))
    };
    let mut others = lineage.superseded.iter().filter(|(by, _)| *by != id && may_have_happened(by));
    let mut unknown = oracle.of_key(key).iter().filter(|by| oracle.write(**by).seen == Seen::Unknown);
    others.any(|(_, superseded)| covers(&superseded.live, dot)) || unknown.any(may_have_happened)
}

/// As `DotSet::contains`, which a mutation breaks. What lies below the floor has no counter of its own.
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
    use dunlin_core::causal::Actor;

    fn dots(counters: &[u64]) -> DotSet {
        counters.iter().map(|counter| Dot { actor: Actor(1), counter: *counter }).collect()
    }

    /// Two puts, under dots 1 and 2; the second with a token that had shown `live` and covers `context`.
    fn two(live: &[u64], context: &[u64]) -> (Oracle, Lineage) {
        let mut oracle = Oracle::new(1, 3);
        let [a, b] = [0, 10].map(|at| acknowledged(&mut oracle, at, WriteKind::Put, Seen::Exactly(set(&[]))));
        let numbered = [(a, 1), (b, 2)].map(|(id, counter)| (id, Dot { actor: Actor(1), counter }));
        let superseded = Superseded { live: dots(live), context: dots(context) };
        (oracle, Lineage { dots: numbered.into(), superseded: vec![(b, superseded)] })
    }

    #[test]
    fn what_is_live_although_a_context_covered_it_is_reported() {
        let (oracle, lineage) = two(&[1], &[1]);
        let judge = |live: &[u32]| {
            let live = live.iter().map(|id| WriteId(*id)).collect();
            check_dots(&oracle, 0, &lineage, &live, &dots(&[1, 2])).len()
        };
        assert_eq!([judge(&[1]), judge(&[0, 1]), judge(&[0])], [0, 1, 2]);
    }

    #[test]
    fn what_is_gone_without_having_been_shown_is_reported() {
        let judge = |(oracle, lineage): &(Oracle, Lineage), seen: &[u64]| {
            check_dots(oracle, 0, lineage, &set(&[WriteId(1)]), &dots(seen)).len()
        };
        assert_eq!(judge(&two(&[1], &[1]), &[1, 2]), 0);
        assert_eq!(judge(&two(&[], &[1]), &[1, 2]), 1, "its context claimed more than it had shown");
        assert_eq!(judge(&two(&[1], &[1]), &[1]), 1, "whoever replaced it did not");
    }

    #[test]
    fn only_an_unanswered_plain_write_may_have_replaced_anything() {
        let (mut oracle, lineage) = two(&[], &[]);
        let judge = |oracle: &Oracle| check_dots(oracle, 0, &lineage, &set(&[WriteId(1)]), &dots(&[1, 2])).len();
        let plain = acknowledged(&mut oracle, 20, WriteKind::Delete, Seen::Unknown);
        assert_eq!(judge(&oracle), 1, "it has said what it replaced");
        let open = oracle.begin(Write { seen: Seen::Unknown, ..oracle.write(plain).clone() });
        oracle.end(open, WriteStatus::Indeterminate, dunlin_core::base::Time(30));
        assert_eq!(judge(&oracle), 0);
        oracle.end(open, WriteStatus::NotWritten, dunlin_core::base::Time(30));
        assert_eq!(judge(&oracle), 1);
    }
}
