//! The errors of layout requests.

use super::checks::Obstacle;
use dunlin_api::Blocked;
use dunlin_core::control::{ApplyError, UpgradeError};
use dunlin_host::process::error::ServeError;
use dunlin_model::ring::ChangeError;

/// The reason that a layout request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutServiceError {
    /// No node has the given name or id.
    #[error("unknown node {name:?}; candidates: {known}")]
    Unknown {
        /// The name or id in the request.
        name: String,
        /// The valid names, separated by commas.
        known: String,
    },
    /// The request declares the node that handles it dead.
    #[error(
        "{0:?} is handling this request, so it is not dead; let it leave normally, or send the request to another \
     node"
    )]
    Alive(String),
    /// The change is invalid.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The change adds this revoked node.
    #[error("{0:?} was removed or declared dead, and is revoked; join a new node, or run `dunlin cluster readmit`")]
    Revoked(String),
    /// The change could not finish.
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    /// The cluster version cannot be raised.
    #[error(transparent)]
    Upgrade(#[from] UpgradeError),
    /// The cluster version was raised, but not all nodes have confirmed it.
    #[error(
        "the cluster version was raised, but some nodes have not confirmed it yet. They adopt it when they are up with \
         the new binary; `dunlin cluster layout` shows them"
    )]
    UpgradeUnconfirmed,
    /// An earlier change is in the way, and waits for nodes that are down.
    #[error("nothing was changed, because the previous layout change is still in progress. It is {0}")]
    Blocked(Blocked),
    /// The change was committed, but a node has failed since.
    #[error("the change was committed, but its completion is {0}. Then repeat the request")]
    Unfinished(Blocked),
    /// The change could not be committed.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The node cannot save its layouts, so the request was not attempted.
    #[error("this node cannot save the layouts ({0}); nothing was changed, try another node")]
    DiskFull(String),
    /// The staged changes cannot be saved.
    #[error("this node cannot save the staged changes ({0}); nothing was changed, try another node")]
    Staging(String),
    /// The disk became full while the request was in progress.
    #[error(
        "this node has no disk space to save the layouts; the request may still take effect once it has. Check the \
     layout on another node"
    )]
    Stalled,
    /// The node began to shut down while the request was in progress.
    #[error("this node is shutting down, and the request may still take effect; check the layout on another node")]
    Interrupted,
    /// The node is shutting down.
    #[error("this node is shutting down; try another node")]
    ShuttingDown,
}

impl From<ServeError> for LayoutServiceError {
    fn from(error: ServeError) -> Self {
        match error {
            ServeError::Exhausted(why) => LayoutServiceError::DiskFull(why),
            other => LayoutServiceError::Staging(other.to_string()),
        }
    }
}
