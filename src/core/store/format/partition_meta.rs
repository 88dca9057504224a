//! Per-partition metadata, and how each record changes it.

use super::location::Sequence;
use super::record::{Body, HintBody};
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::register::RegisterVote;
use serde::{Deserialize, Serialize};

/// The state of a partition apart from its keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct PartitionMeta {
    /// The dots of all writes that the log reflects.
    pub(crate) clock: DotSet,
    /// The highest counter that the store's actor has allocated in this partition.
    pub(crate) allocated: u64,
    /// Whether this replica may count toward read quorums and coordinate requests.
    pub(crate) complete: bool,
    /// Sequence number of the partition's last `Drop` record, or 0. Earlier object records are obsolete.
    pub(crate) dropped: Sequence,
}

impl PartitionMeta {
    /// Applies one record. Its counter is ignored unless it belongs to `actor`.
    pub(crate) fn apply(&mut self, actor: Actor, body: &Body) {
        let counter = if is_own(actor, body) { counter(body) } else { 0 };
        apply_record(&mut self.clock, &mut self.allocated, &mut self.complete, body, counter);
    }
}

/// Applies a record to a partition's clock, counter and completeness. Shared by the in-memory tables, the checkpoint
/// and recovery, so that they cannot diverge.
pub(crate) fn apply_record(clock: &mut DotSet, allocated: &mut u64, complete: &mut bool, body: &Body, counter: u64) {
    *allocated = counter.max(*allocated);
    match body {
        Body::Object { dots, .. } | Body::Join { dots } | Body::Abort { dots, .. } => clock.union(dots),
        Body::Hint(_) | Body::HintDone { .. } | Body::Vote(_) => {}
        Body::Complete => *complete = true,
        Body::Reset { clock: read_back } => {
            clock.clone_from(read_back);
            *complete = false;
        }
        Body::Drop => (*clock, *complete) = (DotSet::EMPTY, false),
    }
}

/// Applies a record to a partition's vote. After a reset, later votes may be lost, so the voter id is discarded
/// (lost-vote rule). The register is kept for a forced recovery.
pub(crate) fn apply_to_vote(vote: &mut RegisterVote, body: &Body) {
    match body {
        Body::Vote(next) => vote.clone_from(next),
        Body::Reset { .. } => vote.voter = None,
        Body::Drop => *vote = RegisterVote::default(),
        _ => {}
    }
}

/// Returns the local counter stored in a record, or 0 if it has none.
pub(crate) fn counter(body: &Body) -> u64 {
    match body {
        Body::Object { allocated, .. } | Body::Hint(HintBody { allocated, .. }) => allocated.unwrap_or(0),
        Body::Abort { allocated, .. } => *allocated,
        Body::Join { .. }
        | Body::HintDone { .. }
        | Body::Complete
        | Body::Reset { .. }
        | Body::Drop
        | Body::Vote(_) => 0,
    }
}

/// Returns whether the record holds a dot of `actor`. A counter is valid only for the actor that allocated it
/// (unique-dot rule).
fn is_own(actor: Actor, body: &Body) -> bool {
    let dots = match body {
        Body::Object { dots, .. } | Body::Hint(HintBody { dots, .. }) | Body::Abort { dots, .. } => dots,
        Body::Join { .. }
        | Body::HintDone { .. }
        | Body::Complete
        | Body::Reset { .. }
        | Body::Drop
        | Body::Vote(_) => return false,
    };
    dots.of(actor).is_some()
}
