//! Decides when a session may request its next page.

use crate::node::context::{Context, PullId, Reservation, SessionId, TransferWindows};
use crate::node::local::LocalStore;
use dunlin_model::base::NodeId;
use std::collections::{BTreeMap, VecDeque};

/// The sessions that wait to request a page, and the pages that have not reached the disk yet.
///
/// A request needs room in its source's window, in the local log and in the shard's rate limit.
#[derive(Debug)]
pub(super) struct PullQueue {
    /// Sessions with their sources, in arrival order.
    waiting: VecDeque<(SessionId, NodeId)>,
    in_flight: BTreeMap<PullId, (SessionId, Reservation)>,
    windows: TransferWindows,
    /// The costs of received pages, each with an id above those of its appends. Without this limit, a fast network and
    /// a slow disk would fill the memory with appends.
    unsynced: VecDeque<(u64, u64)>,
}

impl PullQueue {
    pub(super) fn new(cx: &Context) -> Self {
        let windows = TransferWindows::new(cx.me.shards);
        Self { waiting: VecDeque::new(), in_flight: BTreeMap::new(), windows, unsynced: VecDeque::new() }
    }

    /// Returns the largest total cost of the pages in flight.
    pub(super) fn max_in_flight(&self) -> u64 {
        self.windows.limit()
    }

    pub(super) fn push(&mut self, session: SessionId, source: NodeId) {
        self.waiting.push_back((session, source));
    }

    pub(super) fn is_waiting(&self, session: SessionId) -> bool {
        self.waiting.iter().any(|(waiting, _)| *waiting == session)
    }

    /// Removes and returns the first session that may request a page now.
    pub(super) fn pop(&mut self, cx: &mut Context, store: &LocalStore) -> Option<SessionId> {
        while self.has_synced_page(store) {
            self.unsynced.pop_front();
        }
        if self.unsynced.iter().map(|(_, cost)| cost).sum::<u64>() >= self.windows.limit() {
            return None;
        }
        let at = self.waiting.iter().position(|(_, source)| self.windows.available(*source, cx.now.time) > 0)?;
        if !cx.may_transfer() {
            return None;
        }
        self.waiting.remove(at).map(|(session, _)| session)
    }

    /// Returns whether a received page has become durable since the last [`PullQueue::pop`].
    pub(super) fn has_synced_page(&self, store: &LocalStore) -> bool {
        self.unsynced.front().is_some_and(|(after, _)| store.oldest_append().is_none_or(|oldest| oldest > *after))
    }

    /// Records a request, and charges its estimated `cost` to the rate limit.
    pub(super) fn on_request(&mut self, cx: &mut Context, pull: PullId, session: SessionId, source: NodeId, cost: u64) {
        cx.charge_transfer(cost);
        self.in_flight.insert(pull, (session, self.windows.reserve(source, cost, cx.now.time)));
    }

    /// Returns the session that is waiting for the response to `pull`.
    pub(super) fn session_of(&self, pull: PullId) -> Option<SessionId> {
        self.in_flight.get(&pull).map(|(session, _)| *session)
    }

    /// Records a response, and charges the part of its `cost` that exceeds the estimate.
    pub(super) fn on_response(&mut self, cx: &mut Context, pull: PullId, cost: u64) {
        if let Some((_, reservation)) = self.in_flight.remove(&pull) {
            self.windows.complete(reservation, cx.now.time);
            cx.charge_transfer(cost.saturating_sub(reservation.cost));
        }
    }

    /// Records that the objects of a page have been appended.
    pub(super) fn on_appended(&mut self, cx: &mut Context, cost: u64) {
        self.unsynced.push_back((cx.next_id(), cost));
    }

    /// Forgets the request of a session that was aborted or has timed out.
    pub(super) fn remove(&mut self, session: SessionId) {
        self.waiting.retain(|(waiting, _)| *waiting != session);
        self.in_flight.retain(|_, (pulling, reservation)| {
            if *pulling == session {
                self.windows.abandon(*reservation);
            }
            *pulling != session
        });
    }
}
