//! The state of one anti-entropy session, in which this node pulls one partition from one peer.
//!
//! A dot enters the local clock either together with its effect, or in the session's single join record. That record
//! follows all objects of the session in the log. An aborted session joins nothing (anti-entropy commit rule).

use super::transfer::TransferError;
use crate::node::context::{AntiEntropyTimer, Context, MAX_PAGE_COST, NodeEvent, PullId, SessionId, transfer_cost};
use crate::node::local::{Base, Completion, HashRange, LocalStore, Merge, MergeOrigin, ReadTag, UpdateError};
use crate::replication::{AntiEntropyMessage, ClockReport, PullRequest, PullResponse, PulledObject};
use dunlin_model::base::{Key, NodeId, Time};
use dunlin_model::causal::{Actor, DotSet, Filled, Versions};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, RecordLocation};
use std::collections::BTreeSet;

/// Maximum number of local index slots that are read at once to find keys that a full sync omitted. If the source has
/// deleted many keys, one of its pages can cover the whole local replica.
const MAX_CHECKED_SLOTS: usize = 256;

/// The reason for a session, which determines what it pulls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncKind {
    /// The peer's clock has dots that the local clock lacks.
    Dots,
    /// A bootstrapping replica needs all of the peer's data.
    Bootstrap,
    /// A bootstrapping replica needs only the missing dots to have all of the peer's data.
    BootstrapRemainder,
    /// A new owner copies all of the peer's data, although writes can still bypass it.
    Precopy,
    /// A new owner keeps its pre-copy up to date.
    PrecopyDots,
    /// The clocks are equal but the data differs.
    Diverged,
}

/// The state of a source's replica at the start of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceState {
    Complete,
    Bootstrapping,
}

#[derive(Debug)]
pub(super) struct Session {
    id: SessionId,
    peer: NodeId,
    partition: PartitionId,
    kind: SyncKind,
    /// The peer's actor and boot id. The session fails if either changes.
    source: (Actor, u64),
    /// The peer's report from before the first object was read. Its clock is joined at the end.
    report: ClockReport,
    cursor: Cursor,
    stage: Stage,
    /// Number of unfinished merges and key checks for the current page.
    pending: usize,
    page: Page,
    /// Number of objects received so far.
    received: u64,
    /// Whether a value was skipped for lack of space. The session still applies deletes, but must not join the clock.
    has_skipped: bool,
    /// Whether a request that times out may be repeated. Each page of a full sync allows that once.
    may_retry: bool,
    progress_at: Time,
}

/// The data that remains to be pulled.
#[derive(Debug)]
enum Cursor {
    Dots(DotSet),
    /// A full sync, continuing at this key hash.
    FullSync(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Pulling,
    LastPage,
    Joining,
}

/// The state needed to find the local keys that the current page of a full sync omitted (absent-key rule).
#[derive(Debug, Default)]
struct Page {
    keys: BTreeSet<Key>,
    /// The local records of `keys`. Their index slots need no check.
    locations: BTreeSet<RecordLocation>,
    /// The part of the page's range whose local keys have not been checked yet.
    unchecked: Option<HashRange>,
    /// The part that is being checked, or was checked last.
    checking: Option<HashRange>,
}

/// The action that a session needs from its owner.
#[derive(Debug)]
pub(super) enum SessionStep {
    /// None; the session is waiting for the store.
    Wait,
    /// Check whether the page omitted these keys, then call [`Session::finish_one`].
    CheckKeys(Vec<Key>),
    PullNextPage,
    /// The session has ended without storing all values.
    NoSpace,
    /// This node no longer owns the partition.
    Abort,
}

impl Session {
    /// Starts a session that pulls `missing`, or the whole partition if `kind` requires a full sync.
    pub(super) fn start(
        cx: &mut Context,
        (peer, source): (NodeId, (Actor, u64)),
        report: ClockReport,
        kind: SyncKind,
        missing: DotSet,
    ) -> Self {
        let id = SessionId(cx.next_id());
        let partition = report.partition;
        // The source cannot map more dots to keys than it remembers.
        let is_full_sync = matches!(kind, SyncKind::Bootstrap | SyncKind::Precopy | SyncKind::Diverged)
            || missing.len() > cx.config.recent_dots as u64;
        cx.emit(NodeEvent::AntiEntropyStarted);
        cx.emit(if is_full_sync { NodeEvent::AntiEntropyFullSync } else { NodeEvent::AntiEntropyByDots });
        cx.timers.set(cx.now.time + cx.config.session_timeout, AntiEntropyTimer::Session(id));
        let cursor = if is_full_sync { Cursor::FullSync(0) } else { Cursor::Dots(missing) };
        Self {
            id,
            peer,
            partition,
            kind,
            source,
            report,
            cursor,
            stage: Stage::Pulling,
            pending: 0,
            page: Page::default(),
            received: 0,
            has_skipped: false,
            may_retry: false,
            progress_at: cx.now.time,
        }
    }

