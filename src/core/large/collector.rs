//! Deletes the chunks and records that no version and no open upload needs (chunk-collection rule).
//!
//! The first primary that is up collects the uploads of a partition. It records the start of each grace period in the
//! cluster, so that restarts and layout changes cannot postpone the collection indefinitely.

use super::completion::Completions;
use super::duty::{CollectionDuty, Reclaim};
use super::entry::{Entry, UploadSettings, partition_bounds, upload_prefix};
use super::objects::{self, Attempts, UploadError, apply, decode, encode, newest, read, write};
use crate::client::NodeClient;
use crate::replication::{Command, Condition, Failure, Operation, Quorum};
use bytes::Bytes;
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use dunlin_model::base::{Key, Keyspace, Time, WallTime, successor};
use dunlin_model::causal::{Filled, UploadId};
use dunlin_model::ring::{PartitionId, Partitioning};
use dunlin_store::KeyQuery;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Keys per page. A scan skips the remaining chunks of a part after each page, so small pages suit large values.
const PAGE_KEYS: usize = 64;

/// Number of uploads that are examined at once.
const CONCURRENCY: usize = 4;

/// Maximum number of uploads that wait for their grace period, at about 50 bytes each. Others wait for a later pass.
const MAX_WAITING: usize = 1 << 20;

/// The least time between closing an upload whose completion is in doubt and collecting it. A proposer may have queued
/// the write of a strong key while the upload was open, and drops it after at most half this time. A
/// coordinator may have sent the version to its peers just before it lost its disk.
pub(crate) const IN_DOUBT_DELAY: Duration = Duration::from_millis(2 * MAX_TIMEOUT_MS);

/// An open upload counts as [`Pass::active`] if it can close within this time.
const ACTIVE_TIME: Duration = Duration::from_secs(60);

/// Finds and deletes garbage, one pass at a time.
#[derive(Debug)]
pub struct Collector<S> {
    store: S,
    grace: Duration,
    reclaim: Reclaim,
    waiting: BTreeMap<UploadId, Waiting>,
}

/// The part of the cluster in which a pass looks for uploads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PassScope {
    /// These partitions. The pass involves only their replicas.
    Partitions(Partitioning, Vec<PartitionId>),
    /// All partitions, with a listing that needs a majority in each of them.
    Cluster,
}

/// The result of one pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pass {
    /// Number of uploads for which this node is responsible.
    pub uploads: u32,
    /// Number of uploads that are open, and close soon unless their clients are active.
    pub active: u32,
    /// Number of chunks and records that were deleted.
    pub deleted: u64,
    /// Number of uploads with garbage that must wait for their grace period.
    pub waiting: usize,
    /// Number of listings that failed and of uploads that could not be examined, typically because a primary is down.
    pub failed: u64,
}

/// A closed upload with garbage.
#[derive(Debug, Clone, Copy)]
struct Waiting {
    /// The hash of the [`Usage`] that was found, or `None` if the upload had only its open record. If it changes, the
    /// grace period starts again.
    usage: Option<u64>,
    until: Time,
}

enum Progress {
    Nothing,
    /// The upload is open for this much longer, unless it receives data.
    Open(Duration),
    Waiting(Waiting),
    Deleted(u64),
}

/// The entries of an upload that a scan has found, with only one chunk of each part.
type Found = (UploadId, Vec<Entry>);

/// What must be kept of a closed upload.
#[derive(Debug, Default, PartialEq, Eq)]
struct Usage {
    /// The ids of the parts that a version refers to.
    parts: BTreeSet<u64>,
    completion: bool,
}

impl Usage {
    fn new(id: UploadId, state: &Filled, is_retained: bool) -> Usage {
        let lists = state.versions.iter().filter_map(|version| version.content.chunks.as_deref());
        let parts: BTreeSet<u64> =
            lists.filter(|list| list.upload == id).flat_map(|list| &list.parts).map(|part| part.id).collect();
        Usage { completion: is_retained || !parts.is_empty(), parts }
    }

    fn keeps(&self, entry: Entry) -> bool {
        match entry {
            Entry::Open | Entry::Activity | Entry::Part(_) | Entry::OverQuota | Entry::Grace => false,
            Entry::Completion => self.completion,
            Entry::Chunk { part, .. } => self.parts.contains(&part),
        }
    }

    /// Part ids are random, so their XOR is a good hash.
    fn hash(&self) -> u64 {
        self.parts.iter().fold(u64::from(self.completion), |hash, part| hash ^ part)
    }
}

