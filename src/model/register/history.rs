//! The history of a namespace: its changes, and their numbering in each register. See docs/internals/history.md.

use crate::base::{Key, WallTime};
use crate::causal::{Content, Version};
use crate::filter::json_bytes;
use crate::ring::History;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The content type under which the changes of a restore are stored.
const RESTORED_TYPE: &str = "restored";

/// The request that has made a change.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Author {
    /// The name of the caller.
    pub caller: Arc<str>,
    /// A random id, which all writes of a transaction share.
    pub transaction: u64,
    /// Whether the request is part of a restore. Requires cluster version 6.
    #[serde(default)]
    pub is_restore: bool,
    /// The number of changes that the transaction has in the history of this change. Requires cluster version 6.
    #[serde(default)]
    pub changes: Option<u16>,
}

/// The cause of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// A write has stored a value, or has changed its expiry.
    Put,
    /// A write has removed the value.
    Delete,
    /// The value has expired.
    Expire,
}

/// One committed write. It is stored as the value of a key that [`History::key_of`] returns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The client's key.
    pub key: Key,
    /// The cause.
    pub kind: ChangeKind,
    /// The revision that the writer was told.
    pub revision: u64,
    /// When the change was recorded. It never decreases within a partition.
    pub time: WallTime,
    /// `None` for an expiry.
    pub author: Option<Author>,
    /// The new value.
    pub value: Option<RecordedValue>,
    /// The value that was replaced.
    pub previous: Option<RecordedValue>,
    /// Whether `previous` is stored without its bytes, because `value` has the same. Requires cluster version 6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_value: bool,
}

/// A value in a [`Change`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedValue {
    /// The revision that clients have seen.
    pub revision: u64,
    /// The value with its attributes. It names no chunks, because those are collected once the value is replaced.
    pub content: Arc<Content>,
    /// The size of the value in bytes, if `content` has only its attributes.
    pub omitted_bytes: Option<u64>,
}

/// The logs of all histories in one register.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HistoryLogs {
    /// The position at which a new log starts. It exceeds all positions from before a recovery (history-floor rule).
    floor: u64,
    /// By [`History::id`].
    logs: BTreeMap<u64, HistoryLog>,
}

/// The consecutive positions that the changes of one history have in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HistoryLog {
    /// The first position. From there on, changes expire in order until `shortened`.
    start: u64,
    /// The position of the next change.
    end: u64,
    /// The time of the last change, and its expiry time.
    time: WallTime,
    expires_at: WallTime,
    /// The first change after the retention was shortened, and its expiry time. It expires before earlier ones.
    shortened: Option<(u64, WallTime)>,
}

/// Fields are encoded by position, so only empty fields at the end are omitted.
impl Serialize for Author {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Author { caller, transaction, is_restore, changes } = self;
        match (is_restore, changes) {
            (false, None) => (caller, transaction).serialize(serializer),
            (true, None) => (caller, transaction, is_restore).serialize(serializer),
            _ => (caller, transaction, is_restore, changes).serialize(serializer),
        }
    }
}

impl Change {
    /// Returns the content type under which the change is stored.
    pub fn stored_type(&self) -> &'static str {
        if self.author.as_ref().is_some_and(|author| author.is_restore) { RESTORED_TYPE } else { "" }
    }

    /// Returns whether `content` is a change that a restore has made. It counts toward no quota, which would otherwise be
    /// full until the change expires.
    pub fn is_restored(key: &Key, content: &Content) -> bool {
        content.content_type == RESTORED_TYPE && History::id_in(key).is_some()
    }

    /// Removes the bytes of the previous value if they equal the new ones, as after a touch.
    pub fn share_value(&mut self) {
        if let (Some(value), Some(previous)) = (&self.value, &mut self.previous)
            && !value.content.value.is_empty()
            && value.content.value == previous.content.value
        {
            Arc::make_mut(&mut previous.content).value = Default::default();
            self.shares_value = true;
        }
    }

    /// Undoes [`Self::share_value`].
    pub fn unshare_value(&mut self) {
        if std::mem::take(&mut self.shares_value)
            && let (Some(value), Some(previous)) = (&self.value, &mut self.previous)
        {
            Arc::make_mut(&mut previous.content).value = value.content.value.clone();
        }
    }

    /// Returns the size of the key and the values in bytes of JSON.
    pub fn bytes(&self) -> usize {
        let contents = self.value.iter().chain(&self.previous).map(|value| &value.content);
        let values = contents.map(|content| content.bytes() - content.value.len() + json_bytes(&content.value));
        self.key.as_bytes().len() + values.sum::<usize>()
    }
}

