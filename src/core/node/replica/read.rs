//! Serves the reads that coordinators on other nodes request.

use crate::node::context::Context;
use crate::node::local::{Found, LocalStore, PeerRead, ReadTag};
use crate::replication::{KnownState, Message, ReadReply, ReadRequest, RequestId, Want};
use dunlin_model::base::NodeId;
use dunlin_model::causal::{Filled, bytes_of_all};

/// Reads a key's durable state for a peer. A node that does not own the key responds with its hints for it.
pub(crate) fn serve_read(cx: &mut Context, store: &mut LocalStore, from: NodeId, request: &ReadRequest) {
    let &ReadRequest { request, ref key, known, want, layout } = request;
    let partition = cx.partition_of(key);
    let read = PeerRead { from, request, known, want };
    // Reads use a layout version only once all nodes have it. If this node lacks it, the node has lost its state.
    let is_unknown = layout > cx.view.layouts.newest().version;
    let has_ended = layout < cx.view.layouts.oldest().version;
    let found = if is_unknown || has_ended || cx.view.layouts.is_stale_reader(from, layout) {
        Some(Found::NotReadable)
    } else if !cx.is_replica(partition) {
        store.read_hints(cx, partition, key, ReadTag::Peer(read))
    } else if store.replica(partition).is_readable() {
        store.read(cx, partition, key, ReadTag::Peer(read))
    } else {
        Some(Found::NotReadable)
    };
    if let Some(found) = found {
        respond_to_read(cx, read, found);
    }
}

pub(crate) fn respond_to_read(cx: &mut Context, read: PeerRead, found: Found) {
    let reply = match found {
        Found::State(_, state) if read.want == Want::Values => shortest_reply(read.known, state, ReadReply::State),
        Found::State(_, state) => shortest_reply(read.known, state, |state| ReadReply::Outline(state.outline())),
        Found::Outline(outline) => shortest_reply(read.known, outline, ReadReply::Outline),
        Found::NotReadable => ReadReply::NotReady,
        Found::Failed => ReadReply::Failed,
    };
    if let (RequestId::Read(id), ReadReply::State(state)) = (read.request, &reply)
        && bytes_of_all(&state.versions) >= cx.config.slow_transfer_bytes
    {
        cx.send(&[read.from], Message::ReadAnnouncement(id));
    }
    cx.send(&[read.from], Message::ReadResponse { request: read.request, reply });
}

/// Omits the parts of `state` that the coordinator already has (unchanged-response rule).
fn shortest_reply<C>(
    known: Option<KnownState>,
    state: Filled<C>,
    full: impl FnOnce(Filled<C>) -> ReadReply,
) -> ReadReply {
    match known.filter(|known| known.live_hash == state.live_hash()) {
        Some(known) if known.context_hash == state.context.hash64() => ReadReply::Same,
        Some(_) => ReadReply::SameVersions { context: state.context },
        None => full(state),
    }
}
