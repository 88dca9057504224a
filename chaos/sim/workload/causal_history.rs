//! What contexts say: the only place where the harness looks into them.
//!
//! A write without token supersedes what its coordinator saw, which no client can know. Its answer's
//! context says it. What a token said is kept for [`check_exact`](super::checkers::check_exact) alone.

use crate::checkers::{Lineage, Superseded, covers};
use crate::oracle::WriteId;
use dunlin_core::causal::{Dot, DotSet, Outline};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// Dots of values and contexts of plain writes, as clients were shown them or, failing that, replicas.
#[derive(Debug, Default)]
pub(super) struct CausalHistory {
    /// Per key: the dots known so far.
    dots: BTreeMap<usize, BTreeMap<WriteId, Dot>>,
    /// Per key: the contexts answered to plain writes.
    contexts: BTreeMap<usize, Vec<(WriteId, DotSet)>>,
    /// Per key: what writes with a token had been shown, and what that covers.
    sent: BTreeMap<usize, Vec<(WriteId, Superseded)>>,
    /// Per key: plain puts as they first went to a replica, with their dots.
    replicated: BTreeMap<usize, BTreeMap<WriteId, (Dot, Replicated)>>,
    /// Those of them that were durable in damaged partitions alone (PROTOCOL R8).
    orphans: BTreeSet<WriteId>,
    /// Which running node was sent which of them with all that it had seen, before damage or after.
    received: BTreeSet<(WriteId, usize)>,
    /// Those that such a node has then stored.
    kept: BTreeSet<WriteId>,
    /// Those that were kept before they became orphans. Who was told meanwhile is not noted, so any node may have been.
    previously_kept: BTreeSet<WriteId>,
}

