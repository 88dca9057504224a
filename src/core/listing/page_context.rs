//! What one page of a listing works with: its node, its budget, and the settings that turn states into items.

use crate::client::NodeClient;
use crate::replication::{Failure, KeyView, Outcome, StrongCommand, StrongOperation, StrongOutcome};
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{Filled, TokenSecret};
use dunlin_model::filter::PatternError;
use dunlin_model::policy::{Namespace, Namespaces};
use dunlin_model::register::is_hidden;
use dunlin_model::ring::Layout;
use futures_channel::oneshot;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// How often a listing checks whether its keys have finished switching to strong consistency.
const SWITCH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A computation that may take seconds. Its argument returns true once the result is no longer awaited.
pub type Work = Box<dyn FnOnce(&dyn Fn() -> bool) + Send>;

/// The time and the threads that a page may use.
pub trait PageBudget: Sync {
    /// Returns whether the page has used up its time, and must end before it is full.
    fn is_due(&self) -> bool;

    /// Runs `work` to its end.
    fn run(&self, work: Work) -> BoxFuture<'_, Result<(), ListingError>>;
}

/// The surroundings of one page. All its requests go to the same node.
pub struct PageContext<'a, N> {
    pub(super) node: &'a N,
    pub(super) budget: &'a dyn PageBudget,
    pub(super) secret: TokenSecret,
    namespaces: &'a Namespaces,
    /// All keys of a page are judged at this cluster time.
    now: WallTime,
    layout: Arc<Layout>,
    shows_hidden_keys: bool,
}

impl<'a, N: NodeClient> PageContext<'a, N> {
    /// Begins a page whose context tokens are signed with `secret`.
    pub fn new(node: &'a N, budget: &'a dyn PageBudget, secret: TokenSecret, namespaces: &'a Namespaces) -> Self {
        let layout = Arc::clone(node.view().layouts.newest());
        PageContext { node, budget, secret, namespaces, now: node.now().wall, layout, shows_hidden_keys: false }
    }

    /// Lets the page include the queues of locks, which no client sees.
    pub(crate) fn with_hidden_keys(self) -> Self {
        PageContext { shows_hidden_keys: true, ..self }
    }

    pub(super) fn view_of(&self, key: &Key, mut state: Filled) -> KeyView {
        if !self.shows_hidden_keys && is_hidden(&self.layout, key, &state.versions) {
            state.versions.clear();
        }
        visible_values(self.node, self.namespaces, self.now, key, state)
    }

    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, ListingError> {
        let (sender, result) = oneshot::channel();
        // The listing may have timed out before the result is sent.
        self.budget.run(Box::new(|is_due| drop(sender.send(work(is_due))))).await?;
        result.await.map_err(|_| ListingError::ShuttingDown)
    }

    /// Waits until all nodes treat `prefixes` as strong (switch rule). Returns the rest of the timeout in milliseconds.
    pub(super) async fn await_switch(&self, prefixes: &[KeyPrefix], timeout_ms: u64) -> Result<u64, ListingError> {
        let mut waited = Duration::ZERO;
        while prefixes.iter().any(|prefix| self.node.view().layouts.is_switching(prefix.as_bytes())) {
            if waited >= Duration::from_millis(timeout_ms / 2) {
                return Err(ListingError::Failed(Failure::NotReady));
            }
            let started = self.node.now().time;
            self.node.sleep(SWITCH_POLL_INTERVAL).await;
            waited += self.node.now().time.since(started).max(SWITCH_POLL_INTERVAL);
        }
        Ok(timeout_ms.saturating_sub(waited.as_millis() as u64))
    }
}

/// Returns the values that a GET at the cluster time `now` shows for a key in `state`.
pub fn visible_values(
    node: &impl NodeClient,
    namespaces: &Namespaces,
    now: WallTime,
    key: &Key,
    state: Filled,
) -> KeyView {
    // The item of a single value without an expiry time depends on neither the conflict policy nor the time.
    if matches!(&*state.versions, [only] if only.content.expires_at.is_none()) {
        return KeyView::new(state, WallTime(0), &Namespace::default());
    }
    // Only its register decides that a strong key has expired (strong-expiry rule).
    let now = if node.view().layouts.newest().is_strong(key.as_bytes()) { WallTime(0) } else { now };
    KeyView::new(state, now, namespaces.effective(key.as_bytes()).unwrap_or(&Namespace::default()))
}

/// Returns the strong keys that are pending or locked, which `operation` requests.
pub(super) async fn unstored_keys(
    node: &impl NodeClient,
    operation: StrongOperation,
    timeout_ms: u64,
) -> Result<Vec<Key>, ListingError> {
    match node.execute_strong(StrongCommand::new(operation, timeout_ms)).await {
        Outcome::Strong(StrongOutcome::Keys(keys)) => Ok(keys),
        other => Err(ListingError::of(other)),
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
    /// [`PageBudget::run`] did not finish in time.
    #[error("the filter was not evaluated within the timeout")]
    FilterTimeout,
    /// The driver has stopped before [`PageBudget::run`] finished.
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
