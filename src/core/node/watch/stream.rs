//! One watch: turns changed and existing keys into events.

use super::cursor::WatchCursor;
use super::scope::overlaps_strong_keys;
use crate::backup::ChangeReport;
use crate::client::{MAX_PAGE_BYTES, NodeClient, read_window};
use crate::replication::{
    Changes, ChangesCommand, ChangesExtent, Command, Failure, ListCommand, MAX_PAGE_KEYS, Operation, Options, Outcome,
    Positions, Quorum, ReadRepair, StrongCommand, StrongOperation, StrongOutcome, Wait, WatchedKeys, WatchedPrefixes,
};
use bytes::Bytes;
use dunlin_model::base::{Key, NodeId, WallTime, successor};
use dunlin_model::causal::{Filled, is_deleted};
use dunlin_model::filter::json_bytes;
use dunlin_model::register::{is_hidden, is_queue_key};
use dunlin_model::ring::Layout;
use dunlin_store::KeyQuery;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// A watch remembers the states of at least this many and at most twice as many keys, to omit repeated events.
const REMEMBERED_KEYS: usize = 512;

/// Where a watch starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchStart {
    /// With the next change.
    Changes,
    /// With the existing keys.
    ExistingKeys,
    /// Where an earlier watch of the same prefixes stopped, possibly at another node.
    After(WatchCursor),
}

/// An instruction for the watcher's copy of the keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchEvent {
    /// The key has this state. It was deleted if the state has no versions.
    Changed(Key, Filled),
    /// The copy is up to date, and later events are changes.
    Synced,
    /// Changes may have been missed. The watcher must clear its copy, and all existing keys follow.
    Reset,
}

/// A watch of one or more prefixes. It makes progress only while its watcher calls [`Watch::next`].
#[derive(Debug)]
pub struct Watch {
    prefixes: WatchedPrefixes,
    /// See [`ChangesCommand::get_options`].
    get_options: BTreeMap<Bytes, Options>,
    /// Covers the events returned so far. `None` until the watch is established.
    cursor: Option<WatchCursor>,
    starts_with_existing_keys: bool,
    batch: Option<Batch>,
    is_synced: bool,
    /// The size in JSON of the largest state that the last call has read, in bytes.
    largest_bytes: usize,
    /// The state in the last event of recent keys, in two generations with the newer one first.
    sent: [BTreeMap<Key, SentState>; 2],
}

/// Identifies the state of a key in an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SentState {
    live_hash: u64,
    /// A touch changes the expiry of a strong key, but not its live hash (touch rule).
    expires_at: Option<WallTime>,
}

/// Keys that wait to be read.
#[derive(Debug)]
struct Batch {
    keys: VecDeque<(Key, Reason)>,
    /// The cursor once all keys are read.
    cursor: WatchCursor,
    extent: ChangesExtent,
    layout: Arc<Layout>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    Changed,
    /// A listing returned the key. If it turns out to have no value, it needs no event.
    Listed,
}

/// Returns the options with which a watch reads and lists (monotonic-read rule).
fn options(single_replica: Option<NodeId>) -> Options {
    let strict = Options::default();
    match single_replica {
        None => Options { read_repair: ReadRepair::Blocking, ..strict },
        Some(node) => Options { r: Quorum::Count(1), read_repair: ReadRepair::SingleReplica(node), ..strict },
    }
}

impl Batch {
    /// Places the keys, and removes duplicates. Two concurrent reads of one key could complete in the wrong order
    /// (monotonic-read rule).
    fn placed(mut self) -> Batch {
        let mut seen = BTreeSet::new();
        for (key, reason) in std::mem::take(&mut self.keys) {
            let key = self.layout.place(key);
            if seen.insert(key.clone()) {
                self.keys.push_back((key, reason));
            }
        }
        self
    }

    fn read_of(&self, key: &Key) -> Command {
        let single_replica = self.cursor.positions.scope.single_replica(self.layout.partitioning.of(key));
        Command { key: key.clone(), operation: Operation::Get, options: options(single_replica) }
    }

    fn listing_of(&self, prefix: Bytes, from: Bytes) -> ListCommand {
        let partition = self.layout.partition_keys.partition_of(&prefix, self.layout.partitioning);
        let single_replica = partition.and_then(|partition| self.cursor.positions.scope.single_replica(partition));
        let query = KeyQuery { prefix, from, limit: MAX_PAGE_KEYS, ..KeyQuery::default() };
        ListCommand { query, options: options(single_replica) }
    }
}

impl Watch {
    /// Creates a watch of the keys with one of `prefixes`.
    pub fn new(prefixes: WatchedPrefixes, start: WatchStart) -> Watch {
        let starts_with_existing_keys = start == WatchStart::ExistingKeys;
        let cursor = if let WatchStart::After(cursor) = start { Some(cursor) } else { None };
        Watch {
            prefixes,
            get_options: BTreeMap::new(),
            cursor,
            starts_with_existing_keys,
            batch: None,
            is_synced: false,
            largest_bytes: 0,
            sent: Default::default(),
        }
    }

