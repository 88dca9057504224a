//! Writes chunks within the node's memory limit.

use super::quotas::UploadQuotas;
use crate::auth::Caller;
use crate::client::LocalClient;
use crate::kv::ServiceError;
use bytes::Bytes;
use dunlin_core::large::{PartWriter, Upload, UploadError, UploadState};
use dunlin_core::replication::Failure;
use dunlin_model::base::limits::{MAX_INLINE_VALUE_BYTES, MAX_STORED_KEY_BYTES};
use dunlin_model::causal::{Part, UploadId};
use dunlin_runtime::fairness::{FairSemaphore, as_tenant, current_tenant};
use dunlin_runtime::telemetry::metrics::LargeValueMetrics;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The size of a chunk in bytes.
pub const CHUNK_BYTES: usize = MAX_INLINE_VALUE_BYTES;

/// The size of the internal keys of a chunk and of its part's record, which count toward quotas.
const CHUNK_OVERHEAD_BYTES: usize = 2 * MAX_STORED_KEY_BYTES;

/// The upload of a PUT expires this long after its node has failed. Until then the node renews it at the interval.
pub(super) const STREAM_LEASE: Duration = Duration::from_secs(12);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Stores the bytes of one request as a part.
#[derive(Debug)]
pub struct ChunkWriter {
    writer: PartWriter<LocalClient>,
    /// At least one permit for each chunk that the node is writing.
    permits: FairSemaphore,
    store: LocalClient,
    quotas: Arc<UploadQuotas>,
    caller: Caller,
    upload: Upload<LocalClient>,
    /// The upload, if another request can close it during the transfer.
    closable: Option<(UploadId, JoinSet<()>)>,
    metrics: LargeValueMetrics,
}

/// The upload behind a single PUT. Dropping it closes the upload, and deletes its chunks if the PUT has failed.
#[derive(Debug)]
pub struct StreamedUpload {
    upload: Upload<LocalClient>,
    quotas: Arc<UploadQuotas>,
    _heartbeat: JoinSet<()>,
}

impl ChunkWriter {
    pub(super) fn new(
        writer: PartWriter<LocalClient>,
        store: LocalClient,
        permits: FairSemaphore,
        (quotas, caller, upload): (Arc<UploadQuotas>, Caller, Upload<LocalClient>),
        metrics: LargeValueMetrics,
    ) -> Self {
        ChunkWriter { writer, permits, store, quotas, caller, upload, closable: None, metrics }
    }

    /// Keeps `upload` from becoming idle, and checks before each chunk under a quota that it is open. No measurement counts
    /// the chunks of a closed one.
    pub(super) fn while_open(mut self, upload: &Upload<LocalClient>) -> Self {
        self.closable = Some((upload.id(), start_heartbeat(upload.clone())));
        self
    }

    /// Starts to write the next chunk. All but the last must have [`CHUNK_BYTES`] bytes.
    pub async fn write(&mut self, chunk: Bytes) -> Result<(), ServiceError> {
        // An empty part is also charged, because it stores a record.
        let bytes = chunk.len() + CHUNK_OVERHEAD_BYTES;
        let charges = self.writer.alongside(self.quotas.charge(&self.caller, &self.upload, bytes)).await??;
        if let Some((id, _)) = self.closable
            && !charges.as_ref().is_some_and(Vec::is_empty)
        {
            let found = self.writer.alongside(Box::pin(Upload::find(self.store.clone(), id))).await?;
            // Other failures are left to the write, which retries for longer.
            if matches!(found, Ok(UploadState::Completed(..)) | Err(UploadError::NotFound)) {
                return Err(UploadError::NotFound.into());
            }
        }
        if chunk.is_empty() {
            return Ok(());
        }
        let permit = self.writer.alongside(self.permits.acquire(self.store.write_permits())).await?;
        self.metrics.received_bytes.inc_by(chunk.len() as u64);
        Ok(self.writer.write(chunk, (permit, charges)).await?)
    }

    /// Awaits `other` while the writes continue. Waiting in any other way would hold up the writes of other requests.
    pub async fn alongside<T>(&mut self, other: impl Future<Output = T>) -> Result<T, ServiceError> {
        Ok(self.writer.alongside(other).await?)
    }

    /// Waits until all chunks are durable.
    pub async fn finish(mut self) -> Result<Part, ServiceError> {
        Ok(self.writer.finish().await?)
    }

    /// Writes all of `value`.
    pub(super) async fn write_all(mut self, mut value: Bytes) -> Result<Part, ServiceError> {
        while value.len() > CHUNK_BYTES {
            self.write(value.split_to(CHUNK_BYTES)).await?;
        }
        self.write(value).await?;
        self.finish().await
    }
}

impl Drop for ChunkWriter {
    fn drop(&mut self) {
        if let Some(deletion) = self.writer.abandon() {
            clean_up(deletion);
        }
    }
}

/// Keeps an upload from becoming idle, however slowly its data arrives, until the result is dropped.
fn start_heartbeat(upload: Upload<LocalClient>) -> JoinSet<()> {
    let mut heartbeat = JoinSet::new();
    heartbeat.spawn(as_tenant(current_tenant(), async move {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            // The next heartbeat retries. If the upload has been closed, the request finds that out itself.
            let _ = tokio::time::timeout(HEARTBEAT_INTERVAL, upload.keep_open()).await;
        }
    }));
    heartbeat
}

impl StreamedUpload {
    pub(super) fn new(upload: Upload<LocalClient>, quotas: Arc<UploadQuotas>) -> Self {
        Self { _heartbeat: start_heartbeat(upload.clone()), upload, quotas }
    }

    pub(super) fn upload(&self) -> &Upload<LocalClient> {
        &self.upload
    }

    /// Converts an error of this upload. Its client knows of no upload, so a closed one is a transient failure.
    pub fn error(error: ServiceError) -> ServiceError {
        match error {
            ServiceError::Upload(UploadError::NotFound) => UploadError::Failed(Failure::NotReady).into(),
            other => other,
        }
    }
}

impl Drop for StreamedUpload {
    fn drop(&mut self) {
        self.quotas.end_replacement(self.upload.id());
        let upload = self.upload.clone();
        clean_up(async move { upload.discard().await });
    }
}

/// Deletes chunks in the background. After a failure, or at shutdown, the collector deletes them instead.
fn clean_up(task: impl Future<Output = Result<(), UploadError>> + Send + 'static) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(as_tenant(current_tenant(), task));
    }
}