    pub(super) fn id(&self) -> SessionId {
        self.id
    }

    pub(super) fn peer(&self) -> NodeId {
        self.peer
    }

    pub(super) fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Returns when the session last sent a request, received a page or applied an object.
    pub(super) fn progress_at(&self) -> Time {
        self.progress_at
    }

    /// Returns whether the session started too early to count toward a bootstrap (complete-replica rule).
    pub(super) fn is_precopy(&self) -> bool {
        matches!(self.kind, SyncKind::Precopy | SyncKind::PrecopyDots)
    }

    /// Returns the hash of the source's clock if the session repairs different data under equal clocks.
    pub(super) fn diverged_clock_hash(&self) -> Option<u64> {
        (self.kind == SyncKind::Diverged).then(|| self.report.clock.hash64())
    }

    pub(super) fn is_joining(&self) -> bool {
        self.stage == Stage::Joining
    }

    /// Returns the key hash at which a full sync continues, or `None` if the session pulls by dots.
    pub(super) fn full_sync_from(&self) -> Option<u64> {
        match self.cursor {
            Cursor::Dots(_) => None,
            Cursor::FullSync(from) => Some(from),
        }
    }

    /// Returns the source's state if the session has pulled all of the source's data.
    pub(super) fn synced_source(&self) -> Option<SourceState> {
        let state = if self.report.complete { SourceState::Complete } else { SourceState::Bootstrapping };
        (self.full_sync_from().is_some() || self.kind == SyncKind::BootstrapRemainder).then_some(state)
    }

    /// Estimates the transfer cost of the next page, in which the request counts as one more object.
    pub(super) fn next_page_cost(&self, cx: &Context) -> u64 {
        let objects = match &self.cursor {
            Cursor::Dots(dots) => dots.len(),
            Cursor::FullSync(_) => self.report.keys.saturating_sub(self.received),
        };
        let each = transfer_cost(1, self.report.bytes / self.report.keys.max(1)).min(MAX_PAGE_COST);
        let page = objects.min(cx.config.page_objects as u64) * each;
        transfer_cost(1, page.min(cx.limiter.page_cost().max(each)))
    }

    /// Requests the next page. Each request has its own id, so that a duplicated response is not mistaken for the next.
    pub(super) fn pull(&mut self, cx: &mut Context, store: &LocalStore) -> PullId {
        self.progress_at = cx.now.time;
        let dots = match &self.cursor {
            Cursor::Dots(dots) => dots.clone(),
            // Given the clock, the source includes the keys that had residual contexts when it reported that clock.
            Cursor::FullSync(_) if self.report.has_residuals && self.kind != SyncKind::Diverged => {
                self.report.clock.clone()
            }
            Cursor::FullSync(_) => DotSet::EMPTY,
        };
        let id = PullId(cx.next_id());
        let partition = self.partition;
        let bootstrapping = store.is_bootstrapping(partition).then_some(cx.me.actor);
        let max_cost = cx.limiter.page_cost();
        cx.peers.on_request(self.peer, cx.now.time);
        cx.send(
            &[self.peer],
            AntiEntropyMessage::Pull(PullRequest {
                session: id.0,
                partition,
                dots,
                full_sync_from: self.full_sync_from(),
                bootstrapping,
                max_cost,
            }),
        );
        id
    }

