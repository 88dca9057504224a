//! Turns the writes of a round into the changes of their histories (history rule).

use super::evaluate::{Changes, Values, stamp};
use crate::control::View;
use crate::replication::{NewContent, NewExpiry, RecordStep, Step};
use dunlin_model::base::{ClusterVersion, Key, WallTime};
use dunlin_model::causal::Version;
use dunlin_model::register::{
    Attempt, Author, BatchWrite, Change, ChangeKind, KeyChange, RecordedValue, Register, decided_keys, is_lock_queue,
    is_lock_renewal, revision_of,
};
use dunlin_model::ring::History;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Steps wait while the unstored changes in a register have this many bytes, because every round logs all of them.
const MAX_PENDING_BYTES: usize = 2 << 20;

/// The changes of one step keep replaced values of this total size in bytes, and only the attributes of further ones. A
/// transaction can replace 128 MiB, which no register can hold.
const MAX_PREVIOUS_BYTES: usize = 8 << 20;

/// While the replicas are full, a change keeps a replaced value of at most this many bytes. A delete would otherwise only
/// move the value into the history, and free nothing.
const MAX_PREVIOUS_BYTES_WHILE_FULL: usize = 256;

/// The changes that a round records.
#[derive(Debug)]
pub(super) struct Recorder {
    /// The changes of the current step. Each has the position of its transaction in the batch and its real revision.
    changes: Vec<((usize, u64), History, Change)>,
    /// By history, the number of changes of a transaction that the current step executes as a whole.
    counts: BTreeMap<u64, u16>,
    /// Counts toward [`MAX_PREVIOUS_BYTES`].
    previous_bytes: usize,
    /// Counts toward [`MAX_PENDING_BYTES`].
    unstored_bytes: usize,
}

impl Recorder {
    pub(super) fn new(register: &Register) -> Recorder {
        // These keys sort after all others.
        let unstored = register.pending.iter().rev().take_while(|(key, _)| History::id_in(key).is_some());
        let unstored_bytes = unstored.filter_map(|(_, write)| write.change.as_ref()).map(KeyChange::bytes).sum();
        Recorder { changes: Vec::new(), counts: BTreeMap::new(), previous_bytes: 0, unstored_bytes }
    }

    /// Returns whether further steps must wait until some changes are stored.
    pub(super) fn is_full(&self) -> bool {
        self.unstored_bytes >= MAX_PENDING_BYTES
    }

    /// Notes that the value `previous` has expired at `revision`.
    pub(super) fn on_expiry(&mut self, history: History, key: &Key, previous: &Version, revision: u64) {
        if is_lock_queue(key, &previous.content) {
            return;
        }
        let change = Change {
            key: key.clone(),
            kind: ChangeKind::Expire,
            revision,
            time: WallTime(0),
            author: None,
            value: None,
            previous: Some(self.record_previous(previous)),
            shares_value: false,
        };
        self.changes.push(((0, revision), history, change));
    }

    /// Notes the writes that `last` stands for, the first of which replaces `previous`.
    pub(super) fn on_write(
        &mut self,
        history: History,
        key: &Key,
        mut previous: Option<Version>,
        last: &KeyChange,
        author: Option<&Author>,
    ) {
        let only = [BatchWrite { position: 0, author: author.cloned(), replaced: None }];
        for write in if last.writes.is_empty() { only.as_slice() } else { &last.writes } {
            let (revision, content) = write.replaced.clone().unwrap_or_else(|| (last.revision, last.content.clone()));
            let version = KeyChange::new(revision, content).version();
            if is_change(key, previous.as_ref(), version.as_ref()) {
                let change = Change {
                    key: key.clone(),
                    kind: if version.is_some() { ChangeKind::Put } else { ChangeKind::Delete },
                    revision: version.as_ref().map_or(revision, |version| revision_of(Some(version))),
                    time: WallTime(0),
                    author: write.author.clone(),
                    value: version.as_ref().map(|version| RecordedValue::new(version, usize::MAX)),
                    previous: previous.as_ref().map(|previous| self.record_previous(previous)),
                    shares_value: false,
                };
                self.changes.push(((write.position, revision), history, change));
                if author.is_some() {
                    *self.counts.entry(history.id).or_default() += 1;
                }
            }
            previous = version;
        }
    }

