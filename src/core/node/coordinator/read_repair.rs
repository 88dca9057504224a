//! Read repair: after a read, the merged state is sent to the replicas that returned stale versions.

use crate::node::context::{Context, NodeEvent};
use crate::node::local::{LocalStore, Merge, MergeOrigin};
use crate::replication::{Message, ReadTally};
use dunlin_model::base::Key;
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;

/// A download can be much faster than the local disk. Beyond this many unsynced chunks, the repair of further ones is
/// left to anti-entropy.
const MAX_UNSYNCED_REPAIRS: usize = 8;

/// Sends the merged result of a read to each owner whose live versions differed from it. No acknowledgement is
/// requested.
///
/// `layout` is the layout version that the read used. A replica refuses the repair if that version has ended, because
/// the state may then predate an actor GC (complete-replica rule, actor-GC rule).
pub(super) fn repair_stale_replicas(
    cx: &mut Context,
    store: &mut LocalStore,
    partition: PartitionId,
    key: &Key,
    tally: &ReadTally,
    layout: u64,
) {
    let mut stale = tally.stale_nodes();
    stale.retain(|node| cx.view.layouts.is_replica(partition, *node));
    if cx.disk.is_stalled() || (key.is_internal() && store.unsynced_internal() >= MAX_UNSYNCED_REPAIRS) {
        stale.retain(|node| *node != cx.me.node);
    }
    if stale.is_empty() {
        return;
    }
    cx.emit(NodeEvent::ReadRepaired);
    // Only the state's live dots enter the receiver's clock. Its context must not (unchanged-response rule).
    let key = key.clone();
    let state = tally.merged().clone();
    let dots = DotSet::EMPTY;
    if let Some(at) = stale.iter().position(|node| *node == cx.me.node) {
        stale.remove(at);
        store.merge(cx, Merge { partition, key: key.clone(), state: state.clone(), dots, origin: MergeOrigin::Local });
    }
    cx.send(&stale, Message::replicate_state(None, key, state, layout));
}
