//! What contexts say: the only place where the harness looks into them.
//!
//! A write without token supersedes what its coordinator saw, which no client can know. Its answer's
//! context says it. What a token said is kept for [`check_exact`](super::checkers::check_exact) alone.

use super::WriteId;
use super::checkers::{Lineage, Superseded, covers};
use dunlin::causal::{Dot, DotSet};
use std::collections::BTreeMap;

/// Dots of values and contexts of plain writes, as clients were shown them or, failing that, replicas.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// Per key: the dots known so far.
    dots: BTreeMap<usize, BTreeMap<WriteId, Dot>>,
    /// Per key: the contexts answered to plain writes.
    contexts: BTreeMap<usize, Vec<(WriteId, DotSet)>>,
    /// Per key: what writes with a token had been shown, and what that covers.
    sent: BTreeMap<usize, Vec<(WriteId, Superseded)>>,
    /// Per key: plain puts as they first went to a replica, with their dots.
    replicated: BTreeMap<usize, BTreeMap<WriteId, (Dot, Replicated)>>,
}

impl Claims {
    /// A value was shown or acknowledged under this dot. Returns the plain writes that claim to have
    /// superseded it, and whether the value had another dot before.
    pub(super) fn learn(&mut self, key: usize, write: WriteId, dot: Dot) -> Learned {
        match self.dots.entry(key).or_default().insert(write, dot) {
            Some(before) if before == dot => return Learned::Nothing,
            Some(_) => return Learned::SecondDot,
            None => {}
        }
        let contexts = self.contexts.get(&key).map_or(&[][..], Vec::as_slice);
        Learned::ClaimedBy(
            contexts.iter().filter(|(by, c)| *by != write && covers(c, dot)).map(|(by, _)| *by).collect(),
        )
    }

    /// A plain write was acknowledged with this context. Returns the known writes it claims.
    pub(super) fn claim(&mut self, key: usize, write: WriteId, context: DotSet) -> Vec<WriteId> {
        let dots = self.dots.entry(key).or_default();
        let claimed = dots.iter().filter(|(other, dot)| **other != write && covers(&context, **dot));
        let claimed = claimed.map(|(other, _)| *other).collect();
        self.contexts.entry(key).or_default().push((write, context));
        claimed
    }

    /// A plain put goes to a replica. Only the first state counts: later ones may have met other writes.
    pub(super) fn replicated(&mut self, key: usize, write: WriteId, dot: Dot, state: Replicated) {
        self.replicated.entry(key).or_default().entry(write).or_insert((dot, state));
    }

    /// What was superseded by puts that this context names and that no client was shown. A context usually covers that, too; one
    /// made after damage need not (PROTOCOL R8).
    pub(super) fn superseded_by_unshown(&self, key: usize, context: &DotSet) -> Vec<WriteId> {
        let Some((dots, replicated)) = self.dots.get(&key).zip(self.replicated.get(&key)) else { return Vec::new() };
        // A floor covers also the puts that have survived nowhere.
        let names = |dot: Dot| dot.actor.epoch() >= context.floor() && covers(context, dot);
        let links = replicated.iter().filter(|(write, (dot, _))| !dots.contains_key(write) && names(*dot));
        let victims = links.flat_map(|(_, (_, state))| dots.iter().filter(|(_, dot)| state.supersedes(**dot)));
        victims.map(|(write, _)| *write).collect()
    }

    /// A write goes out with a token.
    pub(super) fn sent(&mut self, key: usize, write: WriteId, superseded: Superseded) {
        self.sent.entry(key).or_default().push((write, superseded));
    }

    /// All that is known of a key in dots.
    pub(super) fn lineage(&self, key: usize) -> Lineage {
        let dots = self.dots.get(&key).cloned().unwrap_or_default();
        let mut superseded = self.sent.get(&key).cloned().unwrap_or_default();
        let plain = self.contexts.get(&key).into_iter().flatten();
        superseded.extend(plain.map(|(write, context)| {
            let (live, context) = (context.clone(), context.clone());
            (*write, Superseded { live, context })
        }));
        Lineage { dots, superseded }
    }
}

/// A key as a coordinator has sent it.
#[derive(Debug)]
pub(super) struct Replicated {
    pub(super) live: DotSet,
    pub(super) context: DotSet,
}

impl Replicated {
    fn supersedes(&self, dot: Dot) -> bool {
        covers(&self.context, dot) && !covers(&self.live, dot)
    }
}

/// What a value's dot told.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Learned {
    /// It was known.
    Nothing,
    /// The value had another dot before: one write was minted twice.
    SecondDot,
    /// New, and claimed by these plain writes.
    ClaimedBy(Vec<WriteId>),
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin::causal::Actor;

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1), counter }
    }

    #[test]
    fn claims_are_found_whichever_comes_first() {
        let mut claims = Claims::default();
        let (a, b, plain) = (WriteId(0), WriteId(1), WriteId(2));
        assert_eq!(claims.learn(0, a, dot(1)), Learned::ClaimedBy(vec![]));
        assert_eq!(claims.claim(0, plain, [dot(1), dot(2), dot(3)].into_iter().collect()), [a]);
        assert_eq!(claims.learn(0, b, dot(2)), Learned::ClaimedBy(vec![plain]));
        assert_eq!(claims.learn(0, b, dot(2)), Learned::Nothing);
        assert_eq!(claims.learn(0, b, dot(9)), Learned::SecondDot);
    }

    #[test]
    fn an_unshown_put_links_only_what_it_superseded_to_a_context_that_covers_it() {
        let dots = |counters: &[u64]| counters.iter().copied().map(dot).collect::<DotSet>();
        let mut claims = Claims::default();
        let [superseded, sibling, unseen, unshown] = [1, 2, 3, 4].map(WriteId);
        for write in [superseded, sibling, unseen] {
            claims.learn(0, write, dot(write.0.into()));
        }
        assert_eq!(claims.superseded_by_unshown(0, &dots(&[4])), []);
        claims.replicated(0, unshown, dot(4), Replicated { live: dots(&[2, 4]), context: dots(&[1, 2, 4]) });
        claims.replicated(0, unshown, dot(4), Replicated { live: dots(&[4]), context: dots(&[1, 2, 3, 4]) });
        assert_eq!(claims.superseded_by_unshown(0, &dots(&[4])), [superseded]);
        assert_eq!(claims.superseded_by_unshown(0, &dots(&[5])), []);
        assert_eq!(claims.superseded_by_unshown(0, &DotSet::sealed(1)), []);
    }
}
