//! A bounded sequence of changed keys.

use crate::replication::LogPosition;
use dunlin_model::base::Key;
use std::collections::VecDeque;

/// Maximum size of a change log in bytes. It holds about 100,000 short keys.
pub(super) const MAX_LOG_BYTES: usize = 4 << 20;

/// The newest entries of one change log.
#[derive(Debug)]
pub(super) struct Entries {
    first: LogPosition,
    keys: VecDeque<Key>,
    bytes: usize,
    max_bytes: usize,
}

/// Returns the size that an entry counts toward limits, in bytes.
pub(super) fn entry_bytes(key: &Key) -> usize {
    size_of::<Key>() + key.as_bytes().len()
}

impl Entries {
    pub(super) fn new(first: LogPosition, max_bytes: usize) -> Entries {
        Entries { first, keys: VecDeque::new(), bytes: 0, max_bytes }
    }

    pub(super) fn first(&self) -> LogPosition {
        self.first
    }

    /// Returns the position of the next entry to be added.
    pub(super) fn end(&self) -> LogPosition {
        LogPosition { offset: self.first.offset.saturating_add(self.keys.len() as u64), ..self.first }
    }

    /// Adds an entry, and discards the oldest ones that no longer fit.
    pub(super) fn push(&mut self, key: Key) {
        self.bytes += entry_bytes(&key);
        self.keys.push_back(key);
        while self.bytes > self.max_bytes
            && let Some(oldest) = self.keys.pop_front()
        {
            self.bytes -= entry_bytes(&oldest);
            self.first.offset = self.first.offset.saturating_add(1);
        }
    }

    /// Returns the entries from `position` on, or `None` if it is in another log or its entry was discarded. A position
    /// after the end has no entries yet.
    pub(super) fn since(&self, position: LogPosition) -> Option<impl Iterator<Item = &Key>> {
        let skipped = position.offset.checked_sub(self.first.offset).filter(|_| position.log == self.first.log)?;
        Some(self.keys.range(skipped.min(self.keys.len() as u64) as usize..))
    }
}
