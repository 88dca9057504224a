//! Tracks the dots and contexts of writes, to derive facts that the oracle cannot observe itself.
//!
//! A plain write (one without a token) supersedes the values that its coordinator saw. Only the context in its response
//! reveals these values. The contexts of tokens are recorded only for [`check_dots`](crate::checkers::check_dots).

use super::copies::eventual;
use crate::checkers::{Lineage, Superseded, covers};
use crate::oracle::WriteId;
use dunlin_model::causal::{Dot, DotSet, Outline, Version, WriteMode};
use dunlin_model::policy::Conflicts;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The dots of values and the contexts of plain writes, taken from responses and from replication messages.
#[derive(Debug, Default)]
pub(super) struct CausalHistory {
    /// For each key, the known dot of each put.
    dots: BTreeMap<usize, BTreeMap<WriteId, Dot>>,
    /// For each key, the contexts in the responses to plain writes.
    contexts: BTreeMap<usize, Vec<(WriteId, DotSet)>>,
    /// For each key, the contents of the token of each write that had one.
    sent: BTreeMap<usize, Vec<(WriteId, Superseded)>>,
    /// For each key, the dot and the first replicated state of each plain put.
    replicated: BTreeMap<usize, BTreeMap<WriteId, (Dot, Replicated)>>,
    /// Plain puts that were durable only on replicas whose clocks were later reset (clock-reset rule).
    orphans: BTreeSet<WriteId>,
    /// Pairs of a plain put and a running node that received it with its full context, before or after a reset.
    received: BTreeSet<(WriteId, usize)>,
    /// Plain puts that such a node has stored.
    kept: BTreeSet<WriteId>,
    /// Plain puts that were in `kept` before they became orphans. Deliveries are not tracked while a put is in `kept`,
    /// so any node may have received them.
    previously_kept: BTreeSet<WriteId>,
    /// For each key, the version of each plain or conditional put.
    versions: BTreeMap<usize, BTreeMap<WriteId, Version>>,
    /// Pairs of a plain put and another put that has lost a race with it (race rule).
    races: Vec<(WriteId, WriteId)>,
}

impl CausalHistory {
    /// Records the dot under which a value was read or acknowledged.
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

    /// Records the context in the response to a plain write. Returns the known writes that the context covers.
    pub(super) fn claim(&mut self, key: usize, write: WriteId, context: DotSet) -> Vec<WriteId> {
        let dots = self.dots.entry(key).or_default();
        let claimed = dots.iter().filter(|(other, dot)| **other != write && covers(&context, **dot));
        let claimed = claimed.map(|(other, _)| *other).collect();
        self.contexts.entry(key).or_default().push((write, context));
        claimed
    }

    /// Records that a plain put is sent to a replica. Only the first state is kept, because later ones may include
    /// other writes.
    pub(super) fn replicated(&mut self, key: usize, write: WriteId, dot: Dot, state: Replicated) {
        self.replicated.entry(key).or_default().entry(write).or_insert((dot, state));
    }

    /// Records the version of a put when it first appears. Returns its races with the earlier puts that it does not supersede.
    pub(super) fn add_version(
        &mut self,
        key: usize,
        write: WriteId,
        new: &Version,
        supersedes: impl Fn(Dot) -> bool,
    ) -> &[(WriteId, WriteId)] {
        let known = self.races.len();
        let versions = self.versions.entry(key).or_default();
        if new.content.mode != WriteMode::WithContext && versions.insert(write, new.clone()).is_none() {
            for (other, earlier) in versions.iter().filter(|(_, earlier)| !supersedes(earlier.dot)) {
                if wins_race(new, earlier) {
                    self.races.push((write, *other));
                } else if wins_race(earlier, new) {
                    self.races.push((*other, write));
                }
            }
        }
        &self.races[known..]
    }

    /// Updates the orphans after a clock reset. `is_orphan` takes a key and a dot.
    pub(super) fn mark_orphans(&mut self, is_orphan: impl Fn(usize, Dot) -> bool) {
        for (key, puts) in &self.replicated {
            for (write, _) in puts.iter().filter(|(_, (dot, _))| is_orphan(*key, *dot)) {
                self.orphans.insert(*write);
                self.previously_kept.extend(self.kept.take(write));
            }
        }
    }

    /// Records that a running node received a state of `key` with this context.
    pub(super) fn delivered(&mut self, node: usize, key: usize, context: &DotSet) {
        for (write, (put, first)) in self.replicated.get(&key).into_iter().flatten() {
            let is_new = covers(context, *put) && !self.kept.contains(write);
            if is_new && eventual(&first.context).dots().all(|dot| covers(context, dot)) {
                self.received.insert((*write, node));
            }
        }
    }

