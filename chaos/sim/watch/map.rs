//! A watcher's copy of the store.

use bytes::Bytes;
use dunlin_core::node::WatchEvent;
use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, DotSet, Outline};
use std::collections::BTreeMap;

/// The result of applying events.
#[derive(Default)]
pub(super) struct WatchedMap {
    /// The live dots of each key that has any.
    live: BTreeMap<Bytes, DotSet>,
    /// The last state of each key in any event, also from before a delete or a reset.
    last: BTreeMap<Key, Outline>,
    /// The highest revision of each strong key that has had a value.
    revisions: BTreeMap<Key, u64>,
}

impl WatchedMap {
    pub(super) fn live(&self) -> &BTreeMap<Bytes, DotSet> {
        &self.live
    }

    /// Stops comparing later events with the contexts of earlier ones. Revisions are still compared.
    pub(super) fn forget_contexts(&mut self) {
        self.last.retain(|key, _| self.revisions.contains_key(key));
    }

    /// Applies an event. Returns a description if it takes its key back to an older state.
    pub(super) fn apply(&mut self, event: &WatchEvent, is_strong: impl Fn(&Key) -> bool) -> Option<String> {
        let WatchEvent::Changed(key, state) = event else {
            if *event == WatchEvent::Reset {
                self.live.clear();
            }
            return None;
        };
        if state.versions.is_empty() {
            self.live.remove(key.as_bytes());
        } else {
            self.live.insert(Bytes::copy_from_slice(key.as_bytes()), state.live_dots());
        }
        let new = state.outline();
        let old = self.last.insert(key.clone(), new.clone()).unwrap_or_default();
        // The read of a strong key has no context, but its revisions are ordered.
        let went_back = match new.versions.first().map(|version| version.dot) {
            Some(dot) if dot.actor == Actor::STRONG && new.context == dot.into() => {
                let highest = self.revisions.insert(key.clone(), dot.counter);
                highest.is_some_and(|highest| dot.counter <= highest && !old.has(dot))
            }
            _ if self.revisions.contains_key(key) => false,
            // The first strong write of an adopted key can be a delete. Keep the context, to notice if a version returns.
            None if is_strong(key) => {
                self.last.insert(key.clone(), Outline { context: old.context.clone(), ..new.clone() });
                false
            }
            // The event of a deleted counter hides its versions. They reappear beside a concurrent increment.
            _ if old.versions.is_empty() && state.versions.iter().any(|version| version.content.is_counter()) => {
                new.live_dots().is_subset(&old.context)
            }
            _ => {
                new.versions.iter().any(|version| old.context.contains(version.dot) && !old.has(version.dot))
                    || old.versions.iter().any(|version| !new.context.contains(version.dot))
            }
        };
        went_back.then(|| format!("key {key} went back from {old:?} to {new:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::HybridTime;
    use dunlin_model::causal::{Content, Dot, Filled, Version, WriteMode};

    fn changed(live: &[u64], seen: &[u64]) -> WatchEvent {
        changed_by(Actor(1), live, seen)
    }

    fn changed_by(actor: Actor, live: &[u64], seen: &[u64]) -> WatchEvent {
        let dot = |counter: &u64| Dot { actor, counter: *counter };
        let content = Content {
            value: "v".into(),
            content_type: String::new(),
            metadata: Vec::new(),
            written_at: HybridTime::default(),
            expires_at: None,
            mode: WriteMode::Plain,
            chunks: None,
        };
        let versions = live.iter().map(|counter| Version { dot: dot(counter), content: content.clone().into() });
        let state = Filled { versions: versions.collect(), context: seen.iter().map(dot).collect() };
        WatchEvent::Changed(Key::new("k").unwrap(), state)
    }

    #[test]
    fn return_of_a_deleted_version_and_loss_of_a_new_one_are_reported() {
        for (older, newer) in [(changed(&[1], &[1]), changed(&[], &[1, 2])), (changed(&[], &[]), changed(&[1], &[1]))] {
            let mut map = WatchedMap::default();
            assert_eq!([&older, &newer, &newer].map(|event| map.apply(event, |_| false)), [None, None, None]);
            assert!(map.apply(&older, |_| false).is_some());
        }
    }

    #[test]
    fn adopted_key_can_be_deleted_but_must_not_return() {
        let mut map = WatchedMap::default();
        let [value, absent] = [changed(&[1], &[1]), changed(&[], &[])];
        assert_eq!([&value, &absent, &absent].map(|event| map.apply(event, |_| true)), [None, None, None]);
        assert!(map.apply(&value, |_| true).is_some());
    }

    #[test]
    fn strong_key_goes_back_if_an_earlier_revision_returns() {
        let reports = |states: &[&[u64]]| {
            let mut map = WatchedMap::default();
            states.iter().filter_map(|live| map.apply(&changed_by(Actor::STRONG, live, live), |_| true)).count()
        };
        assert_eq!(reports(&[&[2], &[3], &[3], &[], &[5]]), 0);
        assert_eq!((reports(&[&[3], &[2]]), reports(&[&[3], &[], &[3]])), (1, 1));
    }
}
