//! The client-visible state of a key, and the context tokens for it.

use dunlin_model::base::{HybridTime, Key, WallTime};
use dunlin_model::causal::{Actor, Content, Counter, Dot, DotSet, Filled, Token, TokenSecret, Version, is_deleted};
use dunlin_model::policy::Namespace;
use dunlin_model::register::ADOPTED_REVISION;
use dunlin_store::is_opaque;
use smallvec::SmallVec;
use std::sync::Arc;

/// One value as a client sees it. Plain writes with equal value, content type and metadata are merged into one sibling;
/// they typically result from a retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The dot of the newest merged version. It is the id of the sibling.
    pub dot: Dot,
    /// The content of the newest merged version, with the latest expiry time of all of them.
    pub content: Arc<Content>,
    /// The dots of all merged versions.
    pub dots: SmallVec<[Dot; 1]>,
}

/// The state of a key with expired versions hidden, equal versions merged, and a counter shown as one decimal value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyView {
    /// The siblings, newest first. A plain write that has won a race counts as the newest (race rule).
    pub values: Vec<Sibling>,
    /// The hash of all live dots, including those of expired versions.
    pub live_hash: u64,
    /// Whether any version, or a part of a counter, is hidden because it has expired (expiry rule).
    pub hides_expired: bool,
    /// Whether the conflict policy lets the newest sibling stand for all of them.
    pub newest_wins: bool,
    /// The size of the only value, if a listing has read the state without it.
    pub omitted_bytes: u64,
    context: DotSet,
    live: DotSet,
}

impl KeyView {
    /// Hides the versions that have expired at `now`, and applies the conflict policy of `namespace`.
    pub fn new(mut state: Filled, now: WallTime, namespace: &Namespace) -> KeyView {
        // A deleted counter looks the same before and after its tombstone is purged.
        if is_deleted(&state.versions) {
            state.versions.clear();
        }
        let live = state.live_dots();
        let live_hash = state.live_hash();
        let all = state.versions.len();
        let mut is_partly_expired = false;
        let mut values = Vec::with_capacity(all);
        if let Some(counter) = Counter::of(&state.versions) {
            is_partly_expired = counter.has_expired_part(now);
            if let Some(sibling) = Sibling::of_counter(&state.versions, now) {
                values.push(sibling);
            }
        }
        let conflicts = namespace.conflicts.unwrap_or_default();
        // The loser of a race expires with the winner (race rule).
        let has_lost = |loser: &Version| {
            state.versions.iter().any(|winner| winner.content.has_expired(now) && conflicts.overwrites(winner, loser))
        };
        for version @ Version { dot, content } in &state.versions {
            if !content.is_counter() && !content.has_expired(now) && !has_lost(version) {
                values.push(Sibling { dot: *dot, content: Arc::clone(content), dots: [*dot].into() });
            }
        }
        let visible: usize = values.iter().map(|sibling| sibling.dots.len()).sum();
        if values.len() > 1 {
            values.sort_by(|one, other| one.content.merge_key().cmp(&other.content.merge_key()));
            values.dedup_by(|next, kept| {
                let same = next.content.merges_with(&kept.content);
                if same {
                    *kept = kept.clone().merge(next.clone());
                }
                same
            });
            values.sort_by_key(|sibling| std::cmp::Reverse(sibling.recency()));
        }
        let winner = conflicts.winner(values.iter().map(|sibling| &*sibling.content));
        if let Some(position @ 1..) = winner
            && let Some(through_winner) = values.get_mut(..=position)
        {
            through_winner.rotate_right(1);
        }
        KeyView {
            values,
            live_hash,
            hides_expired: visible < all || is_partly_expired,
            newest_wins: winner.is_some(),
            omitted_bytes: 0,
            context: state.context,
            live,
        }
    }

    /// Returns false if the view of `state` is the same at all times.
    pub fn depends_on_time(state: &Filled) -> bool {
        state.versions.iter().any(|version| version.content.expires_at.is_some() || version.content.is_counter())
    }