    /// Returns whether to repeat a request that has timed out. A new session would start the full sync from its first page.
    pub(super) fn take_retry(&mut self) -> bool {
        self.pending == 0 && std::mem::take(&mut self.may_retry)
    }

    /// Checks that a page is consistent with the clock that the session will join.
    pub(super) fn validate(&mut self, now: Time, response: &PullResponse) -> Result<(), TransferError> {
        if response.source != self.source {
            return Err(TransferError::Restarted);
        }
        if response.resets != self.report.resets {
            return Err(TransferError::ClockReset);
        }
        if response.failed {
            return Err(TransferError::Unreadable);
        }
        self.progress_at = now;
        Ok(())
    }

    /// Advances the cursor past a page and returns the merges for its objects. After starting them, the caller must
    /// call [`Session::finish_one`] once more. That extra step keeps the page open while they are being started.
    pub(super) fn advance(&mut self, cx: &mut Context, response: PullResponse) -> Result<Vec<Merge>, TransferError> {
        let PullResponse { mut objects, unknown_dots, next, .. } = response;
        let mut range = None;
        match &self.cursor {
            Cursor::Dots(wanted) => {
                let left = objects.iter().fold(wanted.clone(), |left, object| left.difference(&object.dots));
                if !unknown_dots.is_empty() {
                    cx.emit(NodeEvent::AntiEntropyFullSync);
                    self.cursor = Cursor::FullSync(0);
                } else if left.is_empty() {
                    self.stage = Stage::LastPage;
                } else if left == *wanted {
                    return Err(TransferError::NoProgress);
                } else {
                    self.cursor = Cursor::Dots(left);
                }
            }
            &Cursor::FullSync(from) => {
                self.may_retry = true;
                match next {
                    Some(next) if next <= from => return Err(TransferError::NoProgress),
                    Some(next) => self.cursor = Cursor::FullSync(next),
                    None => self.stage = Stage::LastPage,
                }
                if self.kind == SyncKind::Diverged {
                    // One of the clocks overstates its data, so one absence does not prove a delete (data-hash
                    // rule). Neither does an empty state whose context is only that clock.
                    objects.retain(|object| {
                        !object.state.versions.is_empty() || !object.state.context.is_subset(&self.report.clock)
                    });
                }
                // A diverged source does not send the deleted keys that had residual contexts.
                if self.kind != SyncKind::Diverged || !self.report.has_residuals {
                    range = Some(HashRange { from, next });
                }
            }
        }
        self.page.keys = objects.iter().map(|object| object.key.clone()).collect();
        self.page.locations.clear();
        self.page.unchecked = range;
        self.pending += objects.len() + 1;
        self.received += objects.len() as u64;
        Ok(objects.into_iter().map(|PulledObject { key, state, dots }| self.merge_of(key, state, dots)).collect())
    }

    fn merge_of(&self, key: Key, state: Filled, dots: DotSet) -> Merge {
        Merge { partition: self.partition, key, state, dots, origin: MergeOrigin::Session(self.id) }
    }

    /// Applies one merge. The session fails if it is rejected, because the clock must not be joined without it.
    pub(super) fn apply(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        merge: Merge,
        base: Result<Base, UpdateError>,
    ) -> Result<(), TransferError> {
        self.page.locations.extend(base.as_ref().ok().and_then(|base| base.previous.location));
        match store.apply(cx, merge, base) {
            Ok(_) => {}
            Err(UpdateError::NoSpace) => self.has_skipped = true,
            Err(_) => return Err(TransferError::LocalStore),
        }
        Ok(())
    }

    /// Returns the delete to merge into a local key that the page omitted. The source has no version of the key,
    /// although it has seen every dot in its clock.
    pub(super) fn delete_if_absent(&self, key: Key) -> Option<Merge> {
        let is_absent =
            self.page.checking.is_some_and(|range| range.covers(key.hash64())) && !self.page.keys.contains(&key);
        if !is_absent {
            return None;
        }
        let deleted = Filled { versions: Versions::new(), context: self.report.clock.clone() };
        Some(self.merge_of(key, deleted, DotSet::EMPTY))
    }

