//! Selects the steps of one round.

use super::proposal::Proposal;
use crate::replication::{KeyOperation, MAX_STORED_VALUE_BYTES, RecordStep, Step};
use std::collections::{BTreeSet, VecDeque};

/// Maximum number of steps per round.
const MAX_BATCH_STEPS: usize = 256;

/// Steps that store values wait while the register would exceed this size, because every round logs all of it. The
/// largest transaction fits.
const MAX_REGISTER_BYTES: usize = 8 << 20;

/// The part of that size which only releases may use. Decided records could otherwise block their own releases.
const RELEASE_BYTES: usize = 2 << 20;

/// Takes the steps for the next round. Those that do not fit into the register stay in the queue.
pub(super) fn take_batch(queue: &mut VecDeque<Proposal>, mut bytes: usize) -> Vec<Proposal> {
    let mut batch = Vec::new();
    let mut touched = BTreeSet::new();
    for proposal in std::mem::take(queue) {
        let (added, newly_touched) = match &proposal.step {
            Step::Execute(transaction) => transaction.max_stored_bytes(&touched),
            Step::Update(update)
                if matches!(update.operation, KeyOperation::Touch(_) | KeyOperation::Patch(_))
                    && !touched.contains(&update.key) =>
            {
                (update.new_bytes().map(|bytes| bytes + MAX_STORED_VALUE_BYTES), vec![update.key.clone()])
            }
            // Only an idempotency record can be larger, and decided records must not block its release either.
            step @ (Step::Release(..) | Step::ReleaseAll(..)) => {
                (step.new_bytes().map(|bytes| bytes.min(RELEASE_BYTES)), Vec::new())
            }
            step => (step.new_bytes(), Vec::new()),
        };
        let is_release = matches!(&proposal.step, Step::Release(..) | Step::ReleaseAll(..));
        let max_bytes = MAX_REGISTER_BYTES - if is_release { 0 } else { RELEASE_BYTES };
        if batch.len() < MAX_BATCH_STEPS && added.is_none_or(|added| bytes + added <= max_bytes) {
            bytes += added.unwrap_or_default();
            touched.extend(newly_touched);
            batch.push(proposal);
        } else {
            queue.push_back(proposal);
        }
    }
    sort(&mut batch);
    batch
}

/// Moves locks behind the steps that may release their keys, oldest attempt first. A younger one would only be aborted.
fn sort(batch: &mut [Proposal]) {
    let mut ending = BTreeSet::new();
    for proposal in batch.iter() {
        match &proposal.step {
            Step::Release(_, attempt, _)
            | Step::ReleaseAll(attempt, _)
            | Step::Record(attempt, RecordStep::Decide(_) | RecordStep::Abort) => {
                ending.insert(*attempt);
            }
            Step::ReleasePrefixes(attempts) => ending.extend(attempts),
            _ => {}
        }
    }
    batch.sort_by_key(|proposal| match &proposal.step {
        // A blocked step is sent together with this release, and may arrive before it.
        Step::ReleasePrefixes(_) => (0, None),
        // A lock that moved behind its own release would remain.
        Step::LockPrefix(attempt, _) if ending.contains(attempt) => (0, None),
        Step::Lock { attempt, .. } | Step::LockPrefix(attempt, _) if !ending.contains(attempt) => (2, Some(*attempt)),
        // A hold must see all writes of its round.
        Step::Hold { .. } => (3, None),
        _ => (1, None),
    });
}
