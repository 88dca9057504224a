//! Discards the uploads of revoked credentials.

use super::store::ClusterStore;
use crate::auth::{ACCESS_CHECK_INTERVAL, Authenticator};
use crate::usage::UsageExchange;
use dunlin_core::large::{Entry, ObjectStore, Upload};
use dunlin_core::usage::OpenUpload;
use futures_util::stream::{self, StreamExt};
use std::sync::Arc;

/// Number of uploads that are discarded at once.
const CONCURRENCY: usize = 8;

/// Checks the open uploads that this node collects, for as long as it runs. Only a revoked upload causes requests.
pub(super) async fn run(store: ClusterStore, authenticator: Arc<Authenticator>, usage: Arc<UsageExchange>) {
    loop {
        tokio::time::sleep(ACCESS_CHECK_INTERVAL).await;
        let (internal_keys, _) = store.collection_triggers();
        let mut uploads = if internal_keys > 0 { usage.local_uploads().await } else { Vec::new() };
        uploads.retain(|OpenUpload { id, settings }| {
            authenticator.is_revoked(&settings.owner, &settings.key, store.now().wall)
                && store.collection_duty(&Entry::Open.key(*id)).is_some()
        });
        stream::iter(uploads).for_each_concurrent(CONCURRENCY, |upload| discard(store.clone(), upload)).await;
    }
}

async fn discard(store: ClusterStore, upload: OpenUpload) {
    // After a failure, the next check finds the upload again, or the collector finds it closed.
    if let Err(error) = async { Upload::open(store, upload.id).await?.discard().await }.await {
        tracing::debug!(%error, "cannot discard the upload of a revoked credential");
    }
}
