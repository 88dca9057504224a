//! Predicts how a transaction changes the size of the data, so that a full namespace can accept it.

use crate::node::strong::consensus::evaluate::{Values, evaluate};
use crate::replication::{Comparison, FirstUse, KeyOperation, Outcome, StrongOutcome, Transaction, TransactionError};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::register::revision_of;

/// The effect that a transaction would have had on a snapshot of its keys.
#[derive(Debug)]
pub struct Preview {
    /// Whether all comparisons were true.
    pub succeeded: bool,
    /// The sizes in bytes of the values that are new or larger than before, unless they are only incremented. Space that
    /// another key frees does not count, because a concurrent write of that key may have been accepted for the same space.
    pub growing: Vec<(Key, usize)>,
    /// Executes the selected branch if the prediction still holds, and otherwise does nothing. With an idempotency
    /// record, it has the outcome of the transaction, or else fails with [`TransactionError::Conflict`].
    pub guarded: Transaction,
}

impl Preview {
    /// Evaluates `transaction`. `reads` has the outcomes of reading [`Transaction::client_keys`] at one instant, in that
    /// order. Fails as the transaction would have failed at that instant, unless that failure must be recorded.
    pub fn new(transaction: &Transaction, reads: Vec<Outcome>) -> Result<Preview, TransactionError> {
        let mut values = Values::new();
        for (key, read) in transaction.client_keys().into_iter().zip(reads) {
            if let Outcome::Read(mut read) = read
                && let Some(version) = read.state.versions.pop()
            {
                values.insert(key.clone(), version);
            }
        }
        let unchanged = |key: &Key| (key.clone(), Comparison::Revision(revision_of(values.get(key))));
        // Sizes depend on neither revisions nor the time.
        let (outcome, changes) = match (evaluate(transaction, &values, |_| 1, WallTime(0)), &transaction.idempotency) {
            (Err(_), Some(idempotency)) => {
                let guards = transaction.client_keys().into_iter().map(unchanged).collect();
                let guarded = idempotency.attach(transaction.clone(), FirstUse::ExecuteIf(guards));
                return Ok(Preview { succeeded: false, growing: Vec::new(), guarded });
            }
            (evaluated, _) => evaluated?,
        };
        let succeeded = matches!(outcome, StrongOutcome::Executed { succeeded: true, .. });
        let branch = if succeeded { &transaction.then } else { &transaction.otherwise };
        let mut comparisons = transaction.comparisons.clone();
        if !succeeded {
            comparisons = comparisons.iter().map(|(key, _)| unchanged(key)).collect();
        }
        let mut growing = Vec::new();
        for (key, change) in changes {
            let is_replaced = branch.iter().any(|(written, operation)| {
                *written == key
                    && matches!(operation, KeyOperation::Put(_) | KeyOperation::Patch(_) | KeyOperation::Delete)
            });
            if !is_replaced && values.contains_key(&key) {
                comparisons.push((key, Comparison::Exists));
                continue;
            }
            comparisons.push(unchanged(&key));
            if let Some(new) = change.content
                && values.get(&key).is_none_or(|old| old.content.client_bytes() < new.bytes() as u64)
            {
                growing.push((key, new.bytes()));
            }
        }
        let guarded = match &transaction.idempotency {
            Some(idempotency) => idempotency.attach(transaction.clone(), FirstUse::ExecuteIf(comparisons)),
            None => Transaction {
                comparisons,
                then: branch.clone(),
                author: transaction.author.clone(),
                ..Transaction::default()
            },
        };
        Ok(Preview { succeeded, growing, guarded })
    }
}
