//! Charges uploads to quotas. An upload may exceed them by the size of the large value that it replaces.

use crate::auth::Caller;
use crate::client::LocalClient;
use crate::kv::{PreparedPut, ServiceError};
use crate::usage::{QuotaError, Quotas};
use dunlin_core::large::{Upload, UploadError, UploadState};
use dunlin_core::replication::Options;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_model::causal::UploadId;
use dunlin_runtime::fairness::lock;
use dunlin_runtime::usage::Charge;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Maximum number of uploads that exceed the quota of one namespace through one node.
const MAX_REPLACEMENTS: usize = 16;

/// The internal keys of an upload take less than this fraction of its size, unless its parts are tiny.
const OVERHEAD_DIVISOR: u64 = 64;

/// The quotas for the uploads of one node.
#[derive(Debug)]
pub(super) struct UploadQuotas {
    quotas: Arc<Quotas>,
    store: LocalClient,
    /// At most one for each key. Those that have ended are removed when the next one in their namespace starts.
    replacements: Mutex<BTreeMap<UploadId, Replacement>>,
}

/// An upload that exceeds the quota of `prefix`.
#[derive(Debug)]
struct Replacement {
    prefix: KeyPrefix,
    key: Key,
    remaining_bytes: u64,
}

impl UploadQuotas {
    pub(super) fn new(quotas: Arc<Quotas>, store: LocalClient) -> Self {
        UploadQuotas { quotas, store, replacements: Mutex::default() }
    }

    /// Returns the bytes by which an upload of `key` may exceed a quota, or `None` if the key has no large value.
    pub(super) async fn max_excess(&self, key: &Key) -> Option<u64> {
        let versions = self.store.core().replaceable_versions(key, Options::default()).await;
        let bytes = versions.iter().filter_map(|old| Some(old.content.chunks.as_ref()?.size())).max()?;
        Some(bytes + (bytes / OVERHEAD_DIVISOR).max(MAX_INLINE_VALUE_BYTES as u64))
    }

    /// Charges `bytes` that `upload` is about to store. Returns `None` if they may exceed the quota.
    pub(super) async fn charge(
        &self,
        caller: &Caller,
        upload: &Upload<LocalClient>,
        bytes: usize,
    ) -> Result<Option<Vec<Charge>>, ServiceError> {
        let charged = self.quotas.charge(caller, &[(&upload.settings().key, bytes)]).await;
        if let Err(QuotaError::Exceeded { prefix, .. }) = &charged {
            Box::pin(self.start_replacement(upload, prefix)).await?;
            if let Some(replacement) = lock(&self.replacements).get_mut(&upload.id())
                && replacement.remaining_bytes >= bytes as u64
            {
                replacement.remaining_bytes -= bytes as u64;
                return Ok(None);
            }
        }
        Ok(Some(charged?))
    }

    /// Adds `upload` to the replacements, if the limits allow that.
    async fn start_replacement(&self, upload: &Upload<LocalClient>, prefix: &KeyPrefix) -> Result<(), UploadError> {
        if lock(&self.replacements).contains_key(&upload.id()) {
            return Ok(());
        }
        let key = &upload.settings().key;
        let Some(remaining_bytes) = self.max_excess(key).await else { return Ok(()) };
        for other in self.competitors(prefix, key) {
            let found = Upload::find(self.store.clone(), other).await;
            if matches!(found, Ok(UploadState::Completed(..)) | Err(UploadError::NotFound)) {
                self.end_replacement(other);
            }
        }
        upload.mark_over_quota().await?;
        let mut replacements = lock(&self.replacements);
        let has_room = replacements.values().filter(|other| other.prefix == *prefix).count() < MAX_REPLACEMENTS;
        if has_room && replacements.values().all(|other| other.key != *key) {
            replacements.insert(upload.id(), Replacement { prefix: prefix.clone(), key: key.clone(), remaining_bytes });
        }
        Ok(())
    }

    fn competitors(&self, prefix: &KeyPrefix, key: &Key) -> Vec<UploadId> {
        let replacements = lock(&self.replacements);
        replacements
            .iter()
            .filter(|(_, other)| other.prefix == *prefix || other.key == *key)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Lets another upload replace the same value.
    pub(super) fn end_replacement(&self, id: UploadId) {
        lock(&self.replacements).remove(&id);
    }

    /// Fails if `upload` has exceeded a quota, and its value of `bytes` would grow the data and leave the namespace full.
    pub(super) async fn check_completion(
        &self,
        put: &PreparedPut<'_>,
        upload: &Upload<LocalClient>,
        bytes: u64,
    ) -> Result<(), ServiceError> {
        if self.quotas.applies(put.caller(), put.key()) && upload.is_over_quota().await? {
            let replaced = put.replaced_bytes().await.unwrap_or(0);
            if bytes > replaced {
                self.quotas.check_room(put.caller(), put.key(), replaced).await?;
            }
        }
        Ok(())
    }
}
