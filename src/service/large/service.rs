//! Streamed puts, reads of byte ranges, and uploads.

use super::open_uploads::OpenUploads;
use super::quotas::UploadQuotas;
use super::reader::ValueReader;
use super::writer::{CHUNK_BYTES, ChunkWriter, STREAM_LEASE, StreamedUpload};
use super::{abandoned, collection};
use crate::auth::{AccessDenied, Authenticator, Caller, Credential};
use crate::client::LocalClient;
use crate::kv::{KeyValueService, PreparedPut, Reply, Response, ServiceError, Ttl, ValueAttributes};
use crate::usage::{QuotaError, Quotas};
use bytes::Bytes;
use dunlin_api::Role;
use dunlin_core::client::NodeClient;
use dunlin_core::large::{NamedUpload, Reclaim, Upload, UploadError, UploadSettings, UploadState};
use dunlin_core::replication::{KeyRequest, NewContent, Outcome, Quorum};
use dunlin_model::base::limits::MAX_STORED_KEY_BYTES;
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::{Content, Part, UploadId};
use dunlin_runtime::fairness::{FairSemaphore, as_tenant, current_tenant};
use dunlin_runtime::telemetry::metrics::Metrics;
use dunlin_runtime::usage::UsageExchange;
use std::future::ready;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// An upload expires after this many milliseconds without new data. Its outcome is remembered for as long.
const UPLOAD_IDLE_MS: u64 = 24 * 3_600_000;

/// The least lifetime of an upload in milliseconds. It allows for the offsets between clocks.
const MIN_UPLOAD_IDLE_MS: u64 = 60_000;

/// Maximum number of chunks that a node writes at once. They must fit into the send queue of one peer.
const MAX_CHUNK_WRITES: usize = 16;

/// Maximum number of chunks that a node reads before their clients need them.
const MAX_READ_AHEAD: usize = 16;

/// The large values and uploads of a cluster, for the clients of one node.
#[derive(Debug, Clone)]
pub struct LargeValues {
    pub(super) store: LocalClient,
    pub(super) reclaim: Reclaim,
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) quotas: Arc<Quotas>,
    upload_quotas: Arc<UploadQuotas>,
    pub(super) open_uploads: Arc<OpenUploads>,
    max_value_bytes: usize,
    chunk_writes: FairSemaphore,
    read_ahead: FairSemaphore,
    metrics: Arc<Metrics>,
}

impl LargeValues {
    /// Creates the service.
    pub fn new(service: &KeyValueService) -> LargeValues {
        let store = service.client().clone();
        let upload_quotas = UploadQuotas::new(Arc::clone(service.quotas()), store.clone());
        LargeValues {
            store,
            reclaim: Reclaim::default(),
            upload_quotas: Arc::new(upload_quotas),
            open_uploads: Arc::default(),
            authenticator: Arc::clone(&service.config().authenticator),
            quotas: Arc::clone(service.quotas()),
            max_value_bytes: service.config().max_value_bytes,
            chunk_writes: FairSemaphore::new(MAX_CHUNK_WRITES),
            read_ahead: FairSemaphore::new(MAX_READ_AHEAD),
            metrics: Arc::clone(&service.config().metrics),
        }
    }

    /// Returns the task that deletes chunks once they have been unused for `grace`. It never ends.
    pub fn collect(&self, grace: Duration) -> impl Future<Output = ()> + use<> {
        collection::run(self.store.clone(), self.reclaim.clone(), grace, Arc::clone(&self.metrics))
    }

    /// Returns the task that discards each upload whose credential may no longer write its key, or that is idle in a
    /// full namespace. It never ends.
    pub fn discard_abandoned(&self, usage: Arc<UsageExchange>) -> impl Future<Output = ()> + use<> {
        abandoned::run(self.clone(), usage)
    }

    /// Starts to delete all unused chunks without a grace period. Call it when a request does not fit.
    pub fn reclaim_space(&self) {
        self.reclaim.start(&self.store);
    }

    /// Starts reading `range` of a value that the caller was allowed to get. Fails if the first chunk is unavailable.
    pub async fn read(&self, content: &Content, range: Range<u64>) -> Result<ValueReader, ServiceError> {
        ValueReader::open(
            self.store.clone(),
            (content, range),
            self.read_ahead.clone(),
            self.metrics.large_values().clone(),
        )
        .await
    }