impl<S: NodeClient> Collector<S> {
    /// Creates a collector that leaves unused chunks in place for `grace`, so that readers in progress can finish.
    pub fn new(store: S, grace: Duration, reclaim: Reclaim) -> Collector<S> {
        Collector { store, grace, reclaim, waiting: BTreeMap::new() }
    }

    /// Examines each upload in `scope` for which this node is responsible.
    pub async fn pass(&mut self, scope: &PassScope) -> Pass {
        let mut pass = Pass::default();
        let mut visited = BTreeSet::new();
        let mut is_complete = true;
        for query in self.queries(scope) {
            if self.scan(query, &mut pass, &mut visited).await.is_err() {
                pass.failed += 1;
                is_complete = false;
            }
        }
        if is_complete {
            self.waiting.retain(|id, _| visited.contains(id));
        }
        Pass { waiting: self.waiting.len(), ..pass }
    }

    fn duty(&self, key: &Key) -> Option<CollectionDuty> {
        CollectionDuty::of(&self.store, &self.reclaim, key)
    }

    /// Returns whether a client's key is from before its namespace had partition keys. It then has no visible value.
    fn is_misplaced(&self, key: &Key) -> bool {
        self.store.view().layouts.newest().is_misplaced(key)
    }

    fn queries(&self, scope: &PassScope) -> Vec<KeyQuery> {
        let all = KeyQuery { prefix: Keyspace::Uploads.prefix(&[]).into(), limit: PAGE_KEYS, ..KeyQuery::default() };
        let PassScope::Partitions(partitioning, partitions) = scope else { return vec![all] };
        let mut queries = Vec::new();
        for partition in partitions {
            let (start, end) = partition_bounds(*partitioning, *partition);
            if self.duty(&start).is_some() {
                let from = Bytes::copy_from_slice(start.as_bytes());
                queries.push(KeyQuery { from, end: Bytes::copy_from_slice(end.as_bytes()), ..all.clone() });
            }
        }
        queries
    }

    /// Examines the uploads that `query` lists, and adds those that are waiting to `visited`. Fails if a listing fails.
    async fn scan(
        &mut self,
        mut query: KeyQuery,
        pass: &mut Pass,
        visited: &mut BTreeSet<UploadId>,
    ) -> Result<(), UploadError> {
        let mut found = Vec::new();
        loop {
            let page = objects::list_page(&self.store, query.clone()).await?;
            for key in &page.keys {
                self.add_found(&mut found, key);
            }
            let after = page.reach.through().map(last_of_part);
            // The last upload may continue on the next page.
            let unfinished = if after.is_some() { found.pop() } else { None };
            for uploads in found.chunks(CONCURRENCY) {
                let visits: Vec<_> = uploads.iter().map(|(id, entries)| self.visit(*id, entries)).collect();
                let results = join_all(visits).await;
                for ((id, _), progress) in uploads.iter().zip(results) {
                    pass.uploads = pass.uploads.saturating_add(1);
                    match progress {
                        Ok(Progress::Nothing) => _ = self.waiting.remove(id),
                        Ok(Progress::Open(left)) => {
                            if left <= ACTIVE_TIME {
                                pass.active += 1;
                            }
                        }
                        Ok(Progress::Deleted(count)) => {
                            self.waiting.remove(id);
                            pass.deleted += count;
                        }
                        Ok(Progress::Waiting(_)) if self.waiting.len() >= MAX_WAITING => {}
                        Ok(Progress::Waiting(until)) => _ = self.waiting.insert(*id, until),
                        Err(_) => pass.failed += 1,
                    }
                    if self.waiting.contains_key(id) {
                        visited.insert(*id);
                    }
                }
            }
            found = unfinished.into_iter().collect();
            let Some(after) = after else { return Ok(()) };
            query.from = successor(&after);
        }
    }

    fn add_found(&self, found: &mut Vec<Found>, key: &Key) {
        let Some((id, entry)) = Entry::parse(key) else { return };
        let entry = match entry {
            Entry::Chunk { part, .. } => Entry::Chunk { part, index: 0 },
            other => other,
        };
        match found.last_mut() {
            Some((last, entries)) if *last == id => {
                let is_repeated = entries.last() == Some(&entry);
                if !is_repeated {
                    entries.push(entry);
                }
            }
            _ if self.duty(key).is_some() => found.push((id, vec![entry])),
            _ => {}
        }
    }

