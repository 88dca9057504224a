//! The counter workload: clients increment one key with compare-and-set throughout the run.

use super::history::{Group, Operation, amount_of};
use super::session::{Failure, Session};
use std::collections::BTreeMap;

pub(super) async fn increment(session: &Session) -> Result<(), Failure> {
    let read = session.read(Group::Counter, 0).await?;
    let value = session.history().new_value(read.value.map_or(0, amount_of) + 1);
    session.write(Group::Counter, Some(value), Some(read)).await
}

/// Follows the increments backward from the value that the last operation read. Every acknowledged increment must be
/// on that chain, and no refused one. Returns the final count.
pub(super) fn check(operations: &[Operation]) -> Result<u64, String> {
    let mut increments: BTreeMap<u64, &Operation> =
        operations.iter().filter_map(|operation| Some((operation.writes.first()?.1?, operation))).collect();
    let value_before = |operation: &Operation| operation.reads.first().and_then(|(_, value)| *value);
    let last = operations.last().and_then(value_before);
    let mut next = last;
    while let Some(value) = next {
        let refused = || format!("counter: the increment that wrote {value} was refused, but took effect");
        next = value_before(increments.remove(&value).ok_or_else(refused)?);
    }
    match increments.iter().find(|(_, increment)| increment.end_us.is_some()) {
        Some((value, _)) => Err(format!("counter: the increment that wrote {value} was acknowledged, but is lost")),
        None => Ok(last.map_or(0, amount_of)),
    }
}