    /// Lets a watch within partition keys continue without a majority while a GET does. `options_of` returns the options of
    /// a GET under a prefix.
    pub fn with_get_options(mut self, options_of: impl Fn(&[u8]) -> Options) -> Watch {
        for prefix in self.prefixes.as_slice() {
            self.get_options.insert(prefix.clone(), options_of(prefix));
        }
        self
    }

    /// Returns the watched prefixes.
    pub fn prefixes(&self) -> &WatchedPrefixes {
        &self.prefixes
    }

    /// Returns the cursor for a watcher that has applied all events so far, or `None` before the first successful call
    /// of [`Self::next`]. An earlier cursor stays valid, but repeats events.
    pub fn cursor(&self) -> Option<&WatchCursor> {
        self.cursor.as_ref()
    }

    /// Returns the next events, waiting up to `wait_ms` milliseconds for a change. The result may be empty, also
    /// before that time.
    ///
    /// Fails if a partition lacks a majority of its owners or the node is overloaded. A call that fails or is canceled
    /// loses nothing and can be repeated.
    pub async fn next(&mut self, io: &impl NodeClient, wait_ms: u64) -> Result<Vec<WatchEvent>, Failure> {
        if self.batch.is_none() {
            let changes = self.changes(io, wait_ms).await?;
            if changes.extent == ChangesExtent::Unknown {
                return Ok(self.restart(changes.positions));
            }
            self.batch = Some(self.batch_of(io, changes).await?.placed());
        }
        let Some(batch) = &self.batch else { return Ok(Vec::new()) };
        let commands = batch.keys.iter().take(read_window(0, self.largest_bytes)).map(|(key, _)| batch.read_of(key));
        let reads: Vec<_> = commands.map(|command| io.execute(command)).collect();
        let mut states = Vec::new();
        for outcome in join_all(reads).await {
            match outcome {
                Outcome::Read(read) => states.push(read.state),
                Outcome::Failed(failure @ (Failure::TooFewReplicas { .. } | Failure::NotReady)) => {
                    // The scope or the placement of the keys may have changed, so the next call starts from the cursor.
                    self.batch = None;
                    return Err(failure);
                }
                other => return Err(other.into_failure()),
            }
        }
        Ok(self.on_states(states))
    }

    async fn changes(&self, io: &impl NodeClient, wait_ms: u64) -> Result<Changes, Failure> {
        let (wait, timeout_ms) =
            if self.is_synced { (Wait::ForChange, wait_ms) } else { (Wait::No, Options::default().timeout_ms) };
        let after = self.cursor.as_ref().map(|cursor| cursor.positions.clone());
        let command = ChangesCommand {
            keys: WatchedKeys::Prefixes(self.prefixes.clone()),
            after,
            wait,
            timeout_ms,
            get_options: self.get_options.clone(),
        };
        request_changes(io, command).await
    }

    /// Continues from the present. The positions precede the listing, so a key that the listing misses is a change.
    fn restart(&mut self, positions: Positions) -> Vec<WatchEvent> {
        let is_reset = self.cursor.is_some();
        let listing = (is_reset || self.starts_with_existing_keys).then(Bytes::new);
        self.is_synced = listing.is_none();
        self.sent = Default::default();
        self.cursor = Some(WatchCursor::new(positions, listing));
        is_reset.then_some(WatchEvent::Reset).into_iter().chain(self.is_synced.then_some(WatchEvent::Synced)).collect()
    }

    /// Combines the changes with the next page of existing keys. Taking both in turn keeps a long listing from falling
    /// behind the change logs.
    async fn batch_of(&self, io: &impl NodeClient, changes: Changes) -> Result<Batch, Failure> {
        let Changes { keys, positions, extent, has_strong_keys, layout, .. } = changes;
        let keys = keys.into_iter().map(|key| (key, Reason::Changed)).collect();
        let mut batch = Batch { keys, cursor: WatchCursor::new(positions, None), extent, layout };
        let Some(from) = self.cursor.as_ref().and_then(|cursor| cursor.listing.clone()) else { return Ok(batch) };
        let [prefix, later @ ..] = self.prefixes.at_or_after(&from) else { return Ok(batch) };
        // An acknowledged write of a strong key may not be stored yet. It must precede `Synced`.
        if has_strong_keys && from <= *prefix && overlaps_strong_keys(&batch.layout, prefix) {
            let unstored = unstored_keys(io, prefix.clone()).await?;
            batch.keys.extend(unstored.into_iter().map(|key| (key, Reason::Listed)));
        }
        let page = match io.list(batch.listing_of(prefix.clone(), from)).await {
            Outcome::Listed(page) => *page,
            other => return Err(other.into_failure()),
        };
        batch.cursor.listing = match page.reach.through() {
            Some(last) => Some(successor(last)),
            None => later.first().cloned(),
        };
        batch.keys.extend(page.keys.into_iter().map(|key| (key, Reason::Listed)));
        Ok(batch)
    }

