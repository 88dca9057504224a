//! Messages for gossiping the policy document. See docs/internals/policies.md.

use dunlin_model::policy::{Policies, PolicyEntries};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A policy message between nodes. The protocol tolerates loss, delay, duplication and reordering.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyMessage {
    /// The hash of the sender's document. The receiver responds with its document if its hash differs.
    Digest(u64),
    /// Entries that have just changed on the sender, or that the receiver's document lacked.
    Delta(PolicyEntries),
    /// The sender's whole document.
    Document(Arc<Policies>),
    /// Requests the receiver's document. Sent during the initial sync.
    Request,
    /// The whole document of a sender that has not completed its initial sync, so it may be outdated.
    UnsyncedDocument(Arc<Policies>),
    /// Like `Delta`, but the receiver responds with `Acknowledge`.
    Replicate {
        /// A random id, which is the same if the message is repeated.
        id: u64,
        /// The entries that a client has changed.
        entries: PolicyEntries,
    },
    /// The entries of a `Replicate` are in force on the sender.
    Acknowledge {
        /// The id of that message.
        id: u64,
        /// False if the sender's disk is full.
        is_saved: bool,
    },
}
