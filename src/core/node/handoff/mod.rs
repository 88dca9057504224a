//! Hinted handoff: delivers the writes that this node holds for primaries that were unreachable.
//!
//! A hint counts as a copy of its write, so it is kept until its target has acknowledged it as durable (hint-retention
//! rule). Coordinators create hints in `coordinator/copies.rs`, and `local/hint_table.rs` indexes them.

use crate::node::context::{Context, NodeEvent, Reservation, Timer, TransferWindows, transfer_cost};
use crate::node::local::{
    Change, Commit, Completion, Hint, HintDelivery, LocalStore, Merge, MergeOrigin, Merged, UpdateError,
};
use crate::replication::{HandoffId, Message, Refusal, ReplicateRequest, RequestId, StoreReply};
use dunlin_model::base::NodeId;
use dunlin_store::{Body, HintBody, Record, Sequence};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// After a layout change, the hints are reviewed in batches of this size, with this pause between them.
const MAX_REVIEWED_HINTS: usize = 1024;
const REVIEW_INTERVAL: Duration = Duration::from_millis(2);

/// Delivers one shard's hints.
#[derive(Debug)]
pub(crate) struct Handoff {
    /// For each node, the hints that it needs and that are not in flight to it.
    queues: BTreeMap<NodeId, BTreeSet<Sequence>>,
    /// Deliveries that await an acknowledgement, oldest first.
    in_flight: BTreeMap<HandoffId, (HintDelivery, Reservation)>,
    windows: TransferWindows,
    /// The hints whose recipients must be recomputed after a failed append.
    needs_redirect: Vec<Sequence>,
    /// The current review discards the hints from before this GC epoch.
    collected_epoch: u64,
}

impl Handoff {
    pub(crate) fn new(cx: &Context) -> Self {
        let windows = TransferWindows::new(cx.me.shards);
        Self {
            queues: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            windows,
            needs_redirect: Vec::new(),
            collected_epoch: 0,
        }
    }

    /// Queues a new or recovered hint for all of its targets.
    pub(crate) fn enqueue(&mut self, store: &LocalStore, sequence: Sequence) {
        for target in store.hints().get(sequence).into_iter().flat_map(Hint::targets) {
            self.queues.entry(*target).or_default().insert(sequence);
        }
    }

    pub(crate) fn on_commit(&mut self, cx: &mut Context, store: &mut LocalStore, commit: &Commit) {
        match commit.change {
            Change::HintAdded { hint } => {
                self.enqueue(store, hint);
                cx.timers.set_if_unset(cx.now.time + cx.config.hint_interval, Timer::Handoff);
                cx.emit(NodeEvent::HintStored);
                // The coordinator may have used an older layout.
                let mut targets = store.hints().get(hint).into_iter().flat_map(Hint::targets);
                if targets.any(|target| !cx.view.layouts.newest().is_primary(commit.partition, *target)) {
                    self.redirect(cx, store, &[hint]);
                }
            }
            Change::HintDelivered { hint, target } => {
                if let Some(queue) = self.queues.get_mut(&target) {
                    queue.remove(&hint);
                }
            }
            Change::Stored { .. } | Change::Deleted { .. } | Change::Metadata => {}
        }
    }

    /// Delivers a hint again if the record of its delivery could not be appended.
    pub(crate) fn on_append_failed(&mut self, store: &mut LocalStore, record: &Record) {
        let Body::HintDone { hint: sequence, target } = record.body else { return };
        let Some(hint) = store.hints().get(sequence) else { return };
        if hint.is_for(target) {
            self.queues.entry(target).or_default().insert(sequence);
        } else if hint.has_former_owner(target) {
            // The substitutes' acknowledgements were only in memory, so all of them get the hint again.
            store.hints_mut().invalidate_redirect(sequence);
            self.needs_redirect.push(sequence);
        }
    }

    /// Requeues the deliveries that were in flight to a peer's previous process or connection.
    pub(crate) fn on_peer_up(&mut self, store: &LocalStore, peer: NodeId) {
        let to_peer = self.in_flight.iter().filter(|(_, (delivery, _))| delivery.target == peer);
        let ids: Vec<HandoffId> = to_peer.map(|(id, _)| *id).collect();
        for id in ids {
            self.requeue(store, id);
        }
    }

    /// Gives up on a delivery in flight, and queues its hint again if the target still needs it.
    fn requeue(&mut self, store: &LocalStore, id: HandoffId) {
        let Some((HintDelivery { sequence, target, .. }, reservation)) = self.in_flight.remove(&id) else { return };
        self.windows.abandon(reservation);
        if store.hints().get(sequence).is_some_and(|hint| hint.is_for(target)) {
            self.queues.entry(target).or_default().insert(sequence);
        }
    }

