//! The key prefixes that are strongly consistent.

use crate::base::KeyPrefix;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The strong keys of a cluster. They are part of the layout, so that all nodes switch a prefix at the same version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct StrongKeys {
    /// Every key that starts with one of these prefixes is strong. A prefix is never removed.
    #[schema(value_type = Vec<String>)]
    pub prefixes: Vec<KeyPrefix>,
    /// All new revisions are above this one. A forced recovery raises it, which starts a new *generation* of registers.
    pub base_revision: u64,
}
