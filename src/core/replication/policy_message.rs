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
    News(BTreeMap<String, PolicyEntry>),
    /// All I have.
    Whole(Arc<Policies>),
    /// I have just started: what do you have?
    Question,
    /// All I have, but I have just started, too: others may know more.
    Draft(Arc<Policies>),
}
