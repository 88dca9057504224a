//! One entry of the document.

use crate::base::{HybridTime, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Longest name: a kind, and a key prefix with its bytes escaped.
pub const MAX_NAME_BYTES: usize = 1024;

/// Longest value: some dozen rules of one user.
pub const MAX_VALUE_BYTES: usize = 8 << 10;

/// When an entry was written, and where. Of two the greater counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyVersion {
    /// Later than that of every entry its writer knew.
    pub time: HybridTime,
    /// Decides between two that were written at once.
    pub writer: NodeId,
}

/// What is under one name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyEntry {
    /// Its age.
    pub version: PolicyVersion,
    /// What it says; none once it is removed.
    pub value: Option<String>,
}

/// Without the value: it may be what a password is checked against.
impl fmt::Debug for PolicyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PolicyVersion { time, writer } = self.version;
        match &self.value {
            Some(value) => write!(f, "{time:?}@{writer} ({} bytes)", value.len()),
            None => write!(f, "{time:?}@{writer} removed"),
        }
    }
}
