//! The replication phase of a write: copies on the primaries, and hints on fallbacks for primaries that are unavailable.
//! Hints count only toward a sloppy quorum.

use crate::node::context::{Awaited, Context, CoordinatorTimer, NodeEvent, Work, transfer_time};
use crate::node::local::{Completion, LocalStore};
use crate::replication::{
    CopyKind, Message, Options, Refusal, ReplicateRequest, RequestId, Sloppiness, StoreReply, UnconfirmedCopy, WriteId,
    WriteTally,
};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, NodeId, NodeMap, Nodes, Time};
use dunlin_model::causal::{Actor, Dot, Filled, bytes_of_all};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, HintBody};
use std::collections::BTreeSet;
use std::time::Duration;

/// Minimum delay before a write is resent to an owner with an outdated layout. Most nodes learn a new layout within
/// milliseconds. The delay grows to the time that the write has taken so far.
const MIN_RESEND_DELAY: Duration = Duration::from_millis(20);

/// The data that a write replicates.
#[derive(Debug)]
pub(super) struct NewVersion {
    pub(super) key: Key,
    pub(super) dot: Dot,
    pub(super) state: Filled,
}

/// Tracks which nodes have a write, and sends it to those that need it.
#[derive(Debug)]
pub(super) struct Copies {
    write: WriteId,
    partition: PartitionId,
    started: Time,
    /// The end of the first hint delay. Until then, hints replace only primaries that have failed.
    late_at: Time,
    /// From this time, hints replace even the primaries that are only behind a slow link.
    last_quarter: Time,
    sloppiness: Sloppiness,
    /// Whether the coordinator stores the write as an owner or as a fallback. Fixed when the write starts.
    role: CopyKind,
    is_sent: bool,
    /// Whether the hint delay has passed since the write was sent.
    is_late: bool,
    tally: WriteTally,
    /// The other owners that have not acknowledged the write.
    missing: NodeMap<HintState>,
    /// The owners that were sent the write only as bulk data.
    background: Nodes,
    /// The fallbacks not used yet, in reverse order of preference.
    fallbacks: Nodes,
    /// Owners that refused the write because they did not have the layout that makes them owners.
    outdated: BTreeSet<NodeId>,
    /// The rechecks that were sent, by request number.
    rechecks: Vec<(u64, UnconfirmedCopy)>,
}

/// The state of the hint for one missing primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HintState {
    None,
    /// Sent to this fallback.
    Requested(NodeId),
    Stored,
}

impl NewVersion {
    /// Returns whether the chunk collector reads this version. It must then be durable before it is sent, because the
    /// collector assumes that some primary has every version that is in transit (chunk-collection rule).
    pub(super) fn is_seen_by_collector(&self) -> bool {
        self.key.is_internal() || self.state.versions.iter().any(|version| version.content.is_chunked())
    }

    fn message(&self, cx: &Context, request: RequestId, hint_for: Vec<NodeId>) -> Message {
        let key = self.key.clone();
        let state = self.state.clone();
        let layout = cx.view.layouts.newest().version;
        Message::Replicate(ReplicateRequest {
            request: Some(request),
            key,
            state,
            dots: self.dot.into(),
            hint_for,
            layout,
        })
    }
}

impl Copies {
    pub(super) fn new(
        cx: &Context,
        write: WriteId,
        partition: PartitionId,
        tally: WriteTally,
        options: &Options,
    ) -> Self {
        let replicas = cx.view.owners(partition).all();
        let mut fallbacks = cx.rank_peers(cx.view.layout().fallbacks(partition), Work::Read);
        fallbacks.retain(|node| !replicas.contains(node) && cx.view.may_hold_hints(*node));
        fallbacks.reverse();
        Self {
            write,
            partition,
            started: cx.now.time,
            late_at: Time::NEVER,
            last_quarter: cx.now.time + Duration::from_millis(options.timeout_ms / 4 * 3),
            sloppiness: options.sloppiness,
            role: if replicas.contains(&cx.me.node) { CopyKind::Primary } else { CopyKind::Hint },
            is_sent: false,
            is_late: false,
            tally,
            missing: replicas
                .iter()
                .copied()
                .filter(|node| *node != cx.me.node)
                .map(|node| (node, HintState::None))
                .collect(),
            fallbacks,
            outdated: BTreeSet::new(),
            background: Nodes::new(),
            rechecks: Vec::new(),
        }
    }

