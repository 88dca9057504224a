//! Removes expired versions to reclaim their space (expiry rule). Readers hide them before that.
//!
//! A replica removes expired versions with an ordinary delete whose context covers only those versions. Every replica
//! schedules each TTL, a little later than the replica before it, and retries until the version is gone. So the duty
//! passes on whatever keeps a replica from performing it. A sweep over all keys finds the TTLs that the schedule has
//! lost in a crash or an overflow, or has postponed because the cluster time moved back.

use super::hint_rounds::{HintRounds, serve_hint_query};
use super::retention::{RetentionCheck, expiry_of};
use super::schedule::Schedule;
use super::tombstones::{Tombstone, Tombstones};
use crate::node::context::{AntiEntropyTimer, Context, NodeEvent, Timer};
use crate::node::local::{Change, Commit, Found, LocalStore, ReadTag, Replica};
use crate::replication::{Command, Condition, CounterOperation, HintCheckMessage, Operation, Options};
use dunlin_model::base::{Key, NodeId, Time, WallTime};
use dunlin_model::causal::{Counter, DotSet, is_deleted};
use dunlin_model::ring::PartitionId;
use dunlin_store::DiskSpace;
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Time between two passes while keys are about to expire.
const INTERVAL: Duration = Duration::from_millis(250);

/// Time between two passes while there is a backlog. The limit on deletes in flight then sets the rate.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(2);

/// The range of the time between two passes otherwise. They share the wake-up of an anti-entropy round if they can.
const MIN_IDLE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// How much later than the replica before it each replica deletes a version, in milliseconds.
const TAKEOVER_DELAY_MS: u64 = 1_000;

/// Time until a replica checks a key again after an attempt to delete it, in milliseconds.
const RETRY_DELAY_MS: u64 = 2_000;

/// Maximum time between two attempts to purge or fold a counter, in milliseconds.
const MAX_COUNTER_RETRY_DELAY_MS: u64 = 600_000;

/// The range of the limit on reads and deletes in flight. A shard divides its time by the requests in flight, so the lower
/// end leaves busy clients about half of it. A client would need more than the upper end to write faster.
const MIN_IN_FLIGHT: usize = 256;
const MAX_IN_FLIGHT: usize = 2_048;

/// The limit is at its upper end unless the shard has responded to a client within this time.
const CLIENTS_ACTIVE_FOR: Duration = Duration::from_secs(1);

/// Otherwise it grows by one for this many milliseconds by which the earliest check is overdue.
const BACKLOG_MS_PER_SLOT: u64 = 20;

/// Maximum number of scheduled keys that one pass examines, and the size of the records at which it stops reading.
const MAX_PASS_KEYS: usize = 4_096;
const MAX_PASS_BYTES: usize = 16 << 20;

/// The least rate of the sweep: 256 keys per second, about 1% of a core if none is cached.
const SWEEP_TIME_PER_KEY: Duration = Duration::from_micros(1_000_000 / 256);

/// A larger record counts as several keys of the sweep, which limits the least rate to 4 MiB per second.
const SWEEP_BYTES_PER_KEY: usize = 16 << 10;

/// The sweep reads this many further keys for each expired key that it finds. It therefore runs at full speed for as
/// long as one in this many keys has expired.
const SWEEP_KEYS_PER_EXPIRED: usize = 64;

/// The request that removes the expired versions of a key. It depends on those versions and not on the key's schema, which
/// may have changed since they expired.
pub(crate) enum Cleanup {
    Eventual(Box<Command>),
    Strong(Key),
}

#[derive(Debug, Default)]
pub(crate) struct Expiry {
    schedule: Schedule,
    retention: RetentionCheck,
    /// The earliest time that the schedule has lost since the last sweep began. The next sweep begins then.
    first_unscheduled: Option<WallTime>,
    /// The latest time at which a retry was scheduled.
    last_retry: Option<WallTime>,
    /// The partitions that the current sweep has not finished, each with the key hash at which it continues.
    unswept: VecDeque<(PartitionId, u64)>,
    /// The number of keys that the sweep may read.
    sweep_budget: usize,
    last_pass: Time,
    /// A tombstone leaves the schedule while it waits here.
    tombstones: Tombstones,
    hint_rounds: HintRounds,
}

impl Expiry {
    pub(crate) fn new(max_scheduled: usize) -> Self {
        Self { schedule: Schedule::new(max_scheduled), first_unscheduled: Some(WallTime(0)), ..Self::default() }
    }

