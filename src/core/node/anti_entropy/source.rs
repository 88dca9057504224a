//! The source's side of an exchange: answers from its durable state at once, and keeps no session.

use super::hash_range::HashRange;
use super::loads::Look;
use super::shard::{Shard, Turn};
use crate::base::{Key, Mutation, NodeId, Time, broken};
use crate::causal::{Actor, DotSet, Filled, Object};
use crate::replication::{ClockEntry, ClockNeed, ClockReport, Message, PulledObject};
use crate::ring::PartitionId;
use crate::store::RecordLocation;
use std::collections::BTreeMap;

/// Bytes of records after which an answer ends, by lengths as the index rounds them. One record more may
/// go over it.
const MAX_PULLED_BYTES: u64 = 1 << 20;

/// Most keys that one answer names for having vanished, a mebibyte at worst. With more the session fails, and the next begins
/// with a clock that needs none of them.
const MAX_VANISHED: usize = 1024;

/// Who pulls.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asker {
    pub(super) node: NodeId,
    pub(super) session: u64,
    /// Its actor, if it is filling.
    pub(super) filling: Option<Actor>,
}

/// One answer being put together.
#[derive(Debug)]
pub(super) struct PullJob {
    asker: Asker,
    partition: PartitionId,
    waiting: usize,
    objects: Vec<PulledObject>,
    /// Keys that a listing has to name, as they were when its slots were taken if none of these holds them.
    vanished: BTreeMap<Key, Filled>,
    /// Dots asked for, by key; empty in a listing.
    asked: BTreeMap<Key, DotSet>,
    unplaced: DotSet,
    next: Option<u64>,
    failed: bool,
}

impl Shard {
    /// Reports the clocks that differ from the asker's: durable ones, before any object is read.
    pub(super) fn serve_clocks(&mut self, turn: &mut Turn<'_>, from: NodeId, session: u64, clocks: &[ClockEntry]) {
        let mut reports = Vec::new();
        for entry in clocks {
            if !self.is_replica(entry.partition) {
                continue;
            }
            let replica = self.replica(entry.partition);
            replica.shown_clocks.forget_unused(turn.now.time);
            replica.recent_deletes.forget_old(turn.now.time);
            let clock = replica.shown_clock().clone();
            let (table, complete, voids) = (&replica.table, replica.is_whole(), replica.voids());
            let equal = clock.hash64() == entry.clock_hash;
            let leftovers = !table.residuals.is_empty();
            // Reported though the clocks may be equal: the asker lists, and what one of the two has superseded goes.
            let unequal = complete && entry.data_hash.is_some_and(|hash| hash != table.hash);
            if !equal || unequal || entry.need == ClockNeed::Always {
                // Of a replica that fills most keys have leftovers, and nobody lists it who is whole.
                if leftovers && (complete || entry.data_hash.is_none()) {
                    replica.shown_clocks.show(clock.hash64(), table.residuals.keys(), turn.now.time);
                }
                let partition = entry.partition;
                reports.push(ClockReport { partition, clock, complete, has_residuals: leftovers, resets: voids });
            }
        }
        let source = (self.me.actor, self.me.epoch);
        turn.send(&[from], Message::ClockResponse { session, source, clocks: reports, wall: turn.now.wall });
    }

    pub(super) fn serve_pull(
        &mut self,
        turn: &mut Turn<'_>,
        asker: Asker,
        partition: PartitionId,
        dots: &DotSet,
        listing_from: Option<u64>,
    ) {
        if let Some(actor) = asker.filling {
            // Recorded before anything is served: acknowledgements of the disk it had before are void.
            self.refilled.insert(asker.node, (actor, turn.now.time));
        }
        let id = self.number();
        let job = PullJob {
            asker,
            partition,
            // One for the job itself, so that it cannot end while its reads are being issued.
            waiting: 1,
            objects: Vec::new(),
            vanished: BTreeMap::new(),
            asked: BTreeMap::new(),
            unplaced: DotSet::default(),
            next: None,
            failed: !self.is_replica(partition),
        };
        self.pull_jobs.insert(id, job);
        match listing_from {
            Some(from) => self.pull_listing(turn, id, partition, from, dots),
            None => self.pull_dots(turn, id, partition, dots),
        }
        self.pull_step(turn, id);
    }

