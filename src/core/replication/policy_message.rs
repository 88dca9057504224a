//! What nodes say to one another about the cluster's policies. One page: docs/policies.md.

use crate::policy::{Policies, PolicyEntry};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A message between two nodes. Lost, late, repeated and re-ordered ones are all in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyMessage {
    /// My document has this hash: answer with yours if it has another.
    Digest(u64),
    /// These entries are new here.
    Delta(BTreeMap<String, PolicyEntry>),
    /// All I have.
    Document(Arc<Policies>),
    /// I have just started: what do you have?
    Request,
    /// All I have, but I have just started, too: others may know more.
    UnsyncedDocument(Arc<Policies>),
}
