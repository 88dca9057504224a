//! Charges writes to their quotas. A full namespace accepts the writes that do not grow it.

use super::calls::{Calls, Work};
use super::error::ServiceError;
use super::request::Charging;
use crate::usage::QuotaError;
use dunlin_core::node::Preview;
use dunlin_core::replication::{
    Condition, Failure, KeyOperation, KeyRequest, Operation, Outcome, StrongCommand, StrongOperation, StrongOutcome,
    Transaction, TransactionError,
};
use dunlin_model::base::Key;
use dunlin_model::causal::{Filled, Version, has_value};
use dunlin_model::filter::PatchError;
use dunlin_runtime::usage::{Charge, with_charges};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The longest value that an increment stores. A quota is charged this much until its next measurement.
const MAX_COUNTER_BYTES: usize = "-9223372036854775808".len();

/// The most that some work can store.
struct Demand<'k> {
    /// Keys, each with a size in bytes.
    writes: Vec<(&'k Key, usize)>,
    /// The keys whose values can take the maximum size, because a patch copies parts of them or a history stores them again.
    copying: BTreeSet<&'k Key>,
    /// False if the work only reads, deletes and touches.
    stores_values: bool,
}

impl<'k> Demand<'k> {
    fn of(calls: &Calls<'_>, work: &'k Work) -> Self {
        let mut writes = Vec::new();
        let mut copying = BTreeSet::new();
        let mut rewritten = BTreeSet::new();
        match work {
            Work::Key(request) => {
                let KeyRequest { key, operation, author, session, .. } = &**request;
                match operation {
                    Operation::Write { content: Some(content), .. } => writes.push((key, content.bytes())),
                    // Only its commit is refused, because a client may commit without reading each result of its batch.
                    Operation::Patch(change, _) if session.is_some() && change.patch.is_increment() => {}
                    Operation::Patch(change, _) => {
                        writes.push((key, change.patch.bytes()));
                        if change.patch.has_copy() || author.is_some() {
                            copying.insert(key);
                        }
                    }
                    Operation::Touch(_) if author.is_some() => rewritten = BTreeSet::from([key]),
                    Operation::Increment { .. } | Operation::Counter(_) if operation.adds_value() => {
                        writes.push((key, MAX_COUNTER_BYTES));
                    }
                    _ => {}
                }
            }
            Work::Transaction { transaction, .. } => {
                writes = transaction.operations().filter_map(stored_bytes).collect();
                copying = transaction.copying_keys();
                rewritten = transaction.touched_keys();
                rewritten.retain(|key| calls.service.has_history(key));
            }
        }
        let stores_values = !writes.is_empty();
        writes.extend(rewritten.iter().map(|key| (*key, 0)));
        copying.append(&mut rewritten);
        Demand { writes, copying, stores_values }
    }
}

/// Returns the key and the most bytes that an operation stores, unless it stores none.
fn stored_bytes((key, operation): &(Key, KeyOperation)) -> Option<(&Key, usize)> {
    match operation {
        KeyOperation::Put(content) => Some((key, content.bytes())),
        KeyOperation::Patch(change) => Some((key, change.patch.bytes())),
        KeyOperation::Increment { .. } => Some((key, MAX_COUNTER_BYTES)),
        KeyOperation::Get | KeyOperation::Delete | KeyOperation::Touch(_) => None,
    }
}

/// Executes `work` unless it would grow a full namespace.
pub(super) async fn run_within_quotas(calls: &Calls<'_>, work: Work) -> Result<Outcome, ServiceError> {
    let is_exempt = matches!(work, Work::Transaction { charging: Charging::Exempt, .. });
    if is_exempt || !calls.service.authenticator().rules().has_quotas {
        return Ok(calls.execute(work).await);
    }
    let quotas = calls.service.quotas();
    let Demand { writes, copying, stores_values } = Demand::of(calls, &work);
    match quotas.charge_copying(calls.caller, &writes, &copying).await {
        Ok(charges) => Ok(with_charges(charges, calls.execute(work)).await),
        Err(refusal @ QuotaError::Exceeded { .. }) => Ok(Box::pin(run_unless_growing(calls, work, refusal)).await?),
        Err(QuotaError::ExceededWithHistory { .. }) if !stores_values => {
            for key in copying {
                Box::pin(quotas.check_room_for_touch(calls.caller, key)).await?;
            }
            Ok(calls.execute(work).await)
        }
        Err(error) => Err(error.into()),
    }
}

/// Charges the `writes` of an interactive transaction, with their sizes in bytes. In a full namespace, it charges only those
/// that are larger than the committed values of their keys, and holds one value at a time.
pub(super) async fn charge_commit(
    calls: &Calls<'_>,
    writes: Vec<(&Key, usize)>,
    timeout_ms: u64,
) -> Result<Vec<Charge>, QuotaError> {
    let Calls { service, caller, .. } = *calls;
    let charged = service.quotas().charge(caller, &writes).await;
    if !matches!(charged, Err(QuotaError::Exceeded { .. })) {
        return charged;
    }
    let mut growing = Vec::new();
    let started = Instant::now();
    for (key, bytes) in writes {
        let mut versions = Vec::new();
        if started.elapsed() < Duration::from_millis(timeout_ms) {
            versions = service.core().replaceable_versions(key, service.defaults()).await;
        }
        if versions.iter().all(|old| old.content.client_bytes() < bytes as u64) {
            growing.push((key, bytes));
        }
    }
    service.quotas().charge(caller, &growing).await
}

