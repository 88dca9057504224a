//! One entry of the policy document.

use crate::base::{HybridTime, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum length of an entry name, in bytes. A name is a kind followed by an escaped key prefix or id.
pub const MAX_NAME_BYTES: usize = 1024;

/// Maximum length of an entry value, in bytes. Enough for a user with several dozen grants.
pub const MAX_VALUE_BYTES: usize = 8 << 10;

/// The version of an entry. The greater version wins a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyVersion {
    /// The write time, later than that of every entry known to the writer.
    pub time: HybridTime,
    /// The writing node, which breaks ties.
    pub writer: NodeId,
}

/// A versioned value or tombstone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyEntry {
    /// The version of the last write.
    pub version: PolicyVersion,
    /// The value, or `None` for a tombstone.
    pub value: Option<String>,
}

/// Omits the value, which may contain a password hash.
impl fmt::Debug for PolicyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PolicyVersion { time, writer } = self.version;
        match &self.value {
            Some(value) => write!(f, "{time:?}@{writer} ({} bytes)", value.len()),
            None => write!(f, "{time:?}@{writer} removed"),
        }
    }
}
