//! Reads a byte range of a value, with read-ahead.

use crate::client::LocalClient;
use crate::kv::ServiceError;
use bytes::Bytes;
use dunlin_core::large::{ChunkRanges, UploadError};
use dunlin_model::causal::Content;
use dunlin_runtime::fairness::{FairSemaphore, Permit};
use dunlin_runtime::telemetry::metrics::LargeValueMetrics;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use std::ops::Range;

/// Maximum number of chunks that one reader has requested but not returned.
const MAX_IN_FLIGHT: usize = 4;

type ChunkRead = BoxFuture<'static, (Result<Bytes, UploadError>, Option<Permit>)>;

/// Returns the bytes of a value in order, at most one chunk at a time.
#[derive(Debug)]
pub struct ValueReader {
    store: LocalClient,
    /// A piece that is available without waiting.
    ready: Option<Bytes>,
    remaining: Option<ChunkRanges>,
    in_flight: FuturesOrdered<ChunkRead>,
    /// Shared by all readers. Without a permit, a reader requests only the chunk that its client is waiting for.
    read_ahead: FairSemaphore,
    metrics: LargeValueMetrics,
}

impl ValueReader {
    /// Creates a reader and reads its first piece.
    pub(super) async fn open(
        store: LocalClient,
        (content, range): (&Content, Range<u64>),
        read_ahead: FairSemaphore,
        metrics: LargeValueMetrics,
    ) -> Result<ValueReader, ServiceError> {
        let inline = content.value.get(range.start as usize..range.end as usize);
        let ready = inline.filter(|_| !content.is_chunked()).map(|bytes| content.value.slice_ref(bytes));
        let remaining = content.chunks.as_deref().map(|list| ChunkRanges::new(list.clone(), range));
        let mut reader = ValueReader { store, ready, remaining, in_flight: FuturesOrdered::new(), read_ahead, metrics };
        reader.ready = reader.next().await.transpose()?;
        Ok(reader)
    }

    /// Returns the next piece, or `None` at the end of the range or after an error.
    pub async fn next(&mut self) -> Option<Result<Bytes, ServiceError>> {
        if let Some(piece) = self.ready.take() {
            return Some(Ok(piece));
        }
        self.request_chunks();
        let (result, _permit) = self.in_flight.next().await?;
        match &result {
            Ok(piece) => _ = self.metrics.sent_bytes.inc_by(piece.len() as u64),
            Err(error) => {
                self.metrics.incomplete_reads.inc_by(u64::from(*error == UploadError::Incomplete));
                self.remaining = None;
                self.in_flight = FuturesOrdered::new();
            }
        }
        Some(result.map_err(ServiceError::from))
    }

    fn request_chunks(&mut self) {
        while self.in_flight.len() < MAX_IN_FLIGHT {
            let permit = self.read_ahead.try_acquire(self.store.read_permits());
            if permit.is_none() && !self.in_flight.is_empty() {
                return;
            }
            let Some(range) = self.remaining.as_mut().and_then(Iterator::next) else { return };
            let store = self.store.clone();
            self.in_flight.push_back(Box::pin(async move { (range.read(store).await, permit) }));
        }
    }
}
