//! The contents of a change log, and the sessions of its followers.

use super::entries::Entries;
use super::session::{MAX_MESSAGE_BYTES, Session};
use crate::control::View;
use crate::replication::{KeyPattern, LogPosition, LogRequest, LogUpdate, SessionBatch, WatchMessage};
use dunlin_model::base::{Key, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Time between two checks for lost messages. A check visits the sessions, but no watch and no pattern.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// Time between two searches for unused patterns.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// A log, a session and a prefix are kept for this long after their last use, so that a disconnected watcher can resume.
const RETENTION: Duration = Duration::from_secs(600);

/// Maximum size of the patterns in bytes. Unused ones are removed above half of it. A follower whose pattern does not fit
/// receives all keys.
const MAX_PATTERN_BYTES: usize = 64 << 20;

/// Maximum number of sessions. A follower uses one, but those of its earlier processes remain until they expire.
const MAX_SESSIONS: usize = 4_096;

/// A session accepts no further requests while this many wait for room in its queue.
const MAX_WAITING_REQUESTS: usize = 16_384;

/// How many entries of a wider pattern a subscription may search. Writes wait meanwhile, and a cursor can be forged.
const MAX_SEARCHED_ENTRIES: u64 = 8_192;

/// The number of clean restarts of one node for which a cursor stays valid without being used.
const MAX_PREDECESSORS: usize = 32;

/// Messages with their receivers.
pub(super) type Outgoing = Vec<(NodeId, WatchMessage)>;

/// A follower's node and its id of the session.
type SessionId = (NodeId, u64);

/// The changes of the keys that followers have subscribed to. The serialized form outlasts a clean restart.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Recording {
    end: LogPosition,
    /// The ids of the logs that this one continues, newest first.
    predecessors: Vec<u64>,
    entries: Entries<Interest>,
    /// The sum of all ticks. Other times are measured in it, so that they stay valid across a restart.
    age: Duration,
    last_used: Duration,
    last_sweep: Duration,
    #[serde(skip)]
    subscribers: BTreeMap<SessionId, Subscriber>,
}

/// The use of one pattern.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Interest {
    /// Includes ended sessions until the next sweep.
    #[serde(skip)]
    sessions: Vec<SessionId>,
    last_used: Duration,
}

#[derive(Debug)]
struct Subscriber {
    session: Session<LogUpdate>,
    waiting: VecDeque<LogRequest>,
    last_used: Duration,
    /// Whether a pattern did not fit, so that the subscription to all keys must stay.
    is_unfiltered: bool,
}

impl Recording {
    pub(super) fn new(log: u64, max_bytes: usize) -> Recording {
        Recording { end: LogPosition { log, offset: 0 }, entries: Entries::new(max_bytes), ..Recording::default() }
    }

    /// Continues a saved log under a new id, because a reverted disk can continue it a second time (continuation rule).
    pub(super) fn continue_as(mut self, log: u64, max_bytes: usize) -> Recording {
        self.entries.set_max_bytes(max_bytes);
        self.predecessors.insert(0, self.end.log);
        self.predecessors.truncate(MAX_PREDECESSORS);
        self.end.log = log;
        self
    }

    pub(super) fn end(&self) -> LogPosition {
        self.end
    }

    pub(super) fn is_expired(&self) -> bool {
        self.age > self.last_used + RETENTION
    }

    /// Returns whether a change of `key` must be recorded.
    pub(super) fn includes(&self, key: &Key) -> bool {
        self.entries.matching(key).next().is_some()
    }

    /// Adds an entry, and queues it for the sessions with a matching pattern.
    pub(super) fn record(&mut self, key: &Key) -> Outgoing {
        let first = self.end;
        self.end.offset += 1;
        self.entries.extend([(first.offset, key)]);
        let mut outgoing = Outgoing::new();
        let sessions: BTreeSet<_> = self.entries.matching(key).flat_map(|interest| &interest.sessions).collect();
        for id in sessions {
            let Some(Subscriber { session, .. }) = self.subscribers.get_mut(id) else { continue };
            session.push(LogUpdate::Entry(first.offset, key.clone()));
            if let Some(batch) = session.take_due() {
                outgoing.push((id.0, WatchMessage::Updates(first.log, batch)));
            }
        }
        outgoing
    }

