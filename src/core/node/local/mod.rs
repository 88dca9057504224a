//! The [`LocalStore`]: a shard's in-memory view of its log, and all storage operations in flight.
//!
//! An operation that needs the disk carries a tag supplied by the caller. When the driver completes it, the store
//! returns the result with that tag, and the shard routes it. An operation that can be served from memory returns its
//! result directly.

mod appends;
mod commit;
mod hash_range;
mod hint;
mod hint_table;
mod loads;
mod operations;
mod pending_keys;
mod readable;
mod replica;
mod replicas;
mod restore_check;
mod version_cache;

pub(crate) use commit::{Change, Commit, Completion, PendingAck, StrongCaller, VotePhase};
pub(crate) use hash_range::HashRange;
pub(crate) use hint::Hint;
pub(crate) use hint_table::{HintBudget, HintTable};
pub(crate) use operations::{
    Base, Found, HintDelivery, Loaded, LoadedUpdates, Merge, MergeOrigin, Merged, PeerRead, ReadTag, Update,
    UpdateError, adds_value, sibling_count,
};
pub(crate) use readable::ReadablePartitions;
pub(crate) use replica::Replica;
pub(crate) use restore_check::RestoredClock;

use crate::control::{LayoutFreshness, Ownership, StoreCheck};
use crate::large::Entry;
use crate::node::context::{Context, NodeEvent};
use crate::replication::{ClockReport, NewContent, RequestId, WriteId};
use appends::Appends;
use dunlin_model::base::limits::{MAX_OBJECT_BYTES, MAX_WAITING_PER_KEY};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Actor, Dot, DotSet, Filled, bytes_of_all, is_deleted};
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::{
    Body, DiskSpace, PartitionTable, PreviousEntry, Record, RecordLocation, RecordOwner, Recovered, Relocation,
    Sequence,
};
use hash_range::FullSyncRanges;
use loads::Loads;
use replicas::Replicas;
use restore_check::RestoreCheck;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::Arc;

/// Maximum number of keys prefetched at once, about 100 KiB. More would be evicted from the CPU cache before use.
const MAX_PREFETCHED_KEYS: usize = 64;

/// The partitions and hints that one shard stores.
#[derive(Debug)]
pub(crate) struct LocalStore {
    replicas: Replicas,
    hints: HintTable,
    appends: Appends,
    loads: Loads,
    full_syncs: FullSyncRanges,
    restore_check: RestoreCheck,
    space: DiskSpace,
    /// Set from the discovery of corruption until the actor has been rotated. No dots are allocated meanwhile.
    awaits_rotation: bool,
    /// For a store that was created with its cluster and has lost no records, the partitions that had any at startup.
    used_since_genesis: Option<BTreeSet<PartitionId>>,
}

impl LocalStore {
    /// Creates an empty store. The caller then adds this shard's part of `recovered`.
    pub(crate) fn new(readable: ReadablePartitions, hint_budget: HintBudget, recovered: &Recovered) -> Self {
        Self {
            replicas: Replicas::new(readable, recovered),
            hints: HintTable::new(hint_budget),
            appends: Appends::default(),
            loads: Loads::default(),
            full_syncs: FullSyncRanges::default(),
            restore_check: RestoreCheck::new(recovered),
            space: DiskSpace::default(),
            awaits_rotation: false,
            used_since_genesis: recovered.complete_by_default.then(|| recovered.tables.keys().copied().collect()),
        }
    }

    pub(crate) fn recover_partition(&mut self, partition: PartitionId, table: PartitionTable) {
        self.restore_check.recover(partition, &table);
        self.replicas.recover(partition, table);
    }

    /// Returns a partition's state, creating it on first use.
    pub(crate) fn replica(&mut self, partition: PartitionId) -> &Replica {
        self.replicas.get_or_create(partition)
    }

    /// Returns a partition's state if it exists.
    pub(crate) fn get(&self, partition: PartitionId) -> Option<&Replica> {
        self.replicas.get(partition)
    }