    pub(super) fn role(&self) -> CopyKind {
        self.role
    }

    pub(super) fn tally(&self) -> &WriteTally {
        &self.tally
    }

    pub(super) fn is_late(&self) -> bool {
        self.is_late
    }

    pub(super) fn is_sent(&self) -> bool {
        self.is_sent
    }

    /// Returns whether this node is an owner, and another owner that needs the write is up.
    pub(super) fn has_live_peer(&self, cx: &Context) -> bool {
        self.role == CopyKind::Primary && self.missing.keys().any(|node| cx.view.is_up(*node))
    }

    /// Returns the other owners that have not acknowledged the write.
    pub(super) fn missing(&self) -> Vec<NodeId> {
        self.missing.keys().copied().collect()
    }

    /// Returns whether a primary still lacks both a copy and a hint that it could get. A coordinating fallback holds a
    /// hint for all of them.
    pub(super) fn awaits_hints(&self, version: &NewVersion) -> bool {
        self.role == CopyKind::Primary
            && self.missing.values().any(|hint| *hint != HintState::Stored)
            && self.may_hint(version)
    }

    /// Returns false for the parts of large values. They are too large to keep twice, and anti-entropy repairs them.
    fn may_hint(&self, version: &NewVersion) -> bool {
        self.sloppiness == Sloppiness::Sloppy || !version.is_seen_by_collector()
    }

    /// Counts the coordinator's own durable copy. A node in `rebuilt` may have acknowledged the write, lost its disk and
    /// bootstrapped from this node before that copy was durable (acknowledgement-counting rule).
    pub(super) fn count_local(&mut self, cx: &Context, rebuilt: &[(NodeId, Actor)]) {
        if self.role == CopyKind::Hint {
            self.tally.add_fallback(cx.me.node, self.missing.keys().copied());
        }
        // A node that bootstraps from now on receives the write, so the list matters only if it was sent earlier.
        self.tally.acknowledge(cx.me.node, cx.me.actor, self.role, if self.is_sent { rebuilt } else { &[] });
    }

    /// Stops counting a local copy that was stored under an earlier actor.
    pub(super) fn discount_local(&mut self, cx: &Context) {
        self.tally.actor_rotated(cx.me.node, cx.me.actor);
    }

    /// Sends the write to the primaries that are up, and hints for those that are down. Later calls do nothing.
    pub(super) fn send(&mut self, cx: &mut Context, store: &mut LocalStore, version: &NewVersion) {
        if std::mem::replace(&mut self.is_sent, true) {
            return;
        }
        self.late_at = self.next_hints_at(cx, version);
        let mut check_at = self.late_at;
        if self.role == CopyKind::Primary {
            let mut awaited = Nodes::new();
            let mut down = Nodes::new();
            let is_local = |node| cx.view.is_up(node) && !cx.view.is_remote(node);
            for node in self.missing.keys().copied() {
                if !cx.view.is_up(node) {
                    down.push(node);
                    continue;
                }
                cx.peers.on_request(node, cx.now.time);
                if cx.view.is_remote(node) && self.tally.is_reachable_by(is_local) {
                    self.background.push(node);
                } else {
                    awaited.push(node);
                }
            }
            cx.send(&awaited, version.message(cx, RequestId::Write(self.write), Vec::new()));
            if !self.background.is_empty() {
                cx.send(&self.background, version.message(cx, RequestId::BackgroundWrite(self.write), Vec::new()));
            }
            for primary in down {
                self.hint_for(cx, store, version, primary);
            }
            // With one failed peer, the local copy and the other peers would be too few.
            if !self.fallbacks.is_empty()
                && self.sloppiness == Sloppiness::Sloppy
                && awaited.len() + self.background.len() < self.tally.required()
            {
                check_at = check_at.min(cx.first_probe_at(&awaited));
            }
        } else {
            self.spread_hints(cx, version);
        }
        cx.timers.set(check_at, CoordinatorTimer::WriteHint(self.write));
    }

