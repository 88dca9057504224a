//! Records the keys that change in this node's store, and serves them to followers.

use super::entries::{Entries, MAX_LOG_BYTES, entry_bytes};
use crate::node::context::{Context, Effect};
use crate::node::local::Commit;
use crate::replication::{LogPosition, Message, Wait, WatchMessage};
use dunlin_model::base::{Key, NodeId, Nodes, Random, Time};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A node keeps recording for this long after the last poll, so that a watcher that has disconnected can resume.
const RETENTION: Duration = Duration::from_secs(600);

/// Maximum size of the entries in one message, in bytes.
const MAX_MESSAGE_BYTES: usize = 256 << 10;

/// The change log of a node. Its shards share it, so that a cursor needs only one position per node.
#[derive(Debug, Clone)]
pub(crate) struct ChangeLog(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Whether `State::entries` is set. Without watchers, a write costs only the load of this flag.
    is_recording: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    entries: Option<Entries>,
    /// The followers that have all entries and wait for the next one.
    waiting: Nodes,
    last_poll: Time,
    /// Draws the ids of logs.
    random: Random,
}

/// Returns the effect that delivers `message` from the node `me` to the node `to`, which may be the same.
pub(super) fn delivery(me: NodeId, to: NodeId, message: WatchMessage) -> Effect {
    let message = Message::Watch(message);
    if to == me { Effect::Loopback(message) } else { Effect::Send { to: Nodes::from_slice(&[to]), message } }
}

impl ChangeLog {
    pub(crate) fn new(random: Random) -> ChangeLog {
        let state = State { entries: None, waiting: Nodes::new(), last_poll: Time::default(), random };
        ChangeLog(Arc::new(Shared { is_recording: AtomicBool::new(false), state: Mutex::new(state) }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the key whose live versions `commit` has changed, and sends it to the waiting followers.
    pub(crate) fn on_commit(&self, cx: &mut Context, commit: &Commit) {
        if self.0.is_recording.load(Ordering::SeqCst)
            && let Some(key) = commit.changed_key().filter(|key| !key.is_internal())
            && let Some((followers, message)) = self.record(key, cx.now.time)
        {
            followers.into_iter().for_each(|to| cx.push(delivery(cx.me.node, to, message.clone())));
        }
    }

    /// Adds an entry. Returns the followers that wait for it and the message for them, if there are any.
    pub(super) fn record(&self, key: &Key, now: Time) -> Option<(Nodes, WatchMessage)> {
        let mut state = self.lock();
        if now.since(state.last_poll) > RETENTION {
            state.entries = None;
            state.waiting = Nodes::new();
            self.0.is_recording.store(false, Ordering::SeqCst);
        }
        let entries = state.entries.as_mut()?;
        let first = entries.end();
        entries.push(key.clone());
        let message = || WatchMessage::Entries { first, keys: vec![key.clone()], end: first.offset + 1 };
        (!state.waiting.is_empty()).then(|| (std::mem::take(&mut state.waiting), message()))
    }

    /// Returns the position of the next entry, if this node records changes.
    pub(super) fn end(&self) -> Option<LogPosition> {
        self.lock().entries.as_ref().map(Entries::end)
    }

    /// Returns an id that no late response to an earlier process has.
    pub(super) fn draw_id(&self) -> u64 {
        self.lock().random.u64()
    }

    /// Handles a poll, and returns the response if one is due now. The first poll starts the recording.
    pub(super) fn poll(&self, follower: NodeId, next: LogPosition, wait: Wait, now: Time) -> Option<WatchMessage> {
        let State { entries, waiting, last_poll, random } = &mut *self.lock();
        *last_poll = now;
        let entries = entries.get_or_insert_with(|| {
            self.0.is_recording.store(true, Ordering::SeqCst);
            Entries::new(LogPosition { log: random.u64().max(1), offset: 0 }, MAX_LOG_BYTES)
        });
        let end = entries.end().offset;
        let first = if entries.since(next).is_some() && next.offset <= end { next } else { entries.first() };
        let mut bytes = 0;
        let fits = |key: &&Key| {
            bytes += entry_bytes(key);
            bytes <= MAX_MESSAGE_BYTES
        };
        let keys: Vec<Key> = entries.since(first)?.take_while(fits).cloned().collect();
        if keys.is_empty() && !waiting.contains(&follower) {
            waiting.push(follower);
        }
        (!keys.is_empty() || wait == Wait::No || first != next).then_some(WatchMessage::Entries { first, keys, end })
    }
}