    fn record_previous(&mut self, previous: &Version) -> RecordedValue {
        let recorded = RecordedValue::new(previous, MAX_PREVIOUS_BYTES.saturating_sub(self.previous_bytes));
        self.previous_bytes += recorded.content.value.len();
        recorded
    }

    /// Ends a step. Adds its changes to their logs in `register`, and returns the writes that store them.
    pub(super) fn finish_step(&mut self, register: &mut Register, view: &View, now: WallTime) -> Vec<(Key, KeyChange)> {
        self.previous_bytes = 0;
        self.changes.sort_by_key(|(order, ..)| *order);
        let counts = std::mem::take(&mut self.counts);
        let mut writes = Vec::new();
        for (_, history, mut change) in self.changes.drain(..) {
            let partitioning = view.layout().partitioning;
            let partition = partitioning.of(&change.key);
            if view.layouts.newest().cluster_version >= ClusterVersion::V6 {
                change.share_value();
                if let Some(author) = &mut change.author {
                    author.changes = author.changes.or(counts.get(&history.id).copied());
                }
            }
            if let Some(previous) = &mut change.previous
                && view.lacks_space(partition)
            {
                previous.limit(MAX_PREVIOUS_BYTES_WHILE_FULL);
            }
            let (position, time) = register.history.append(history, now);
            let key = history.key_of(partitioning, partition, position);
            let content_type = change.stored_type().into();
            // Only a length above 4 GiB fails to serialize.
            let value = rmp_serde::to_vec(&Change { time, ..change }).unwrap_or_default().into_boxed_slice();
            self.unstored_bytes += value.len();
            let expiry = NewExpiry::Ttl(Some(history.expiry_of(time).0.saturating_sub(now.0)));
            let content =
                stamp(NewContent { value: value.into(), content_type, expiry, ..NewContent::default() }, None, now);
            register.head.revision = register.head.revision.saturating_add(1);
            writes.push((key, KeyChange::new(register.head.revision, Some(content))));
        }
        writes
    }
}

/// Returns whether a history records the write that turns `old` into `new`. The writes that only keep a lock and its queue
/// alive would fill a history and its quota, and tell a reader nothing.
fn is_change(key: &Key, old: Option<&Version>, new: Option<&Version>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) if is_lock_renewal(&old.content, &new.content) => false,
        _ => old.into_iter().chain(new).any(|version| !is_lock_queue(key, &version.content)),
    }
}

/// Returns how many of a transaction's `changes` each history will record, by its id. In two-phase commit, no single step
/// sees them all.
pub(crate) fn count_changes(view: &View, before: &Values, changes: &Changes) -> BTreeMap<u64, u16> {
    let mut counts = BTreeMap::new();
    for (key, change) in changes {
        if let Some(history) = view.history_of(key)
            && view.layouts.newest().cluster_version >= ClusterVersion::V6
            && is_change(key, before.get(key), change.version().as_ref())
        {
            *counts.entry(history.id).or_default() += 1;
        }
    }
    counts
}

/// Returns [`Step::keys_to_load`], and the keys with a history that `step` changes by releasing their locks in `register`.
pub(super) fn keys_to_load<'a>(step: &'a Step, register: &Register, view: &View) -> SmallVec<[&'a Key; 1]> {
    let mut released: SmallVec<[&Key; 1]> = match step {
        Step::Release(key, _, Some(_)) => [key].into(),
        Step::ReleaseAll(_, decision) | Step::Record(_, RecordStep::Decide(decision)) => {
            decided_keys(decision).collect()
        }
        _ => return step.keys_to_load(),
    };
    released.retain(|key| view.history_of(key).is_some() && register.locks.contains_key(*key));
    released
}

/// Returns an attempt other than `own` that must end before `key` is written, because it has a write lock in the same partition
/// key of a history (history-order rule).
pub(super) fn earlier_writer(register: &Register, view: &View, key: &Key, own: Option<Attempt>) -> Option<Attempt> {
    fn partition_key(key: &Key) -> Option<&[u8]> {
        Some(key.partition_key()?.bytes_in(key.as_bytes()))
    }
    let shared = partition_key(key).filter(|_| view.history_of(key).is_some())?;
    let mut writers = register.locks.iter().filter(|(_, lock)| lock.writes > 0 && Some(lock.attempt) != own);
    writers.find(|(other, _)| partition_key(other) == Some(shared)).map(|(_, lock)| lock.attempt)
}
