//! The state that a clean shutdown passes to the node's next run.

use dunlin_model::base::WallTime;
use serde::{Deserialize, Serialize};

/// Maximum number of expiry checks that the shards of a node save together. Each takes up to 19 bytes.
pub(super) const MAX_SAVED_EXPIRIES: usize = 1 << 22;

/// The times at which expiry checks keys, with their hashes.
pub(super) type ExpiryChecks = Vec<(WallTime, u64)>;

/// Losing this state is safe: watches have a gap, and the sweep finds the TTLs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SavedState {
    /// The serialized change log, if watches have used it.
    pub(super) change_log: Option<bytes::Bytes>,
    /// The checks of all shards, because the next run may have another number of shards.
    pub(super) expiries: ExpiryChecks,
}

impl SavedState {
    /// Returns an empty state if `bytes` are missing or malformed.
    pub(super) fn decode(bytes: Option<&[u8]>) -> SavedState {
        bytes.and_then(|bytes| rmp_serde::from_slice(bytes).ok()).unwrap_or_default()
    }

    /// Returns `None` if there is nothing to save.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        if self.change_log.is_none() && self.expiries.is_empty() {
            return None;
        }
        rmp_serde::to_vec(self).ok()
    }
}
