//! Stores the states that peers replicate to this node, and acknowledges them once they are durable.

use crate::node::context::{Context, NodeEvent};
use crate::node::local::{Completion, LocalStore, Merge, MergeOrigin, Merged, PendingAck, UpdateError};
use crate::replication::{Message, Refusal, ReplicateRequest, RequestId, StoreReply};
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use dunlin_model::base::{NodeId, Time};
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::register::{PendingWrite, Stamp};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, HintBody};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of internal objects from peers that a shard keeps in memory until they are durable. A stream runs at
/// the speed of a majority, so a replica with a slower disk must refuse chunks, and get them later by anti-entropy.
const MAX_UNSYNCED_INTERNAL: usize = 48;

/// Handles `Replicate` requests, whether they come from a write, read repair, hinted handoff or actor GC.
#[derive(Debug, Default)]
pub(crate) struct ReplicaService {
    /// The bootstrapping peers that have pulled from this node, with their new actor and the time of their last pull.
    /// Acknowledgements list them, so that coordinators stop counting copies on their previous disks
    /// (acknowledgement-counting rule).
    rebuilt: BTreeMap<NodeId, (Actor, Time)>,
}

impl ReplicaService {
    /// Stores a pending write of the accepted register, provided that it is the register that was chosen under `stamp`.
    pub(crate) fn serve_chosen(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        stamp: Stamp,
        request: ReplicateRequest,
    ) {
        let accepted =
            store.get(cx.partition_of(&request.key)).and_then(|replica| replica.pending_vote().accepted.as_ref());
        let chosen = accepted.filter(|register| register.head.stamp == stamp);
        match chosen.and_then(|register| register.pending.get(&request.key)).map(PendingWrite::state) {
            Some(state) => self.serve_replicate(cx, store, from, ReplicateRequest { state, ..request }),
            None => refuse(cx, pending_ack(cx, from, &request), Refusal::Unreadable),
        }
    }

    /// Merges a state into the local replica, or stores it as a hint if this node is a fallback.
    pub(crate) fn serve_replicate(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        from: NodeId,
        request: ReplicateRequest,
    ) {
        let partition = cx.partition_of(&request.key);
        let ack = pending_ack(cx, from, &request);
        if let Err(refusal) = check_request(cx, store, partition, from, &request) {
            return refuse(cx, ack, refusal);
        }
        let ReplicateRequest { key, state, dots, hint_for, .. } = request;
        // A proposer keeps a hint itself if there is no fallback.
        if cx.is_replica(partition) && (from != cx.me.node || hint_for.is_empty()) {
            if let Some(result) = store.merge(cx, Merge { partition, key, state, dots, origin: MergeOrigin::Peer(ack) })
            {
                self.on_merge_result(cx, ack, result);
            }
        } else if !store.has_space_for_hint(&state) {
            refuse(cx, ack, Refusal::DiskFull);
        } else if store.hints().has_capacity() {
            let body = Body::Hint(HintBody { targets: hint_for, key, state, dots });
            store.append(cx, partition, body, Completion::Acknowledge(ack));
        } else {
            cx.emit(NodeEvent::HintRefused);
            refuse(cx, ack, Refusal::HintsFull);
        }
    }

    pub(crate) fn on_merge_result(&mut self, cx: &mut Context, ack: PendingAck, result: Result<Merged, UpdateError>) {
        match result {
            Ok(Merged::Appended) => {}
            Ok(Merged::AlreadyDurable) => self.acknowledge(cx, ack),
            Err(UpdateError::Overloaded) => refuse(cx, ack, Refusal::Overloaded),
            Err(UpdateError::NotOwner) => refuse(cx, ack, Refusal::NotOwner),
            Err(UpdateError::Unreadable) => refuse(cx, ack, Refusal::Unreadable),
            Err(UpdateError::TooLarge | UpdateError::NoSpace) => refuse(cx, ack, Refusal::DiskFull),
        }
    }

    /// Responds that a state is durable on this node.
    pub(crate) fn acknowledge(&mut self, cx: &mut Context, ack: PendingAck) {
        let Some(request) = ack.request else { return };
        // The sender was declared dead after this write arrived; refuse it.
        if cx.view.layouts.declared_dead(ack.to) {
            return refuse(cx, ack, Refusal::NotOwner);
        }
        let reply = StoreReply::Durable { actor: ack.actor, rebuilt: self.rebuilt(cx) };
        cx.send(&[ack.to], Message::ReplicateResponse { request, reply });
    }

    /// Returns the peers that have recently bootstrapped from this node, with their new actors.
    pub(crate) fn rebuilt(&mut self, cx: &Context) -> Vec<(NodeId, Actor)> {
        if self.rebuilt.is_empty() {
            return Vec::new();
        }
        // No write outlives the maximum timeout, so older entries cannot affect any quorum.
        self.rebuilt.retain(|_, (_, at)| cx.now.time.since(*at) <= Duration::from_millis(MAX_TIMEOUT_MS));
        self.rebuilt.iter().map(|(node, (actor, _))| (*node, *actor)).collect()
    }

    /// Records a bootstrapping peer's actor. Must be called before any data is served to that peer.
    pub(crate) fn record_rebuilt(&mut self, node: NodeId, actor: Actor, now: Time) {
        self.rebuilt.insert(node, (actor, now));
    }
}

/// Responds that a state was not stored, if the sender wants a response.
pub(crate) fn refuse(cx: &mut Context, ack: PendingAck, refusal: Refusal) {
    if let Some(request) = ack.request {
        cx.send(&[ack.to], Message::ReplicateResponse { request, reply: StoreReply::Refused(refusal) });
    }
}

/// Checks whether this node may store a replicated state.
fn check_request(
    cx: &Context,
    store: &LocalStore,
    partition: PartitionId,
    from: NodeId,
    request: &ReplicateRequest,
) -> Result<(), Refusal> {
    let ReplicateRequest { request, key, dots, hint_for, layout, .. } = request;
    if cx.view.layouts.refuses_writes_from(from, *layout) {
        return Err(Refusal::NotOwner);
    }
    if cx.disk.is_stalled() || (key.is_of_upload() && store.unsynced_internal() >= MAX_UNSYNCED_INTERNAL) {
        return Err(Refusal::Overloaded);
    }
    if request.is_some() {
        // Dots below the GC watermark would be ignored, so acknowledging them would count a copy that does not exist.
        let watermark = store.get(partition).map_or(0, |replica| replica.table().clock.gc_watermark());
        if watermark > 0 && !dots.is_empty() && dots.is_subset(&DotSet::from_gc_watermark(watermark)) {
            return Err(Refusal::Collected);
        }
    }
    let accepted = if cx.is_replica(partition) {
        // An owner that is addressed as a fallback accepts only if the sender's layout is the outdated one. Otherwise
        // it is about to drop the partition, and the copy would be lost with it (hint-retention rule).
        // The same applies to a new owner while its layout can be reverted.
        let newest = cx.view.layouts.newest();
        hint_for.is_empty()
            || (*layout <= newest.version && newest.is_primary(partition, cx.me.node) && cx.is_primary(partition))
    } else {
        !hint_for.is_empty() && cx.view.may_hold_hints(cx.me.node)
    };
    if accepted { Ok(()) } else { Err(Refusal::NotOwner) }
}

fn pending_ack(cx: &Context, to: NodeId, request: &ReplicateRequest) -> PendingAck {
    let is_strong_delete = matches!(request.request, Some(RequestId::Strong(_) | RequestId::StrongChange(_)))
        && PendingWrite::is_delete(&request.state);
    PendingAck { to, request: request.request, actor: cx.me.actor, is_strong_delete }
}
