//! Removes expired versions to reclaim their space (expiry rule). Readers hide them before that.
//!
//! One replica removes expired versions with an ordinary delete whose context covers only those versions. It finds them
//! in two ways: a schedule of the TTLs committed by this process, and a slow sweep over all keys. The sweep covers
//! restarts and overflows of the schedule.

use crate::node::context::{AntiEntropyTimer, Context, NodeEvent, Timer};
use crate::node::local::{Change, Commit, Found, LocalStore, ReadTag};
use crate::replication::{Command, Condition, Operation, Options};
use crate::store::RecordLocation;
use dunlin_model::base::{Key, Time, WallTime};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Time between two passes.
const INTERVAL: Duration = Duration::from_millis(250);

/// Number of passes that are batched into one wake-up while nothing is about to expire.
const IDLE_BATCH: u32 = 4;

/// Longest delay of an idle batch so that it can share the wake-up of an anti-entropy round.
const MAX_IDLE_DELAY: Duration = Duration::from_secs(2);

/// Maximum number of reads and deletes in flight. This allows about a thousand removals per second.
const MAX_IN_FLIGHT: usize = 256;

/// Keys that the sweep reads per pass: 256 per second, about 1% of a core if none is cached. With ten million keys and
/// three replicas, a sweep takes four hours.
const SWEEP_KEYS: usize = 64;

/// Keys that the sweep reads per pass if it has not found a TTL recently. The first sweep never slows down, because it
/// rebuilds the schedule that the restart has lost.
const IDLE_SWEEP_KEYS: usize = 4;

/// Average record size at which the sweep slows down. This limits it to 4 MiB per second.
const SWEEP_BYTES_PER_KEY: usize = 16 << 10;

/// Number of passes for which the sweep runs at full speed after it has found a TTL.
const ACTIVE_PASSES: u32 = 240;

/// Maximum number of partitions that one pass visits.
const SWEEP_PARTITIONS: usize = 64;

/// Pause between two sweeps.
const SWEEP_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// Expiry times and key hashes.
    schedule: BTreeSet<(WallTime, u64)>,
    max_scheduled: usize,
    /// The partitions that the current sweep has not finished, each with the key hash at which it continues.
    unswept: VecDeque<(PartitionId, u64)>,
    /// Whether a sweep has finished since the process started.
    has_swept: bool,
    sweep_paused_until: Time,
    /// Remaining passes at full speed.
    active_passes: u32,
}

impl Expiry {
    pub(crate) fn new(max_scheduled: usize) -> Self {
        Self { max_scheduled, ..Self::default() }
    }

    /// Schedules the committed versions that have a TTL.
    pub(crate) fn on_commit(&mut self, commit: &Commit) {
        if let Change::Stored { key, object } = &commit.change {
            object.versions.iter().filter_map(|version| version.content.expires_at).for_each(|at| self.add(at, key));
        }
    }

    /// Reads the keys that are due and advances the sweep. `deletes_in_flight` counts the deletes from earlier passes.
    pub(crate) fn on_timer(&mut self, cx: &mut Context, store: &mut LocalStore, deletes_in_flight: usize) {
        let (next, passes) = self.next_wake_up(cx);
        cx.timers.set(next, Timer::Expiry);
        let free_slots = MAX_IN_FLIGHT.saturating_sub(deletes_in_flight + store.loads().expiry_reads());
        if free_slots == 0 || !cx.view.time.is_confirmed(cx.now.time) {
            return;
        }
        for hash in self.take_due(cx.now.wall, free_slots) {
            let partition = cx.view.layout().partitioning.partition_of_hash(hash);
            if self.is_responsible(cx, store, partition) {
                let locations: Vec<_> = store.replica(partition).table().index.candidates(hash).collect();
                locations
                    .into_iter()
                    .for_each(|location| store.read_slot(cx, partition, (hash, location), ReadTag::Expiry));
            }
        }
        (0..passes).for_each(|_| self.sweep(cx, store));
    }

    /// Schedules a key's future expiries, and returns the delete for its expired versions, if any.
    pub(crate) fn on_local_read(&mut self, cx: &mut Context, found: Found) -> Option<Command> {
        let (key, state) = found.into_state()?;
        if state.versions.iter().any(|version| version.content.expires_at.is_some()) {
            self.active_passes = ACTIVE_PASSES;
        }
        // The confirmation may have ended during the read.
        if !cx.view.time.is_confirmed(cx.now.time) {
            return None;
        }
        let mut expired = DotSet::EMPTY;
        for version in &state.versions {
            match version.content.expires_at {
                Some(at) if at <= cx.now.wall => expired.insert(version.dot),
                Some(at) => self.add(at, &key),
                None => {}
            }
        }
        if expired.is_empty() {
            return None;
        }
        cx.emit(NodeEvent::VersionExpired);
        let operation = Operation::Write { content: None, seen: Some(expired), condition: Condition::Always };
        Some(Command { key, operation, options: Options::default() })
    }

