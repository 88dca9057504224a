//! Serves the peers that compare clocks with this node and pull from it. All responses come from the durable state, and
//! no per-session state is kept.

use super::recent_deletes::RecentDeletes;
use super::reported_clocks::ReportedClocks;
use crate::node::context::{Context, MAX_PAGE_COST, PageId, transfer_cost};
use crate::node::local::{Change, Commit, Found, HashRange, LocalStore, ReadTag};
use crate::replication::{
    AntiEntropyMessage, ClockEntry, ClockNeed, ClockReport, PullRequest, PullResponse, PulledObject,
};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{DotSet, Filled, Object};
use dunlin_model::ring::PartitionId;
use dunlin_store::RecordLocation;
use std::collections::BTreeMap;

/// Maximum number of deleted keys on one page, at most 1 MiB. With more the session fails. The next session starts from
/// a newer clock, which already covers those deletes.
const MAX_DELETED_KEYS: usize = 1024;

/// A replica with more residual contexts serves no new full sync until its own has ended. That one gives every key a
/// residual context, and remembering them all at each clock query would block the shard.
const MAX_RESIDUALS_DURING_FULL_SYNC: usize = 8192;

#[derive(Debug, Default)]
pub(crate) struct SyncSource {
    /// Pages that are waiting for disk reads.
    pages: BTreeMap<PageId, Page>,
    histories: BTreeMap<PartitionId, History>,
}

/// The keys of a partition that a full sync must include even if they no longer exist (absent-key rule).
#[derive(Debug, Default)]
struct History {
    reported_clocks: ReportedClocks,
    recent_deletes: RecentDeletes,
}

#[derive(Debug)]
struct Page {
    to: NodeId,
    response: PullResponse,
    pending_reads: usize,
    /// The page ends once its records reach this cost, by the index's rounded lengths. The last record may exceed it.
    max_cost: u64,
    /// Keys from the [`History`], with the empty state to send unless the page finds a record for them.
    deleted: BTreeMap<Key, Filled>,
    /// The requested dots by key. Empty in a full sync.
    requested: BTreeMap<Key, DotSet>,
}

impl SyncSource {
    pub(crate) fn on_commit(&mut self, cx: &Context, commit: &Commit) {
        if let Change::Deleted { key } = &commit.change {
            self.histories.entry(commit.partition).or_default().recent_deletes.insert(key, cx.now.time);
        }
    }

    /// Responds with the durable clocks that differ from the requester's, or that it wants regardless.
    pub(crate) fn serve_clocks(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        session: u64,
        entries: &[ClockEntry],
    ) {
        let mut clocks = Vec::new();
        let now = cx.now.time;
        for entry in entries.iter().filter(|entry| cx.is_replica(entry.partition)) {
            let partition = entry.partition;
            let is_syncing = store.full_syncs_mut().is_running(partition);
            let replica = store.replica(entry.partition);
            let history = self.histories.entry(partition).or_default();
            history.reported_clocks.expire(now);
            history.recent_deletes.expire(now);
            let table = replica.table();
            let clock = replica.reported_clock();
            let complete = replica.is_healthy();
            // Reporting an equal clock signals that the data differs (data-hash rule).
            let data_differs = complete && entry.data_hash.is_some_and(|hash| hash != table.hash);
            if replica.clock_hash() == entry.clock_hash && !data_differs && entry.need == ClockNeed::IfDifferent {
                continue;
            }
            let has_residuals = !table.residuals.is_empty();
            let is_busy = is_syncing && table.residuals.len() > MAX_RESIDUALS_DURING_FULL_SYNC;
            // Most keys of a bootstrapping replica have residual contexts, but no healthy replica will pull from it.
            if has_residuals && !is_busy && (complete || entry.data_hash.is_none()) {
                history.reported_clocks.insert(replica.clock_hash(), table.residuals.keys(), now);
            }
            clocks.push(ClockReport {
                partition,
                clock: clock.clone(),
                complete,
                has_residuals,
                resets: replica.resets(),
                keys: table.index.len() as u64,
                bytes: table.index.record_bytes(),
            });
        }
        let source = (cx.me.actor, cx.me.boot_id);
        cx.send(&[from], AntiEntropyMessage::ClockResponse { session, source, clocks });
    }

    /// Assembles one page, and sends it once all of its objects have been read.
    pub(crate) fn serve_pull(&mut self, cx: &mut Context, store: &mut LocalStore, from: NodeId, pull: &PullRequest) {
        let id = PageId(cx.next_id());
        let mut page = Page::new(cx, from, pull);
        match pull.full_sync_from {
            Some(from) => {
                page.read_range(cx, store, id, from);
                self.add_deleted_keys(cx, store, &mut page, from, &pull.dots);
            }
            None => page.read_dots(cx, store, id, &pull.dots),
        }
        if page.pending_reads == 0 {
            page.send(cx, store);
        } else {
            self.pages.insert(id, page);
        }
    }