    /// Handles a batch of `follower`, and returns the response if one is due.
    pub(super) fn serve(&mut self, follower: NodeId, mut batch: SessionBatch<LogRequest>) -> Option<WatchMessage> {
        let id = (follower, batch.session);
        let close = Some(WatchMessage::Close(batch.session));
        self.last_used = self.age;
        let mut subscriber = match self.subscribers.remove(&id) {
            Some(subscriber) => subscriber,
            None if batch.received > 0 => return close,
            None if self.subscribers.len() >= MAX_SESSIONS => return None,
            None => {
                let mut session = Session::new(batch.session);
                session.push(LogUpdate::Predecessors(self.predecessors.clone()));
                Subscriber { session, waiting: VecDeque::new(), last_used: self.age, is_unfiltered: false }
            }
        };
        subscriber.last_used = self.age;
        if subscriber.waiting.len() >= MAX_WAITING_REQUESTS {
            batch.items.clear();
        }
        let Some(requests) = subscriber.session.receive(batch) else { return close };
        subscriber.waiting.extend(requests);
        while subscriber.session.queued_bytes() < MAX_MESSAGE_BYTES
            && let Some(request) = subscriber.waiting.pop_front()
        {
            match request {
                LogRequest::Subscribe(pattern, from) => self.subscribe(id, &mut subscriber, pattern, from),
                LogRequest::Unsubscribe(pattern) if subscriber.is_unfiltered && pattern == KeyPattern::all() => {}
                LogRequest::Unsubscribe(pattern) => self.unsubscribe(id, &pattern),
                LogRequest::End => subscriber.session.push(LogUpdate::End(self.end.offset)),
            }
        }
        let due = subscriber.session.take_due();
        self.subscribers.insert(id, subscriber);
        Some(WatchMessage::Updates(self.end.log, due?))
    }

    pub(super) fn close(&mut self, follower: NodeId, session: u64) {
        self.subscribers.remove(&(follower, session));
    }

    /// Advances the time by [`TICK_INTERVAL`]. Returns the batches that must be sent again.
    pub(super) fn on_tick(&mut self, view: &View) -> Outgoing {
        self.age += TICK_INTERVAL;
        if self.age >= self.last_sweep + SWEEP_INTERVAL {
            self.sweep();
        }
        let mut outgoing = Outgoing::new();
        for ((node, _), Subscriber { session, .. }) in &mut self.subscribers {
            if view.is_up(*node) {
                session.on_tick();
                if let Some(batch) = session.take_due() {
                    outgoing.push((*node, WatchMessage::Updates(self.end.log, batch)));
                }
            } else {
                // The node may never return. If it does, it subscribes again and gets the entries from the log.
                session.drop_backlog();
            }
        }
        outgoing
    }

    fn subscribe(&mut self, id: SessionId, subscriber: &mut Subscriber, pattern: KeyPattern, from: u64) {
        let fits = self.entries.pattern_bytes() < MAX_PATTERN_BYTES || self.entries.state(&pattern).is_some();
        subscriber.is_unfiltered |= !fits;
        let interest = if fits { self.track(&pattern) } else { self.track(&KeyPattern::all()) };
        if !interest.sessions.contains(&id) {
            interest.sessions.push(id);
        }
        let end = self.end.offset;
        let searched_start = self.entries.start(&pattern).unwrap_or(end).max(end.saturating_sub(MAX_SEARCHED_ENTRIES));
        let oldest = self.entries.own_start(&pattern).unwrap_or(end).min(searched_start);
        let start = from.max(oldest).min(end);
        for (offset, key) in self.entries.since(&pattern, start).into_iter().flatten() {
            subscriber.session.push(LogUpdate::Entry(offset, key));
        }
        subscriber.session.push(LogUpdate::Subscribed { pattern, start, end });
    }

    fn unsubscribe(&mut self, id: SessionId, pattern: &KeyPattern) {
        if let Some(interest) = self.entries.state_mut(pattern) {
            interest.sessions.retain(|other| *other != id);
        }
    }

    /// Starts or continues to record the keys of `pattern`.
    fn track(&mut self, pattern: &KeyPattern) -> &mut Interest {
        // The skipped offset stands for the changes that were not recorded (subscription rule).
        if self.entries.start(pattern).is_none() {
            self.end.offset += 1;
        }
        let interest = self.entries.track(pattern, Some(self.end.offset));
        interest.last_used = self.age;
        interest
    }

    /// Removes the sessions and the patterns that have expired.
    fn sweep(&mut self) {
        self.last_sweep = self.age;
        self.subscribers.retain(|_, subscriber| self.age <= subscriber.last_used + RETENTION);
        let has_room = self.entries.pattern_bytes() < MAX_PATTERN_BYTES / 2;
        self.entries.retain(|pattern, interest, discarded_to| {
            if !interest.sessions.is_empty() {
                interest.last_used = self.age;
                interest.sessions.retain(|id| self.subscribers.contains_key(id));
            }
            let unused_for = self.age.saturating_sub(interest.last_used);
            // No client has a cursor for a single key. A prefix that has never overflowed the log is cheap to keep.
            let is_resumable =
                matches!(pattern, KeyPattern::Prefix(_)) && (unused_for <= RETENTION || discarded_to == 0);
            unused_for <= SWEEP_INTERVAL || (has_room && is_resumable)
        });
    }
}
