//! Discards records that are found to be corrupt while the node is running (clock-reset rule).
//!
//! Recovery takes three inputs from the driver:
//!
//! 1. `Corrupted`: the partitions stop counting toward read quorums, dot allocation stops, and the node requests a new
//!    actor.
//! 2. `ActorRotated`: the partitions' clocks are reset, and they bootstrap from the other replicas.
//! 3. `Lost`: the corrupt records are discarded, as implemented here.
//!
//! A crash at any point is safe, because a marker in the store makes the next startup verify the log. See
//! docs/internals/corruption.md.

use crate::node::context::Context;
use crate::node::local::{Completion, LocalStore};
use dunlin_model::causal::{DotSet, Object};
use dunlin_store::{Body, LostRecord, PreviousEntry, RecordOwner};

/// Replaces each lost record that is still current. Records that cannot be replaced yet are skipped, and the driver
/// reports them again.
pub(crate) fn discard_lost_records(cx: &mut Context, store: &mut LocalStore, lost: &[LostRecord]) {
    for &LostRecord { partition, ref owner, location, entry_hash } in lost {
        if store.awaits_rotation() || !store.is_current(partition, owner, location) {
            continue;
        }
        match owner {
            RecordOwner::Key(key) => {
                let replica = store.replica(partition);
                // Wait until the clock reset is durable. A pending record for the key replaces the lost one anyway.
                if replica.is_corrupt() || replica.pending_object(key).is_some() {
                    continue;
                }
                // An empty object keeps recovery from treating an older record of the key as the newest.
                let body = Body::Object { key: key.clone(), object: Object::default(), dots: DotSet::EMPTY };
                store.append_over(
                    cx,
                    partition,
                    body,
                    PreviousEntry { location: Some(location), entry_hash },
                    Completion::None,
                );
            }
            // An unreadable hint cannot be delivered, so it is closed for all targets.
            &RecordOwner::Hint(hint) => {
                for target in store.hints().get(hint).map(|hint| hint.targets().to_vec()).unwrap_or_default() {
                    store.append(cx, partition, Body::HintDone { hint, target }, Completion::None);
                }
            }
        }
    }
}