    fn pull_dots(&mut self, turn: &mut Turn<'_>, id: u64, partition: PartitionId, dots: &DotSet) {
        let page_objects = self.timings.page_objects;
        let table = &self.replica(partition).table;
        let (mut asked, mut unplaced): (BTreeMap<Key, DotSet>, DotSet) = Default::default();
        let mut bytes = 0;
        for dot in dots.dots().take(page_objects) {
            if bytes >= MAX_PULLED_BYTES {
                break;
            }
            let Some(key) = table.recent.key_of(dot) else {
                unplaced.insert(dot);
                continue;
            };
            bytes += table.index.candidates(key.hash64()).map(|place| u64::from(place.length)).sum::<u64>();
            asked.entry(key.clone()).or_default().insert(dot);
        }
        let keys: Vec<Key> = asked.keys().cloned().collect();
        let Some(job) = self.pull_jobs.get_mut(&id) else { return };
        job.waiting += keys.len();
        (job.asked, job.unplaced) = (asked, unplaced);
        for key in keys {
            self.look(turn, partition, &key, Look::Pull { job: id });
        }
    }

    /// Whole groups of slots only, for an index does not tell the keys of a group apart: every key from
    /// `from` up to the next group is in the answer, and perhaps some before `from`.
    fn pull_listing(&mut self, turn: &mut Turn<'_>, id: u64, partition: PartitionId, from: u64, clock: &DotSet) {
        let mut slots: Vec<(u64, RecordLocation)> = Vec::new();
        let (mut next, mut bytes, page_objects) = (None, 0, self.timings.page_objects);
        for (hash, place) in self.replica(partition).table.index.from(from) {
            let whole = slots.last().is_none_or(|(last, _)| *last != hash);
            if whole && (slots.len() >= page_objects || bytes >= MAX_PULLED_BYTES) {
                next = Some(hash);
                break;
            }
            bytes += u64::from(place.length);
            slots.push((hash, place));
        }
        let Some(job) = self.pull_jobs.get_mut(&id) else { return };
        job.waiting += slots.len();
        job.next = next;
        if !broken(Mutation::VanishedUnnamed) {
            self.name_vanished(id, HashRange { from, next }, clock, turn.now.time);
        }
        for slot in slots {
            self.look_slot(turn, partition, slot, Look::Pull { job: id });
        }
    }

    /// Keys of this range that were deleted lately are named, whatever has become of them (PROTOCOL R7). So are those that had a
    /// leftover when the clock `shown` was shown. A puller names that clock only if there were such keys.
    fn name_vanished(&mut self, id: u64, range: HashRange, shown: &DotSet, now: Time) {
        let Some(job) = self.pull_jobs.get_mut(&id) else { return };
        let Some(replica) = self.replicas.get_mut(job.partition) else { return };
        let nothing = replica.fill_durable(Object::default());
        let named = |key: &Key| (key.clone(), nothing.clone());
        job.vanished = replica.recent_deletes.keys_of(range).map(named).collect();
        if shown.is_empty() {
            return;
        }
        let Some(keys) = replica.shown_clocks.keys_of(shown.hash64(), range, now) else {
            job.failed = true;
            return;
        };
        job.vanished.extend(keys.map(named));
    }

    /// One object of a job was read, or could not be.
    pub(super) fn pull_object(&mut self, turn: &mut Turn<'_>, id: u64, found: Option<(Key, Filled)>) {
        let Some(job) = self.pull_jobs.get_mut(&id) else { return };
        match found {
            Some((key, state)) => {
                let dots = job.asked.get(&key).cloned().unwrap_or_default();
                job.vanished.remove(&key);
                job.objects.push(PulledObject { key, state, dots });
            }
            None => job.failed = true,
        }
        self.pull_step(turn, id);
    }

    fn pull_step(&mut self, turn: &mut Turn<'_>, id: u64) {
        let Some(job) = self.pull_jobs.get_mut(&id) else { return };
        job.waiting -= 1;
        if job.waiting > 0 {
            return;
        }
        let Some(mut job) = self.pull_jobs.remove(&id) else { return };
        job.failed |= job.vanished.len() > MAX_VANISHED;
        if !job.failed {
            job.objects.extend(job.vanished.into_iter().map(|(key, state)| PulledObject {
                key,
                state,
                dots: DotSet::EMPTY,
            }));
        }
        let voids = self.replica(job.partition).voids();
        let message = Message::PullResponse {
            session: job.asker.session,
            partition: job.partition,
            source: (self.me.actor, self.me.epoch),
            objects: job.objects,
            unknown_dots: job.unplaced,
            next: job.next,
            failed: job.failed,
            resets: voids,
            clients: self.presence.clients(turn.now.time),
        };
        turn.send(&[job.asker.node], message);
    }
}
