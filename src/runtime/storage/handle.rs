//! A shard's interface to the storage threads.

use super::append_queue::AppendQueue;
use super::backend::NodeDisk;
use super::flusher::{self, Append, FlushRequest, FlushResponse, SharedSnapshot};
use super::listing_pool::{CompletedPage, ListingPool, ListingThreads, NodeFinder};
use super::read_pool::{CompletedRead, ReadPool};
use super::record_cache::RecordCache;
use crate::memory::MemoryBudget;
use crate::telemetry::metrics::Metrics;
use dunlin_core::node::{ReadKind, StoreResponse};
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use dunlin_store::{KeyQuery, Log, Reader, Record, RecordEncoder, RecordLocation};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Submits a shard's appends, reads and listings, and receives their results.
///
/// Errors in sending to the flusher are ignored, because [`Self::recv`] reports why it has exited.
pub(crate) struct StorageHandle {
    /// `None` on a node with one shard, where the flusher has more time to encode records than the shard.
    encoder: Option<RecordEncoder>,
    appends: AppendQueue,
    flushed: UnboundedReceiver<FlushResponse>,
    reads: ReadPool,
    listings: ListingPool,
}

/// A result from one of the storage threads.
pub(crate) enum StorageEvent {
    Flushed(FlushResponse),
    Read(CompletedRead),
    Listed(CompletedPage),
    FlusherExited,
}

impl StorageHandle {
    /// Starts the storage threads. Returns one handle per shard, and the channel to the flusher for maintenance.
    /// `cache_bytes` is the total size of the record caches.
    pub(crate) fn start(
        finder: &Arc<NodeFinder>,
        log: Log<NodeDisk>,
        reader: &Reader<NodeDisk>,
        shards: usize,
        cache_bytes: u64,
        memory: Option<Arc<MemoryBudget>>,
        metrics: &Arc<Metrics>,
    ) -> std::io::Result<(Vec<Self>, Sender<FlushRequest>)> {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..shards).map(|_| unbounded_channel()).unzip();
        let encoder = (shards > 1).then(|| log.encoder());
        let snapshot = SharedSnapshot::default();
        let flusher =
            flusher::start(log, Arc::clone(finder.usage()), snapshot.clone(), senders, memory, Arc::clone(metrics))?;
        let listing_threads = Arc::new(ListingThreads::start(finder, &flusher, &snapshot, shards)?);
        let mut handles = Vec::with_capacity(shards);
        for flushed in receivers {
            // Each key belongs to one shard, so the shards do not need to share a cache.
            let cache = RecordCache::new(cache_bytes / shards as u64, Arc::clone(metrics));
            let reads = ReadPool::start(reader.clone(), cache, shards)?;
            let appends = AppendQueue::new(flusher.clone());
            let listings = ListingPool::new(Arc::clone(finder), Arc::clone(&listing_threads));
            handles.push(Self { encoder: encoder.clone(), appends, flushed, reads, listings });
        }
        Ok((handles, flusher))
    }

    /// Buffers an append until the next [`Self::flush`].
    pub(crate) fn append(&mut self, shard: usize, id: u64, record: Record) {
        let record = match &self.encoder {
            Some(encoder) => encoder.encode(record),
            None => record.into(),
        };
        self.appends.push(Append { shard, id, record });
    }

    /// Sends the buffered appends to the flusher.
    pub(crate) fn flush(&mut self) {
        self.appends.flush();
    }

    /// Makes the flusher accept appends from `shard` again after a failed one.
    pub(crate) fn resume(&mut self, shard: usize) {
        self.appends.send(FlushRequest::Resume { shard });
    }

    /// Switches the log to `actor` after all earlier appends.
    pub(crate) fn rotate_actor(&mut self, actor: Actor) {
        self.appends.send(FlushRequest::RotateActor(actor));
    }

    /// Starts a read. Returns the result if it is available immediately; otherwise it arrives as an event.
    pub(crate) fn read(
        &mut self,
        shard: usize,
        id: u64,
        location: RecordLocation,
        kind: ReadKind,
    ) -> Option<StoreResponse> {
        self.reads.begin((shard, id), location, kind)
    }

    /// Starts building a page of keys.
    pub(crate) fn list(&self, id: u64, query: KeyQuery, partitions: Vec<PartitionId>) {
        self.listings.begin(id, query, partitions);
    }

    /// Removes a record from the record cache.
    pub(crate) fn evict(&mut self, location: RecordLocation) {
        self.reads.evict(location);
    }

    /// Keeps the record cache `bytes` below its configured size, as far as possible.
    pub(crate) fn shrink_cache_by(&mut self, bytes: u64) {
        self.reads.shrink_cache_by(bytes);
    }

    /// Waits for the next event. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> StorageEvent {
        tokio::select! {
            flushed = self.flushed.recv() => flushed.map_or(StorageEvent::FlusherExited, StorageEvent::Flushed),
            read = self.reads.recv() => StorageEvent::Read(read),
            page = self.listings.recv() => StorageEvent::Listed(page),
        }
    }

    /// Returns the next response from the flusher without waiting.
    pub(crate) fn try_recv_flushed(&mut self) -> Option<StorageEvent> {
        self.flushed.try_recv().ok().map(StorageEvent::Flushed)
    }

    /// Returns the next completed read without waiting.
    pub(crate) fn try_recv_read(&mut self) -> Option<StorageEvent> {
        self.reads.try_recv().map(StorageEvent::Read)
    }

    /// Returns the next finished page without waiting.
    pub(crate) fn try_recv_page(&mut self) -> Option<StorageEvent> {
        self.listings.try_recv().map(StorageEvent::Listed)
    }

    /// Saves the change log after all earlier appends. A failure only gives watches a gap.
    pub(crate) fn save_change_log(&mut self, contents: Vec<u8>) {
        self.appends.send(FlushRequest::WithLog(Box::new(|log| {
            if let Err(error) = log.save_change_log(contents) {
                tracing::warn!(%error, "cannot save the change log, so this restart may reset watches");
            }
        })));
    }

    /// Closes the log after all earlier appends. Returns an error if the log is poisoned, and `None` if the flusher
    /// exited without a result.
    pub(crate) async fn close_log(&mut self) -> Option<Result<(), String>> {
        if !self.appends.send(FlushRequest::Close) {
            return None;
        }
        loop {
            match self.flushed.recv().await? {
                FlushResponse::Closed(result) => return Some(result),
                FlushResponse::Poisoned(why) => return Some(Err(why)),
                FlushResponse::Completed(_) | FlushResponse::ActorRotated(_) => {}
            }
        }
    }

    /// Lets a test play the part of the flusher.
    #[cfg(test)]
    pub(crate) fn replace_flusher(
        &mut self,
        requests: Sender<FlushRequest>,
        flushed: UnboundedReceiver<FlushResponse>,
    ) {
        self.appends = AppendQueue::new(requests);
        self.flushed = flushed;
    }
}
