//! A follower's copy of one node's change log.

use super::entries::Entries;
use crate::replication::{LogPosition, NodePosition, WatchedKeys};
use dunlin_model::base::{Key, Time};
use std::time::Duration;

/// How long watches wait for a node's first response before they continue without the node.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A node is unreachable if it has not responded for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long after its last response an unreachable node may still delay the switch to a single replica, which costs two resets.
const RETURN_TIMEOUT: Duration = Duration::from_secs(4);

/// The follower stops polling a node and frees its copy when no request has needed it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The copy of a change log, and the state of the polling.
#[derive(Debug)]
pub(super) struct Source {
    /// `None` until the first response.
    entries: Option<Entries>,
    /// Whether the copy has ever reached the end of the log.
    has_caught_up: bool,
    /// The time of the last response, or of the first poll.
    last_response: Time,
    last_needed: Time,
    max_bytes: usize,
}

/// Whether the copy of a log is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    /// The follower is still copying the entries from before its start.
    Starting,
    Current,
    Unreachable,
}

impl Source {
    pub(super) fn new(now: Time, max_bytes: usize) -> Source {
        Source { entries: None, has_caught_up: false, last_response: now, last_needed: now, max_bytes }
    }

    pub(super) fn mark_needed(&mut self, now: Time) {
        self.last_needed = now;
    }

    pub(super) fn is_needed(&self, now: Time) -> bool {
        now.since(self.last_needed) < IDLE_TIMEOUT
    }

    pub(super) fn may_return(&self, now: Time) -> bool {
        now.since(self.last_response) < RETURN_TIMEOUT
    }

    pub(super) fn status(&self, now: Time) -> Status {
        let timeout = if self.entries.is_some() { RESPONSE_TIMEOUT } else { FIRST_RESPONSE_TIMEOUT };
        if now.since(self.last_response) >= timeout {
            Status::Unreachable
        } else if self.has_caught_up {
            Status::Current
        } else {
            Status::Starting
        }
    }

    /// Returns the position of the first entry that the copy lacks.
    pub(super) fn end(&self) -> LogPosition {
        self.entries.as_ref().map(Entries::end).unwrap_or_default()
    }

    /// Adds the entries of a response, which may be late or a duplicate. `end` is the offset at which the log ended.
    pub(super) fn extend(&mut self, now: Time, first: LogPosition, keys: &[Key], end: u64) {
        self.last_response = now;
        self.entries.take_if(|entries| first.log != entries.end().log || first.offset > entries.end().offset);
        let entries = self.entries.get_or_insert_with(|| Entries::new(first, self.max_bytes));
        let known = usize::try_from(entries.end().offset - first.offset).unwrap_or(usize::MAX);
        keys.iter().skip(known).for_each(|key| entries.push(key.clone()));
        self.has_caught_up |= entries.end().offset >= end;
    }

    /// Returns up to `limit` watched keys from `position` on, and advances it past them. If entries are missing, marks
    /// the gap and continues at the end.
    pub(super) fn read(&self, watched: &WatchedKeys, position: &mut NodePosition, limit: usize) -> Vec<Key> {
        let mut found = Vec::new();
        let Some(entries) = &self.entries else { return found };
        let Some(unread) = entries.since(position.next) else {
            *position = NodePosition { next: entries.end(), has_gap: true };
            return found;
        };
        for key in unread {
            if found.len() == limit {
                break;
            }
            position.next.offset = position.next.offset.saturating_add(1);
            found.extend(watched.contains(key).then(|| key.clone()));
        }
        found
    }
}
