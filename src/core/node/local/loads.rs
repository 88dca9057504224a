//! Disk reads in flight, and the operations that wait for them.
//!
//! While a key is being read for an update, further updates of that key queue behind it, so the loaded object stays
//! current. A read does not block updates. Instead it restarts if the key's index entry has changed, because the object
//! and the partition clock must come from the same instant (durable-state rule).

use super::hint::Hint;
use super::hint_table::HintTable;
use super::operations::{Base, Found, HintDelivery, Loaded, LoadedUpdates, PeerRead, ReadTag, Update, UpdateError};
use super::replica::{Candidates, Replica};
use super::replicas::Replicas;
use crate::node::context::{Context, Effect, NodeEvent, ReadKind};
use crate::replication::Want;
use dunlin_model::base::{IdMap, Key};
use dunlin_model::causal::{Filled, Object, Outline, entry_hash, live_hash};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, HintBody, PreviousEntry, Record, RecordLocation, Sequence};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Loads {
    in_flight: IdMap<u64, Load>,
    /// Updates by the key that is being read for them.
    updates: BTreeMap<Key, Vec<Update>>,
    hint_reads: BTreeMap<u64, HintRead>,
}

#[derive(Debug)]
struct Load {
    partition: PartitionId,
    purpose: Purpose,
    /// The index stores truncated hashes, so a key may have several candidate records.
    candidates: Candidates,
    /// Index in `candidates` of the record being read.
    current: usize,
}

#[derive(Debug)]
enum Purpose {
    Update(Key),
    Read(Key, ReadTag),
    /// An index slot, whose key is unknown until its record is read.
    Slot {
        hash: u64,
        tag: ReadTag,
    },
    DeliverHint(HintDelivery),
    /// One of the hints of the [`HintRead`] with the id `read`.
    ReadHint {
        sequence: Sequence,
        read: u64,
    },
}

/// A read that is served by merging all hints for a key.
#[derive(Debug)]
struct HintRead {
    key: Key,
    tag: ReadTag,
    remaining: usize,
    /// `None` once a hint has failed to load.
    merged: Option<Filled>,
}

impl Purpose {
    fn kind(&self) -> ReadKind {
        match self {
            // A hint is removed once it has been delivered.
            Purpose::Update(_) | Purpose::ReadHint { .. } => ReadKind::Update,
            Purpose::DeliverHint(_) => ReadKind::Background,
            Purpose::Read(_, tag) | Purpose::Slot { tag, .. } => match tag {
                ReadTag::Strong(_) | ReadTag::Coordinator(_) | ReadTag::Peer(PeerRead { want: Want::Values, .. }) => {
                    ReadKind::Client
                }
                // Outlines are read by writes.
                ReadTag::Peer(_) => ReadKind::Update,
                ReadTag::Pull(_) | ReadTag::Expiry(_) | ReadTag::AbsentKey(_) | ReadTag::Residual => {
                    ReadKind::Background
                }
            },
        }
    }
}

