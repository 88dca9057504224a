//! The state of one partition on one node.

use super::operations::Base;
use super::pending_keys::PendingKeys;
use super::readable::ReadableFlag;
use super::version_cache::{CachedVersion, VersionCache, VersionMeta};
use crate::node::context::Context;
use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, Dot, DotSet, Filled, Intervals, Object, Outline, Version, Versions, entry_hash};
use dunlin_model::register::RegisterVote;
use dunlin_store::{Body, HintBody, PartitionTable, PreviousEntry, Record, RecordLocation, apply_to_vote};
use smallvec::SmallVec;
use std::cell::OnceCell;
use std::hint::black_box;

/// One partition's durable and pending state (durable-state rule).
///
/// The *durable* state is the table. Every response and clock report is taken from it. The *pending* state also
/// includes the appends in flight. Updates build on it, and a coordinator replicates their result.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    table: PartitionTable,
    /// The hash of the durable clock, if it has been computed since the last commit.
    clock_hash: OnceCell<u64>,
    pending_clock: DotSet,
    pending_keys: PendingKeys,
    pending_vote: RegisterVote,
    /// Number of appends in flight.
    appends: usize,
    /// The highest dot counter allocated, durable or not.
    allocated: u64,
    /// The highest dot counter that is durable or may have reached a peer. Only higher dots can be aborted.
    kept: u64,
    lost_through: u64,
    /// Dots of failed appends that are not yet recorded as aborted (failed-append rule).
    aborted: DotSet,
    versions: VersionCache,
    corruption: Corruption,
    /// Whether the next reset is only due to corrupt records, and so keeps the vote.
    has_lost_only_data: bool,
    /// A `Drop` record is in flight, so later appends must ignore the keys in the table.
    dropping: bool,
    /// A `Complete` record is in flight, with no `Reset` record after it.
    completing: bool,
    resets: u32,
    /// Whether the durable state or the health has changed since the last status.
    is_changed: bool,
    readable: ReadableFlag,
}

/// Progress of the recovery from lost records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Corruption {
    #[default]
    None,
    /// The clock covers records that are lost. No write is acknowledged until it is reset.
    Found,
    /// The `Reset` record is in flight.
    Resetting,
}

/// The locations of the records that may belong to a key. There is almost always at most one.
pub(super) type Candidates = SmallVec<[RecordLocation; 1]>;

impl Replica {
    pub(super) fn new(table: PartitionTable, readable: ReadableFlag) -> Self {
        let pending_clock = table.clock.clone();
        let pending_vote = table.vote.clone();
        let replica = Self { table, pending_clock, pending_vote, readable, ..Self::default() };
        replica.update_readable();
        replica
    }

    /// Returns the durable state.
    pub(crate) fn table(&self) -> &PartitionTable {
        &self.table
    }

    /// Returns the clock that anti-entropy reports to peers.
    pub(crate) fn reported_clock(&self) -> &DotSet {
        &self.table.clock
    }

    /// Returns the hash of [`Self::reported_clock`]. It is computed at most once for each change.
    pub(crate) fn clock_hash(&self) -> u64 {
        *self.clock_hash.get_or_init(|| self.table.clock.hash64())
    }

    pub(crate) fn pending_clock(&self) -> &DotSet {
        &self.pending_clock
    }

    pub(crate) fn pending_vote(&self) -> &RegisterVote {
        &self.pending_vote
    }

    /// Returns the highest dot counter allocated under the current actor.
    pub(crate) fn allocated(&self) -> u64 {
        self.allocated
    }

    /// Returns the dot counter up to which the pending state may lack writes of the current actor (own-subtotal rule).
    pub(crate) fn lost_through(&self) -> u64 {
        self.lost_through
    }

    /// Returns how often the clock was reset or dropped in this process. A clock reported before a reset does not
    /// describe the data after it: a missing object may have been discarded rather than superseded.
    pub(crate) fn resets(&self) -> u32 {
        self.resets
    }

    /// Returns whether the replica has durably finished bootstrapping.
    pub(crate) fn is_complete(&self) -> bool {
        self.table.complete
    }

    /// Returns whether the replica will be complete once its appends in flight are durable.
    pub(crate) fn is_completing(&self) -> bool {
        self.completing
    }

