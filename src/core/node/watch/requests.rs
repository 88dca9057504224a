//! The requests that wait at a follower, indexed by their patterns and their deadlines.

use super::pattern_map::PatternMap;
use crate::replication::{ChangesCommand, KeyPattern, LogPosition, Positions, WatchedKeys};
use dunlin_model::base::{Key, NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest wait of a request in milliseconds. It is shorter than the time after which an unused subscription ends.
const MAX_WAIT_MS: u64 = 20_000;

/// From this timeout on, in milliseconds, deadlines are rounded up so that idle watches share their wake-ups.
const ROUNDED_FROM_MS: u64 = 5_000;

/// Rounded deadlines are multiples of this number of microseconds.
const ROUNDING_US: u64 = 100_000;

/// A request without a response.
#[derive(Debug)]
pub(super) struct Request {
    command: ChangesCommand,
    patterns: Vec<KeyPattern>,
    started_at: Time,
    deadline: Time,
    /// The request is checked at this time even if nothing happens. It is not after the deadline.
    check_at: Time,
    /// For a barrier, the positions at which the logs ended after the request had arrived.
    ends: BTreeMap<NodeId, LogPosition>,
}

impl Request {
    pub(super) fn new(now: Time, command: ChangesCommand) -> Request {
        let mut deadline = now + Duration::from_millis(command.timeout_ms.min(MAX_WAIT_MS));
        if command.timeout_ms >= ROUNDED_FROM_MS {
            deadline = Time(deadline.0.next_multiple_of(ROUNDING_US));
        }
        Request {
            patterns: command.keys.patterns(),
            command,
            started_at: now,
            deadline,
            check_at: deadline,
            ends: BTreeMap::new(),
        }
    }

    pub(super) fn command(&self) -> &ChangesCommand {
        &self.command
    }

    pub(super) fn patterns(&self) -> &[KeyPattern] {
        &self.patterns
    }

    pub(super) fn started_at(&self) -> Time {
        self.started_at
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        now >= self.deadline
    }

    /// Returns whether the request is for a single key. Its reset costs only one read, so it is never delayed.
    pub(super) fn is_long_poll(&self) -> bool {
        matches!(self.command.keys, WatchedKeys::Key(_))
    }

    pub(super) fn advance_to(&mut self, positions: Positions) {
        self.command.after = Some(positions);
    }

    pub(super) fn set_barrier(&mut self, node: NodeId, end: LogPosition) {
        self.ends.insert(node, end);
    }

    pub(super) fn is_barrier_reached(&self, node: NodeId, copied: LogPosition) -> bool {
        self.ends.get(&node).is_some_and(|end| end.log == copied.log && end.offset <= copied.offset)
    }
}

/// The waiting requests, by the driver's ids.
#[derive(Debug, Default)]
pub(super) struct Requests {
    all: BTreeMap<u64, Request>,
    by_pattern: PatternMap<BTreeSet<u64>>,
    by_deadline: BTreeSet<(Time, u64)>,
}

impl Requests {
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn insert(&mut self, id: u64, request: Request) {
        for pattern in &request.patterns {
            self.by_pattern.get_or_insert_with(pattern, BTreeSet::new).insert(id);
        }
        self.by_deadline.insert((request.check_at, id));
        self.all.insert(id, request);
    }

    pub(super) fn remove(&mut self, id: u64) {
        let Some(request) = self.all.remove(&id) else { return };
        self.by_deadline.remove(&(request.check_at, id));
        for pattern in &request.patterns {
            let Some(ids) = self.by_pattern.get_mut(pattern) else { continue };
            ids.remove(&id);
            if ids.is_empty() {
                self.by_pattern.remove(pattern);
            }
        }
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Request> {
        self.all.get_mut(&id)
    }

    /// Moves the next check of a request to `at`, or to its deadline if that is earlier.
    pub(super) fn schedule_check(&mut self, id: u64, at: Time) {
        let Some(request) = self.all.get_mut(&id) else { return };
        self.by_deadline.remove(&(request.check_at, id));
        request.check_at = at.min(request.deadline);
        self.by_deadline.insert((request.check_at, id));
    }

    /// Returns the time of the earliest check, and its request.
    pub(super) fn first_deadline(&self) -> Option<(Time, u64)> {
        self.by_deadline.first().copied()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.all.keys().copied().collect()
    }

    pub(super) fn with_pattern(&self, pattern: &KeyPattern) -> impl Iterator<Item = u64> {
        self.by_pattern.get(pattern).into_iter().flatten().copied()
    }

    /// Returns the requests that watch one of `keys`. The requests of a pattern are visited once, however many keys match it.
    pub(super) fn watching<'a>(&self, keys: impl Iterator<Item = &'a Key>) -> BTreeSet<u64> {
        let mut visited = BTreeSet::new();
        let mut found = BTreeSet::new();
        for ids in keys.flat_map(|key| self.by_pattern.matching(key)) {
            if visited.insert(std::ptr::from_ref(ids)) {
                found.extend(ids);
            }
        }
        found
    }
}