/// Returns the size of the largest of `versions` that `put` supersedes. A context without a condition is not enough, because
/// any number of concurrent writes could supersede the same value, and would all remain as siblings.
pub(super) fn replaced_bytes(put: &Operation, versions: &[Version]) -> Option<u64> {
    let Operation::Write { seen, condition, .. } = put else { return None };
    if seen.is_some() && !matches!(condition, Condition::LiveHashIn(_)) {
        return None;
    }
    let superseded = versions.iter().filter(|old| seen.as_ref().is_none_or(|seen| seen.contains(old.dot)));
    superseded.map(|old| old.content.client_bytes()).max()
}

/// Executes work whose largest possible size has met `refusal`, unless its actual effect grows the namespace.
async fn run_unless_growing(calls: &Calls<'_>, work: Work, refusal: QuotaError) -> Result<Outcome, QuotaError> {
    match work {
        Work::Transaction { transaction, timeout_ms, .. } => {
            run_guarded(calls, &transaction, timeout_ms, refusal).await
        }
        // Such a write is a transaction, whose record keeps the outcome of a false condition.
        Work::Key(request) if request.idempotency.is_some() && !calls.service.is_eventual(&request.key) => {
            let timeout_ms = request.options.timeout_ms;
            let Some(transaction) = request.into_transaction() else { return Err(refusal) };
            run_guarded(calls, &transaction, timeout_ms, refusal).await
        }
        Work::Key(request) => run_in_old_space(calls, request, refusal).await,
    }
}

/// Executes a write that fits into the space of the key's current value.
async fn run_in_old_space(
    calls: &Calls<'_>,
    mut request: Box<KeyRequest>,
    refusal: QuotaError,
) -> Result<Outcome, QuotaError> {
    let KeyRequest { key, operation, options, idempotency, .. } = &mut *request;
    let versions = calls.service.core().replaceable_versions(key, *options).await;
    let fits = match operation {
        Operation::Write { content: Some(new), .. } => {
            let bytes = new.bytes() as u64;
            replaced_bytes(operation, &versions) >= Some(bytes)
        }
        Operation::Patch(change, condition) => {
            let largest = versions.iter().map(|old| &*old.content).max_by_key(|old| old.value.len());
            change.max_bytes = change.max_bytes.min(largest.map_or(0, |old| old.value.len()));
            let state = Filled { versions: versions.iter().cloned().collect(), ..Filled::default() };
            // The core would record its refusal, and return it to a repeat for which there is room.
            let is_recorded = idempotency.is_some() && condition.holds(&state, calls.service.now());
            !(is_recorded && change.apply(key, largest).is_err_and(|error| is_too_large(&error)))
        }
        _ => has_value(&versions, calls.service.now()),
    };
    if !fits {
        return Err(refusal);
    }
    match calls.execute(Work::Key(request)).await {
        Outcome::Failed(Failure::Transaction(error)) if is_too_large(&error) => Err(refusal),
        outcome => Ok(outcome),
    }
}

fn is_too_large(error: &TransactionError) -> bool {
    matches!(error, TransactionError::Patch(_, error) if matches!(**error, PatchError::TooLarge(_)))
}

/// Predicts the effect of a transaction from a snapshot, charges that, and executes it if the prediction still holds.
async fn run_guarded(
    calls: &Calls<'_>,
    transaction: &Transaction,
    timeout_ms: u64,
    refusal: QuotaError,
) -> Result<Outcome, QuotaError> {
    let started = Instant::now();
    let remaining_ms = || timeout_ms.saturating_sub(started.elapsed().as_millis() as u64);
    let then = transaction.client_keys().into_iter().map(|key| (key.clone(), KeyOperation::Get)).collect();
    let read = StrongOperation::Execute(Transaction { then, ..Transaction::default() });
    // A step with less time would risk an unknown outcome.
    let has_time = || remaining_ms() > timeout_ms / 4;
    while has_time() {
        let reads = match calls.service.core().execute_strong(StrongCommand::new(read.clone(), remaining_ms())).await {
            Outcome::Strong(outcome) => outcome.into_results(),
            Outcome::Failed(Failure::Transaction(TransactionError::TooManyBytes)) => return Err(refusal),
            failure => return Ok(failure),
        };
        let Preview { succeeded, growing, guarded } = match Preview::new(transaction, reads) {
            Ok(preview) => preview,
            Err(error) => return Ok(Outcome::Failed(error.into())),
        };
        let writes: Vec<_> = growing.iter().map(|(key, bytes)| (key, *bytes)).collect();
        let charges = calls.service.quotas().charge(calls.caller, &writes).await?;
        if !has_time() {
            break;
        }
        match with_charges(charges, calls.run(StrongOperation::Execute(guarded), remaining_ms())).await {
            Outcome::Failed(Failure::Transaction(TransactionError::Conflict)) => {}
            outcome if transaction.idempotency.is_some() => return Ok(outcome),
            Outcome::Strong(StrongOutcome::Executed { succeeded: false, .. }) => {}
            Outcome::Strong(StrongOutcome::Executed { results, .. }) => {
                return Ok(Outcome::Strong(StrongOutcome::Executed { succeeded, results }));
            }
            failure => return Ok(failure),
        }
    }
    Ok(Outcome::Failed(TransactionError::Contended.into()))
}