    /// Returns the siblings that a GET shows.
    pub fn shown(&self) -> impl Iterator<Item = &Sibling> {
        self.values.iter().take(if self.newest_wins { 1 } else { self.values.len() })
    }

    /// Returns whether a GET shows a value that queries cannot examine.
    pub fn shows_opaque_value(&self) -> bool {
        self.shown().any(|sibling| is_opaque(&sibling.content))
    }

    /// Returns the hash that entity tags are compared with, or `None` if the key has no visible value.
    pub fn visible_hash(&self) -> Option<u64> {
        (!self.values.is_empty()).then_some(self.live_hash)
    }

    /// Returns whether a response with `token` showed this state, in which the key may have no value. Expiry does not
    /// change the hash, but a token from before the expiry covers the version that is now hidden.
    pub fn is_described_by(&self, token: &Token) -> bool {
        let visible: DotSet = self.values.iter().flat_map(|value| value.dots.iter().copied()).collect();
        let expired = self.live.difference(&visible);
        token.live_hash == self.visible_hash().unwrap_or(0) && expired.difference(&token.context) == expired
    }

    /// Returns a token that covers `values` and the versions that they superseded, but no other live version
    /// (write-context rule).
    pub fn token<'a>(&self, secret: &TokenSecret, key: &Key, values: impl Iterator<Item = &'a Sibling>) -> String {
        let returned: DotSet = values.flat_map(|value| value.dots.iter().copied()).collect();
        let mut context = if returned == self.live {
            self.context.clone()
        } else {
            let mut spared = self.live.difference(&returned);
            // A write with the dot of a renewed version supersedes the renewal too (renewal rule).
            let others = self.values.iter().filter(|value| !returned.contains(value.dot));
            spared.union(&others.filter_map(|value| value.content.renewed()).collect());
            self.context.without(&spared)
        };
        context.union(&returned);
        // All states without a value have one hash, because a purge must not invalidate their tags.
        Token { context, live_hash: self.visible_hash().unwrap_or(0) }.sign(secret, key, &returned)
    }
}

impl Sibling {
    /// Returns the value of the counter among `versions`, if it has one at `now`.
    fn of_counter(versions: &[Version], now: WallTime) -> Option<Sibling> {
        let states = versions.iter().filter(|version| version.content.is_counter());
        let (written_at, dot) = states.clone().map(|version| (version.content.written_at, version.dot)).max()?;
        let content = Counter::of(versions)?.visible(written_at, now)?;
        Some(Sibling { dot, content: Arc::new(content), dots: states.map(|version| version.dot).collect() })
    }

    /// Returns the revision that the value has if its key is strong, or `None` if it is not committed.
    pub fn revision(&self) -> Option<u64> {
        match self.dot.actor {
            Actor::STRONG => Some(self.dot.counter),
            Actor::UNCOMMITTED => None,
            _ => Some(ADOPTED_REVISION),
        }
    }

    /// Returns whether `id` names one of the versions that this sibling stands for.
    pub fn has_id(&self, id: &str) -> bool {
        self.dots.iter().any(|dot| dot.to_string() == id)
    }

    fn recency(&self) -> (HybridTime, Dot) {
        (self.content.written_at, self.dot)
    }