    /// Stores a value of any permitted size that is already in memory.
    pub async fn put<'a>(
        &self,
        put: PreparedPut<'a>,
        attributes: ValueAttributes,
        value: Bytes,
    ) -> Reply<Response<'a>> {
        if value.len() <= CHUNK_BYTES {
            return put.execute(attributes, value).await;
        }
        let written = async {
            self.check_size(value.len() as u64)?;
            let (upload, writer) = self.begin_stream(&put, attributes).await?;
            Ok((upload, writer.write_all(value).await?))
        };
        match written.await {
            Ok((upload, part)) => self.finish_stream(put, &upload, part).await,
            Err(error) => StreamedUpload::error(error).into(),
        }
    }

    /// Starts a put whose value arrives in chunks.
    pub async fn begin_stream(
        &self,
        put: &PreparedPut<'_>,
        attributes: ValueAttributes,
    ) -> Result<(StreamedUpload, ChunkWriter), ServiceError> {
        let settings = self.check_upload(put.caller(), put.key().clone(), put.empty_content(attributes)).await?;
        let settings = UploadSettings { idle_ms: STREAM_LEASE.as_millis() as u64, retention_ms: 0, ..settings };
        let upload = Upload::begin(self.store.clone(), settings).await?;
        let writer = self.writer(put.caller(), &upload, put.options().w);
        Ok((StreamedUpload::new(upload, Arc::clone(&self.upload_quotas)), writer))
    }

    /// Makes the part that the writer of `upload` has stored the value of the key.
    pub async fn finish_stream<'a>(
        &self,
        put: PreparedPut<'a>,
        upload: &StreamedUpload,
        part: Part,
    ) -> Reply<Response<'a>> {
        let attributes = upload.upload().settings().attributes.clone();
        let reply = self.write_value(put, upload.upload(), vec![part], attributes).await.unwrap_or_else(Reply::from);
        Reply { result: reply.result.map_err(StreamedUpload::error), ..reply }
    }

    /// Begins an upload in parts. Requires the `write` role for the key.
    pub async fn begin(
        &self,
        service: &KeyValueService,
        caller: &Caller,
        key: Key,
        attributes: ValueAttributes,
        timeout_ms: Option<u64>,
    ) -> Result<UploadId, ServiceError> {
        caller.authorize_key(Role::Write, &key)?;
        let attributes = service.empty_content(&key, attributes)?;
        let settings = self.check_upload(caller, key, attributes).await?;
        let upload = Upload::begin(self.store.with_timeout(timeout_ms), settings).await?;
        self.admit(caller, &upload).await?;
        Ok(upload.id())
    }

    /// Returns an open upload, whose records are read and written within `timeout_ms`. Requires the `write` role for its key.
    pub async fn open(
        &self,
        caller: &Caller,
        id: UploadId,
        timeout_ms: Option<u64>,
    ) -> Result<Upload<LocalClient>, ServiceError> {
        // A completed upload keeps its open record if the client has disconnected. No quota would count further parts.
        let UploadState::Open(upload) = Upload::find(self.store.with_timeout(timeout_ms), id).await? else {
            return Err(UploadError::NotFound.into());
        };
        caller.authorize_key(Role::Write, &upload.settings().key)?;
        check_owner(caller, upload.settings())?;
        Ok(upload)
    }

    /// Ends an upload from [`Self::open`] without writing its value.
    pub async fn abort(&self, upload: &Upload<LocalClient>) -> Result<(), ServiceError> {
        upload.discard().await?;
        self.open_uploads.remove(upload.id(), upload.settings());
        Ok(())
    }

    /// Starts a new part of an upload that other requests can complete or abort.
    pub fn part_writer(&self, caller: &Caller, upload: &Upload<LocalClient>) -> ChunkWriter {
        self.writer(caller, upload, Quorum::Majority).while_open(upload)
    }

    /// Starts a new part of `upload`, whose chunks wait for `w` copies and at least for a majority.
    fn writer(&self, caller: &Caller, upload: &Upload<LocalClient>, w: Quorum) -> ChunkWriter {
        let quota = (Arc::clone(&self.upload_quotas), caller.clone(), upload.clone());
        ChunkWriter::new(
            upload.writer(w),
            self.store.clone(),
            self.chunk_writes.clone(),
            quota,
            self.metrics.large_values().clone(),
        )
    }

    /// Joins the parts of an upload and writes the value, or returns the outcome of the request that did. `prepare`
    /// receives the key of the upload, and authorizes the write. `ttl` overrides the one with which the upload began.
    pub async fn complete<'a>(
        &self,
        id: UploadId,
        ttl: Option<Ttl>,
        prepare: impl FnOnce(Key) -> Result<PreparedPut<'a>, ServiceError>,
    ) -> Result<Reply<Response<'a>>, ServiceError> {
        match Upload::find(self.store.clone(), id).await? {
            UploadState::Open(upload) => {
                let put = prepare(upload.settings().key.clone())?;
                check_owner(put.caller(), upload.settings())?;
                let mut attributes = upload.settings().attributes.clone();
                if let Some(ttl) = ttl {
                    attributes.expiry = put.expiry(ttl);
                }
                self.join_parts(put, &upload, upload.consecutive_parts().await?, attributes).await
            }
            UploadState::Completed(key, result) => {
                let outcome = result.map(Outcome::Written).ok_or(UploadError::InDoubt);
                prepare(key)?.complete(NewContent::default(), |_, _| ready(outcome)).await
            }
        }
    }

    /// Adds `piece` to the upload that `name` and `key` address, which begins with its first piece. The pieces of one
    /// upload must be sent one at a time. Requires the `write` role for the key, and a credential other than a scoped token.
    pub async fn append(&self, caller: &Caller, name: &str, key: &Key, piece: Bytes) -> Result<UploadId, ServiceError> {
        if caller.is_scoped() {
            return Err(AccessDenied::CannotAppend.into());
        }
        self.check_size(piece.len() as u64)?;
        let named = match self.find_named(caller, name, key).await? {
            Some(named) => named,
            None => {
                let settings = self.check_upload(caller, key.clone(), NewContent::default()).await?;
                let named = NamedUpload::begin(self.store.clone(), name.as_bytes(), settings).await?;
                self.admit(caller, named.upload()).await?;
                named
            }
        };
        named.append(self.part_writer(caller, named.upload()).write_all(piece).await?).await?;
        Ok(named.upload().id())
    }

    /// Writes the pieces that were appended under `name`, followed by `last`, as the value of the key. `last` is not added
    /// to the upload, so a request that wrote nothing can be repeated.
    pub async fn finish_appended<'a>(
        &self,
        put: PreparedPut<'a>,
        name: &str,
        attributes: ValueAttributes,
        last: Bytes,
    ) -> Reply<Response<'a>> {
        let reply = async move {
            let key = put.key().clone();
            let Some(named) = NamedUpload::find(self.store.clone(), name.as_bytes(), &key).await? else {
                return Ok(self.put(put, attributes, last).await);
            };
            let upload = named.upload();
            let attributes = put.empty_content(attributes);
            let mut parts = upload.consecutive_parts().await?;
            // A further part belongs to a request that failed, and that its client has not repeated.
            parts.truncate(named.parts().into());
            parts.push(self.writer(put.caller(), upload, Quorum::Majority).write_all(last).await?);
            self.join_parts(put, upload, parts, attributes).await
        };
        reply.await.unwrap_or_else(Reply::from)
    }

    /// Discards the pieces that were appended under `name`, if any. Requires the `write` role for the key.
    pub async fn discard_appended(&self, caller: &Caller, name: &str, key: &Key) -> Result<(), ServiceError> {
        match self.find_named(caller, name, key).await? {
            Some(named) => Ok(named.close().await?),
            None => Ok(()),
        }
    }

    async fn find_named(
        &self,
        caller: &Caller,
        name: &str,
        key: &Key,
    ) -> Result<Option<NamedUpload<LocalClient>>, ServiceError> {
        caller.authorize_key(Role::Write, key)?;
        Ok(NamedUpload::find(self.store.clone(), name.as_bytes(), key).await?)
    }

    async fn join_parts<'a>(
        &self,
        put: PreparedPut<'a>,
        upload: &Upload<LocalClient>,
        parts: Vec<Part>,
        attributes: NewContent,
    ) -> Result<Reply<Response<'a>>, ServiceError> {
        self.check_size(Part::total(&parts))?;
        let reply = self.write_value(put, upload, parts, attributes).await?;
        if reply.result.is_ok() {
            // After a failure, the collector closes the upload.
            let _ = upload.close().await;
            self.open_uploads.remove(upload.id(), upload.settings());
        }
        Ok(reply)
    }

    async fn write_value<'a>(
        &self,
        put: PreparedPut<'a>,
        upload: &Upload<LocalClient>,
        parts: Vec<Part>,
        attributes: NewContent,
    ) -> Result<Reply<Response<'a>>, ServiceError> {
        let bytes = Part::total(&parts) + attributes.bytes() as u64;
        let checked = Box::pin(self.upload_quotas.check_completion(&put, upload, bytes)).await;
        Box::pin(upload.unless_completed(checked)).await?;
        let content = upload.join(parts, attributes).await?;
        let upload = upload.clone();
        let complete = |request: Box<KeyRequest>, admission| async move {
            // The task outlives a client that disconnects, so that a repeated request finds the outcome.
            let task = async move {
                let _admission = admission;
                upload.complete(*request).await
            };
            tokio::spawn(as_tenant(current_tenant(), task)).await.unwrap_or(Err(UploadError::InDoubt))
        };
        let reply = put.complete(content, complete).await?;
        // The old value no longer counts.
        self.quotas.on_delete(put.key());
        Ok(reply)
    }

    /// Discards a new upload that could store nothing or is one too many, so that open records do not accumulate.
    async fn admit(&self, caller: &Caller, upload: &Upload<LocalClient>) -> Result<(), ServiceError> {
        let admitted = match self.upload_quotas.charge(caller, upload, 0).await {
            Ok(_) if self.open_uploads.add(upload.id(), upload.settings()) => Ok(()),
            Ok(_) => Err(ServiceError::TooManyUploads),
            Err(error) => Err(error),
        };
        if admitted.is_err() {
            upload.discard().await?;
        }
        admitted
    }

    /// Returns the settings of a new upload, unless its namespace is full and it has no large value to replace.
    async fn check_upload(
        &self,
        caller: &Caller,
        key: Key,
        attributes: NewContent,
    ) -> Result<UploadSettings, ServiceError> {
        let key = self.store.core().consistency().place(key);
        // The open record is stored under an internal key.
        match self.quotas.charge(caller, &[(&key, MAX_STORED_KEY_BYTES + attributes.bytes())]).await {
            Ok(_) => {}
            Err(QuotaError::Exceeded { .. }) if self.upload_quotas.max_excess(&key).await.is_some() => {}
            Err(error) => return Err(error.into()),
        }
        let chunk_bytes = const { NonZeroU32::new(CHUNK_BYTES as u32).expect("a chunk is not empty") };
        let owner = self.authenticator.upload_owner(caller);
        let lifetime_ms = upload_lifetime_ms(caller.scoped_token_expiry(), self.store.now().wall);
        Ok(UploadSettings { key, attributes, chunk_bytes, idle_ms: lifetime_ms, retention_ms: lifetime_ms, owner })
    }

    fn check_size(&self, bytes: u64) -> Result<(), ServiceError> {
        let limit = self.max_value_bytes;
        if bytes > limit as u64 { Err(ServiceError::ValueTooLarge { limit }) } else { Ok(()) }
    }
}

/// Returns how long an idle upload, its name and its outcome are kept. Those of a short-lived scoped token are
/// short-lived too.
fn upload_lifetime_ms(token_expiry: Option<WallTime>, now: WallTime) -> u64 {
    match token_expiry {
        Some(expiry) => expiry.0.saturating_sub(now.0).clamp(MIN_UPLOAD_IDLE_MS, UPLOAD_IDLE_MS),
        None => UPLOAD_IDLE_MS,
    }
}

/// Hides an upload from all scoped tokens except those of the visitor that began it.
fn check_owner(caller: &Caller, upload: &UploadSettings) -> Result<(), UploadError> {
    if caller.is_scoped() && caller.name() != Credential::from_recorded(&upload.owner.credential).name() {
        return Err(UploadError::NotFound);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_of_a_scoped_token_is_kept_for_the_remaining_lifetime_of_the_token() {
        let expiries = [None, Some(u64::MAX), Some(901_000), Some(0)];
        let lifetimes = expiries.map(|expiry| upload_lifetime_ms(expiry.map(WallTime), WallTime(1_000)));
        assert_eq!(lifetimes, [UPLOAD_IDLE_MS, UPLOAD_IDLE_MS, 900_000, MIN_UPLOAD_IDLE_MS]);
    }
}
