//! The change log that the shards of a node share: starts, ends and saves the recording.

use super::entries::MAX_LOG_BYTES;
use super::recording::{Outgoing, Recording};
use crate::control::View;
use crate::node::context::{Context, Effect};
use crate::node::local::Commit;
use crate::replication::{LogPosition, LogRequest, Message, SessionBatch, WatchMessage};
use dunlin_model::base::{Key, NodeId, Nodes, Random};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The change log of a node. Its shards share it, so that a cursor needs only one position per node.
#[derive(Debug, Clone)]
pub(crate) struct ChangeLog(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Whether `State::recording` is set. Without watchers, a write costs only the load of this flag.
    is_recording: AtomicBool,
    /// Writes of keys that nobody watches take only the shared lock.
    state: RwLock<State>,
    max_bytes: usize,
}

#[derive(Debug)]
struct State {
    recording: Option<Recording>,
    stopped_shards: usize,
    /// Draws the ids of logs, sessions and barriers.
    random: Random,
}

/// Returns the effect that delivers `message` from the node `me` to the node `to`, which may be the same.
pub(super) fn delivery(me: NodeId, to: NodeId, message: WatchMessage) -> Effect {
    let message = Message::Watch(message);
    if to == me { Effect::Loopback(message) } else { Effect::Send { to: Nodes::from_slice(&[to]), message } }
}

impl ChangeLog {
    /// Creates a log that continues `saved`, which is the result of [`Self::save`] in the previous run.
    pub(crate) fn new(mut random: Random, saved: Option<&[u8]>, max_bytes: usize) -> ChangeLog {
        let max_bytes = max_bytes.min(MAX_LOG_BYTES);
        let recording = saved.and_then(|bytes| rmp_serde::from_slice::<Recording>(bytes).ok());
        let recording = recording.map(|recording| recording.continue_as(random.u64().max(1), max_bytes));
        let is_recording = AtomicBool::new(recording.is_some());
        let state = RwLock::new(State { recording, stopped_shards: 0, random });
        ChangeLog(Arc::new(Shared { is_recording, state, max_bytes }))
    }

    /// Returns the maximum size of the entries in bytes.
    pub(super) fn max_bytes(&self) -> usize {
        self.0.max_bytes
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.0.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_recording(&self) -> bool {
        self.0.is_recording.load(Ordering::SeqCst)
    }

    /// Records the key whose live versions `commit` has changed, and sends it to the followers that have subscribed to it.
    pub(crate) fn on_commit(&self, cx: &mut Context, commit: &Commit) {
        if self.is_recording()
            && let Some(key) = commit.changed_key()
        {
            for (to, message) in self.record(key) {
                cx.push(delivery(cx.me.node, to, message));
            }
        }
    }

    /// Adds an entry if `key` matches a pattern.
    pub(super) fn record(&self, key: &Key) -> Outgoing {
        if key.is_internal() || !self.read().recording.as_ref().is_some_and(|recording| recording.includes(key)) {
            return Outgoing::new();
        }
        self.write().recording.as_mut().map(|recording| recording.record(key)).unwrap_or_default()
    }

    /// Notes that a shard has stopped. Records the keys of its appends `in_flight`, because they can still become durable
    /// (continuation rule).
    pub(crate) fn on_shard_stopped<'a>(&self, in_flight: impl Iterator<Item = &'a Key>) {
        for key in in_flight {
            self.record(key);
        }
        self.write().stopped_shards += 1;
    }

    /// Returns the log in serialized form, if it is recording and all `shards` have stopped.
    pub(crate) fn save(&self, shards: usize) -> Option<Vec<u8>> {
        let state = self.read();
        if state.stopped_shards < shards {
            return None;
        }
        rmp_serde::to_vec(state.recording.as_ref()?).ok()
    }

    /// Returns the position of the next entry, if this node records changes.
    pub(super) fn end(&self) -> Option<LogPosition> {
        self.read().recording.as_ref().map(Recording::end)
    }

    /// Returns an id that no late response to an earlier process has.
    pub(super) fn draw_id(&self) -> u64 {
        self.write().random.u64()
    }

    /// See [`Recording::serve`].
    pub(super) fn serve(&self, follower: NodeId, batch: SessionBatch<LogRequest>) -> Option<WatchMessage> {
        let state = &mut *self.write();
        let recording = state.recording.get_or_insert_with(|| {
            self.0.is_recording.store(true, Ordering::SeqCst);
            Recording::new(state.random.u64().max(1), self.max_bytes())
        });
        recording.serve(follower, batch)
    }

    pub(super) fn close(&self, follower: NodeId, session: u64) {
        if let Some(recording) = &mut self.write().recording {
            recording.close(follower, session);
        }
    }

    /// See [`Recording::on_tick`]. Also ends a recording that has expired.
    pub(super) fn on_tick(&self, view: &View) -> Outgoing {
        let mut state = self.write();
        if state.recording.take_if(|recording| recording.is_expired()).is_some() {
            self.0.is_recording.store(false, Ordering::SeqCst);
        }
        state.recording.as_mut().map(|recording| recording.on_tick(view)).unwrap_or_default()
    }
}
