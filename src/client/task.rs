//! Runs a call, or one of its attempts, in a task of its own.

use super::request_error::RequestError;
use tokio::task::{AbortHandle, JoinHandle};

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns the output of `task`, which ends if this future is dropped.
pub(super) async fn join_or_abort<T>(task: JoinHandle<T>) -> Result<T, RequestError> {
    let _abort = AbortOnDrop(task.abort_handle());
    join(task).await
}

/// Returns the output of `task`, which continues if this future is dropped.
pub(super) async fn join<T>(task: JoinHandle<T>) -> Result<T, RequestError> {
    task.await.map_err(|error| RequestError::OutcomeUnknown(format!("the call has ended without a result: {error}")))
}