    /// Sends hints for the primaries in this site that do not respond to a probe.
    fn hint_for_failed(&mut self, cx: &mut Context, store: &mut LocalStore, version: &NewVersion) {
        let mut check_at = self.late_at;
        for primary in self.missing() {
            if self.missing.get(&primary) == Some(&HintState::None) && !cx.view.is_remote(primary) {
                match cx.probe(primary) {
                    Some(at) => check_at = check_at.min(at),
                    None => self.hint_for(cx, store, version, primary),
                }
            }
        }
        cx.timers.set(check_at, CoordinatorTimer::WriteHint(self.write));
    }

    /// Returns until when to wait for the primaries. A hint for a value that is still in transit would slow the link further.
    fn next_hints_at(&self, cx: &Context, version: &NewVersion) -> Time {
        let round_trip = self.missing.keys().map(|node| cx.view.round_trip(*node)).max().unwrap_or_default();
        let transfer = transfer_time(bytes_of_all(&version.state.versions).min(MAX_INLINE_VALUE_BYTES));
        let earliest = cx.now.time + cx.config.hint_delay;
        (earliest + transfer + 2 * round_trip).min(self.last_quarter).max(earliest)
    }

    /// Sends a hint for all primaries to as many further fallbacks as are needed to reach W copies.
    fn spread_hints(&mut self, cx: &mut Context, version: &NewVersion) {
        let needed = self.tally.required().saturating_sub(self.tally.acks().max(1));
        let to: Nodes = self.fallbacks.drain(self.fallbacks.len().saturating_sub(needed)..).collect();
        let hint_for = self.missing();
        for fallback in to.iter() {
            self.tally.add_fallback(*fallback, hint_for.iter().copied());
        }
        cx.send(&to, version.message(cx, RequestId::Write(self.write), hint_for));
    }

    /// Sends a hint for `primary` to the next fallback, unless it needs none.
    pub(super) fn hint_for(&mut self, cx: &mut Context, store: &mut LocalStore, version: &NewVersion, primary: NodeId) {
        let may_hint = self.may_hint(version);
        let Some(hint) = self.missing.get_mut(&primary).filter(|hint| may_hint && **hint != HintState::Stored) else {
            return;
        };
        if let Some(fallback) = self.fallbacks.pop() {
            *hint = HintState::Requested(fallback);
            self.tally.add_fallback(fallback, [primary]);
            return cx.send(&[fallback], version.message(cx, RequestId::Write(self.write), vec![primary]));
        }
        // No fallback is left, so the coordinator stores the hint. This node already counts as one copy.
        *hint = HintState::Stored;
        if store.hints().has_capacity() && store.has_space_for_hint(&version.state) {
            let key = version.key.clone();
            let state = version.state.clone();
            let body = Body::Hint(HintBody { targets: vec![primary], key, state, dots: version.dot.into() });
            store.append(cx, self.partition, body, Completion::None);
        }
    }

    /// Sends hints for the primaries that have failed, or have not acknowledged within the hint delay.
    pub(super) fn on_acks_late(&mut self, cx: &mut Context, store: &mut LocalStore, version: &NewVersion) {
        if cx.now.time < self.late_at {
            return self.hint_for_failed(cx, store, version);
        }
        self.is_late = true;
        if !self.tally.is_enough() {
            // A local replica has failed, so the quorum may need copies that are queued behind other bulk data.
            let needed: Nodes = self.background.drain(..).filter(|node| self.tally.awaits(*node)).collect();
            cx.send(&needed, version.message(cx, RequestId::Write(self.write), Vec::new()));
        }
        if !self.may_hint(version) {
            return;
        }
        if self.role == CopyKind::Primary {
            for primary in self.missing() {
                let silence = cx.config.hint_delay + cx.view.round_trip(primary);
                let is_in_transit = cx.view.is_remote(primary)
                    && self.missing.get(&primary) == Some(&HintState::None)
                    && cx.peers.waited(primary, Awaited::Message, cx.now.time).is_none_or(|waited| waited <= silence);
                if is_in_transit && self.tally.is_enough() {
                    // If the copy is lost after all, anti-entropy repairs it.
                    self.missing.remove(&primary);
                } else if !is_in_transit || cx.now.time >= self.last_quarter {
                    self.hint_for(cx, store, version, primary);
                }
            }
        } else if !self.tally.is_enough() {
            self.spread_hints(cx, version);
        }
        cx.timers.set(self.next_hints_at(cx, version), CoordinatorTimer::WriteHint(self.write));
    }

