//! The requests that a node accepts from its clients.

use super::{ChangesCommand, KeyRequest, ListCommand, Operation, StrongCommand};

/// A request for a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientRequest {
    /// A read or write of one key.
    Command(Box<KeyRequest>),
    /// A request for one page of keys.
    List(Box<ListCommand>),
    /// A request that involves several strong keys.
    Strong(Box<StrongCommand>),
    /// A watch's request for the keys that have changed.
    Changes(Box<ChangesCommand>),
}

impl ClientRequest {
    /// Returns whether the request can change a key.
    pub fn may_write(&self) -> bool {
        match self {
            ClientRequest::Command(command) => !matches!(command.operation, Operation::Get),
            ClientRequest::Strong(_) => true,
            ClientRequest::List(_) | ClientRequest::Changes(_) => false,
        }
    }

    /// Returns the timeout of the request in milliseconds.
    pub fn timeout_ms_mut(&mut self) -> &mut u64 {
        match self {
            ClientRequest::Command(command) => &mut command.options.timeout_ms,
            ClientRequest::List(command) => &mut command.options.timeout_ms,
            ClientRequest::Strong(command) => &mut command.timeout_ms,
            ClientRequest::Changes(command) => &mut command.timeout_ms,
        }
    }
}