    async fn visit(&self, id: UploadId, entries: &[Entry]) -> Result<Progress, UploadError> {
        let store = &self.store;
        let waiting = self.waiting.get(&id).copied();
        let Some(duty) = self.duty(&Entry::Open.key(id)) else { return Ok(Progress::Nothing) };
        let in_grace = waiting.filter(|waiting| store.now().time < waiting.until);
        if let Some(waiting) = in_grace
            && !duty.needs_space
        {
            return Ok(Progress::Waiting(waiting));
        }
        let (usage, completions) = self.usage(id).await?;
        if entries.iter().all(|entry| usage.keeps(*entry)) {
            return Ok(Progress::Nothing);
        }
        if let Some(left) = self.time_to_close(id, &completions).await? {
            return Ok(Progress::Open(left));
        }
        if completions.key().is_none() {
            // The open record may have been listed before a majority had it, and the upload may be just beginning.
            if entries == [Entry::Open] && waiting.is_none() {
                return Ok(Progress::Waiting(Waiting { usage: None, until: store.now().time }));
            }
            return discard(store, id).await.map(Progress::Deleted);
        }
        if duty.needs_space && completions.result().is_some() && usage.parts.is_empty() {
            // The only version of this upload was written to a majority, and has been superseded.
            close(store, id, Quorum::Majority).await?;
            let usage = self.final_usage(id, Quorum::Majority).await?;
            return delete_unused(store, id, &usage).await.map(Progress::Deleted);
        }
        if let Some(waiting) = in_grace {
            return Ok(Progress::Waiting(waiting));
        }
        let layout = duty.stable_layout.ok_or(Failure::NotReady)?;
        close(store, id, Quorum::All).await?;
        // A completion may have finished and closed the upload since it was read, and is then not in doubt.
        let (usage, completions) = self.usage(id).await?;
        let is_in_doubt = completions.key().is_some() && completions.result().is_none();
        // The hash differs if the completion has come into doubt, which needs the longer delay.
        let hash = usage.hash() ^ u64::from(is_in_doubt) << 1;
        if waiting.is_none_or(|waiting| waiting.usage != Some(hash)) {
            let grace = self.remaining_grace(id, hash, duty).await?;
            // Safety depends on this delay, so it must not be shortened by a time that a wall clock has recorded.
            let delay = if is_in_doubt { grace.max(IN_DOUBT_DELAY) } else { grace };
            if !delay.is_zero() {
                return Ok(Progress::Waiting(Waiting { usage: Some(hash), until: store.now().time + delay }));
            }
        }
        if self.final_usage(id, Quorum::All).await? != usage {
            // A version that only a minority had can be read from now on, so the recorded period began too early.
            objects::delete_all(store, &[Entry::Grace.key(id)]).await?;
            return Ok(Progress::Nothing);
        }
        if self.duty(&Entry::Open.key(id)).and_then(|duty| duty.stable_layout) != Some(layout) {
            return Ok(Progress::Nothing);
        }
        delete_unused(store, id, &usage).await.map(Progress::Deleted)
    }

    /// Returns the rest of the grace period that began when a collector first found the [`Usage`] with this `hash`.
    /// Starts the period if there is none.
    async fn remaining_grace(&self, id: UploadId, hash: u64, duty: CollectionDuty) -> Result<Duration, UploadError> {
        if self.grace.is_zero() {
            return Ok(self.grace);
        }
        let key = Entry::Grace.key(id);
        let state = read(&self.store, Attempts::Few, key.clone(), Quorum::Majority).await?;
        let now = self.store.now().wall;
        let recorded: Option<(u64, WallTime)> = newest(&state).map(decode).transpose()?;
        // A time in the future comes from a wrong clock, and is replaced.
        if let Some((recorded_hash, started_at)) = recorded
            && recorded_hash == hash
            && let Some(elapsed_ms) = now.0.checked_sub(started_at.0)
        {
            return Ok(self.grace.saturating_sub(Duration::from_millis(elapsed_ms)));
        }
        // A full node would refuse the record, which must not prevent the collection.
        if !duty.needs_space {
            let record = write(key, Some(encode(&(hash, now))), Some(state.context), Quorum::Majority);
            apply(&self.store, Attempts::Few, record).await?;
        }
        Ok(self.grace)
    }

    /// Returns the parts and records that the versions on a majority of the replicas need.
    async fn usage(&self, id: UploadId) -> Result<(Usage, Completions), UploadError> {
        let completions = Completions::read(&self.store, Attempts::Few, id, Quorum::Majority).await?;
        let Some(key) = completions.key().filter(|key| !self.is_misplaced(key)) else {
            return Ok((Usage::default(), completions));
        };
        let state = read(&self.store, Attempts::Few, key, Quorum::Majority).await?;
        Ok((Usage::new(id, &state, completions.is_retained(self.store.now().wall)), completions))
    }