    /// Handles the response of a primary or a fallback.
    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        version: &NewVersion,
        from: NodeId,
        reply: StoreReply,
    ) {
        let is_owner = cx.view.layouts.is_replica(self.partition, from);
        match reply {
            StoreReply::Durable { actor, rebuilt } => {
                let kind = if is_owner { CopyKind::Primary } else { CopyKind::Hint };
                self.tally.acknowledge(from, actor, kind, &without_node(rebuilt, cx.me.node));
                if is_owner {
                    self.missing.remove(&from);
                }
                for hint in self.missing.values_mut().filter(|hint| **hint == HintState::Requested(from)) {
                    *hint = HintState::Stored;
                }
            }
            // The owner has an outdated layout. A quorum may be impossible without it, so the write is also resent.
            StoreReply::Refused(Refusal::NotOwner) if is_owner => {
                self.outdated.insert(from);
                let delay = cx.now.time.since(self.started).max(MIN_RESEND_DELAY);
                cx.timers.set(cx.now.time + delay, CoordinatorTimer::WriteResend(self.write));
                if self.missing.get(&from) == Some(&HintState::None) {
                    self.hint_for(cx, store, version, from);
                }
            }
            StoreReply::Refused(_) if is_owner => self.hint_for(cx, store, version, from),
            StoreReply::Refused(_) => {
                cx.emit(NodeEvent::HintRefused);
                for primary in self.missing() {
                    if self.missing.get(&primary) == Some(&HintState::Requested(from)) {
                        self.hint_for(cx, store, version, primary);
                    }
                }
            }
        }
    }

    pub(super) fn resend_to_outdated(&mut self, cx: &mut Context, version: &NewVersion) {
        let outdated = std::mem::take(&mut self.outdated).into_iter();
        let to: Nodes = outdated.filter(|owner| self.missing.contains_key(owner) && cx.view.is_up(*owner)).collect();
        cx.send(&to, version.message(cx, RequestId::Write(self.write), Vec::new()));
    }

    /// Resends the write to each node that acknowledged it under one actor while a peer reports another actor for it
    /// (acknowledgement-counting rule).
    ///
    /// Actors are unordered, so either the copy is on a lost disk or the peer's report is outdated. A response to a
    /// request with a new number can only come from the node's current disk.
    pub(super) fn recheck_unconfirmed(&mut self, cx: &mut Context, version: &NewVersion) {
        for copy in self.tally.unconfirmed() {
            if copy.node != cx.me.node && !self.rechecks.iter().any(|(_, sent)| *sent == copy) {
                let number = cx.next_id();
                cx.send(
                    &[copy.node],
                    version.message(cx, RequestId::Recheck(self.write, number), copy.hint_for.clone()),
                );
                self.rechecks.push((number, copy));
            }
        }
    }

    /// Counts a copy again after its node has acknowledged the recheck with this `number`.
    pub(super) fn on_recheck_acknowledged(
        &mut self,
        cx: &Context,
        (from, actor): (NodeId, Actor),
        number: u64,
        rebuilt: Vec<(NodeId, Actor)>,
    ) {
        if let Some((_, copy)) = self.rechecks.iter().find(|(sent, copy)| *sent == number && copy.node == from) {
            self.tally.reconfirm(copy, actor, &without_node(rebuilt, cx.me.node));
        }
    }

    pub(super) fn forget_ended_layouts(&mut self, cx: &Context) {
        self.tally.forget_before(cx.view.layouts.oldest().version);
        self.missing.retain(|node| cx.view.layouts.is_replica(self.partition, node));
    }
}

/// Removes this node from a peer's list of rebuilt nodes. [`Copies::discount_local`] handles the local copy.
fn without_node(mut rebuilt: Vec<(NodeId, Actor)>, me: NodeId) -> Vec<(NodeId, Actor)> {
    rebuilt.retain(|(node, _)| *node != me);
    rebuilt
}
