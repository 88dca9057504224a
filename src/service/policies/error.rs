//! The errors of changes to the policies.

use crate::auth::{AccessDenied, OtherRestore};
use dunlin_model::policy::PolicyError;

/// The reason that a change to the access policies failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// The user, token or namespace does not exist.
    #[error("{0} does not exist")]
    NotFound(String),
    /// The user or namespace that was to be created exists.
    #[error("{0} already exists, so nothing was changed")]
    Exists(String),
    /// A conditional creation could not exclude those of other nodes.
    #[error(
        "nothing was created, because this node cannot reach a majority of the nodes, or another node is creating the \
         same name; retry"
    )]
    Undecided,
    /// The caller has lost its access since its request arrived, or may have.
    #[error(transparent)]
    Denied(#[from] AccessDenied),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The change would leave users or tokens without any admin.
    #[error("{0} is the only admin; create another admin first, or remove all other users and tokens before this one")]
    LastAdmin(String),
    /// Another restore writes some of the same keys.
    #[error(transparent)]
    OtherRestore(#[from] OtherRestore),
    /// A restore cannot begin, because earlier writes could still change its keys.
    #[error("a node is still executing earlier writes, or does not respond; retry when they have ended")]
    WritesInProgress,
    /// A revocation is durable, but the nodes that have missed it serve some keys without a majority.
    #[error(
        "the change is durable, but only {acks} of the {required} nodes have confirmed it. Until the others reach a peer, \
         they may still serve the credential the keys that have sloppy or weak quorums. Start or remove them, and repeat \
         the request"
    )]
    StillServed {
        /// The number of nodes on which the change is in force.
        acks: usize,
        /// The number of nodes that may be serving clients.
        required: usize,
    },
    /// The change exceeds a limit of the policy document.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// The node is shutting down.
    #[error("the node is shutting down; retry on another node")]
    ShuttingDown,
}