    /// Starts as many deliveries as the limits allow, and sets the timer again while hints remain.
    pub(crate) fn deliver(&mut self, cx: &mut Context, store: &mut LocalStore) {
        let now = cx.now.time;
        if store.hints().is_under_review() {
            return cx.timers.set_if_unset(now + cx.config.hint_interval, Timer::Handoff);
        }
        if !self.needs_redirect.is_empty() {
            let hints = std::mem::take(&mut self.needs_redirect);
            self.redirect(cx, store, &hints);
        }
        let is_late = |since| now.since(since) > cx.config.hint_timeout;
        let lost: Vec<HandoffId> = self
            .in_flight
            .iter()
            .take_while(|(_, (_, reservation))| is_late(reservation.sent_at))
            .filter(|(_, (delivery, reservation))| {
                is_late(cx.peers.bulk_progress_at(delivery.target, reservation.sent_at))
            })
            .map(|(id, _)| *id)
            .collect();
        for id in lost {
            self.requeue(store, id);
        }
        let mut targets: Vec<NodeId> = self.queues.keys().copied().filter(|node| cx.view.is_up(*node)).collect();
        // In a fixed order, the first target would use up the whole rate.
        cx.random.shuffle(&mut targets);
        while !targets.is_empty() {
            targets.retain(|target| self.start_batch(cx, store, *target));
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        if store.hints().oldest().is_some() || !self.in_flight.is_empty() {
            cx.timers.set_if_unset(now + cx.config.hint_interval, Timer::Handoff);
        }
    }

    /// Starts a page's worth of deliveries to `target`. Returns false if no hint is queued or a limit allows none.
    fn start_batch(&mut self, cx: &mut Context, store: &mut LocalStore, target: NodeId) -> bool {
        let available = self.windows.available(target, cx.now.time).min(cx.limiter.page_cost());
        if available == 0 || self.queues.get(&target).is_none_or(BTreeSet::is_empty) || !cx.may_transfer() {
            return false;
        }
        let mut cost = 0;
        while cost < available
            && let Some(sequence) = self.queues.get_mut(&target).and_then(BTreeSet::pop_first)
        {
            cost += self.start_delivery(cx, store, sequence, target);
        }
        cx.charge_transfer(cost);
        true
    }

    /// Starts reading a hint for its delivery, and returns the transfer cost.
    fn start_delivery(&mut self, cx: &mut Context, store: &mut LocalStore, sequence: Sequence, target: NodeId) -> u64 {
        // The layout may have changed since the hint was queued.
        let Some(hint) = store.hints().get(sequence).filter(|hint| hint.is_for(target)) else { return 0 };
        let cost = transfer_cost(1, u64::from(hint.location().length));
        let delivery = HintDelivery { id: HandoffId(cx.next_id()), sequence, target };
        self.in_flight.insert(delivery.id, (delivery, self.windows.reserve(target, cost, cx.now.time)));
        store.load_hint(cx, delivery);
        cost
    }

    /// Ends a delivery that its target has acknowledged, which makes room for the next ones. During a review the
    /// delivery is repeated instead, because outdated recipients could end the hint too early.
    fn complete(&mut self, cx: &mut Context, store: &LocalStore, id: HandoffId) -> Option<HintDelivery> {
        if store.hints().is_under_review() {
            self.requeue(store, id);
            return None;
        }
        let (delivery, reservation) = self.in_flight.remove(&id)?;
        self.windows.complete(reservation, cx.now.time);
        cx.timers.set(cx.now.time, Timer::Handoff);
        Some(delivery)
    }

    /// Sends a hint to its target, or merges it locally if this node has become an owner.
    pub(crate) fn send_hint(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        delivery: HintDelivery,
        body: HintBody,
    ) {
        let HintDelivery { id, sequence, target } = delivery;
        let HintBody { key, state, dots, .. } = body;
        if target == cx.me.node {
            if let Some(partition) = store.hints().get(sequence).map(Hint::partition)
                && let Some(result) =
                    store.merge(cx, Merge { partition, key, state, dots, origin: MergeOrigin::Handoff(id) })
            {
                self.on_merge_result(cx, store, id, result);
            }
            return;
        }
        let request = Some(RequestId::Handoff(id));
        let layout = cx.view.layouts.newest().version;
        cx.send(
            &[target],
            Message::Replicate(ReplicateRequest { request, key, state, dots, hint_for: Vec::new(), layout }),
        );
    }

    /// Handles a target's response. A refused delivery stays in flight until it times out, and is then retried.
    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        id: HandoffId,
        reply: &StoreReply,
    ) {
        let Some(&(HintDelivery { sequence, target, .. }, _)) = self.in_flight.get(&id) else { return };
        // After actor GC, the target either has the write or will never accept it.
        let is_final = matches!(reply, StoreReply::Durable { .. } | StoreReply::Refused(Refusal::Collected));
        if target != from || !is_final {
            return;
        }
        if self.complete(cx, store, id).is_none() {
            return;
        }
        let Some(hint) = store.hints().get(sequence) else { return };
        // A target that is about to lose the partition does not count. The hint stays until the substitutes have it.
        if hint.has_substitute(target) {
            on_substitute_acknowledged(cx, store, sequence, target);
        } else if cx.view.layouts.newest().is_primary(hint.partition(), target) {
            mark_delivered(cx, store, sequence, target);
        }
    }