    /// Records that a record of `key` with these dots became durable on a node.
    pub(super) fn stored(&mut self, node: usize, key: usize, dots: &DotSet) {
        let puts = self.replicated.get(&key).into_iter().flatten();
        let was_received =
            |write: &WriteId| self.received.contains(&(*write, node)) || self.previously_kept.contains(write);
        let kept = puts.filter(|(write, (put, _))| covers(dots, *put) && was_received(write));
        self.kept.extend(kept.map(|(write, _)| *write));
    }

    /// Returns the writes superseded by puts that `context` covers but that no client has observed.
    ///
    /// A context normally covers these writes too, but not necessarily after a clock reset (clock-reset rule).
    /// `on_disks` returns the key's states on all disks. It is called only for orphans.
    pub(super) fn superseded_by_unobserved(
        &self,
        key: usize,
        context: &DotSet,
        on_disks: impl FnOnce() -> Option<Vec<Outline>>,
    ) -> Vec<Link> {
        let Some((dots, replicated)) = self.dots.get(&key).zip(self.replicated.get(&key)) else { return Vec::new() };
        let on_disks = LazyCell::new(on_disks);
        let is_forgotten = |dot: Dot| {
            let knows = |state: &Outline| covers(&state.context, dot) && !state.has(dot);
            !covers(context, dot) && on_disks.as_ref().is_some_and(|states| !states.iter().any(knows))
        };
        // The GC watermark also covers puts that survived on no replica, so it proves nothing.
        let names = |dot: Dot| dot.actor.epoch() >= context.gc_watermark() && covers(context, dot);
        let mut links = Vec::new();
        for (between, (_, state)) in
            replicated.iter().filter(|(write, (dot, _))| !dots.contains_key(write) && names(*dot))
        {
            let is_orphan = self.orphans.contains(between) && !self.kept.contains(between);
            for (victim, dot) in dots.iter().filter(|(_, dot)| state.supersedes(**dot)) {
                let link = if is_orphan && is_forgotten(*dot) { Link::Forgotten } else { Link::Known };
                links.push(link(*victim));
            }
        }
        links
    }

    /// Records the token of a write.
    pub(super) fn sent(&mut self, key: usize, write: WriteId, superseded: Superseded) {
        self.sent.entry(key).or_default().push((write, superseded));
    }

    /// Returns all known dots and contexts of a key.
    pub(super) fn lineage(&self, key: usize) -> Lineage {
        let dots = self.dots.get(&key).cloned().unwrap_or_default();
        let mut superseded = self.sent.get(&key).cloned().unwrap_or_default();
        let plain = self.contexts.get(&key).into_iter().flatten();
        superseded.extend(plain.map(|(write, context)| {
            let live = context.clone();
            let context = context.clone();
            (*write, Superseded { live, context })
        }));
        Lineage { dots, superseded, races: self.races.clone() }
    }
}

fn wins_race(winner: &Version, loser: &Version) -> bool {
    Conflicts::Auto.overwrites(winner, loser)
}

/// The state of a key in a coordinator's replication message.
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

/// A write that was superseded by a put that no client has observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    /// No clock reset has erased the fact, or a disk still records it. The value must not return.
    Known(WriteId),
    /// Clock resets have erased the fact from every disk. The value may be live or not.
    Forgotten(WriteId),
}