    /// Schedules the committed versions that have a TTL.
    pub(crate) fn on_commit(&mut self, cx: &Context, commit: &Commit) {
        if let Change::Stored { key, object } = &commit.change
            && let Some(first) = object.versions.iter().filter_map(|version| expiry_of(&cx.view, key, version)).min()
        {
            self.add_key(turn_of(cx, commit.partition, first), key);
        }
    }

    /// Reads the keys that are due and advances the sweep. `deletes_in_flight` counts the deletes from earlier passes.
    pub(crate) fn on_timer(&mut self, cx: &mut Context, store: &mut LocalStore, deletes_in_flight: usize) {
        cx.timers.set(self.next_wake_up(cx), Timer::Expiry);
        self.hint_rounds.start_if_due(cx);
        for (tombstone, delay_ms) in self.tombstones.on_timer(cx) {
            self.repeat_check(cx, tombstone, delay_ms);
        }
        if !cx.view.time.is_confirmed(cx.now.time) || cx.disk.is_stalled() {
            return;
        }
        // If the cluster time has moved back, the scheduled retries are late by that amount.
        if self.last_retry.take_if(|at| at.0.saturating_sub(cx.now.wall.0) > RETRY_DELAY_MS).is_some() {
            self.first_unscheduled = Some(WallTime(0));
        }
        let in_flight = deletes_in_flight + store.loads().expiry_reads().count();
        let free_slots = self.in_flight_limit(cx, store).saturating_sub(in_flight);
        let is_checking = self.retention.advance(cx, store, in_flight);
        self.read_due(cx, store, free_slots);
        let has_backlog = self.schedule.first().is_some_and(|(at, _)| at <= cx.now.wall);
        if has_backlog || self.sweep(cx, store, free_slots) || is_checking {
            cx.timers.set(cx.now.time + BACKLOG_INTERVAL, Timer::Expiry);
        }
    }

    fn in_flight_limit(&self, cx: &Context, store: &LocalStore) -> usize {
        let has_clients = cx.client_latency.has_finished_within(cx.now.time, CLIENTS_ACTIVE_FOR);
        // Puts may be waiting for the space of expired values.
        if !has_clients || store.space() != DiskSpace::Available {
            return MAX_IN_FLIGHT;
        }
        let overdue_ms = self.schedule.first().map_or(0, |(at, _)| cx.now.wall.0.saturating_sub(at.0));
        (overdue_ms / BACKLOG_MS_PER_SLOT).saturating_add(MIN_IN_FLIGHT as u64).min(MAX_IN_FLIGHT as u64) as usize
    }

    /// Schedules the next check of the key with `hash`, and returns the delete for its expired versions, if any.
    pub(crate) fn on_local_read(&mut self, cx: &mut Context, hash: u64, found: Found) -> Option<Cleanup> {
        // The confirmation may have ended during the read.
        let (key, state) = match found.into_state() {
            Some(found) if cx.view.time.is_confirmed(cx.now.time) => found,
            _ => {
                self.retry(cx, hash);
                return None;
            }
        };
        let expiring =
            state.versions.iter().filter_map(|version| Some((expiry_of(&cx.view, &key, version)?, version.dot)));
        let expiring: SmallVec<[_; 1]> = expiring.collect();
        let due = turn_of(cx, cx.partition_of(&key), expiring.iter().min()?.0);
        if due > cx.now.wall {
            self.add_key(due, &key);
            return None;
        }
        let is_tombstone = is_deleted(&state.versions);
        if is_tombstone || Counter::of(&state.versions).is_some_and(|counter| counter.needs_fold()) {
            // A purge or a fold fails for as long as any node is down, so the delay doubles with each attempt.
            let delay = (cx.now.wall.0 - due.0).clamp(RETRY_DELAY_MS, MAX_COUNTER_RETRY_DELAY_MS);
            let tombstone = Tombstone { key_hash: key.hash64(), live_hash: state.live_hash() };
            let operation = if is_tombstone {
                self.tombstones.take_purge(cx.now.time, tombstone)
            } else {
                Some(CounterOperation::Expire)
            };
            if operation.is_some() || !self.tombstones.enqueue(tombstone, delay) {
                self.retry_after(cx, key.hash64(), delay);
            }
            return Some(Cleanup::Eventual(Box::new(counter_command(key, operation?))));
        }
        self.retry(cx, key.hash64());
        if !self.unswept.is_empty() && cx.now.wall.0 - due.0 > TAKEOVER_DELAY_MS {
            self.sweep_budget += SWEEP_KEYS_PER_EXPIRED;
            cx.timers.set(cx.timers.deadline(Timer::Expiry).min(cx.now.time + BACKLOG_INTERVAL), Timer::Expiry);
        }
        cx.emit(NodeEvent::VersionExpired);
        let expired: DotSet = expiring.into_iter().filter(|(at, _)| *at <= cx.now.wall).map(|(_, dot)| dot).collect();
        let is_whole =
            state.versions.iter().all(|version| !version.content.is_counter() && expired.contains(version.dot));
        // An idempotency record needs no step, because a repeat after its TTL may find it or not.
        if is_whole && cx.is_strong(&key) {
            return Some(Cleanup::Strong(key));
        }
        // A deleted counter beside a value of a later schema would never be purged, so it is removed like an expired value.
        let is_counter = cx.view.layouts.newest().counters.covers(key.as_bytes())
            || state.versions.iter().all(|version| version.content.is_counter());
        if is_counter
            && state.versions.iter().any(|version| version.content.is_counter() && expired.contains(version.dot))
        {
            return Some(Cleanup::Eventual(Box::new(counter_command(key, CounterOperation::Expire))));
        }
        let operation = Operation::Write { content: None, seen: Some(expired), condition: Condition::Always };
        Some(Cleanup::Eventual(Box::new(Command { key, operation, options: Options::default() })))
    }