    fn merge(self, other: Sibling) -> Sibling {
        let (mut newer, older) = if self.recency() >= other.recency() { (self, other) } else { (other, self) };
        let expires_at = newer.content.expires_at.zip(older.content.expires_at).map(|(a, b)| a.max(b));
        Arc::make_mut(&mut newer.content).expires_at = expires_at;
        newer.dots.extend(older.dots);
        newer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::WriteMode;

    fn dot(counter: u64) -> Dot {
        Dot { actor: Actor(1), counter }
    }

    fn version(counter: u64, value: &'static str, expires_ms: Option<u64>) -> Version {
        let content = Content {
            value: value.into(),
            content_type: "t/x".into(),
            metadata: Vec::new(),
            written_at: HybridTime::from_wall(WallTime(counter)),
            expires_at: expires_ms.map(WallTime),
            mode: WriteMode::Plain,
            chunks: None,
        };
        Version { dot: dot(counter), content: content.into() }
    }

    fn view(versions: Vec<Version>) -> KeyView {
        let context = (1..10).map(dot).collect();
        KeyView::new(Filled { versions: versions.into(), context }, WallTime(100), &Namespace::default())
    }

    fn covered(view: &KeyView, values: &[Sibling]) -> DotSet {
        let (secret, key) = (TokenSecret::new([1; 32]), Key::new("k").unwrap());
        let text = view.token(&secret, &key, values.iter());
        Token::verify(&[secret], &key, &text).unwrap().context
    }

    #[test]
    fn equal_versions_are_merged_and_all_are_covered() {
        let view = view(vec![version(1, "a", Some(500)), version(2, "b", None), version(3, "a", Some(400))]);
        let merged: Vec<_> = view.values.iter().map(|sibling| (sibling.dot, sibling.dots.len())).collect();
        assert_eq!(merged, [(dot(3), 2), (dot(2), 1)]);
        assert_eq!(view.values[0].content.expires_at, Some(WallTime(500)));
        assert_eq!(covered(&view, &view.values), (1..10).map(dot).collect());
    }

    #[test]
    fn equal_values_merge_only_if_both_are_plain() {
        let mut oldest = version(1, "a", None);
        Arc::make_mut(&mut oldest.content).mode = WriteMode::WithContext;
        let view = view(vec![oldest, version(2, "a", None), version(3, "b", None)]);
        assert_eq!((view.values.len(), view.newest_wins), (3, false));
    }

    #[test]
    fn plain_write_follows_a_conditional_one_only_in_a_race() {
        for (written_at, first, is_resolved) in [(2, "plain", true), (5_000, "patched", false)] {
            let mut patched = version(written_at, "patched", None);
            Arc::make_mut(&mut patched.content).mode = WriteMode::Conditional;
            let view = view(vec![version(1, "plain", None), patched]);
            assert_eq!((&*view.values[0].content.value, view.newest_wins), (first.as_bytes(), is_resolved));
        }
    }

    #[test]
    fn loser_of_a_race_expires_with_the_winner() {
        let mut patched = version(2, "patched", None);
        Arc::make_mut(&mut patched.content).mode = WriteMode::Conditional;
        assert_eq!(view(vec![version(1, "plain", Some(100)), patched]).values, []);
        assert_eq!(view(vec![version(1, "older", None), version(2, "newer", Some(100))]).values, []);
    }

    #[test]
    fn expired_version_is_neither_visible_nor_covered() {
        let view = view(vec![version(1, "a", Some(100)), version(2, "b", Some(101))]);
        assert!(view.hides_expired && view.values.len() == 1);
        let context = covered(&view, &view.values);
        assert!(!context.contains(dot(1)) && context.contains(dot(2)) && context.contains(dot(9)));
    }

    #[test]
    fn gc_watermark_does_not_cover_a_sibling_that_was_not_returned() {
        let state = Filled {
            versions: vec![version(1, "a", None), version(2, "b", None)].into(),
            context: DotSet::from_gc_watermark(1),
        };
        let view = KeyView::new(state, WallTime(100), &Namespace::default());
        assert_eq!(covered(&view, &view.values), DotSet::from_gc_watermark(1));
        assert_eq!(covered(&view, &view.values[..1]), DotSet::from(dot(2)));
    }

    #[test]
    fn token_covers_only_the_returned_siblings() {
        let view = view(vec![version(1, "a", None), version(2, "b", None)]);
        let context = covered(&view, &view.values[..1]);
        assert!(context.contains(dot(2)) && !context.contains(dot(1)) && context.contains(dot(5)));
        assert!(covered(&view, &[]).difference(&(3..10).map(dot).collect()).is_empty());
    }
}