    /// Adds the keys in the page's range that were deleted recently, or had a residual context when `clock` was
    /// reported. The requester passes an empty `clock` if there were no residual contexts.
    fn add_deleted_keys(&mut self, cx: &Context, store: &mut LocalStore, page: &mut Page, from: u64, clock: &DotSet) {
        let partition = page.response.partition;
        let range = HashRange { from, next: page.response.next };
        let history = self.histories.entry(partition).or_default();
        let empty = store.replica(partition).fill_durable(Object::default());
        let deleted = |key: &Key| (key.clone(), empty.clone());
        page.deleted = history.recent_deletes.keys_in(range).map(deleted).collect();
        if !clock.is_empty() {
            match history.reported_clocks.keys_in(clock.hash64(), range, cx.now.time) {
                Some(keys) => page.deleted.extend(keys.map(deleted)),
                None => page.response.failed = true,
            }
        }
    }

    pub(crate) fn on_local_read(&mut self, cx: &mut Context, store: &mut LocalStore, id: PageId, found: Found) {
        let Some(page) = self.pages.get_mut(&id) else { return };
        page.add(found);
        page.pending_reads -= 1;
        if page.pending_reads == 0
            && let Some(page) = self.pages.remove(&id)
        {
            page.send(cx, store);
        }
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.pages.is_empty()
    }
}

impl Page {
    fn new(cx: &Context, to: NodeId, pull: &PullRequest) -> Self {
        let response = PullResponse {
            session: pull.session,
            partition: pull.partition,
            source: (cx.me.actor, cx.me.boot_id),
            objects: Vec::new(),
            unknown_dots: DotSet::default(),
            next: None,
            failed: !cx.is_replica(pull.partition),
            resets: 0,
        };
        let max_cost = pull.max_cost.clamp(1, MAX_PAGE_COST);
        Page { to, response, pending_reads: 0, max_cost, deleted: BTreeMap::new(), requested: BTreeMap::new() }
    }

    /// Reads the keys that the first of `dots` belong to.
    fn read_dots(&mut self, cx: &mut Context, store: &mut LocalStore, id: PageId, dots: &DotSet) {
        let partition = self.response.partition;
        let table = store.replica(partition).table();
        let mut cost = 0;
        for dot in dots.dots().take(cx.config.page_objects) {
            if cost >= self.max_cost {
                break;
            }
            let Some(key) = table.recent.key_of(dot) else {
                self.response.unknown_dots.insert(dot);
                continue;
            };
            let bytes = table.index.candidates(key.hash64()).map(|location| u64::from(location.length)).sum();
            cost += transfer_cost(1, bytes);
            self.requested.entry(key).or_default().insert(dot);
        }
        for key in self.requested.keys().cloned().collect::<Vec<_>>() {
            match store.read(cx, partition, &key, ReadTag::Pull(id)) {
                Some(found) => self.add(found),
                None => self.pending_reads += 1,
            }
        }
    }

    /// Reads the keys from the hash `from` on. The index cannot tell apart keys with the same truncated hash, so a page
    /// never splits such a group, and it may include keys before `from`.
    fn read_range(&mut self, cx: &mut Context, store: &mut LocalStore, id: PageId, from: u64) {
        let partition = self.response.partition;
        let mut slots: Vec<(u64, RecordLocation)> = Vec::new();
        let mut cost: u64 = 0;
        for (hash, location) in store.replica(partition).table().index.from(from) {
            let starts_group = slots.last().is_none_or(|(last, _)| *last != hash);
            if starts_group && (slots.len() >= cx.config.page_objects || cost >= self.max_cost) {
                self.response.next = Some(hash);
                break;
            }
            cost += transfer_cost(1, u64::from(location.length));
            slots.push((hash, location));
        }
        self.pending_reads += slots.len();
        for slot in slots {
            store.read_slot(cx, partition, slot, ReadTag::Pull(id));
        }
    }

    fn add(&mut self, found: Found) {
        let Some((key, state)) = found.into_state() else {
            self.response.failed = true;
            return;
        };
        let dots = self.requested.get(&key).cloned().unwrap_or_default();
        self.deleted.remove(&key);
        self.response.objects.push(PulledObject { key, state, dots });
    }

    fn send(self, cx: &mut Context, store: &mut LocalStore) {
        let Page { to, mut response, deleted, .. } = self;
        if deleted.len() > MAX_DELETED_KEYS {
            response.failed = true;
        }
        if !response.failed {
            response.objects.extend(deleted.into_iter().map(|(key, state)| PulledObject {
                key,
                state,
                dots: DotSet::EMPTY,
            }));
        }
        // These are set after the last read, so that the requester notices a rotation or reset during the reads.
        response.source = (cx.me.actor, cx.me.boot_id);
        response.resets = store.replica(response.partition).resets();
        cx.send(&[to], AntiEntropyMessage::PullResponse(response));
    }
}