    pub(crate) fn on_message(&mut self, cx: &mut Context, store: &LocalStore, from: NodeId, message: HintCheckMessage) {
        match message {
            HintCheckMessage::Request { request } => self.hint_rounds.on_request(cx, from, request),
            HintCheckMessage::Query { round, layout } => serve_hint_query(cx, store, from, round, layout),
            HintCheckMessage::Report { round, shard, shards, hinted } => {
                self.hint_rounds.on_report(cx, from, round, (shard, shards), hinted)
            }
            HintCheckMessage::Response { request, layout, hinted } => self.on_hint_check(cx, request, layout, &hinted),
        }
    }

    /// Returns the tombstones of a request to the schedule, to be purged unless their partition is in `hinted`.
    fn on_hint_check(&mut self, cx: &mut Context, request: u64, layout: u64, hinted: &BTreeSet<PartitionId>) {
        let Some(tombstones) = self.tombstones.finish_request(request) else { return };
        let mut passed = BTreeSet::new();
        for (tombstone, delay_ms) in tombstones {
            let partition = cx.view.layout().partitioning.partition_of_hash(tombstone.key_hash);
            if hinted.contains(&partition) {
                self.repeat_check(cx, tombstone, delay_ms);
            } else {
                // All replicas get the result of a round at the same time.
                self.retry_after(cx, tombstone.key_hash, turn_of(cx, partition, cx.now.wall).0 - cx.now.wall.0);
                passed.insert(tombstone);
            }
        }
        self.tombstones.allow_purges(cx.now.time, layout, passed);
        cx.timers.set(cx.now.time, Timer::Expiry);
    }

    /// Keeps a tombstone for the next hint check. That needs no read and no message of its own, and so no backoff.
    fn repeat_check(&mut self, cx: &Context, tombstone: Tombstone, delay_ms: u64) {
        if !self.tombstones.repeat(tombstone, delay_ms) {
            self.retry_after(cx, tombstone.key_hash, delay_ms);
        }
    }

    /// Returns the checks that the next run must schedule, earliest first. `in_flight` has the hashes of the keys that
    /// are being appended or checked.
    pub(crate) fn pending_checks(&self, in_flight: Vec<u64>) -> impl Iterator<Item = (WallTime, u64)> {
        let unscheduled = in_flight.into_iter().chain(self.tombstones.key_hashes());
        unscheduled.map(|hash| (WallTime(0), hash)).chain(self.schedule.iter())
    }

    /// Schedules a check of the key with `hash`.
    pub(crate) fn add(&mut self, at: WallTime, hash: u64) {
        let lost = self.schedule.add(at, hash);
        self.first_unscheduled = self.first_unscheduled.into_iter().chain(lost).min();
    }

    fn add_key(&mut self, at: WallTime, key: &Key) {
        let lost = self.schedule.add_key(at, key);
        self.first_unscheduled = self.first_unscheduled.into_iter().chain(lost).min();
    }

    fn retry(&mut self, cx: &Context, hash: u64) {
        self.retry_after(cx, hash, RETRY_DELAY_MS);
    }

    fn retry_after(&mut self, cx: &Context, hash: u64, delay_ms: u64) {
        self.last_retry = self.last_retry.max(Some(cx.now.wall));
        self.add(WallTime(cx.now.wall.0.saturating_add(delay_ms)), hash);
    }