    /// Returns whether the durable clock covers records that are lost.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.corruption != Corruption::None
    }

    /// Returns whether the replica is complete and not corrupt.
    pub(crate) fn is_healthy(&self) -> bool {
        self.is_complete() && !self.is_corrupt()
    }

    /// Returns whether the replica counts toward read quorums and may coordinate (complete-replica rule).
    pub(crate) fn is_readable(&self) -> bool {
        self.is_healthy()
    }

    /// Returns whether no append is in flight, so that the pending state equals the durable state.
    pub(crate) fn is_settled(&self) -> bool {
        self.appends == 0
    }

    /// Returns whether the replica has no keys, durable or pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.table.index.is_empty() && self.pending_keys.is_empty()
    }

    /// Returns whether the keys may be dropped: the clock is durably empty and no append is in flight.
    pub(crate) fn may_drop(&self) -> bool {
        self.is_settled() && !self.is_corrupt() && self.table.clock.is_empty()
    }

    /// Returns whether this is the first change since [`Self::clear_changed`].
    pub(super) fn mark_changed(&mut self) -> bool {
        !std::mem::replace(&mut self.is_changed, true)
    }

    pub(super) fn clear_changed(&mut self) {
        self.is_changed = false;
    }

    pub(super) fn is_dropping(&self) -> bool {
        self.dropping
    }

    pub(super) fn needs_reset(&self) -> bool {
        self.corruption == Corruption::Found
    }

    /// Returns a key's pending object if it has appends in flight.
    pub(crate) fn pending_object(&self, key: &Key) -> Option<&Object> {
        self.pending_keys.get(key).map(|pending| &pending.object)
    }

    /// Returns whether an internal key has a live version in the pending state.
    pub(super) fn has_internal(&self, key: &Key) -> bool {
        match self.pending_object(key) {
            Some(object) => !object.versions.is_empty(),
            None => !self.dropping && self.table.has_internal(key),
        }
    }

    /// Iterates over the keys with appends in flight, in ascending order.
    pub(crate) fn pending_keys(&self) -> impl Iterator<Item = &Key> {
        self.pending_keys.keys().into_iter()
    }

    pub(super) fn candidates(&self, key: &Key) -> Candidates {
        let mut candidates = Candidates::new();
        for location in self.table.index.candidates(key.hash64()) {
            candidates.push(location);
        }
        candidates
    }

    /// Returns whether a key's candidate records differ from `candidates`.
    pub(super) fn has_moved(&self, key: &Key, candidates: &[RecordLocation]) -> bool {
        !self.table.index.candidates(key.hash64()).eq(candidates.iter().copied())
    }

    /// Returns the only live version of a key's durable record, if it is cached. `hash` is the key's hash.
    pub(super) fn cached_version(&self, key: &Key, hash: u64) -> Option<&CachedVersion> {
        self.versions.get(key, hash).filter(|version| self.table.index.holds(hash, version.location))
    }

    /// Returns the state that an update of `key` builds on, if no disk read is needed. A cached version is sufficient
    /// if the update `supersedes` it.
    pub(super) fn base_in_memory(&self, key: &Key, supersedes: impl FnOnce(Dot) -> bool) -> Option<Base> {
        if let Some(object) = self.pending_object(key) {
            return Some(Base { object: object.clone(), ..Base::default() });
        }
        if self.dropping {
            return Some(Base::default());
        }
        let hash = key.hash64();
        let Some(cached) = self.cached_version(key, hash) else {
            let is_absent = self.table.index.candidates(hash).next().is_none();
            return is_absent.then(Base::default);
        };
        if !supersedes(cached.meta.dot) {
            return None;
        }
        let entry_hash = entry_hash(key, &[Version { dot: cached.meta.dot, content: () }]);
        Some(Base {
            object: self.residual_of(key),
            superseded: Some(cached.meta),
            previous: PreviousEntry { location: Some(cached.location), entry_hash },
        })
    }

    /// Returns an object with a key's durable residual context and no versions.
    fn residual_of(&self, key: &Key) -> Object {
        let residual = self.table.residuals.get(key).map(|residual| (*residual.dots).clone());
        Object { versions: Versions::new(), residual: residual.unwrap_or_default() }
    }

    /// Fills an update's base with the pending clock. A superseded version appears only in the context.
    pub(crate) fn fill_pending(&self, base: Base) -> Filled {
        let mut state = base.object.fill(&self.pending_clock);
        if let Some(version) = base.superseded {
            state.context.insert(version.dot);
        }
        state
    }

    /// Fills an object with the durable clock. The object must be the key's current durable record.
    pub(crate) fn fill_durable(&self, object: Object) -> Filled {
        object.fill(&self.table.clock)
    }

    /// Returns the durable state, without its value, of a key whose version is cached.
    pub(super) fn durable_outline(&self, key: &Key, cached: &CachedVersion) -> Outline {
        let mut context = self.fill_durable(self.residual_of(key)).context;
        context.insert(cached.meta.dot);
        Outline { versions: [Version { dot: cached.meta.dot, content: () }].into(), context }
    }

    /// Builds the record for a key's new state, stripped against the pending clock and `dots`.
    pub(crate) fn object_body(&self, key: Key, state: Filled, dots: DotSet) -> Body {
        let object = if state.context.is_subset_of_union(&self.pending_clock, &dots) {
            // The common case, which avoids copying the clock.
            Object { versions: state.versions, residual: DotSet::EMPTY }
        } else {
            let mut clock = self.pending_clock.clone();
            clock.union(&dots);
            state.strip(&clock)
        };
        Body::Object { key, object, dots }
    }

    /// Allocates the next dot. It may reach a peer without becoming durable here, which is safe because the node takes
    /// a new actor after a crash (unique-dot rule).
    pub(super) fn allocate(&mut self, actor: Actor) -> Dot {
        self.allocated += 1;
        Dot { actor, counter: self.allocated }
    }

    pub(super) fn mark_sent(&mut self) {
        self.kept = self.allocated;
    }

    /// Returns whether `dot` belongs to the appends that have just failed, and cannot have reached a peer.
    pub(crate) fn is_aborted(&self, dot: Dot) -> bool {
        self.aborted.contains(dot)
    }

    /// Takes the dots of failed appends, which must be recorded before another dot is allocated.
    pub(super) fn take_aborted(&mut self) -> Option<DotSet> {
        if self.aborted.is_empty() {
            return None;
        }
        Some(std::mem::take(&mut self.aborted))
    }

    /// Restarts the dot counter for a new actor. The old actor's aborted dots remain gaps in the clock.
    pub(super) fn reset_counter(&mut self) {
        self.allocated = 0;
        self.kept = 0;
        self.lost_through = 0;
        self.aborted = DotSet::EMPTY;
    }

    /// Applies a record to the pending state. `previous` is the durable index entry of the record's key.
    pub(super) fn append(&mut self, body: &Body, previous: PreviousEntry) {
        self.appends += 1;
        if self.loses_own_writes(body) {
            self.lost_through = self.allocated;
        }
        apply_to_vote(&mut self.pending_vote, body);
        let previous = if self.dropping { PreviousEntry::default() } else { previous };
        match body {
            Body::Object { key, object, dots, .. } => {
                self.pending_clock.union(dots);
                self.pending_keys.append(key, object.clone(), previous);
            }
            Body::Join { dots } | Body::Abort { dots, .. } => self.pending_clock.union(dots),
            Body::Reset { clock } => {
                self.pending_clock.clone_from(clock);
                self.corruption = Corruption::Resetting;
                self.completing = false;
                self.update_readable();
            }
            Body::Drop => {
                self.pending_clock = DotSet::EMPTY;
                self.dropping = true;
            }
            Body::Complete => self.completing = true,
            Body::Hint(_) | Body::HintDone { .. } | Body::Vote(_) => {}
        }
    }

    /// Returns whether the pending state may lack a write of this node once `body` is appended.
    fn loses_own_writes(&self, body: &Body) -> bool {
        match body {
            Body::Reset { .. } | Body::Drop => true,
            // A fallback stores its writes only as hints.
            Body::Hint(hint) => !hint.dots.is_subset(&self.pending_clock),
            _ => false,
        }
    }

    /// Applies the oldest record in flight to the durable state. Returns the location of the key's previous record.
    pub(super) fn commit(&mut self, cx: &Context, record: &Record, location: RecordLocation) -> Option<RecordLocation> {
        self.appends = self.appends.saturating_sub(1);
        self.clock_hash.take();
        let mut superseded = None;
        match &record.body {
            Body::Object { key, object, .. } => {
                self.pending_keys.commit(key, |previous| {
                    superseded = previous.location;
                    self.table.apply(record, location, previous)
                });
                self.readable.update_fingerprint(&self.table, || self.clock_hash());
                if let [version] = object.versions.as_slice() {
                    let meta = VersionMeta::of(version);
                    self.versions.insert(key, key.hash64(), CachedVersion { location, meta });
                }
            }
            _ => self.commit_metadata(record, location),
        }
        if let Body::Object { dots, .. } | Body::Abort { dots } | Body::Hint(HintBody { dots, .. }) = &record.body
            && self.kept < self.allocated
        {
            self.kept = self.kept.max(dots.of(cx.me.actor).map_or(0, Intervals::highest));
        }
        self.table.forget_recent(cx.config.recent_dots);
        self.versions.truncate(cx.config.cached_versions);
        superseded
    }

    fn commit_metadata(&mut self, record: &Record, location: RecordLocation) {
        match record.body {
            Body::Reset { .. } if self.corruption == Corruption::Resetting => {
                self.corruption = Corruption::None;
                self.has_lost_only_data = false;
            }
            Body::Drop => self.dropping = false,
            Body::Complete => self.completing = false,
            _ => {}
        }
        if matches!(record.body, Body::Reset { .. } | Body::Drop) {
            self.resets += 1;
            self.versions = VersionCache::default();
        }
        self.table.apply(record, location, &PreviousEntry::default());
        self.update_readable();
    }

    /// Discards the pending state after a failed append. Its dots are never allocated again, and are aborted unless a
    /// peer may have them (failed-append rule).
    pub(super) fn roll_back(&mut self, actor: Actor) {
        if self.corruption == Corruption::Resetting {
            self.corruption = Corruption::Found;
        }
        self.lost_through = self.allocated;
        self.appends = 0;
        self.dropping = false;
        self.completing = false;
        self.pending_keys = PendingKeys::default();
        self.pending_clock = self.table.clock.clone();
        self.pending_vote = self.table.vote.clone();
        let mut lost = Intervals::default();
        lost.insert_range(self.kept + 1, self.allocated);
        self.aborted = DotSet::default();
        self.aborted.insert_all(actor, &lost);
    }

    /// Updates the location of a key's durable record after compaction has copied it.
    pub(super) fn relocate(&mut self, key: &Key, from: RecordLocation, to: RecordLocation) {
        self.table.relocate(key, from, to);
        let location = self.pending_keys.get_mut(key).and_then(|pending| pending.previous.location.as_mut());
        if let Some(location) = location.filter(|location| location.is_same_record(&from)) {
            *location = to;
        }
    }

    pub(super) fn has_lost_only_data(&self) -> bool {
        self.has_lost_only_data
    }

    /// Makes the pending reset discard the voter id.
    pub(super) fn distrust_vote(&mut self) {
        self.has_lost_only_data = false;
    }

    pub(super) fn mark_corrupt(&mut self) {
        self.has_lost_only_data |= self.corruption == Corruption::None;
        self.corruption = Corruption::Found;
        self.update_readable();
    }

    /// Must be called after every change that may affect [`Replica::is_readable`].
    fn update_readable(&self) {
        self.readable.update_fingerprint(&self.table, || self.clock_hash());
        if self.is_readable() { self.readable.set() } else { self.readable.clear() }
    }

    /// Loads the replica's inline fields into the CPU cache.
    pub(super) fn prefetch(&self) {
        let PartitionTable { hash, index, recent, .. } = &self.table;
        black_box((*hash, index.len(), recent.len(), self.allocated, self.corruption));
        self.versions.prefetch();
    }

    /// Loads the heap data that a key with this hash needs into the CPU cache.
    pub(super) fn prefetch_key(&self, hash: u64) {
        self.table.index.prefetch(hash);
        self.table.recent.prefetch();
        self.table.clock.prefetch();
        self.pending_clock.prefetch();
        self.versions.prefetch_key(hash);
    }
}