    /// Handles the result of merging a hint locally. A failed merge is retried after the delivery times out.
    pub(crate) fn on_merge_result(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        id: HandoffId,
        result: Result<Merged, UpdateError>,
    ) {
        if result == Ok(Merged::AlreadyDurable) {
            self.on_hint_merged(cx, store, id);
        }
    }

    /// Completes a delivery to this node, whose replica now has the write durably.
    pub(crate) fn on_hint_merged(&mut self, cx: &mut Context, store: &mut LocalStore, id: HandoffId) {
        if let Some(delivery) = self.complete(cx, store, id) {
            on_substitute_acknowledged(cx, store, delivery.sequence, delivery.target);
        }
    }

    /// Starts a review of all hints. Deliveries pause until it ends.
    pub(crate) fn on_layout_change(&mut self, cx: &mut Context, store: &mut LocalStore) {
        // Hints from epochs that were collected while this node was away are obsolete. Newer ones may be the only copy of
        // a write: a restored node accepts writes under a provisional actor before it learns of the collection.
        let collected = if cx.view.layouts.missed_actor_gc() { cx.view.layouts.oldest().epoch } else { 0 };
        self.collected_epoch = self.collected_epoch.max(collected);
        store.hints_mut().start_review();
        self.review(cx, store);
    }

    /// Redirects the next batch of hints, and discards those that are no longer needed.
    pub(crate) fn review(&mut self, cx: &mut Context, store: &mut LocalStore) {
        let batch = store.hints_mut().take_unreviewed(MAX_REVIEWED_HINTS);
        self.redirect(cx, store, &batch);
        let collected = self.collected_epoch;
        if store.hints().is_under_review() {
            cx.timers.set(cx.now.time + REVIEW_INTERVAL, Timer::HintReview);
        } else {
            self.collected_epoch = 0;
        }
        let mut done = Vec::new();
        for sequence in batch {
            let Some(hint) = store.hints().get(sequence) else { continue };
            let is_done = |target: &&NodeId| hint.is_older_than(collected) || is_replaced(cx, hint, **target);
            done.extend(hint.targets().iter().filter(is_done).map(|target| (sequence, *target)));
        }
        for (sequence, target) in done {
            mark_delivered(cx, store, sequence, target);
        }
    }

    /// Redirects hints for former owners to all owners in the newest layout (hint-retention rule).
    ///
    /// This does not wait for the old layout to end, because the former owner may already have handed over its data.
    /// The acknowledgements of substitutes are not logged, so a restart begins again.
    fn redirect(&mut self, cx: &mut Context, store: &mut LocalStore, hints: &[Sequence]) {
        let newest = Arc::clone(cx.view.layouts.newest());
        let in_flight: BTreeSet<(Sequence, NodeId)> =
            self.in_flight.values().map(|(delivery, _)| (delivery.sequence, delivery.target)).collect();
        for &sequence in hints {
            let Some(hint) = store.hints_mut().redirect(sequence, &newest) else { continue };
            if hint.former_owners().next().is_some() {
                cx.emit(NodeEvent::HintRedirected);
            }
            for former in hint.former_owners() {
                if let Some(queue) = self.queues.get_mut(&former) {
                    queue.remove(&sequence);
                }
            }
            for node in hint.needed_by().filter(|node| hint.is_for(*node)) {
                if !in_flight.contains(&(sequence, node)) {
                    self.queues.entry(node).or_default().insert(sequence);
                }
            }
        }
    }
}

/// Records a substitute's acknowledgement.
fn on_substitute_acknowledged(cx: &mut Context, store: &mut LocalStore, sequence: Sequence, substitute: NodeId) {
    store.hints_mut().remove_substitute(sequence, substitute);
    let Some(hint) = store.hints().get(sequence) else { return };
    let is_done =
        |target: &NodeId| is_replaced(cx, hint, *target) || (*target == substitute && !hint.has_former_owner(*target));
    let done: Vec<NodeId> = hint.targets().iter().copied().filter(is_done).collect();
    for target in done {
        mark_delivered(cx, store, sequence, target);
    }
}

/// Returns whether the substitutes have a hint in place of `target`, and the change can no longer be reverted. A revert
/// would drop their copies, so `target` would need the hint again.
fn is_replaced(cx: &Context, hint: &Hint, target: NodeId) -> bool {
    hint.has_former_owner(target)
        && hint.substitutes().next().is_none()
        && !cx.view.owners(hint.partition()).is_living(target)
}

fn mark_delivered(cx: &mut Context, store: &mut LocalStore, hint: Sequence, target: NodeId) {
    if let Some(partition) = store.hints().get(hint).map(Hint::partition) {
        store.append(cx, partition, Body::HintDone { hint, target }, Completion::HintDelivered);
    }
}
