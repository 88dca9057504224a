//! Collects the results of a batch within the memory for its values.
//!
//! Only the result of a get can be replaced by an error, because a client may repeat a get. A write that has run keeps
//! its status.

use super::key_response::{KeyResponse, Payload};
use crate::protocol::response::to_json;
use dunlin_api::BatchResult;
use dunlin_model::filter::json_bytes;
use dunlin_runtime::fairness::{FairSemaphore, Permit};
use dunlin_service::kv::{Operation, ServiceError, Write};
use std::ops::ControlFlow;

/// Maximum total size of the values in a batch response, in bytes of JSON. The response is built in memory.
pub const MAX_BATCH_VALUE_BYTES: usize = 16 << 20;

/// The first results of a batch, up to this size in bytes, do not count toward the budget that all batches share. Small
/// batches therefore succeed while large ones exhaust it.
const UNSHARED_BYTES: usize = 64 << 10;

/// What remains of a result that does not fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResultKind {
    /// Nothing.
    Get,
    /// Its status and its sum, which has a few bytes and cannot be read later.
    Increment,
    /// Its status.
    OtherWrite,
}

/// The results of the operations that the service executes.
pub(super) struct ResultList<'a> {
    results: Vec<(ResultKind, Option<BatchResult>)>,
    shared: &'a FairSemaphore,
    /// The size of the values alone.
    value_bytes: usize,
    /// Also includes content types and metadata.
    stored_bytes: usize,
    permits: Vec<Permit>,
}

impl ResultKind {
    fn of(operation: &Operation) -> ResultKind {
        match operation {
            Operation::Get(_) => ResultKind::Get,
            Operation::Write(_, Write::Increment(..) | Write::IncrementField(..)) => ResultKind::Increment,
            Operation::Write(..) | Operation::Transaction(_) => ResultKind::OtherWrite,
        }
    }
}

impl<'a> ResultList<'a> {
    /// Holds units of `shared`, one per byte, until it is dropped.
    pub(super) fn new(operations: &[Operation], shared: &'a FairSemaphore) -> Self {
        let results = operations.iter().map(|operation| (ResultKind::of(operation), None)).collect();
        ResultList { results, shared, value_bytes: 0, stored_bytes: 0, permits: Vec::new() }
    }

    /// Sets the result of an operation. Returns `Break` with its error if it is a get whose value does not fit.
    pub(super) fn set(&mut self, index: usize, mut response: KeyResponse) -> ControlFlow<ServiceError> {
        let room = self.reserve(&response.payload);
        let Some((kind, slot)) = self.results.get_mut(index) else { return ControlFlow::Continue(()) };
        *slot = Some(match (room, *kind, &response.payload) {
            (Err(error), ResultKind::Get, _) => {
                *slot = Some(KeyResponse::from(error.clone()).into_batch_result());
                return ControlFlow::Break(error);
            }
            (Err(_), ResultKind::Increment, Payload::Value(content)) => {
                response.payload = Payload::Sum(String::from_utf8_lossy(&content.value).into_owned());
                response.into_batch_result()
            }
            (Err(_), ResultKind::OtherWrite, Payload::Value(content)) => {
                let size = Some(content.size());
                response.payload = Payload::Empty;
                BatchResult { truncated: Some(true), size, ..response.into_batch_result() }
            }
            _ => response.into_batch_result(),
        });
        ControlFlow::Continue(())
    }

    /// Returns the size in JSON of the stored data in the results, in bytes.
    pub(super) fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// Removes the results, in the order of the operations.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (ResultKind, BatchResult)> {
        let unknown = || KeyResponse::from(ServiceError::UnexpectedOutcome { in_doubt: true }).into_batch_result();
        self.results.drain(..).map(move |(kind, result)| (kind, result.unwrap_or_else(unknown)))
    }

    /// Reserves the size that the stored data in `payload` has in the response, which is at least its size in memory.
    fn reserve(&mut self, payload: &Payload) -> Result<(), ServiceError> {
        let (value_bytes, attribute_bytes) = match payload {
            // Attributes have no control characters, so escapes at most double them.
            Payload::Value(content) => (json_bytes(&content.value), 2 * (content.bytes() - content.value.len())),
            Payload::Problem(problem) if problem.details.siblings.is_some() => (to_json(&problem.details).len(), 0),
            _ => return Ok(()),
        };
        if self.value_bytes + value_bytes > MAX_BATCH_VALUE_BYTES {
            return Err(ServiceError::ResponseFull { limit: MAX_BATCH_VALUE_BYTES });
        }
        let bytes = value_bytes + attribute_bytes;
        if self.stored_bytes + bytes > UNSHARED_BYTES {
            self.permits.push(self.shared.try_acquire(bytes).ok_or(ServiceError::NoMemoryForValues)?);
        }
        self.value_bytes += value_bytes;
        self.stored_bytes += bytes;
        Ok(())
    }
}