    /// Reads up to `limit` of the keys that are due. A key that is gone needs no read.
    fn read_due(&mut self, cx: &mut Context, store: &mut LocalStore, limit: usize) {
        let mut slots = BTreeSet::new();
        let mut bytes = 0;
        for _ in 0..MAX_PASS_KEYS {
            let may_continue = slots.len() < limit && bytes < MAX_PASS_BYTES;
            let Some((_, hash)) = self.schedule.first().filter(|(at, _)| may_continue && *at <= cx.now.wall) else {
                break;
            };
            self.schedule.pop_first();
            let partition = cx.view.layout().partitioning.partition_of_hash(hash);
            let Some(replica) = store.get(partition) else { continue };
            if !cx.is_replica(partition) {
                continue;
            }
            for location in replica.table().index.candidates(hash) {
                if !can_delete(cx, partition, replica) {
                    self.retry(cx, hash);
                } else if slots.insert((partition, hash, location)) {
                    bytes += location.length as usize;
                }
            }
        }
        for (partition, hash, location) in slots {
            store.read_slot(cx, partition, (hash, location), ReadTag::Expiry(hash));
        }
    }

    fn next_wake_up(&self, cx: &Context) -> Time {
        let now = cx.now.time;
        let soon = WallTime(cx.now.wall.0.saturating_add(MAX_IDLE_INTERVAL.as_millis() as u64));
        if self.schedule.first().is_some_and(|(at, _)| at <= soon) {
            return now + INTERVAL;
        }
        let earliest = now + MIN_IDLE_INTERVAL;
        let round = cx.timers.deadline(AntiEntropyTimer::Round);
        if (earliest..=now + MAX_IDLE_INTERVAL).contains(&round) { round } else { earliest }
    }

    /// Reads up to `limit` further keys of the sweep. Returns whether it should continue at once.
    fn sweep(&mut self, cx: &mut Context, store: &mut LocalStore, limit: usize) -> bool {
        let elapsed = cx.now.time.since(std::mem::replace(&mut self.last_pass, cx.now.time)).min(MAX_IDLE_INTERVAL);
        if self.unswept.is_empty() && self.first_unscheduled.take_if(|at| *at <= cx.now.wall).is_some() {
            self.unswept = store.replicas().map(|(partition, _)| (partition, 0)).collect();
            // With a fixed order, a node that restarts often would never reach the last partitions.
            cx.random.shuffle(self.unswept.make_contiguous());
        }
        // Puts may be waiting for the space of expired values.
        let is_urgent = store.space() != DiskSpace::Available;
        let earned = std::mem::take(&mut self.sweep_budget) + elapsed.div_duration_f64(SWEEP_TIME_PER_KEY) as usize;
        let mut budget = if is_urgent { limit } else { limit.min(earned) };
        for _ in 0..self.unswept.len() {
            let Some((partition, from)) = self.unswept.pop_front() else { break };
            let Some(replica) = store.get(partition) else { continue };
            if !cx.is_replica(partition) {
                continue;
            }
            if !replica.is_readable() {
                self.unswept.push_back((partition, from));
                continue;
            }
            let mut slots = Vec::new();
            let mut next = None;
            for (hash, location) in replica.table().index.from(from) {
                if budget == 0 && slots.last().is_none_or(|(last, _)| *last != hash) {
                    next = Some(hash);
                    break;
                }
                budget = budget.saturating_sub(1 + location.length as usize / SWEEP_BYTES_PER_KEY);
                slots.push((hash, location));
            }
            for slot in slots {
                store.read_slot(cx, partition, slot, ReadTag::Expiry(slot.0));
            }
            if let Some(next) = next {
                self.unswept.push_front((partition, next));
                self.sweep_budget = earned.saturating_sub(limit).min(MAX_IN_FLIGHT);
                return is_urgent || self.sweep_budget > 0;
            }
        }
        false
    }
}

fn counter_command(key: Key, operation: CounterOperation) -> Command {
    Command { key, operation: Operation::Counter(operation), options: Options::default() }
}

/// Returns the time at which this replica deletes a version in `partition` that expires at `expires_at`.
fn turn_of(cx: &Context, partition: PartitionId, expires_at: WallTime) -> WallTime {
    let earlier = cx.primaries(partition).iter().take_while(|node| **node != cx.me.node).count();
    WallTime(expires_at.0.saturating_add(earlier as u64 * TAKEOVER_DELAY_MS))
}

/// Returns whether this node may coordinate a delete.
fn can_delete(cx: &Context, partition: PartitionId, replica: &Replica) -> bool {
    cx.is_primary(partition) && replica.is_readable()
}