    fn add(&mut self, expires_at: WallTime, key: &Key) {
        self.schedule.insert((expires_at, key.hash64()));
        if self.schedule.len() > self.max_scheduled {
            self.schedule.pop_last();
        }
    }

    /// Removes and returns the hashes of up to `limit` keys that are due.
    fn take_due(&mut self, wall: WallTime, limit: usize) -> Vec<u64> {
        let due =
            std::iter::from_fn(|| if self.schedule.first()?.0 <= wall { self.schedule.pop_first() } else { None });
        due.take(limit).map(|(_, hash)| hash).collect()
    }

    /// Returns the time of the next wake-up and the number of passes to run now.
    fn next_wake_up(&self, cx: &Context) -> (Time, u32) {
        let now = cx.now.time;
        let soon = WallTime(cx.now.wall.0.saturating_add(MAX_IDLE_DELAY.as_millis() as u64));
        let is_sweeping = self.active_passes > 0 && now >= self.sweep_paused_until;
        if is_sweeping || self.schedule.first().is_some_and(|(at, _)| *at <= soon) {
            return (now + INTERVAL, 1);
        }
        let (earliest, round) = (now + INTERVAL * IDLE_BATCH, cx.timers.deadline(AntiEntropyTimer::Round));
        (if (earliest..=now + MAX_IDLE_DELAY).contains(&round) { round } else { earliest }, IDLE_BATCH)
    }

    /// Returns whether this node is the first primary that is up, and its replica is readable. If two nodes both
    /// conclude so, both delete, which is harmless.
    fn is_responsible(&self, cx: &Context, store: &mut LocalStore, partition: PartitionId) -> bool {
        let first = cx.primaries(partition).iter().find(|node| cx.view.is_up(**node));
        first == Some(&cx.me.node) && store.replica(partition).is_readable()
    }

    /// Reads the next few keys of the sweep.
    fn sweep(&mut self, cx: &mut Context, store: &mut LocalStore) {
        if cx.now.time < self.sweep_paused_until {
            return;
        }
        if self.unswept.is_empty() {
            self.unswept = cx.shard_partitions().into_iter().map(|partition| (partition, 0)).collect();
            // With a fixed start, a node that restarts often would never reach the last partitions.
            self.unswept.rotate_left((cx.now.wall.0 as usize).checked_rem(self.unswept.len()).unwrap_or(0));
        }
        let mut keys = if self.active_passes > 0 || !self.has_swept { SWEEP_KEYS } else { IDLE_SWEEP_KEYS };
        let mut bytes = keys * SWEEP_BYTES_PER_KEY;
        self.active_passes = self.active_passes.saturating_sub(1);
        for _ in 0..SWEEP_PARTITIONS {
            let Some((partition, from)) = self.unswept.pop_front() else { break };
            // A replica that bootstraps after a restart must not wait for the next sweep.
            if cx.is_primary(partition) && store.get(partition).is_some_and(|replica| !replica.is_readable()) {
                self.unswept.push_back((partition, from));
                continue;
            }
            if !self.is_responsible(cx, store, partition) {
                continue;
            }
            let index = &store.replica(partition).table().index;
            let fits = |(_, location): &(u64, RecordLocation)| {
                let before = bytes;
                bytes = before.saturating_sub(location.length as usize);
                before > 0
            };
            let slots: Vec<_> = index.from(from).take(keys).take_while(fits).collect();
            let next = slots.last().and_then(|&(last, _)| index.from(last).find(|(hash, _)| *hash > last));
            if let Some((next, _)) = next {
                self.unswept.push_front((partition, next));
            }
            keys -= slots.len();
            slots.into_iter().for_each(|slot| store.read_slot(cx, partition, slot, ReadTag::Expiry));
            if keys == 0 || bytes == 0 {
                break;
            }
        }
        if self.unswept.is_empty() {
            (self.has_swept, self.sweep_paused_until) = (true, cx.now.time + SWEEP_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_yields_due_keys_in_order_and_drops_the_latest_when_full() {
        const MAX_SCHEDULED: usize = 100;
        let mut expiry = Expiry::new(MAX_SCHEDULED);
        expiry.schedule.extend([(WallTime(5), 50), (WallTime(3), 30), (WallTime(9), 90)]);
        assert_eq!(expiry.take_due(WallTime(5), 1), [30]);
        assert_eq!(expiry.take_due(WallTime(5), 9), [50]);
        assert_eq!(expiry.take_due(WallTime(8), 9), [0; 0]);
        expiry.schedule = (0..MAX_SCHEDULED as u64).map(|at| (WallTime(at), 1)).collect();
        expiry.add(WallTime(0), &Key::new("k").unwrap());
        let last = (WallTime(MAX_SCHEDULED as u64 - 2), 1);
        assert_eq!((expiry.schedule.len(), expiry.schedule.last()), (MAX_SCHEDULED, Some(&last)));
    }
}