impl Loads {
    /// Returns the id of the oldest disk read in flight.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.in_flight.first_id()
    }

    /// Iterates over the key hashes of the disk reads in flight for expiry.
    pub(crate) fn expiry_reads(&self) -> impl Iterator<Item = u64> {
        self.in_flight.values().filter_map(|load| match load.purpose {
            Purpose::Slot { tag: ReadTag::Expiry(hash), .. } | Purpose::Read(_, ReadTag::Expiry(hash)) => Some(hash),
            _ => None,
        })
    }

    /// Iterates over the keys that have updates waiting.
    pub(crate) fn updating_keys(&self) -> impl Iterator<Item = &Key> {
        self.updates.keys()
    }

    /// Returns the number of updates waiting for a key, or `None` if it is not being read for an update.
    pub(crate) fn waiting_updates(&self, key: &Key) -> Option<usize> {
        self.updates.get(key).map(Vec::len)
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.updates.is_empty()
    }

    /// Queues an update, and starts reading the key if this is the first one. The key must then have a record.
    pub(super) fn enqueue(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        partition: PartitionId,
        key: Key,
        update: Update,
    ) {
        if let Some(waiting) = self.updates.get_mut(&key) {
            return waiting.push(update);
        }
        let candidates = replicas.get_or_create(partition).candidates(&key);
        self.updates.insert(key.clone(), vec![update]);
        self.start(cx, partition, Purpose::Update(key), candidates);
    }

    pub(super) fn read_key(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        partition: PartitionId,
        key: &Key,
        tag: ReadTag,
    ) -> Option<Found> {
        let replica = replicas.get_or_create(partition);
        if let Some(outline) = cached_outline(replica, key, tag) {
            return Some(if replica.is_readable() { Found::Outline(outline) } else { Found::NotReadable });
        }
        let candidates = replica.candidates(key);
        if candidates.is_empty() {
            return Some(durable_state(replica, key.clone(), Object::default(), tag));
        }
        self.start(cx, partition, Purpose::Read(key.clone(), tag), candidates);
        None
    }

    pub(super) fn read_slot(
        &mut self,
        cx: &mut Context,
        partition: PartitionId,
        (hash, location): (u64, RecordLocation),
        tag: ReadTag,
    ) {
        self.start(cx, partition, Purpose::Slot { hash, tag }, [location].into());
    }

    pub(super) fn read_hints(
        &mut self,
        cx: &mut Context,
        hints: &HintTable,
        partition: PartitionId,
        key: &Key,
        tag: ReadTag,
    ) -> Option<Found> {
        let remaining = hints.of_key(key).count();
        if remaining == 0 {
            return Some(Found::State(key.clone(), Filled::default()));
        }
        let read = cx.next_id();
        self.hint_reads.insert(read, HintRead { key: key.clone(), tag, remaining, merged: Some(Filled::default()) });
        for (sequence, hint) in hints.of_key(key) {
            self.start(cx, partition, Purpose::ReadHint { sequence, read }, [hint.location()].into());
        }
        None
    }

    pub(super) fn load_hint(&mut self, cx: &mut Context, hint: &Hint, delivery: HintDelivery) {
        self.start(cx, hint.partition(), Purpose::DeliverHint(delivery), [hint.location()].into());
    }

    /// Starts reading the first candidate. Returns the load if there is none.
    fn start(
        &mut self,
        cx: &mut Context,
        partition: PartitionId,
        purpose: Purpose,
        candidates: Candidates,
    ) -> Option<Load> {
        let id = cx.next_id();
        self.issue(cx, id, Load { partition, purpose, candidates, current: 0 })
    }

    /// Requests the current candidate from the driver. Returns the load if no candidate is left.
    fn issue(&mut self, cx: &mut Context, id: u64, load: Load) -> Option<Load> {
        let Some(location) = load.candidates.get(load.current).copied() else { return Some(load) };
        let kind = load.purpose.kind();
        self.in_flight.insert(id, load);
        cx.push(Effect::Read { shard: cx.me.shard, id, location, kind });
        None
    }

    pub(super) fn on_read(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        hints: &HintTable,
        id: u64,
        record: Option<Arc<Record>>,
    ) -> Option<Loaded> {
        let mut load = self.in_flight.remove(&id)?;
        let Some(record) = record else { return self.on_failure(cx, replicas, hints, load) };
        if let Purpose::Update(key) | Purpose::Read(key, _) = &load.purpose
            && record.body.slot_key() != Some(key)
        {
            load.current += 1;
            let exhausted = self.issue(cx, id, load)?;
            return self.finish(cx, replicas, exhausted, None);
        }
        self.finish(cx, replicas, load, Some(record))
    }

    /// Completes a load. `record` is `None` if no candidate belongs to the key.
    fn finish(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        load: Load,
        record: Option<Arc<Record>>,
    ) -> Option<Loaded> {
        let Load { partition, purpose, candidates, current } = load;
        let location = candidates.get(current).copied();
        let (tag, found) = match purpose {
            Purpose::Update(key) => return self.finish_updates(cx, replicas, partition, key, location.zip(record)),
            Purpose::Read(key, tag) => {
                let replica = replicas.get_or_create(partition);
                if replica.has_moved(&key, &candidates) {
                    (tag, self.read_key(cx, replicas, partition, &key, tag)?)
                } else {
                    (tag, durable_state(replica, key, record.map(object_of).unwrap_or_default(), tag))
                }
            }
            Purpose::Slot { hash, tag } => {
                let replica = replicas.get_or_create(partition);
                let is_current = location.is_some_and(|location| replica.table().index.holds(hash, location));
                match record.and_then(|record| Some((record.body.slot_key().cloned()?, record))) {
                    // An index slot that points to anything but an object is corrupt.
                    None => (tag, Found::Failed),
                    Some((key, record)) if is_current => (tag, durable_state(replica, key, object_of(record), tag)),
                    Some((key, _)) => (tag, self.read_key(cx, replicas, partition, &key, tag)?),
                }
            }
            Purpose::DeliverHint(delivery) => return Some(Loaded::Hint(delivery, hint_of(record?)?)),
            Purpose::ReadHint { read, .. } => self.add_hint(read, record.and_then(hint_of))?,
        };
        Some(Loaded::Read(partition, tag, found))
    }

    fn finish_updates(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        partition: PartitionId,
        key: Key,
        record: Option<(RecordLocation, Arc<Record>)>,
    ) -> Option<Loaded> {
        let replica = replicas.get_or_create(partition);
        let base = match record.filter(|_| !replica.is_dropping()) {
            // No record is appended for a key while it is read. But compaction may have moved the record, or the index
            // entry may have been removed because the clock now covers its residual context.
            Some((location, _)) if !replica.table().index.holds(key.hash64(), location) => {
                return self.reload_updates(cx, replicas, partition, key);
            }
            Some((location, record)) => {
                let object = object_of(record);
                let previous =
                    PreviousEntry { location: Some(location), entry_hash: entry_hash(&key, &object.versions) };
                Base { object, superseded: None, previous }
            }
            None => Base::default(),
        };
        Some(self.release_updates(partition, key, Ok(base)))
    }

    fn reload_updates(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        partition: PartitionId,
        key: Key,
    ) -> Option<Loaded> {
        let candidates = replicas.get_or_create(partition).candidates(&key);
        let absent = self.start(cx, partition, Purpose::Update(key), candidates)?;
        self.finish(cx, replicas, absent, None)
    }

    fn release_updates(&mut self, partition: PartitionId, key: Key, base: Result<Base, UpdateError>) -> Loaded {
        let updates = self.updates.remove(&key).unwrap_or_default();
        Loaded::Updates(LoadedUpdates { partition, key, base, updates })
    }

    /// Merges one hint into a [`HintRead`], and returns the result after the last one.
    fn add_hint(&mut self, id: u64, hint: Option<HintBody>) -> Option<(ReadTag, Found)> {
        let read = self.hint_reads.get_mut(&id)?;
        read.remaining -= 1;
        read.merged = read.merged.take().zip(hint).map(|(merged, hint)| merged.merge(&hint.state));
        if read.remaining > 0 {
            return None;
        }
        let HintRead { key, tag, merged, .. } = self.hint_reads.remove(&id)?;
        Some((tag, merged.map_or(Found::Failed, |state| Found::State(key, state))))
    }

    /// Retries a failed read if compaction has moved the record meanwhile. Otherwise reports the failure.
    fn on_failure(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        hints: &HintTable,
        load: Load,
    ) -> Option<Loaded> {
        let partition = load.partition;
        let has_moved = |key| replicas.get(partition).is_some_and(|replica| replica.has_moved(key, &load.candidates));
        match &load.purpose {
            Purpose::Update(key) if has_moved(key) => return self.reload_updates(cx, replicas, partition, key.clone()),
            Purpose::Read(key, tag) if has_moved(key) => {
                let found = self.read_key(cx, replicas, partition, key, *tag)?;
                return Some(Loaded::Read(partition, *tag, found));
            }
            Purpose::DeliverHint(HintDelivery { sequence, .. }) | Purpose::ReadHint { sequence, .. } => {
                let is_new =
                    |location: &RecordLocation| !load.candidates.iter().any(|read| read.is_same_record(location));
                if let Some(location) = hints.get(*sequence).map(Hint::location).filter(is_new) {
                    self.start(cx, partition, load.purpose, [location].into());
                    return None;
                }
            }
            _ => {}
        }
        cx.emit(NodeEvent::ReadFailed);
        let (tag, found) = match load.purpose {
            Purpose::Update(key) => return Some(self.release_updates(partition, key, Err(UpdateError::Unreadable))),
            Purpose::Read(_, tag) | Purpose::Slot { tag, .. } => (tag, Found::Failed),
            // The delivery times out and is retried, as if the message had been lost.
            Purpose::DeliverHint(_) => return None,
            Purpose::ReadHint { read, .. } => self.add_hint(read, None)?,
        };
        Some(Loaded::Read(partition, tag, found))
    }
}