    /// Returns the events for the states of the first keys of the batch. The keys that do not fit stay in the batch.
    fn on_states(&mut self, states: Vec<Filled>) -> Vec<WatchEvent> {
        let mut events = Vec::new();
        let mut total_bytes = 0;
        self.largest_bytes = 0;
        for mut state in states {
            if total_bytes >= MAX_PAGE_BYTES {
                break;
            }
            let bytes = state.versions.iter().map(|version| json_bytes(&version.content.value)).sum();
            total_bytes += bytes;
            self.largest_bytes = self.largest_bytes.max(bytes);
            // A deleted counter looks the same before and after its tombstone is purged.
            if is_deleted(&state.versions) {
                state.versions.clear();
            }
            let Some((key, reason)) = self.batch.as_mut().and_then(|batch| batch.keys.pop_front()) else { break };
            let is_shown = self.hide_queue(&key, &mut state);
            let is_needed = reason == Reason::Changed || !state.versions.is_empty();
            if is_shown && is_needed && self.remember(&key, &state) {
                events.push(WatchEvent::Changed(key, state));
            }
        }
        if let Some(Batch { cursor, extent, .. }) = self.batch.take_if(|batch| batch.keys.is_empty()) {
            if !self.is_synced && cursor.listing.is_none() && extent == ChangesExtent::All {
                self.is_synced = true;
                events.push(WatchEvent::Synced);
            }
            let data_at_queue_keys = self.cursor.as_ref().map_or(0, |previous| previous.data_at_queue_keys);
            self.cursor = Some(WatchCursor { data_at_queue_keys, ..cursor });
        }
        events
    }

    /// Removes the queue of a lock from `state`, and returns whether the key may then have an event. A deleted queue looks
    /// like deleted data, so the absence of such a key is reported only after its data (hidden-queue rule).
    fn hide_queue(&mut self, key: &Key, state: &mut Filled) -> bool {
        let (Some(Batch { layout, .. }), Some(cursor)) = (&self.batch, &mut self.cursor) else { return true };
        if !is_queue_key(layout, key) {
            return true;
        }
        if is_hidden(layout, key, &state.versions) {
            state.versions.clear();
        }
        let bit = 1 << (xxh3_64(key.as_bytes()) % u64::from(u64::BITS));
        if !state.versions.is_empty() {
            cursor.data_at_queue_keys |= bit;
        }
        cursor.data_at_queue_keys & bit != 0
    }

    /// Records the state that the watcher is about to have. Returns `false` if the watcher is known to have it already.
    fn remember(&mut self, key: &Key, state: &Filled) -> bool {
        let expires_at = state.versions.first().and_then(|version| version.content.expires_at);
        let sent = SentState { live_hash: state.live_hash(), expires_at };
        let [newer, older] = &mut self.sent;
        let previous = newer.insert(key.clone(), sent).or_else(|| older.remove(key));
        if newer.len() >= REMEMBERED_KEYS {
            *older = std::mem::take(newer);
        }
        previous != Some(sent)
    }
}

/// Returns the keys with `prefix` that may have changed since the cursor `after`, and the cursor for the next call. The
/// keys cover every strong write that was committed before this call (barrier rule). They are `None` without `after`,
/// and if changes may have been missed.
///
/// Fails if a partition lacks a majority of its owners.
pub async fn changed_keys(
    io: &impl NodeClient,
    prefix: Bytes,
    after: Option<WatchCursor>,
) -> Result<ChangeReport<WatchCursor>, Failure> {
    let changes = |after, wait| {
        let keys = WatchedKeys::Prefixes(WatchedPrefixes::new([prefix.clone()]));
        request_changes(
            io,
            ChangesCommand {
                keys,
                after,
                wait,
                timeout_ms: Options::default().timeout_ms,
                get_options: BTreeMap::new(),
            },
        )
    };
    let has_strong_keys = changes(None, Wait::No).await?.has_strong_keys;
    let unstored = if has_strong_keys { unstored_keys(io, prefix.clone()).await? } else { Vec::new() };
    let Changes { keys, positions, extent, has_all_logs, layout, .. } =
        changes(after.map(|cursor| cursor.positions), Wait::ForBarrier).await?;
    let keys: BTreeSet<_> = keys.iter().chain(&unstored).map(Key::as_bytes).collect();
    Ok(ChangeReport {
        keys: (extent == ChangesExtent::All).then(|| keys.into_iter().map(<[u8]>::to_vec).collect()),
        cursor: WatchCursor::new(positions, None),
        has_all_logs,
        strong_prefixes: layout.strong.prefixes.clone(),
    })
}

async fn request_changes(io: &impl NodeClient, command: ChangesCommand) -> Result<Changes, Failure> {
    match io.changes(command).await {
        Outcome::Changes(changes) => Ok(changes),
        other => Err(other.into_failure()),
    }
}

async fn unstored_keys(io: &impl NodeClient, prefix: Bytes) -> Result<Vec<Key>, Failure> {
    let command = StrongCommand::new(StrongOperation::ListUnstored { prefix }, Options::default().timeout_ms);
    match io.execute_strong(command).await {
        Outcome::Strong(StrongOutcome::Keys(keys)) => Ok(keys),
        other => Err(other.into_failure()),
    }
}
