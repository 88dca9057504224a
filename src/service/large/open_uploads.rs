//! Limits the number of open uploads of each caller.

use crate::auth::Credential;
use dunlin_core::large::UploadSettings;
use dunlin_core::usage::OpenUpload;
use dunlin_model::causal::UploadId;
use dunlin_runtime::fairness::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// Maximum number of open uploads of one user, token or visitor that a node knows of.
pub const MAX_OPEN_UPLOADS: usize = 1000;

/// By caller, the uploads in the last scan of this node's store, and those that have begun here since.
#[derive(Debug, Default)]
pub(super) struct OpenUploads(Mutex<BTreeMap<String, BTreeSet<UploadId>>>);

impl OpenUploads {
    /// Adds an upload. Returns false instead if its caller is at the limit.
    pub(super) fn add(&self, id: UploadId, settings: &UploadSettings) -> bool {
        let mut callers = lock(&self.0);
        let ids = callers.entry(caller_of(settings)).or_default();
        let has_room = ids.len() < MAX_OPEN_UPLOADS;
        if has_room {
            ids.insert(id);
        }
        has_room
    }

    pub(super) fn remove(&self, id: UploadId, settings: &UploadSettings) {
        if let Some(ids) = lock(&self.0).get_mut(&caller_of(settings)) {
            ids.remove(&id);
        }
    }

    /// Returns whether the caller of an upload can begin no other.
    pub(super) fn is_at_limit(&self, settings: &UploadSettings) -> bool {
        lock(&self.0).get(&caller_of(settings)).is_some_and(|ids| ids.len() >= MAX_OPEN_UPLOADS)
    }

    /// Replaces all uploads by those of a scan.
    pub(super) fn replace(&self, scanned: &[OpenUpload]) {
        let mut callers = BTreeMap::<_, BTreeSet<_>>::new();
        // A streamed put keeps no outcome. It ends with its connection, and those have their own limit.
        for upload in scanned.iter().filter(|upload| upload.settings.retention_ms > 0) {
            callers.entry(caller_of(&upload.settings)).or_default().insert(upload.id);
        }
        *lock(&self.0) = callers;
    }
}

fn caller_of(settings: &UploadSettings) -> String {
    Credential::from_recorded(&settings.owner.credential).name()
}
