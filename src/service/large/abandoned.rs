//! Discards the uploads of revoked credentials, and idle uploads whose quota or number is needed.

use super::collection::collection_triggers;
use super::service::LargeValues;
use crate::auth::{ACCESS_CHECK_INTERVAL, Credential};
use dunlin_core::client::NodeClient;
use dunlin_core::large::{CollectionDuty, Entry, Upload, UploadError};
use dunlin_core::usage::OpenUpload;
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_runtime::usage::UsageExchange;
use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Number of uploads that are checked at once.
const CONCURRENCY: usize = 8;

/// In a full namespace, an upload is discarded after this many milliseconds without data. Its client may be gone, and no
/// other client can see or abort it.
const MAX_IDLE_MS_WHEN_FULL: u64 = 10_000;

/// The same for a namespace that has room, but not for a write of another key. That write may never fit. It also applies
/// to the uploads of a caller that can begin no other.
const MAX_IDLE_MS_AFTER_REFUSAL: u64 = 600_000;

/// The uploads of a caller at its limit are many, so they are read in only one of this many checks.
const LIMIT_CHECK_PERIOD: u64 = 60;

/// The signs that the space of idle uploads is needed.
struct Demand {
    /// The namespaces that were full at the last two checks. A large write fills one briefly before it is refused.
    full: BTreeSet<KeyPrefix>,
    refusals: BTreeMap<Key, KeyPrefix>,
    /// Whether this check covers the callers at their limit of uploads.
    checks_limit: bool,
}

impl Demand {
    fn max_idle_ms(&self, key: &Key) -> Option<u64> {
        let covers = |prefix: &KeyPrefix| key.as_bytes().starts_with(prefix.as_bytes());
        if self.full.iter().any(covers) || self.refusals.contains_key(key) {
            return Some(MAX_IDLE_MS_WHEN_FULL);
        }
        self.refusals.values().any(covers).then_some(MAX_IDLE_MS_AFTER_REFUSAL)
    }

    /// A restore may exceed the quota, so its idle uploads are discarded only if a client cannot write.
    fn max_idle_ms_of_restore(&self, key: &Key) -> Option<u64> {
        let is_refusing = self.refusals.values().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()));
        is_refusing.then_some(MAX_IDLE_MS_WHEN_FULL)
    }
}

/// Checks the open uploads in this node's store. Never returns.
pub(super) async fn run(values: LargeValues, usage: Arc<UsageExchange>) {
    let mut were_full = BTreeSet::new();
    for round in 1_u64.. {
        tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
        let (internal_keys, _) = collection_triggers(&values.store);
        let uploads = if internal_keys > 0 { usage.local_uploads().await } else { Vec::new() };
        values.open_uploads.replace(&uploads);
        let collected = uploads.iter().filter(|upload| is_collector_of(&values, upload));
        let keys: Vec<_> = collected.map(|upload| &upload.settings.key).collect();
        let full = values.quotas.full_namespaces(&keys).await;
        let checks_limit = round % LIMIT_CHECK_PERIOD == 0;
        let demand = Demand { full: &full & &were_full, refusals: values.quotas.take_refusals(), checks_limit };
        were_full = full;
        stream::iter(uploads).for_each_concurrent(CONCURRENCY, |upload| check(&values, upload, &demand)).await;
    }
}

fn is_collector_of(values: &LargeValues, upload: &OpenUpload) -> bool {
    CollectionDuty::of(&values.store, &values.reclaim, &Entry::Open.key(upload.id)).is_some()
}

async fn check(values: &LargeValues, upload: OpenUpload, demand: &Demand) {
    // After a failure, the next check finds the upload again, or the collector finds it closed.
    if let Err(error) = discard_if_abandoned(values, &upload, demand).await {
        tracing::debug!(%error, "cannot discard an abandoned upload");
    }
}

async fn discard_if_abandoned(values: &LargeValues, open: &OpenUpload, demand: &Demand) -> Result<(), UploadError> {
    let key = &open.settings.key;
    let is_revoked = values.authenticator.is_revoked(&open.settings.owner, key, values.store.now().wall)
        && is_collector_of(values, open);
    let owner = Credential::from_recorded(&open.settings.owner.credential);
    let is_restore = values.authenticator.rules().restores.has_token(&owner);
    let mut max_idle_ms = if is_restore { demand.max_idle_ms_of_restore(key) } else { demand.max_idle_ms(key) };
    if demand.checks_limit && values.open_uploads.is_at_limit(&open.settings) {
        max_idle_ms.get_or_insert(MAX_IDLE_MS_AFTER_REFUSAL);
    }
    if is_revoked || max_idle_ms.is_some() {
        let upload = Upload::open(values.store.clone(), open.id).await?;
        if is_revoked || Some(upload.idle_ms().await?) > max_idle_ms {
            upload.discard().await?;
        }
    }
    Ok(())
}