/// Returns a key's outline from the version cache if the reader needs no values, or already has them.
fn cached_outline(replica: &Replica, key: &Key, tag: ReadTag) -> Option<Outline> {
    let version = match tag {
        ReadTag::Peer(PeerRead { want: Want::Outline, .. }) => replica.cached_version(key, key.hash64())?,
        ReadTag::Peer(PeerRead { known: Some(known), .. }) => replica
            .cached_version(key, key.hash64())
            .filter(|version| known.live_hash == live_hash([version.meta.dot].into_iter()))?,
        _ => return None,
    };
    Some(replica.durable_outline(key, version))
}

fn durable_state(replica: &Replica, key: Key, object: Object, tag: ReadTag) -> Found {
    // Corruption may have been found since the read started.
    let needs_complete_replica = matches!(tag, ReadTag::Peer(_) | ReadTag::Coordinator(_) | ReadTag::Expiry(_));
    if needs_complete_replica && !replica.is_readable() {
        return Found::NotReadable;
    }
    Found::State(key, replica.fill_durable(object))
}

/// Takes the object out of a record, or clones it if the driver's cache shares the record.
fn object_of(record: Arc<Record>) -> Object {
    match Arc::try_unwrap(record) {
        Ok(Record { body: Body::Object { object, .. }, .. }) => object,
        Ok(_) => Object::default(),
        Err(shared) => match &shared.body {
            Body::Object { object, .. } => object.clone(),
            _ => Object::default(),
        },
    }
}

fn hint_of(record: Arc<Record>) -> Option<HintBody> {
    match Arc::unwrap_or_clone(record).body {
        Body::Hint(hint) => Some(hint),
        _ => None,
    }
}