    /// Iterates over the partitions that have state, in ascending order.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (PartitionId, &Replica)> {
        self.replicas.iter()
    }

    /// Returns the partitions whose durable state or health may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> Vec<PartitionId> {
        self.replicas.take_changed()
    }

    /// Returns the only partitions in which this node can have voted, if the store can tell. Later calls return `None`.
    pub(crate) fn take_used_since_genesis(&mut self) -> Option<BTreeSet<PartitionId>> {
        self.used_since_genesis.take()
    }

    /// Returns whether a partition without state counts as complete.
    pub(crate) fn complete_by_default(&self) -> bool {
        self.replicas.complete_by_default()
    }

    /// Returns whether a partition has state and has not finished bootstrapping.
    pub(crate) fn is_bootstrapping(&self, partition: PartitionId) -> bool {
        self.get(partition).is_some_and(|replica| !replica.is_complete())
    }

    pub(crate) fn readable(&self) -> &ReadablePartitions {
        self.replicas.readable()
    }

    pub(crate) fn hints(&self) -> &HintTable {
        &self.hints
    }

    pub(crate) fn hints_mut(&mut self) -> &mut HintTable {
        &mut self.hints
    }

    pub(crate) fn loads(&self) -> &Loads {
        &self.loads
    }

    pub(crate) fn full_syncs_mut(&mut self) -> &mut FullSyncRanges {
        &mut self.full_syncs
    }

    pub(crate) fn space(&self) -> DiskSpace {
        self.space
    }

    /// Returns whether a hint with `state` fits. Only the hints of deletes may use the reserve.
    pub(crate) fn has_space_for_hint(&self, state: &Filled) -> bool {
        self.space == DiskSpace::Available || is_deleted(&state.versions)
    }

    pub(crate) fn set_space(&mut self, space: DiskSpace) {
        self.space = space;
    }

    /// Returns whether `location` holds a key's current record or an undelivered hint.
    pub(crate) fn is_current(&self, partition: PartitionId, owner: &RecordOwner, location: RecordLocation) -> bool {
        match owner {
            RecordOwner::Key(key) => {
                self.get(partition).is_some_and(|replica| replica.table().index.holds(key.hash64(), location))
            }
            RecordOwner::Hint(sequence) => {
                self.hints.get(*sequence).is_some_and(|hint| hint.location().is_same_record(&location))
            }
        }
    }

    pub(crate) fn record_bytes(&self, partition: PartitionId, key: &Key) -> usize {
        self.replicas
            .get(partition)
            .map_or(0, |replica| replica.candidates(key).iter().map(|location| location.length as usize).sum())
    }

    /// Updates the location of a record that compaction has copied.
    pub(crate) fn relocate(&mut self, moved: &Relocation) {
        match &moved.owner {
            RecordOwner::Key(key) => {
                if let Some(replica) = self.replicas.get_mut(moved.partition) {
                    replica.relocate(key, moved.from, moved.to);
                }
                self.replicas.mark_changed(moved.partition);
            }
            RecordOwner::Hint(sequence) => self.hints.relocate(*sequence, moved.from, moved.to),
        }
    }

    /// Reads a key's durable state. Returns `None` if the result requires a disk read and will be delivered with `tag`.
    pub(crate) fn read(&mut self, cx: &mut Context, partition: PartitionId, key: &Key, tag: ReadTag) -> Option<Found> {
        if !cx.disk.can_read() {
            return Some(Found::Failed);
        }
        self.loads.read_key(cx, &mut self.replicas, partition, key, tag)
    }

    /// Reads the durable state of the key in an index slot, given as hash and location. The result is delivered with
    /// `tag`.
    pub(crate) fn read_slot(
        &mut self,
        cx: &mut Context,
        partition: PartitionId,
        slot: (u64, RecordLocation),
        tag: ReadTag,
    ) {
        self.loads.read_slot(cx, partition, slot, tag);
    }

    /// Reads and merges all hints for a key, which is how a fallback serves reads. Returns like [`LocalStore::read`].
    pub(crate) fn read_hints(
        &mut self,
        cx: &mut Context,
        partition: PartitionId,
        key: &Key,
        tag: ReadTag,
    ) -> Option<Found> {
        if !cx.disk.can_read() {
            return Some(Found::Failed);
        }
        self.loads.read_hints(cx, &self.hints, partition, key, tag)
    }

    /// Reads one hint for delivery. The result is delivered as [`Loaded::Hint`], unless the hint is unreadable.
    pub(crate) fn load_hint(&mut self, cx: &mut Context, delivery: HintDelivery) {
        if let Some(hint) = self.hints.get(delivery.sequence) {
            self.loads.load_hint(cx, hint, delivery);
        }
    }

    /// Handles the result of a disk read, where `None` is a failure. Returns the operation that it completes, if any.
    pub(crate) fn on_read(&mut self, cx: &mut Context, id: u64, record: Option<Arc<Record>>) -> Option<Loaded> {
        self.loads.on_read(cx, &mut self.replicas, &self.hints, id, record)
    }

    /// Returns the state that a coordinated write builds on, or `None` if the write has to wait for a disk read.
    /// `supersedes` reports whether the write will supersede a version regardless of its value.
    pub(crate) fn prepare_write(
        &mut self,
        cx: &mut Context,
        partition: PartitionId,
        key: &Key,
        id: WriteId,
        supersedes: impl FnOnce(Dot) -> bool,
    ) -> Option<Result<Base, UpdateError>> {
        let base = self.base_in_memory(cx, partition, key, supersedes);
        if base.is_none() {
            self.loads.enqueue(cx, &mut self.replicas, partition, key.clone(), Update::Write(id));
        }
        base
    }

    /// Returns `merge` with the state that it builds on, or `None` if it has to wait for a disk read.
    #[inline]
    pub(crate) fn prepare_merge(
        &mut self,
        cx: &mut Context,
        merge: Merge,
    ) -> Option<(Merge, Result<Base, UpdateError>)> {
        let supersedes = |dot| merge.state.context.contains(dot) && !merge.state.has(dot);
        if let Some(base) = self.base_in_memory(cx, merge.partition, &merge.key, supersedes) {
            return Some((merge, base));
        }
        self.loads.enqueue(cx, &mut self.replicas, merge.partition, merge.key.clone(), Update::Merge(merge));
        None
    }

    fn base_in_memory(
        &mut self,
        cx: &mut Context,
        partition: PartitionId,
        key: &Key,
        supersedes: impl FnOnce(Dot) -> bool,
    ) -> Option<Result<Base, UpdateError>> {
        if let Some(waiting) = self.loads.waiting_updates(key) {
            if waiting < MAX_WAITING_PER_KEY {
                return None;
            }
            cx.emit(NodeEvent::Overloaded);
            return Some(Err(UpdateError::Overloaded));
        }
        let base = self.replicas.get_or_create(partition).base_in_memory(key, supersedes)?;
        Some(if cx.is_replica(partition) { Ok(base) } else { Err(UpdateError::NotOwner) })
    }

    /// Returns the state that the next of a key's queued updates builds on: `loaded`, unless an earlier update has
    /// appended a newer one.
    pub(crate) fn rebase(
        &mut self,
        cx: &Context,
        partition: PartitionId,
        key: &Key,
        loaded: &Result<Base, UpdateError>,
    ) -> Result<Base, UpdateError> {
        let loaded = loaded.as_ref().map_err(|error| *error)?;
        // The partition may have been lost during the read. Nothing may enter its clock after the reset.
        if !cx.is_replica(partition) {
            return Err(UpdateError::NotOwner);
        }
        let object = self.replica(partition).pending_object(key).unwrap_or(&loaded.object).clone();
        Ok(Base { object, superseded: None, previous: loaded.previous.clone() })
    }

    /// Prepares and applies a merge. Returns `None` if it has to wait for a disk read.
    pub(crate) fn merge(&mut self, cx: &mut Context, merge: Merge) -> Option<Result<Merged, UpdateError>> {
        let (merge, base) = self.prepare_merge(cx, merge)?;
        Some(self.apply(cx, merge, base))
    }

    /// Merges a state into a key's pending state and appends the result.
    ///
    /// If nothing changes but the partition has appends in flight, a record is still appended, so that the
    /// acknowledgement waits for them. An oversized result is rejected here, where it affects one key; the log would
    /// fail all later appends with it.
    pub(crate) fn apply(
        &mut self,
        cx: &mut Context,
        merge: Merge,
        base: Result<Base, UpdateError>,
    ) -> Result<Merged, UpdateError> {
        let Merge { partition, key, mut state, dots, origin } = merge;
        let mut base = base?;
        if matches!(origin, MergeOrigin::Peer(_)) && !self.accepts_writes(cx, partition) {
            return Err(UpdateError::Unreadable);
        }
        let replica = self.replicas.get_or_create(partition);
        if !replica.is_complete() {
            base.yield_to_gc_watermark(&state);
        }
        let superseded = base.superseded;
        let previous = base.previous.clone();
        let mut before = replica.fill_pending(base);
        // Every replica has the same versions from before the key became strong (adoption rule).
        if matches!(origin, MergeOrigin::Peer(PendingAck { request: Some(RequestId::StrongChange(_)), .. })) {
            for version in before.versions.iter().filter(|version| version.dot.actor != Actor::STRONG) {
                state.context.insert(version.dot);
            }
        }
        if self.full_syncs.is_running(partition) {
            before.context.union(&self.full_syncs.context_of(partition, key.hash64()));
        }
        let clock = replica.pending_clock();
        let exceeds_clock = before.context != *clock;
        let is_full_sync = matches!(origin, MergeOrigin::Session(_)) && dots.is_empty();
        let mut new_dots = dots;
        if !is_full_sync || clock.ranges() <= cx.config.max_clock_ranges {
            new_dots.insert_each(state.versions.iter().map(|version| version.dot));
            // Include the key's own live dots: after a clock reset, the clock may not have them yet.
            if exceeds_clock {
                new_dots.insert_each(before.versions.iter().map(|version| version.dot));
                new_dots.insert_each(superseded.iter().map(|version| version.dot));
            }
        }
        let new_dots = new_dots.difference(clock);
        // Usually the record's dots and the clock cover both contexts, so all of their union would be stripped.
        let is_covered = !exceeds_clock && state.context.is_subset_of_union(clock, &new_dots);
        let merged = if is_covered {
            Filled { versions: before.surviving(&state), context: DotSet::EMPTY }
        } else {
            before.clone().merge(&state)
        };
        let is_unchanged = superseded.is_none()
            && new_dots.is_empty()
            && merged.versions == before.versions
            && (is_covered || merged.context == before.context);
        if is_unchanged && replica.is_settled() && !origin.completion().is_strong_delete() {
            return Ok(Merged::AlreadyDurable);
        }
        // The idempotency record of a delete would otherwise stay in the register, which every round logs again.
        if self.space == DiskSpace::ReserveOnly && adds_value(&before, &merged) && !key.is_strong_record() {
            return Err(UpdateError::NoSpace);
        }
        if bytes_of_all(&merged.versions) > MAX_OBJECT_BYTES {
            cx.emit(NodeEvent::ObjectTooLarge);
            return Err(UpdateError::TooLarge);
        }
        if sibling_count(&merged) > sibling_count(&before).max(1) {
            cx.emit(NodeEvent::SiblingsCreated);
        }
        // `before` shares the pending clock's memory. Dropping it first saves a copy when the clock is updated.
        drop(before);
        let body = replica.object_body(key, merged, new_dots);
        self.append_over(cx, partition, body, previous, origin.completion());
        Ok(Merged::Appended)
    }

    /// Returns whether a partition may acknowledge writes: the disk is not stalled, and the partition is not waiting for
    /// a clock reset or for the restore check.
    fn accepts_writes(&self, cx: &Context, partition: PartitionId) -> bool {
        !cx.disk.is_stalled()
            && self.get(partition).is_none_or(|replica| !replica.needs_reset())
            && !self.restore_check.blocks(cx, &self.replicas, partition)
    }

    /// Returns whether this node may allocate a dot in a partition.
    pub(crate) fn may_allocate(&self, cx: &Context, partition: PartitionId) -> bool {
        let layouts = &cx.view.layouts;
        // Actor GC waits for this node only if it has acknowledged a live layout. Otherwise its epoch may be collected.
        let epoch_is_live =
            cx.me.actor.epoch() >= layouts.newest().epoch || layouts.acknowledged >= layouts.oldest().version;
        // After a disk loss the layout may be outdated: the partition may have moved, or the key may have a partition key.
        let ownership_is_known = layouts.freshness == LayoutFreshness::Current;
        // After a rollback the actor's epoch may have been collected already (rollback rule).
        let is_checked = cx.view.store_check == StoreCheck::Confirmed
            || (cx.view.store_check == StoreCheck::Unconfirmed && cx.me.actor.is_provisional());
        !self.awaits_rotation && epoch_is_live && ownership_is_known && is_checked && self.accepts_writes(cx, partition)
    }

    /// Returns the number of internal objects, such as chunks, that are held in memory until they are durable.
    pub(crate) fn unsynced_internal(&self) -> usize {
        self.appended_keys().flatten().filter(|key| key.is_of_upload()).count()
    }

    /// Returns whether this node may create a version with `content`. A chunk list needs a complete primary on which
    /// its upload is still open (open-upload rule).
    pub(crate) fn may_create(&self, cx: &Context, partition: PartitionId, content: &NewContent) -> bool {
        let Some(chunks) = &content.chunks else { return true };
        let replica = self.get(partition).filter(|replica| cx.is_primary(partition) && replica.is_readable());
        replica.is_some_and(|replica| replica.has_internal(&Entry::Open.key(chunks.upload)))
    }

    /// Allocates the next dot. Dots of failed appends are first recorded as aborted (failed-append rule).
    pub(crate) fn allocate_dot(&mut self, cx: &mut Context, partition: PartitionId) -> Dot {
        // Only an owner has a clock.
        if let Some(dots) = self.replicas.get_or_create(partition).take_aborted()
            && cx.is_replica(partition)
        {
            self.append(cx, partition, Body::Abort { dots }, Completion::None);
        }
        self.replicas.get_or_create(partition).allocate(cx.me.actor)
    }

    /// Records that a peer receives pending state of a partition, which may include any dot allocated so far.
    pub(crate) fn mark_sent(&mut self, partition: PartitionId) {
        self.replicas.get_or_create(partition).mark_sent();
    }

    /// Appends a record that does not belong to a key. It is part of the pending state from now on.
    pub(crate) fn append(&mut self, cx: &mut Context, partition: PartitionId, body: Body, completion: Completion) {
        self.append_over(cx, partition, body, PreviousEntry::default(), completion);
        // A reset makes the replica unhealthy before it is durable.
        self.replicas.mark_changed(partition);
    }

    /// Appends a record that replaces the index entry `previous`.
    pub(crate) fn append_over(
        &mut self,
        cx: &mut Context,
        partition: PartitionId,
        body: Body,
        previous: PreviousEntry,
        completion: Completion,
    ) {
        self.replicas.get_or_create(partition).append(&body, previous);
        self.appends.start(cx, &mut self.hints, Record { partition, body }, completion);
    }

    /// Makes a durable record visible to readers. Returns `None` if the append was already failed along with an earlier
    /// one.
    pub(crate) fn on_appended(
        &mut self,
        cx: &mut Context,
        id: u64,
        location: RecordLocation,
        sequence: Sequence,
    ) -> Option<Commit> {
        self.appends.commit(cx, &mut self.replicas, &mut self.hints, id, location, sequence)
    }

    /// Fails an append and all later ones, and rolls the pending state back to the durable state (failed-append rule).
    /// Returns the failed appends, or `None` if `id` was already failed.
    pub(crate) fn on_append_failed(&mut self, cx: &mut Context, id: u64) -> Option<Vec<(Record, Completion)>> {
        self.appends.fail(cx, &mut self.replicas, &mut self.hints, id)
    }

    /// Returns the id of the oldest append in flight.
    pub(crate) fn oldest_append(&self) -> Option<u64> {
        self.appends.oldest()
    }

    /// Iterates over the appends in flight, oldest first, yielding the key of each one that has a key.
    pub(crate) fn appended_keys(&self) -> impl Iterator<Item = Option<&Key>> {
        self.appends.keys()
    }

    /// Appends the record that clears a partition's clock (clock-reset rule). The dots of surviving versions re-enter
    /// the clock with the next record of their key.
    pub(crate) fn reset_clock(&mut self, cx: &mut Context, partition: PartitionId) {
        // A reset discards the voter id, but a stale clock is no sign of a lost vote: a restore has already discarded
        // the id, and a node that was merely isolated may be the register's only voter (lost-vote rule). Nor is
        // corruption that a running node finds, because the vote is still in memory.
        let is_stale = self.restore_check.cancel(partition);
        let replica = self.replicas.get_or_create(partition);
        // A node that regains a partition may already have become a voter again.
        let is_regained = cx.view.owners(partition).ownership() == Ownership::Regained
            && cx.view.store_check == StoreCheck::Confirmed;
        let keeps_vote = (((is_stale || is_regained) && !replica.is_corrupt()) || replica.has_lost_only_data())
            && replica.pending_vote().voter.is_some();
        let vote = if keeps_vote { Some(replica.pending_vote().clone()) } else { None };
        self.append(cx, partition, Body::Reset { clock: DotSet::EMPTY }, Completion::None);
        if let Some(vote) = vote {
            self.append(cx, partition, Body::Vote(vote), Completion::None);
        }
    }

    /// Treats a partition as restored: it keeps its clock, bootstraps and must pass the restore check.
    pub(crate) fn mark_restored(&mut self, cx: &mut Context, partition: PartitionId) {
        let replica = self.replicas.get_or_create(partition);
        // The clock of a corrupt replica is about to be cleared.
        if replica.is_corrupt() {
            replica.distrust_vote();
            if replica.pending_vote().voter.is_some() && !replica.needs_reset() {
                self.append(cx, partition, Body::Reset { clock: DotSet::EMPTY }, Completion::None);
            }
            return;
        }
        let clock = replica.pending_clock().clone();
        let is_complete = replica.is_complete() || replica.is_completing();
        // The reset also discards the voter id (lost-vote rule).
        let needs_reset = is_complete || replica.pending_vote().voter.is_some();
        if !clock.is_empty() {
            self.restore_check.require(partition);
        }
        if needs_reset {
            self.append(cx, partition, Body::Reset { clock }, Completion::None);
        }
    }

    /// Compares a peer's clock with the local one, if the local one may come from a backup.
    pub(crate) fn compare_restored(&mut self, cx: &Context, peer: NodeId, report: &ClockReport) -> RestoredClock {
        self.restore_check.compare(cx, &self.replicas, peer, report)
    }

    /// Records that partitions have lost records, and stops allocating dots until the actor is rotated.
    pub(crate) fn mark_corrupt(&mut self, partitions: &BTreeSet<PartitionId>) {
        self.awaits_rotation = true;
        for partition in partitions.iter() {
            self.replicas.get_or_create(*partition).mark_corrupt();
            self.replicas.mark_changed(*partition);
        }
    }

    pub(crate) fn awaits_rotation(&self) -> bool {
        self.awaits_rotation
    }

    /// Switches to a new actor, whose dot counters start at zero.
    pub(crate) fn rotate_actor(&mut self, cx: &mut Context, actor: Actor) {
        // A rotation for a new GC epoch does not count: the one requested for the corruption is still to come.
        let is_epoch_rotation = actor == cx.me.actor.successor(actor.epoch());
        self.awaits_rotation &= is_epoch_rotation;
        cx.me.actor = actor;
        self.replicas.values_mut().for_each(Replica::reset_counter);
    }

    /// Returns the corrupt partitions whose clock must be reset now. The resets wait for the actor rotation, and
    /// precede in the log every write that is acknowledged under the new actor.
    pub(crate) fn partitions_to_reset(&self) -> Vec<PartitionId> {
        if self.awaits_rotation {
            return Vec::new();
        }
        self.replicas().filter(|(_, replica)| replica.needs_reset()).map(|(partition, _)| partition).collect()
    }

    /// Loads the state of `keys` into the CPU cache.
    ///
    /// A key's replica, clocks, index slot and cached version are on different memory pages. Handling inputs one at a
    /// time would wait for each cache miss in turn, whereas these independent loads overlap.
    pub(crate) fn prefetch<'a>(&self, layout: &Layout, keys: impl Iterator<Item = &'a Key>) {
        let mut wanted: SmallVec<[(&Replica, u64); MAX_PREFETCHED_KEYS]> = SmallVec::new();
        for key in keys.take(MAX_PREFETCHED_KEYS) {
            let hash = key.hash64();
            let partition = layout.partitioning.partition_of_hash(hash);
            black_box(layout.primaries(partition).first().copied());
            if let Some(replica) = self.get(partition) {
                wanted.push((replica, hash));
            }
        }
        // The second pass follows pointers that the first pass has loaded.
        wanted.iter().for_each(|(replica, _)| replica.prefetch());
        wanted.iter().for_each(|(replica, hash)| replica.prefetch_key(*hash));
    }
}