impl RecordedValue {
    /// Records `version`, without its value if that is stored in chunks or has more than `max_bytes`.
    pub fn new(version: &Version, max_bytes: usize) -> RecordedValue {
        let revision = super::revision_of(Some(version));
        let mut recorded = RecordedValue { revision, content: Arc::clone(&version.content), omitted_bytes: None };
        recorded.limit(max_bytes);
        recorded
    }

    /// Keeps only the attributes of a value that is stored in chunks or has more than `max_bytes`.
    pub fn limit(&mut self, max_bytes: usize) {
        if self.content.is_chunked() || self.content.value.len() > max_bytes {
            self.omitted_bytes = Some(self.content.size());
            self.content =
                Arc::new(Content { value: Default::default(), chunks: None, ..Content::clone(&self.content) });
        }
    }
}

impl HistoryLogs {
    /// Returns empty logs whose positions are at least `floor`.
    pub fn starting_at(floor: u64) -> HistoryLogs {
        HistoryLogs { floor, logs: BTreeMap::new() }
    }

    pub(super) fn is_default(&self) -> bool {
        self.floor == 0 && self.logs.is_empty()
    }

    /// Returns the log of the history with this `id`.
    pub fn get(&self, id: u64) -> HistoryLog {
        let empty = HistoryLog { start: self.floor, end: self.floor, ..HistoryLog::default() };
        self.logs.get(&id).copied().unwrap_or(empty)
    }

    /// Adds a change at the time `now`. Returns its position and its time.
    pub fn append(&mut self, history: History, now: WallTime) -> (u64, WallTime) {
        let before = self.get(history.id);
        let time = before.time.max(now);
        let expires_at = history.expiry_of(time);
        let mut log = HistoryLog {
            start: before.start(time),
            end: before.end.saturating_add(1),
            time,
            expires_at,
            shortened: before.shortened.filter(|(_, at)| *at > time),
        };
        if expires_at < before.expires_at {
            log.shortened = Some((before.end, log.shortened.map_or(expires_at, |(_, at)| at.min(expires_at))));
        }
        self.logs.insert(history.id, log);
        (before.end, time)
    }

    /// Returns whether a stored change may expire later than its history now requires. `find` returns the history with an id,
    /// unless it is off.
    pub fn may_outlive(&self, find: impl Fn(u64) -> Option<History>) -> bool {
        self.logs.iter().any(|(id, log)| {
            log.shortened.is_some() || find(*id).is_none_or(|history| history.expiry_of(log.time) < log.expires_at)
        })
    }

    /// Returns whether a recovery may have discarded logs, whose changes are then stored until they expire.
    pub fn is_recovered(&self) -> bool {
        self.floor > 0
    }

    /// Removes the logs of the histories that were turned off, once their changes have expired.
    pub fn prune(&mut self, now: WallTime, is_on: impl Fn(u64) -> bool) {
        self.logs.retain(|id, log| log.expires_at > now || is_on(*id));
    }
}

impl HistoryLog {
    /// Returns the position from which the expired changes at the time `now` precede all others.
    pub fn start(&self, now: WallTime) -> u64 {
        self.shortened.filter(|(_, at)| *at <= now).map_or(self.start, |(position, _)| position)
    }

    /// Returns the position of the next change.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the time of the last change.
    pub fn time(&self) -> WallTime {
        self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: History = History { id: 7, retention_ms: 3_600_000, complete_from: WallTime(0) };

    #[test]
    fn positions_are_consecutive_and_times_never_decrease() {
        let mut logs = HistoryLogs::starting_at(100);
        assert_eq!(logs.append(HOUR, WallTime(50)), (100, WallTime(50)));
        assert_eq!(logs.append(History { id: 8, ..HOUR }, WallTime(10)), (100, WallTime(10)));
        assert_eq!(logs.append(HOUR, WallTime(40)), (101, WallTime(50)));
        assert_eq!((logs.get(7).start(WallTime(60)), logs.get(7).end()), (100, 102));
    }

    #[test]
    fn log_starts_after_the_changes_that_outlive_later_ones() {
        let mut logs = HistoryLogs::default();
        logs.append(HOUR, WallTime(0));
        logs.append(History { retention_ms: 800, ..HOUR }, WallTime(100));
        logs.append(HOUR, WallTime(200));
        assert_eq!([999, 1_000].map(|now| logs.get(7).start(WallTime(now))), [0, 1]);
        logs.append(HOUR, WallTime(2_000));
        assert_eq!(logs.get(7).start(WallTime(2_000)), 1);
    }

    #[test]
    fn log_is_removed_only_if_it_is_off_and_has_expired() {
        let mut logs = HistoryLogs::default();
        logs.append(HOUR, WallTime(0));
        logs.prune(WallTime(1), |_| false);
        logs.prune(WallTime(u64::MAX), |_| true);
        assert_eq!(logs.get(7).end(), 1);
        logs.prune(WallTime(u64::MAX), |_| false);
        assert!(logs.is_default());
    }
}
