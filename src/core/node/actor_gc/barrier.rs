//! Waits until a shard has no work or hints left that could carry dots of older epochs.

use crate::node::context::{Context, Effect};
use crate::node::local::LocalStore;
use dunlin_model::base::Key;
use dunlin_store::Sequence;
use std::collections::BTreeSet;

/// Reports `Closed` once everything that was in flight when the GC layout became the only live layout has finished.
/// Later work comes from nodes that no longer allocate old dots.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    waiting: Option<Snapshot>,
    /// The last layout version reported as closed.
    closed: u64,
}

/// The work in flight when the barrier was set.
#[derive(Debug)]
struct Snapshot {
    version: u64,
    /// All earlier requests, sessions and storage operations have lower ids.
    id: u64,
    /// The newest hint to wait for. It is determined once the earlier appends are durable, as they may include hints.
    last_hint: Option<Sequence>,
    /// Keys whose updates were waiting for a disk read.
    keys: BTreeSet<Key>,
}

impl Barrier {
    pub(super) fn cancel(&mut self) {
        self.waiting = None;
    }

    /// Sets the barrier for a layout version if it is not set yet, and reports `Closed` once it is passed.
    pub(super) fn advance(&mut self, cx: &mut Context, store: &LocalStore, version: u64, oldest_request: Option<u64>) {
        if self.closed == version {
            return;
        }
        if self.waiting.as_ref().is_some_and(|snapshot| snapshot.version != version) {
            self.waiting = None;
        }
        let snapshot = self.waiting.get_or_insert_with(|| Snapshot {
            version,
            id: cx.next_id(),
            last_hint: None,
            keys: store.loads().updating_keys().cloned().collect(),
        });
        if snapshot.is_finished(store, oldest_request) {
            self.closed = version;
            self.waiting = None;
            cx.push(Effect::Closed { shard: cx.me.shard, version });
        }
    }
}

impl Snapshot {
    fn is_finished(&mut self, store: &LocalStore, oldest_request: Option<u64>) -> bool {
        self.keys.retain(|key| store.loads().waiting_updates(key).is_some());
        let is_later = |oldest: Option<u64>| oldest.is_none_or(|id| id > self.id);
        if self.last_hint.is_none() && is_later(store.oldest_append()) {
            self.last_hint = Some(store.hints().newest().unwrap_or_default());
        }
        let hints_delivered = self.last_hint.is_some_and(|last| store.hints().oldest().is_none_or(|hint| hint > last));
        self.keys.is_empty()
            && [oldest_request, store.loads().oldest(), store.oldest_append()].into_iter().all(is_later)
            && hints_delivered
    }
}
