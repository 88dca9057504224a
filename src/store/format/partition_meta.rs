//! Per-partition metadata, and how each record changes it.

use super::location::Sequence;
use super::record::Body;
use dunlin_model::causal::DotSet;
use dunlin_model::register::RegisterVote;
use serde::{Deserialize, Serialize};

/// The state of a partition apart from its keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct PartitionMeta {
    /// The dots of all writes that the log reflects.
    pub(crate) clock: DotSet,
    /// Whether this replica may count toward read quorums and coordinate requests.
    pub(crate) complete: bool,
    /// Sequence number of the partition's last `Drop` record, or 0. Earlier object records are obsolete.
    pub(crate) dropped: Sequence,
}

/// Applies a record to a partition's clock and completeness. Shared by the in-memory tables, the checkpoint
/// and recovery, so that they cannot diverge.
pub(crate) fn apply_record(clock: &mut DotSet, complete: &mut bool, body: &Body) {
    match body {
        Body::Object { dots, .. } | Body::Join { dots } | Body::Abort { dots, .. } => clock.union(dots),
        Body::Hint(_) | Body::HintDone { .. } | Body::Vote(_) => {}
        Body::Complete => *complete = true,
        Body::Reset { clock: read_back } => {
            clock.clone_from(read_back);
            *complete = false;
        }
        Body::Drop => {
            *clock = DotSet::EMPTY;
            *complete = false;
        }
    }
}

/// Applies a record to a partition's vote. After a reset, later votes may be lost, so the voter id is discarded
/// (lost-vote rule). The register is kept for a forced recovery.
pub fn apply_to_vote(vote: &mut RegisterVote, body: &Body) {
    match body {
        Body::Vote(next) => vote.clone_from(next),
        Body::Reset { .. } => vote.voter = None,
        Body::Drop => *vote = RegisterVote::default(),
        _ => {}
    }
}
