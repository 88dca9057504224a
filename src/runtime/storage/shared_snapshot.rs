//! The snapshot of the store's keys that listings share while the log does not change.

use crate::fairness::lock;
use dunlin_store::KeySnapshot;
use std::sync::{Arc, Mutex};

/// Lets listings run without the flusher. The flusher clears it before each append, so a snapshot that is present
/// includes every acknowledged append.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedSnapshot(Arc<Mutex<Option<Arc<KeySnapshot>>>>);

impl SharedSnapshot {
    pub(super) fn get(&self) -> Option<Arc<KeySnapshot>> {
        lock(&self.0).clone()
    }

    pub(super) fn set(&self, snapshot: Arc<KeySnapshot>) {
        *lock(&self.0) = Some(snapshot);
    }

    pub(super) fn clear(&self) {
        *lock(&self.0) = None;
    }
}
