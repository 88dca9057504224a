//! The queue between the core and the log of a simulated process.

use crate::engine::StoreResponses;
use crate::machine::{AppendResult, Process, RotationResult};
use dunlin_core::node::{Effect, StoreResponse};
use dunlin_model::base::Random;
use dunlin_model::causal::Actor;
use dunlin_store::{Body, Record};
use std::collections::{BTreeSet, VecDeque};

/// Appends and actor rotations that have not reached the log, in the order in which the core requested them.
#[derive(Default)]
pub(crate) struct LogQueue {
    entries: VecDeque<Entry>,
    /// Shards whose appends fail until they resume (failed-append rule).
    failed_shards: BTreeSet<usize>,
    /// Appends of failed shards, as (shard, id). They fail after the responses of the flush in progress, to keep the
    /// responses of a shard in order.
    rejected: Vec<(usize, u64)>,
    /// Whether a flush is scheduled or in progress.
    flushing: bool,
    /// The coordinated writes whose object record is queued or has failed, as (shard, id).
    unstored_writes: BTreeSet<(usize, u64)>,
}

enum Entry {
    Append { shard: usize, id: u64, record: Box<Record> },
    Rotate(Actor),
}

/// The result of one flush.
pub(crate) enum FlushResult {
    /// A batch has completed. `durable` is empty if the disk was full.
    Batch { responses: StoreResponses, durable: Vec<Record> },
    /// The log has switched from actor `before` to `actor`.
    Rotated { before: Actor, actor: Actor },
    /// The disk had no space for an actor rotation, which stays in the queue.
    RotationDeferred,
    /// The log has failed, and the process must exit.
    Poisoned,
}

impl LogQueue {
    /// Queues an append. Returns `false` if it is rejected because an earlier append of the shard has failed.
    pub(super) fn push_append(&mut self, shard: usize, id: u64, record: Record) -> bool {
        let accepted = !self.failed_shards.contains(&shard);
        if accepted {
            self.entries.push_back(Entry::Append { shard, id, record: Box::new(record) });
        } else {
            self.rejected.push((shard, id));
        }
        accepted
    }

    pub(super) fn has_unstored_writes(&self) -> bool {
        !self.unstored_writes.is_empty()
    }

    pub(crate) fn note_coordinated(&mut self, append: &Effect) {
        if let Effect::Append { shard, id, record: Record { body: Body::Object { .. }, .. } } = append {
            self.unstored_writes.insert((*shard, *id));
        }
    }

    pub(super) fn push_rotation(&mut self, actor: Actor) {
        self.entries.push_back(Entry::Rotate(actor));
    }

    pub(crate) fn resume(&mut self, shard: usize) {
        self.failed_shards.remove(&shard);
    }

    /// Returns the appends rejected since the last call, as (shard, id).
    pub(crate) fn take_rejected(&mut self) -> Vec<(usize, u64)> {
        std::mem::take(&mut self.rejected)
    }

    /// Returns whether the caller must schedule a flush: entries are queued and no flush is in progress.
    pub(super) fn begin_flush(&mut self) -> bool {
        let begins = !self.flushing && !self.entries.is_empty();
        self.flushing |= begins;
        begins
    }

    pub(crate) fn end_flush(&mut self) {
        self.flushing = false;
    }

    /// Removes the completed rotation from the front of the queue and ends the flush.
    pub(crate) fn end_rotation(&mut self) {
        self.entries.pop_front();
        self.end_flush();
    }

    /// Performs the rotation at the front of the queue, or appends a random prefix of the records at the front.
    pub(super) fn flush(&mut self, process: &mut dyn Process, random: &mut Random) -> FlushResult {
        if let Some(Entry::Rotate(actor)) = self.entries.front() {
            let before = process.actor();
            return match process.rotate_actor(*actor) {
                RotationResult::Rotated(actor) => FlushResult::Rotated { before, actor },
                RotationResult::Full => FlushResult::RotationDeferred,
                RotationResult::Poisoned => FlushResult::Poisoned,
            };
        }
        let appends = self.entries.iter().take_while(|entry| matches!(entry, Entry::Append { .. })).count();
        let length = (random.between(1, appends as u64) as usize).min(appends);
        let (ids, records): (Vec<_>, Vec<_>) = self.entries.drain(..length).filter_map(Entry::into_append).unzip();
        match process.append(&records) {
            AppendResult::Durable(locations) => {
                self.unstored_writes.retain(|write| !ids.contains(write));
                let responses = ids.into_iter().zip(locations).map(|((shard, id), (location, sequence))| {
                    (shard, id, StoreResponse::Appended { location, sequence })
                });
                FlushResult::Batch { responses: responses.collect(), durable: records }
            }
            AppendResult::Full => FlushResult::Batch { responses: self.fail(ids), durable: Vec::new() },
            AppendResult::Poisoned => FlushResult::Poisoned,
        }
    }

    /// Fails a batch and all queued appends of its shards (failed-append rule).
    fn fail(&mut self, mut batch: Vec<(usize, u64)>) -> StoreResponses {
        self.failed_shards.extend(batch.iter().map(|(shard, _)| *shard));
        let fails = |entry: &Entry| matches!(entry, Entry::Append { shard, .. } if self.failed_shards.contains(shard));
        let (failed, kept): (VecDeque<_>, _) = std::mem::take(&mut self.entries).into_iter().partition(fails);
        self.entries = kept;
        batch.extend(failed.into_iter().filter_map(Entry::into_append).map(|(id, _)| id));
        batch.into_iter().map(|(shard, id)| (shard, id, StoreResponse::AppendFailed)).collect()
    }
}

impl Entry {
    fn into_append(self) -> Option<((usize, u64), Record)> {
        match self {
            Entry::Append { shard, id, record } => Some(((shard, id), *record)),
            Entry::Rotate(_) => None,
        }
    }
}