impl CausalHistory {
    /// A value was shown or acknowledged under this dot. Returns the plain writes that claim to have
    /// superseded it, and whether the value had another dot before.
    pub(super) fn learn(&mut self, key: usize, write: WriteId, dot: Dot) -> Learned {
        match self.dots.entry(key).or_default().insert(write, dot) {
            Some(before) if before == dot => return Learned::AlreadyKnown,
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

    /// A disk is damaged. `is_orphan` is asked about a dot of a key.
    pub(super) fn mark_orphans(&mut self, is_orphan: impl Fn(usize, Dot) -> bool) {
        for (key, puts) in &self.replicated {
            for (write, _) in puts.iter().filter(|(_, (dot, _))| is_orphan(*key, *dot)) {
                self.orphans.insert(*write);
                self.previously_kept.extend(self.kept.take(write));
            }
        }
    }

    /// A state of a key with this context reaches a running node.
    pub(super) fn delivered(&mut self, node: usize, key: usize, context: &DotSet) {
        for (write, (put, first)) in self.replicated.get(&key).into_iter().flatten() {
            let is_news = covers(context, *put) && !self.kept.contains(write);
            if is_news && first.context.dots().all(|dot| covers(context, dot)) {
                self.received.insert((*write, node));
            }
        }
    }

    /// A record of a key has become durable at a node, with the effect of these dots.
    pub(super) fn stored(&mut self, node: usize, key: usize, dots: &DotSet) {
        let puts = self.replicated.get(&key).into_iter().flatten();
        let was_told =
            |write: &WriteId| self.received.contains(&(*write, node)) || self.previously_kept.contains(write);
        let kept = puts.filter(|(write, (put, _))| covers(dots, *put) && was_told(write));
        self.kept.extend(kept.map(|(write, _)| *write));
    }

    /// What was superseded by puts that this context names and that no client was shown. A context usually covers that, too; one
    /// made after damage need not (PROTOCOL R8). `on_disks` gives the key's states on all disks, and is asked about orphans only.
    pub(super) fn superseded_by_unobserved(
        &self,
        key: usize,
        context: &DotSet,
        on_disks: impl FnOnce() -> Option<Vec<Outline>>,
    ) -> Vec<Link> {
        let Some((dots, replicated)) = self.dots.get(&key).zip(self.replicated.get(&key)) else { return Vec::new() };
        let on_disks = LazyCell::new(on_disks);
        let nobody_knows = |dot: Dot| {
            let knows = |state: &Outline| covers(&state.context, dot) && !state.has(dot);
            !covers(context, dot) && on_disks.as_ref().is_some_and(|states| !states.iter().any(knows))
        };
        // A floor covers also the puts that have survived nowhere.
        let names = |dot: Dot| dot.actor.epoch() >= context.gc_watermark() && covers(context, dot);
        let mut links = Vec::new();
        for (between, (_, state)) in
            replicated.iter().filter(|(write, (dot, _))| !dots.contains_key(write) && names(*dot))
        {
            let is_orphan = self.orphans.contains(between) && !self.kept.contains(between);
            for (victim, dot) in dots.iter().filter(|(_, dot)| state.supersedes(**dot)) {
                let link = if is_orphan && nobody_knows(*dot) { Link::Forgotten } else { Link::Known };
                links.push(link(*victim));
            }
        }
        links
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

/// A value that a put had superseded which no client was shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    /// A disk knows that, or no damage has given cause to forget it: the value must not return.
    Known(WriteId),
    /// Damage has taken that from all who knew, and no disk says otherwise: the value may be gone or not.
    Forgotten(WriteId),
}

/// What a value's dot told.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Learned {
    /// It was known.
    AlreadyKnown,
    /// The value had another dot before: one write was minted twice.
    SecondDot,
    /// New, and claimed by these plain writes.
    ClaimedBy(Vec<WriteId>),
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::causal::{Actor, Version};

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1), counter }
    }

    #[test]
    fn claims_are_found_whichever_comes_first() {
        let mut claims = CausalHistory::default();
        let (a, b, plain) = (WriteId(0), WriteId(1), WriteId(2));
        assert_eq!(claims.learn(0, a, dot(1)), Learned::ClaimedBy(vec![]));
        assert_eq!(claims.claim(0, plain, [dot(1), dot(2), dot(3)].into_iter().collect()), [a]);
        assert_eq!(claims.learn(0, b, dot(2)), Learned::ClaimedBy(vec![plain]));
        assert_eq!(claims.learn(0, b, dot(2)), Learned::AlreadyKnown);
        assert_eq!(claims.learn(0, b, dot(9)), Learned::SecondDot);
    }

    #[test]
    fn an_unshown_put_links_only_what_it_superseded_to_a_context_that_covers_it() {
        let dots = |counters: &[u64]| counters.iter().copied().map(dot).collect::<DotSet>();
        let mut claims = CausalHistory::default();
        let [superseded, sibling, unseen, unshown] = [1, 2, 3, 4].map(WriteId);
        for write in [superseded, sibling, unseen] {
            claims.learn(0, write, dot(write.0.into()));
        }
        assert_eq!(claims.superseded_by_unobserved(0, &dots(&[4]), || None), []);
        claims.replicated(0, unshown, dot(4), Replicated { live: dots(&[2, 4]), context: dots(&[1, 2, 4]) });
        claims.replicated(0, unshown, dot(4), Replicated { live: dots(&[4]), context: dots(&[1, 2, 3, 4]) });
        assert_eq!(claims.superseded_by_unobserved(0, &dots(&[4]), || None), [Link::Known(superseded)]);
        assert_eq!(claims.superseded_by_unobserved(0, &dots(&[5]), || None), []);
        assert_eq!(claims.superseded_by_unobserved(0, &DotSet::from_gc_watermark(1), || None), []);
    }

    /// Seeds 14063966 and 18280425.
    #[test]
    fn a_link_is_forgotten_only_after_damage_and_with_the_last_disk_that_knew_it() {
        let dots = |counters: &[u64]| counters.iter().copied().map(dot).collect::<DotSet>();
        let state =
            |live, seen| Outline { versions: [Version { dot: dot(live), content: () }].into(), context: dots(seen) };
        let (itself_alone, behind, knowing) = (state(2, &[2]), state(1, &[1]), state(3, &[1, 3]));
        let mut claims = CausalHistory::default();
        let [victim, unshown] = [1, 2].map(WriteId);
        let (known, forgotten) = ([Link::Known(victim)], [Link::Forgotten(victim)]);
        claims.learn(0, victim, dot(1));
        claims.replicated(0, unshown, dot(2), Replicated { live: dots(&[2]), context: dots(&[1, 2]) });
        let links = |claims: &CausalHistory, seen, states| claims.superseded_by_unobserved(0, &dots(seen), || states);
        let ignorant = vec![itself_alone.clone(), behind];

        claims.mark_orphans(|_, _| false);
        assert_eq!(links(&claims, &[2], Some(ignorant.clone())), known, "a sound holder had no cause to forget");
        claims.mark_orphans(|_, _| true);
        assert_eq!(links(&claims, &[2], Some(ignorant.clone())), forgotten);
        assert_eq!(links(&claims, &[2], Some(vec![itself_alone, knowing])), known, "some other state knows");
        assert_eq!(links(&claims, &[2], None), known, "a disk that cannot be read may know");
        assert_eq!(links(&claims, &[1, 2], Some(ignorant)), known, "the answer itself knows");
    }

    /// Disks that know nothing are no excuse where a sound one was told: that would be a defect of the core.
    #[test]
    fn an_orphan_binds_again_once_it_is_stored_with_its_context() {
        let dots = |counters: &[u64]| counters.iter().copied().map(dot).collect::<DotSet>();
        let mut claims = CausalHistory::default();
        let [victim, unshown] = [1, 2].map(WriteId);
        let (known, forgotten) = ([Link::Known(victim)], [Link::Forgotten(victim)]);
        claims.learn(0, victim, dot(1));
        claims.replicated(0, unshown, dot(2), Replicated { live: dots(&[2]), context: dots(&[1, 2]) });
        let links = |claims: &CausalHistory| claims.superseded_by_unobserved(0, &dots(&[2]), || Some(Vec::new()));
        claims.mark_orphans(|_, _| true);
        claims.delivered(1, 0, &dots(&[2]));
        claims.stored(1, 0, &dots(&[2]));
        assert_eq!(links(&claims), forgotten, "offered as itself alone");
        claims.delivered(2, 0, &dots(&[1, 2]));
        claims.stored(2, 0, &dots(&[3]));
        assert_eq!(links(&claims), forgotten, "its disk has failed to take it");
        claims.stored(2, 0, &dots(&[2]));
        assert_eq!(links(&claims), known, "it was on its way");
        claims.mark_orphans(|_, _| false);
        assert_eq!(links(&claims), known, "another disk was hit");
        claims.delivered(3, 0, &dots(&[1, 2]));
        claims.mark_orphans(|_, _| true);
        assert_eq!(links(&claims), forgotten, "that disk was hit, too");
        claims.stored(3, 0, &dots(&[2]));
        assert_eq!(links(&claims), known, "a slow disk has it after all");
    }
}
