//! The interface between a listing and its driver.

use crate::replication::{Command, Failure, KeyView, ListCommand, Outcome, StrongCommand, StrongOperation};
use bytes::Bytes;
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_model::causal::{Filled, TokenSecret};
use dunlin_model::filter::PatternError;
use std::time::Duration;

/// The driver's side of one page of a listing. All requests go to the same node.
pub trait ListingIo: Sync {
    /// Fetches a page of the keys that the replicas have stored. The driver sets the tenant of the query.
    fn list(&self, command: ListCommand) -> impl Future<Output = Outcome> + Send;

    /// Executes a read of one key.
    fn execute(&self, command: Command) -> impl Future<Output = Outcome> + Send;

    /// Executes an operation of the listing's transaction.
    fn execute_strong(&self, command: StrongCommand) -> impl Future<Output = Outcome> + Send;

    /// Waits until all nodes treat `prefixes` as strong (switch rule). Returns the rest of the timeout in milliseconds.
    fn await_switch(
        &self,
        prefixes: &[KeyPrefix],
        timeout_ms: u64,
    ) -> impl Future<Output = Result<u64, Failure>> + Send;

    /// Returns the strong keys with `prefix` that are pending or locked, or else the outcome of the request. Several
    /// listings may share a request that starts after all of them have called this.
    fn unstored_keys(
        &self,
        scan: RegisterScan,
        prefix: &Bytes,
        timeout_ms: u64,
    ) -> impl Future<Output = Result<Vec<Key>, Outcome>> + Send;

    /// Runs `work`, which may compute for seconds. Its argument returns true once the result is no longer awaited.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, ListingError>> + Send;

    /// Returns the values that a GET shows for a key in `state`. All keys of a page are judged at the same time.
    fn view_of(&self, key: &Key, state: Filled) -> KeyView;

    /// Returns the secret that signs context tokens now. A listing can outlast a rotation.
    fn signing_secret(&self) -> TokenSecret;

    /// Returns the strong prefixes of the newest layout.
    fn strong_prefixes(&self) -> Vec<KeyPrefix>;

    /// Returns the counter prefixes of the newest layout.
    fn counter_prefixes(&self) -> Vec<KeyPrefix>;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Returns whether all keys with `prefix` share a partition key.
    fn has_partition_key(&self, prefix: &[u8]) -> bool;

    /// Returns whether `key` is from before a change of its namespace's partition keys. Clients never see such a key.
    fn is_misplaced(&self, key: &Key) -> bool;

    /// Returns the replication factor N.
    fn replicas(&self) -> usize;

    /// Returns whether the page has used up its time, and must end before it is full.
    fn is_page_due(&self) -> bool;
}

/// How the pending and locked keys are found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegisterScan {
    /// With [`StrongOperation::SummarizeUnstored`].
    Summaries,
    /// With [`StrongOperation::ListUnstored`].
    #[default]
    Heads,
}

impl RegisterScan {
    /// Returns the operation for the keys with `prefix`.
    pub fn operation(self, prefix: Bytes) -> StrongOperation {
        match self {
            RegisterScan::Summaries => StrongOperation::SummarizeUnstored { prefix },
            RegisterScan::Heads => StrongOperation::ListUnstored { prefix },
        }
    }
}

/// Why a listing made no progress.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListingError {
    /// A request to the node failed.
    #[error("the request failed: {0:?}")]
    Failed(Failure),
    /// A regular expression of the filter does not compile.
    #[error(transparent)]
    InvalidPattern(#[from] PatternError),
    /// [`ListingIo::compute`] did not finish in time.
    #[error("the filter was not evaluated within the timeout")]
    FilterTimeout,
    /// The driver has stopped before [`ListingIo::compute`] finished.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The node returned an outcome of the wrong kind, which is a bug.
    #[error("the outcome does not match the request")]
    UnexpectedOutcome,
}

impl ListingError {
    /// Returns the error for an outcome that is not the success that a request expects.
    pub fn of(outcome: Outcome) -> ListingError {
        match outcome {
            Outcome::Failed(failure) => ListingError::Failed(failure),
            _ => ListingError::UnexpectedOutcome,
        }
    }
}
