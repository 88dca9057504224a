//! Collects the keys that a backup must read again.

use super::io::{BackupIo, Consistency};
use dunlin_model::base::KeyPrefix;
use futures_util::future::select;
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

/// Time between two requests for changes. The nodes keep only their recent changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The same after a report with at most [`MAX_SMALL_REPORT_BYTES`] of keys.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SMALL_REPORT_BYTES: usize = 256 << 10;

/// Maximum size of the collected keys in bytes. Beyond it, the changes count as missed.
const MAX_BYTES: usize = 128 << 20;

/// The size that a key counts in addition to its length, in bytes.
const KEY_OVERHEAD_BYTES: usize = 48;

pub(super) struct ChangeFeed<'a, I: BackupIo> {
    io: &'a I,
    cursor: I::Cursor,
    changed: BTreeSet<Vec<u8>>,
    bytes: usize,
    poll_interval: Duration,
    has_missed_changes: bool,
    has_all_logs: bool,
    strong_prefixes: Vec<KeyPrefix>,
}

impl<'a, I: BackupIo> ChangeFeed<'a, I> {
    /// Starts at the present.
    pub(super) async fn start(io: &'a I) -> Result<Self, I::Error> {
        Ok(Self::after(io, io.changes(None).await?.cursor))
    }

    pub(super) fn after(io: &'a I, cursor: I::Cursor) -> Self {
        ChangeFeed {
            io,
            cursor,
            changed: BTreeSet::new(),
            bytes: 0,
            poll_interval: POLL_INTERVAL,
            has_missed_changes: false,
            has_all_logs: true,
            strong_prefixes: Vec::new(),
        }
    }

    pub(super) fn cursor(&self) -> I::Cursor {
        self.cursor.clone()
    }

    /// Returns the size of the collected keys in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_missed_changes(&self) -> bool {
        self.has_missed_changes
    }

    /// Returns whether each report since the last call has had the changes of every replica.
    pub(super) fn take_has_all_logs(&mut self) -> bool {
        std::mem::replace(&mut self.has_all_logs, true)
    }

    /// Adds the keys of all writes that have been committed by now. Cancel-safe.
    pub(super) async fn poll(&mut self) -> Result<(), I::Error> {
        let report = self.io.changes(Some(&self.cursor)).await?;
        self.cursor = report.cursor;
        self.has_all_logs &= report.has_all_logs;
        self.strong_prefixes = report.strong_prefixes;
        self.has_missed_changes |= report.keys.is_none() || self.bytes > MAX_BYTES;
        let keys = report.keys.unwrap_or_default();
        let is_small = size_of_keys(&keys) <= MAX_SMALL_REPORT_BYTES;
        self.poll_interval = if is_small { SLOW_POLL_INTERVAL } else { POLL_INTERVAL };
        for key in keys {
            let bytes = key.len() + KEY_OVERHEAD_BYTES;
            if self.changed.insert(key) {
                self.bytes += bytes;
            }
        }
        if self.has_missed_changes {
            self.changed.clear();
            self.bytes = 0;
        }
        Ok(())
    }

    pub(super) async fn poll_during<T>(
        &mut self,
        work: impl Future<Output = Result<T, I::Error>>,
    ) -> Result<T, I::Error> {
        let polling = async {
            loop {
                self.io.sleep(self.poll_interval).await;
                self.poll().await?;
            }
        };
        // Polling comes first, so that work which is always ready cannot starve it. It ends only with a failure.
        let (result, _) = select(pin!(polling), pin!(work)).await.factor_first();
        result
    }

    /// Returns the keys that have changed since the last call, or none if changes may have been missed.
    pub(super) async fn take(&mut self) -> Result<Vec<Vec<u8>>, I::Error> {
        self.poll().await?;
        self.bytes = 0;
        Ok(std::mem::take(&mut self.changed).into_iter().collect())
    }

    /// Like [`Self::take`], for one kind of key.
    pub(super) async fn take_only(&mut self, consistency: Consistency) -> Result<Vec<Vec<u8>>, I::Error> {
        self.poll().await?;
        let is_strong = |key: &[u8]| self.strong_prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        let wants_strong = consistency == Consistency::Strong;
        let (keys, others): (Vec<_>, _) =
            std::mem::take(&mut self.changed).into_iter().partition(|key| is_strong(key) == wants_strong);
        self.changed = others.into_iter().collect();
        self.bytes -= size_of_keys(&keys);
        Ok(keys)
    }
}

fn size_of_keys(keys: &[Vec<u8>]) -> usize {
    keys.iter().map(|key| key.len() + KEY_OVERHEAD_BYTES).sum()
}