    /// Counts one merge or key check as finished. After the last one, moves on to the page's next step.
    pub(super) fn finish_one(&mut self, cx: &mut Context, store: &mut LocalStore) -> SessionStep {
        self.pending -= 1;
        self.progress_at = cx.now.time;
        if self.pending > 0 {
            return SessionStep::Wait;
        }
        if let Some(range) = self.page.unchecked.take() {
            return SessionStep::CheckKeys(self.check_local_keys(cx, store, range));
        }
        match self.stage {
            Stage::LastPage if self.has_skipped => return SessionStep::NoSpace,
            // An empty replica has nothing to delete.
            Stage::Pulling if self.has_skipped && store.replica(self.partition).is_empty() => {
                return SessionStep::NoSpace;
            }
            Stage::Pulling if self.has_caught_up(store) => self.join(cx, store),
            Stage::Pulling => return SessionStep::PullNextPage,
            Stage::LastPage if !cx.is_replica(self.partition) => return SessionStep::Abort,
            Stage::LastPage => self.join(cx, store),
            Stage::Joining => {}
        }
        SessionStep::Wait
    }

    /// Returns whether a complete replica has received all missing dots before the last page. In a busy partition they
    /// are often writes in flight or hints, and the rest of a full sync would copy all keys for nothing.
    fn has_caught_up(&self, store: &mut LocalStore) -> bool {
        let replica = store.replica(self.partition);
        self.kind == SyncKind::Dots && replica.is_healthy() && self.report.clock.is_subset(replica.pending_clock())
    }

    /// Starts reading the local keys in `range` that the page may have omitted, and returns the omitted pending keys.
    ///
    /// The index stores truncated hashes. So a slot is skipped only if one of the page's keys was found in it, and a
    /// slot at either end of the range may hold a key outside of it.
    fn check_local_keys(&mut self, cx: &mut Context, store: &mut LocalStore, range: HashRange) -> Vec<Key> {
        let replica = store.replica(self.partition);
        let mut slots: Vec<(u64, RecordLocation)> = Vec::new();
        let mut rest: Option<u64> = None;
        for (hash, location) in replica.table().index.from(range.from).take_while(|(hash, _)| range.ends_after(*hash)) {
            if slots.len() >= MAX_CHECKED_SLOTS && slots.last().is_none_or(|(last, _)| *last != hash) {
                rest = Some(hash);
                break;
            }
            if !self.page.locations.contains(&location) {
                slots.push((hash, location));
            }
        }
        let checking = HashRange { from: range.from, next: rest.or(range.next) };
        let is_omitted = |key: &&Key| checking.covers(key.hash64()) && !self.page.keys.contains(*key);
        let pending_keys: Vec<Key> = replica.pending_keys().filter(is_omitted).cloned().collect();
        self.page.checking = Some(checking);
        self.page.unchecked = rest.map(|from| HashRange { from, next: range.next });
        self.pending += slots.len() + pending_keys.len() + 1;
        // The source's clock would make the skipped values, and the keys that a diverged source lacks, look deleted.
        if !self.has_skipped && self.kind != SyncKind::Diverged {
            store.full_syncs_mut().advance(self.partition, checking, self.report.clock.clone());
        }
        for slot in slots {
            store.read_slot(cx, self.partition, slot, ReadTag::AbsentKey(self.id));
        }
        pending_keys
    }

    /// Appends the record that adds the source's clock to the local one.
    fn join(&mut self, cx: &mut Context, store: &mut LocalStore) {
        self.stage = Stage::Joining;
        let replica = store.replica(self.partition);
        // A GC watermark asserts that all data below it is present, so only a full sync can transfer one, and only to a
        // bootstrapping replica. A complete replica must first share its residual contexts (actor-GC rule).
        let has_everything = self.full_sync_from().is_some() && self.kind != SyncKind::Diverged;
        let takes_watermark = has_everything && !replica.is_complete();
        let limit = if takes_watermark { cx.view.layouts.oldest().epoch } else { 0 };
        let clock = self.report.clock.clone().cap_gc_watermark(limit.max(replica.pending_clock().gc_watermark()));
        let dots = clock.difference(replica.pending_clock());
        store.append(cx, self.partition, Body::Join { dots }, Completion::Join(self.id));
    }
}
