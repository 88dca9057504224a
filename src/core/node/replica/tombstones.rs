//! The tombstones of deleted counters that wait for a hint check (purge rule).

use super::hint_rounds::{batch_delay, purge_layout};
use crate::node::context::Context;
use crate::replication::{CounterOperation, HintCheckMessage};
use dunlin_model::base::Time;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of tombstones that share a request.
const MAX_BATCH_TOMBSTONES: usize = 32_768;

/// Tombstones whose check has failed may take this much of a request. The rest is for tombstones of other partitions.
const MAX_REPEATED_TOMBSTONES: usize = MAX_BATCH_TOMBSTONES / 2;

/// Covers the wait for the next round, and the round itself. The batch delay is added.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// How long after a hint check its tombstones may be purged.
const CHECK_LIFETIME: Duration = Duration::from_secs(5);

/// Identifies a tombstone by the hashes of its key and of its live dots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tombstone {
    pub(super) key_hash: u64,
    pub(super) live_hash: u64,
}

/// Tombstones, each with the milliseconds until its next attempt if it fails the check and cannot join the next one.
pub(super) type Batch = BTreeMap<Tombstone, u64>;

#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// The tombstones for the next request. A check counts only for tombstones that existed before it was requested.
    waiting: Batch,
    /// The earliest time for the next request, once tombstones wait.
    next_request: Option<Time>,
    request: Option<Request>,
    passed: Option<Passed>,
}

#[derive(Debug)]
struct Request {
    id: u64,
    deadline: Time,
    tombstones: Batch,
}

/// The tombstones for which the last check found no hints.
#[derive(Debug)]
struct Passed {
    layout: u64,
    until: Time,
    tombstones: BTreeSet<Tombstone>,
}

impl Tombstones {
    /// Adds a tombstone to the next request. Returns false if that is full.
    pub(super) fn enqueue(&mut self, tombstone: Tombstone, retry_delay_ms: u64) -> bool {
        if self.waiting.len() >= MAX_BATCH_TOMBSTONES {
            return false;
        }
        self.waiting.insert(tombstone, retry_delay_ms);
        true
    }

    /// Like [`Self::enqueue`], for a tombstone whose check has failed.
    pub(super) fn repeat(&mut self, tombstone: Tombstone, retry_delay_ms: u64) -> bool {
        self.waiting.len() < MAX_REPEATED_TOMBSTONES && self.enqueue(tombstone, retry_delay_ms)
    }

    /// Requests a check for the waiting tombstones. Returns the tombstones of a request that has timed out.
    pub(super) fn on_timer(&mut self, cx: &mut Context) -> Batch {
        self.passed.take_if(|passed| passed.until < cx.now.time);
        let timed_out = self.request.take_if(|request| request.deadline < cx.now.time);
        if self.next_request.is_none() && !self.waiting.is_empty() {
            self.next_request = Some(cx.now.time + batch_delay(cx));
        }
        if self.request.is_none()
            && self.next_request.is_some_and(|at| at <= cx.now.time)
            && purge_layout(cx).is_some()
            && let Some(first) = cx.view.layouts.members().into_iter().min()
        {
            let id = cx.next_id();
            let tombstones = std::mem::take(&mut self.waiting);
            self.next_request = None;
            self.request = Some(Request { id, deadline: cx.now.time + batch_delay(cx) + REQUEST_TIMEOUT, tombstones });
            cx.send(&[first], HintCheckMessage::Request { request: id });
        }
        timed_out.map(|request| request.tombstones).unwrap_or_default()
    }

    /// Iterates over the key hashes of the tombstones that wait for a check.
    pub(super) fn key_hashes(&self) -> impl Iterator<Item = u64> {
        let requested = self.request.iter().flat_map(|request| request.tombstones.keys());
        self.waiting.keys().chain(requested).map(|tombstone| tombstone.key_hash)
    }

    /// Ends the request `id` and returns its tombstones.
    pub(super) fn finish_request(&mut self, id: u64) -> Option<Batch> {
        self.request.take_if(|request| request.id == id).map(|request| request.tombstones)
    }

    pub(super) fn allow_purges(&mut self, now: Time, layout: u64, tombstones: BTreeSet<Tombstone>) {
        self.passed = Some(Passed { layout, until: now + CHECK_LIFETIME, tombstones });
    }

    /// Returns the purge of a tombstone that has just passed a check. Each check allows one attempt.
    pub(super) fn take_purge(&mut self, now: Time, tombstone: Tombstone) -> Option<CounterOperation> {
        let passed = self.passed.as_mut().filter(|passed| now <= passed.until)?;
        let purge = CounterOperation::Purge { live_hash: tombstone.live_hash, layout: passed.layout };
        passed.tombstones.remove(&tombstone).then_some(purge)
    }
}