/// The result of recording a value's dot.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Learned {
    /// The dot was already recorded.
    AlreadyKnown,
    /// The value already has a different dot, so the write was applied twice.
    SecondDot,
    /// The dot is new, and the contexts of these plain writes cover it.
    ClaimedBy(Vec<WriteId>),
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::{Actor, Version};

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1), counter }
    }

    #[test]
    fn claim_is_found_whether_the_dot_or_the_context_comes_first() {
        let mut claims = CausalHistory::default();
        let (a, b, plain) = (WriteId(0), WriteId(1), WriteId(2));
        assert_eq!(claims.learn(0, a, dot(1)), Learned::ClaimedBy(vec![]));
        assert_eq!(claims.claim(0, plain, [dot(1), dot(2), dot(3)].into_iter().collect()), [a]);
        assert_eq!(claims.learn(0, b, dot(2)), Learned::ClaimedBy(vec![plain]));
        assert_eq!(claims.learn(0, b, dot(2)), Learned::AlreadyKnown);
        assert_eq!(claims.learn(0, b, dot(9)), Learned::SecondDot);
    }

    #[test]
    fn unobserved_put_links_its_superseded_writes_to_covering_contexts() {
        let dots = |counters: &[u64]| counters.iter().copied().map(dot).collect::<DotSet>();
        let mut claims = CausalHistory::default();
        let [superseded, sibling, unseen, unobserved] = [1, 2, 3, 4].map(WriteId);
        for write in [superseded, sibling, unseen] {
            claims.learn(0, write, dot(write.0.into()));
        }
        assert_eq!(claims.superseded_by_unobserved(0, &dots(&[4]), || None), []);
        claims.replicated(0, unobserved, dot(4), Replicated { live: dots(&[2, 4]), context: dots(&[1, 2, 4]) });
        claims.replicated(0, unobserved, dot(4), Replicated { live: dots(&[4]), context: dots(&[1, 2, 3, 4]) });
        assert_eq!(claims.superseded_by_unobserved(0, &dots(&[4]), || None), [Link::Known(superseded)]);
        assert_eq!(claims.superseded_by_unobserved(0, &dots(&[5]), || None), []);
        assert_eq!(claims.superseded_by_unobserved(0, &DotSet::from_gc_watermark(1), || None), []);
    }

    #[test]
    fn link_is_forgotten_only_after_a_reset_erases_it_from_all_disks() {
        let dots = |counters: &[u64]| counters.iter().copied().map(dot).collect::<DotSet>();
        let state =
            |live, seen| Outline { versions: [Version { dot: dot(live), content: () }].into(), context: dots(seen) };
        let (itself_alone, behind, covering) = (state(2, &[2]), state(1, &[1]), state(3, &[1, 3]));
        let mut claims = CausalHistory::default();
        let [victim, unobserved] = [1, 2].map(WriteId);
        let (known, forgotten) = ([Link::Known(victim)], [Link::Forgotten(victim)]);
        claims.learn(0, victim, dot(1));
        claims.replicated(0, unobserved, dot(2), Replicated { live: dots(&[2]), context: dots(&[1, 2]) });
        let links = |claims: &CausalHistory, seen, states| claims.superseded_by_unobserved(0, &dots(seen), || states);
        let not_covering = vec![itself_alone.clone(), behind];

        claims.mark_orphans(|_, _| false);
        assert_eq!(links(&claims, &[2], Some(not_covering.clone())), known, "no holder was reset");
        claims.mark_orphans(|_, _| true);
        assert_eq!(links(&claims, &[2], Some(not_covering.clone())), forgotten);
        assert_eq!(links(&claims, &[2], Some(vec![itself_alone, covering])), known, "another disk records the link");
        assert_eq!(links(&claims, &[2], None), known, "an unreadable disk may record the link");
        assert_eq!(
            links(&claims, &[1, 2], Some(not_covering)),
            known,
            "the response's context covers the superseded write"
        );
    }

    /// If a healthy node received and stored the full context, then losing the link is a bug in the core.
    #[test]
    fn orphan_is_binding_again_once_it_is_stored_with_its_context() {
        let dots = |counters: &[u64]| counters.iter().copied().map(dot).collect::<DotSet>();
        let mut claims = CausalHistory::default();
        let [victim, unobserved] = [1, 2].map(WriteId);
        let (known, forgotten) = ([Link::Known(victim)], [Link::Forgotten(victim)]);
        claims.learn(0, victim, dot(1));
        claims.replicated(0, unobserved, dot(2), Replicated { live: dots(&[2]), context: dots(&[1, 2]) });
        let links = |claims: &CausalHistory| claims.superseded_by_unobserved(0, &dots(&[2]), || Some(Vec::new()));
        claims.mark_orphans(|_, _| true);
        claims.delivered(1, 0, &dots(&[2]));
        claims.stored(1, 0, &dots(&[2]));
        assert_eq!(links(&claims), forgotten, "the put was delivered without its context");
        claims.delivered(2, 0, &dots(&[1, 2]));
        claims.stored(2, 0, &dots(&[3]));
        assert_eq!(links(&claims), forgotten, "the receiver has not stored the put");
        claims.stored(2, 0, &dots(&[2]));
        assert_eq!(links(&claims), known, "the receiver has stored the put with its context");
        claims.mark_orphans(|_, _| false);
        assert_eq!(links(&claims), known, "the reset affected a different disk");
        claims.delivered(3, 0, &dots(&[1, 2]));
        claims.mark_orphans(|_, _| true);
        assert_eq!(links(&claims), forgotten, "the receiver's disk was reset too");
        claims.stored(3, 0, &dots(&[2]));
        assert_eq!(links(&claims), known, "a slow disk stored the put after the reset");
    }
}
