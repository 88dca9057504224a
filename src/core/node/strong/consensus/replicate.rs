//! Stores a chosen write on the owners as an ordinary object (chosen-write rule).

use super::executor::Io;
use crate::node::context::transfer_time;
use crate::replication::{
    CopyKind, Message, ReplicateRequest, RequestId, Sloppiness, StoreReply, StrongResponse, TallyRow, WriteTally,
};
use dunlin_model::base::{Key, Nodes};
use dunlin_model::causal::Filled;
use dunlin_model::register::{KeyChange, PendingWrite, Stamp};
use dunlin_model::ring::{Layout, PartitionId};
use std::sync::Arc;
use std::time::Duration;

/// Time limit for each attempt.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The second attempt confirms copies on nodes that peers have reported as rebuilt. After that, the next round of the
/// register starts over.
const ATTEMPTS: usize = 2;

/// Returns whether a majority of the owners in every live layout version has stored the write (pending-write rule).
/// `write` must be pending in the register that was chosen under `stamp`. From `large_bytes`, it gets an additional first
/// attempt, in which the owners take it from their registers.
pub(super) async fn store(
    io: &Io,
    partition: PartitionId,
    stamp: Stamp,
    key: Key,
    write: &PendingWrite,
    large_bytes: usize,
) -> bool {
    let view = io.view();
    let layouts = &view.layouts;
    let owners = view.owners(partition);
    let layout = layouts.newest().version;
    let row = |layout: &Arc<Layout>| {
        let replicas = Nodes::from_slice(layout.primaries(partition));
        TallyRow { version: layout.version, required: owners.majority_size(&replicas), replicas }
    };
    let mut tally = WriteTally::new(layouts.versions.iter().map(row).collect(), Sloppiness::Strict);
    let bytes = write.change.as_ref().map_or(0, KeyChange::bytes);
    let is_large = bytes >= large_bytes;
    for attempt in 0..ATTEMPTS + usize::from(is_large) {
        let unconfirmed: Vec<_> = tally.unconfirmed().collect();
        let message = |id| {
            let key = key.clone();
            let state = write.state();
            let dots = write.dots.clone();
            let request = Some(RequestId::Strong(id));
            let write = ReplicateRequest { request, key, state, dots, hint_for: Vec::new(), layout };
            if is_large && attempt == 0 {
                Message::ReplicateChosen(stamp, Box::new(ReplicateRequest { state: Filled::default(), ..write }))
            } else {
                Message::Replicate(write)
            }
        };
        let mut call =
            io.call_with(owners.all(), message, io.after(TIMEOUT + transfer_time(bytes * owners.all().len())));
        while let Some((node, response)) = call.next().await {
            let StrongResponse::Stored(StoreReply::Durable { actor, rebuilt }) = response else { continue };
            match unconfirmed.iter().find(|copy| copy.node == node) {
                Some(copy) => tally.reconfirm(copy, actor, &rebuilt),
                None => tally.acknowledge(node, actor, CopyKind::Primary, &rebuilt),
            }
            if tally.is_enough() {
                // This node may have acknowledged a newer version meanwhile, whose owners may be bootstrapping already.
                return io.view().layouts.newest().version == layout;
            }
        }
    }
    false
}