    /// Like [`Self::usage`] for `quorum` replicas and a closed upload. They accept no other version of it afterwards.
    async fn final_usage(&self, id: UploadId, quorum: Quorum) -> Result<Usage, UploadError> {
        let store = &self.store;
        let completions = Completions::read(store, Attempts::Few, id, quorum).await?;
        let Some(key) = completions.key().filter(|key| !self.is_misplaced(key)) else { return Ok(Usage::default()) };
        // A write whose condition is never true still takes a round, which decides all earlier proposals.
        let operation = Operation::Write { content: None, seen: None, condition: Condition::LiveHashIn(Vec::new()) };
        apply(store, Attempts::Few, Command { key: key.clone(), operation, options: objects::options(quorum) }).await?;
        let state = read(store, Attempts::Few, key.clone(), quorum).await?;
        if !store.view().layouts.newest().is_strong(key.as_bytes()) {
            // Each replica must know of every version that is superseded, or a hint could still deliver it.
            let superseded = state.context.without(&state.live_dots());
            apply(store, Attempts::Few, write(key, None, Some(superseded), quorum)).await?;
        }
        Ok(Usage::new(id, &state, completions.is_retained(store.now().wall)))
    }

    /// Returns how much longer an upload stays open without new data, or `None` if no client can still be using it.
    async fn time_to_close(&self, id: UploadId, completions: &Completions) -> Result<Option<Duration>, UploadError> {
        if completions.result().is_some() {
            return Ok(None);
        }
        let Some((settings, idle_ms)) = read_idle_ms(&self.store, id).await? else { return Ok(None) };
        Ok(settings.idle_ms.checked_sub(idle_ms).map(Duration::from_millis))
    }
}

/// Returns the settings of an upload and the milliseconds since its last activity, or `None` if it is not open.
pub(super) async fn read_idle_ms(
    store: &impl NodeClient,
    id: UploadId,
) -> Result<Option<(UploadSettings, u64)>, UploadError> {
    let open = read(store, Attempts::Few, Entry::Open.key(id), Quorum::Majority).await?;
    let Some(opened) = newest(&open) else { return Ok(None) };
    let activity = read(store, Attempts::Few, Entry::Activity.key(id), Quorum::Majority).await?;
    let (settings, started_at): (UploadSettings, WallTime) = decode(opened)?;
    let last: WallTime = newest(&activity).map_or(Ok(started_at), decode)?;
    // A time in the far future comes from a wrong clock, and must not keep the upload open until then.
    Ok(Some((settings, store.now().wall.0.abs_diff(last.0))))
}

/// Closes an upload, and deletes all of it unless a request has begun to complete it (discard rule). Returns the number
/// of deleted objects.
pub(super) async fn discard(store: &impl NodeClient, id: UploadId) -> Result<u64, UploadError> {
    close(store, id, Quorum::Majority).await?;
    let completions = Completions::read(store, Attempts::Few, id, Quorum::Majority).await?;
    if completions.key().is_some() { Ok(0) } else { delete_unused(store, id, &Usage::default()).await }
}

pub(super) async fn close(store: &impl NodeClient, id: UploadId, quorum: Quorum) -> Result<(), UploadError> {
    let open = read(store, Attempts::Few, Entry::Open.key(id), quorum).await?;
    apply(store, Attempts::Few, write(Entry::Open.key(id), None, Some(open.context), quorum)).await
}

async fn delete_unused(store: &impl NodeClient, id: UploadId, usage: &Usage) -> Result<u64, UploadError> {
    let mut deleted = 0;
    let mut after = None;
    loop {
        let mut page = objects::list(store, upload_prefix(id), after, PAGE_KEYS).await?;
        page.keys.retain(|key| Entry::parse(key).is_some_and(|(_, entry)| !usage.keeps(entry)));
        objects::delete_all(store, &page.keys).await?;
        deleted += page.keys.len() as u64;
        after = page.reach.through().map(<[u8]>::to_vec);
        if after.is_none() {
            return Ok(deleted);
        }
    }
}

/// Returns the last possible key of the part that `key` is a chunk of, or else `key`.
fn last_of_part(key: &[u8]) -> Vec<u8> {
    match Key::from_stored(key).ok().as_ref().and_then(Entry::parse) {
        Some((id, Entry::Chunk { part, .. })) => Entry::Chunk { part, index: u32::MAX }.key(id).as_bytes().to_vec(),
        _ => key.to_vec(),
    }
}
