//! What of a key's state a client is shown, and the token that covers just that.

use crate::base::{HybridTime, Key, WallTime};
use crate::causal::{Content, Dot, DotSet, Filled, Token, TokenSecret, Version};
use smallvec::SmallVec;
use std::sync::Arc;

/// One value as a client sees it: a version, or several that are equal in value, type and metadata
/// (a client's own retry after a lost answer makes such).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The version that stands for all.
    pub dot: Dot,
    /// What was written; it expires when the last of the equal ones does.
    pub content: Arc<Content>,
    /// Every version this value stands for.
    pub dots: SmallVec<[Dot; 1]>,
}

/// A key's state in the eyes of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyView {
    /// Newest first.
    pub values: Vec<Sibling>,
    /// Hash of all live dots.
    pub live_hash: u64,
    /// Did time hide any version (PROTOCOL R16)?
    pub hides_expired: bool,
    context: DotSet,
    live: DotSet,
}

impl KeyView {
    /// The state at this moment of the reader's clock.
    pub(super) fn new(state: Filled, now: WallTime) -> KeyView {
        let (live, live_hash) = (state.live_dots(), state.live_hash());
        let all = state.versions.len();
        let unexpired =
            state.versions.into_iter().filter(|version| version.content.expires_at.is_none_or(|at| at > now));
        let mut values: Vec<Sibling> =
            unexpired.map(|Version { dot, content }| Sibling { dot, content, dots: [dot].into() }).collect();
        let visible = values.len();
        values.sort_by(|one, other| one.identity().cmp(&other.identity()));
        values.dedup_by(|next, kept| {
            let same = next.identity() == kept.identity();
            if same {
                *kept = kept.clone().merge(next.clone());
            }
            same
        });
        values.sort_by_key(|shown| std::cmp::Reverse(shown.recency()));
        KeyView { values, live_hash, hides_expired: visible < all, context: state.context, live }
    }

    /// The live hash, if there is anything to see: what entity tags are compared with.
    pub(super) fn visible_hash(&self) -> Option<u64> {
        (!self.values.is_empty()).then_some(self.live_hash)
    }

    /// The token for a client that was shown these values: it covers them and what they superseded, and
    /// no version the client has not seen (PROTOCOL R4).
    pub(super) fn token<'a>(
        &self,
        secret: &TokenSecret,
        key: &Key,
        values: impl Iterator<Item = &'a Sibling>,
    ) -> String {
        let shown: DotSet = values.flat_map(|value| value.dots.iter().copied()).collect();
        let mut context = self.context.without(&self.live.difference(&shown));
        context.union(&shown);
        Token { context, live_hash: self.live_hash }.sign(secret, key, &shown)
    }
}

impl Sibling {
    /// Returns whether `id` names one of the versions that this sibling stands for.
    pub(super) fn has_id(&self, id: &str) -> bool {
        self.dots.iter().any(|dot| dot.to_string() == id)
    }

    /// What a client can tell two values apart by.
    fn identity(&self) -> (&[u8], &str, &[(String, String)]) {
        (&self.content.value, &self.content.content_type, &self.content.metadata)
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
    use crate::causal::{Actor, Version};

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
        };
        Version { dot: dot(counter), content: content.into() }
    }

    fn view(versions: Vec<Version>) -> KeyView {
        let context = (1..10).map(dot).collect();
        KeyView::new(Filled { versions: versions.into(), context }, WallTime(100))
    }

    fn covered(view: &KeyView, values: &[Sibling]) -> DotSet {
        let (secret, key) = (TokenSecret::new([1; 32]), Key::new("k").unwrap());
        let text = view.token(&secret, &key, values.iter());
        Token::verify(&[secret], &key, &text).unwrap().context
    }

    #[test]
    fn equal_values_are_shown_once_and_covered_all() {
        let view = view(vec![version(1, "a", Some(500)), version(2, "b", None), version(3, "a", Some(400))]);
        let shown: Vec<_> = view.values.iter().map(|shown| (shown.dot, shown.dots.len())).collect();
        assert_eq!(shown, [(dot(3), 2), (dot(2), 1)]);
        assert_eq!(view.values[0].content.expires_at, Some(WallTime(500)));
        assert_eq!(covered(&view, &view.values), (1..10).map(dot).collect());
    }

    #[test]
    fn an_expired_version_is_neither_shown_nor_covered() {
        let view = view(vec![version(1, "a", Some(100)), version(2, "b", Some(101))]);
        assert!(view.hides_expired && view.values.len() == 1);
        let context = covered(&view, &view.values);
        assert!(!context.contains(dot(1)) && context.contains(dot(2)) && context.contains(dot(9)));
    }

    #[test]
    fn a_floor_does_not_cover_what_was_not_shown() {
        let state = Filled {
            versions: vec![version(1, "a", None), version(2, "b", None)].into(),
            context: DotSet::from_gc_watermark(1),
        };
        let view = KeyView::new(state, WallTime(100));
        assert_eq!(covered(&view, &view.values), DotSet::from_gc_watermark(1));
        assert_eq!(covered(&view, &view.values[..1]), DotSet::from(dot(2)));
    }

    #[test]
    fn a_token_covers_only_what_was_shown() {
        let view = view(vec![version(1, "a", None), version(2, "b", None)]);
        let context = covered(&view, &view.values[..1]);
        assert!(context.contains(dot(2)) && !context.contains(dot(1)) && context.contains(dot(5)));
        assert!(covered(&view, &[]).difference(&(3..10).map(dot).collect()).is_empty());
    }
}
