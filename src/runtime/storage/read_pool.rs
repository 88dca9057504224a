//! Reads records from the log. Reads that would block on the disk run on a thread pool.

use super::backend::NodeDisk;
use super::record_cache::RecordCache;
use dunlin_core::node::{ReadKind, StoreResponse};
use dunlin_host::process::allocator::release_unused;
use dunlin_model::causal::bytes_of_all;
use dunlin_store::{ReadError, Reader, Record, RecordLocation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Total number of reader threads, though each shard gets at least one. Enough to keep an SSD busy with parallel reads.
const THREADS: usize = 4;

/// Maximum pending reads per shard, about 13 ms of work at 50 us per read. Beyond that the driver reads synchronously,
/// which applies backpressure to clients.
const MAX_IN_FLIGHT: usize = 1024;

/// Longer records go to the pool even if they are in the page cache, because copying and verifying one takes as long as
/// a short disk read.
const INLINE_BYTES: u32 = 256 << 10;

/// Maximum number of compressed records that are remembered as long. The oldest is forgotten.
const MAX_EXPANDING: usize = 16_384;

/// A completed read: shard, read id and result.
pub(crate) type CompletedRead = (usize, u64, StoreResponse);

#[derive(Debug)]
struct Request {
    shard: usize,
    id: u64,
    location: RecordLocation,
    kind: ReadKind,
}

/// A shard's record cache and reader threads. Every read completes exactly once, either immediately or later.
pub(crate) struct ReadPool {
    reader: Reader<NodeDisk>,
    cache: RecordCache,
    requests: Sender<Request>,
    responses: UnboundedReceiver<(Request, StoreResponse)>,
    in_flight: usize,
    /// By record, the further reads that wait for the one in flight. A large record is then in memory only once.
    followers: BTreeMap<RecordLocation, Vec<(usize, u64)>>,
    completed: Vec<CompletedRead>,
    /// Short records that are long once they are decompressed.
    expanding: BTreeSet<RecordLocation>,
}

impl ReadPool {
    /// Starts the reader threads for one of `shards` shards. They exit when the pool is dropped.
    pub(crate) fn start(reader: Reader<NodeDisk>, cache: RecordCache, shards: usize) -> std::io::Result<ReadPool> {
        let (requests, waiting) = channel();
        let (sender, responses) = unbounded_channel();
        let waiting = Arc::new(Mutex::new(waiting));
        for number in 0..(THREADS / shards.max(1)).max(1) {
            let reader = reader.clone();
            let waiting = Arc::clone(&waiting);
            let sender = sender.clone();
            let thread = std::thread::Builder::new().name(format!("cold-reads-{number}"));
            thread.spawn(move || run(&reader, &waiting, &sender))?;
        }
        Ok(ReadPool {
            reader,
            cache,
            requests,
            responses,
            in_flight: 0,
            followers: BTreeMap::new(),
            completed: Vec::new(),
            expanding: BTreeSet::new(),
        })
    }

    /// Removes a record from the record cache.
    pub(crate) fn evict(&mut self, location: RecordLocation) {
        self.cache.remove(location);
    }

    /// Keeps the record cache `bytes` below its configured size, as far as possible.
    pub(crate) fn shrink_cache_by(&mut self, bytes: u64) {
        self.cache.shrink_by(bytes);
    }

    /// Starts a read. Returns the result if it is available immediately; otherwise [`Self::recv`] returns it later.
    pub(crate) fn begin(
        &mut self,
        (shard, id): (usize, u64),
        location: RecordLocation,
        kind: ReadKind,
    ) -> Option<StoreResponse> {
        if let Some(record) = self.cache.get(location) {
            return Some(StoreResponse::Read(record));
        }
        if location.length <= INLINE_BYTES
            && !self.expanding.contains(&location)
            && let Some(read) = self.reader.read_cached(location).transpose()
        {
            return Some(self.cache_result(location, kind, response(read)));
        }
        if let Some(followers) = self.followers.get_mut(&location).filter(|followers| followers.len() < MAX_IN_FLIGHT) {
            followers.push((shard, id));
            return None;
        }
        if self.in_flight < MAX_IN_FLIGHT && self.requests.send(Request { shard, id, location, kind }).is_ok() {
            self.in_flight += 1;
            self.followers.entry(location).or_default();
            return None;
        }
        let read = response(self.reader.read(location));
        Some(self.cache_result(location, kind, read))
    }

    /// Adds the record to the cache if it is likely to be read again.
    fn cache_result(&mut self, location: RecordLocation, kind: ReadKind, response: StoreResponse) -> StoreResponse {
        let is_long = |record: &Record| bytes_of_all(record.body.versions()) > INLINE_BYTES as usize;
        if location.length <= INLINE_BYTES && matches!(&response, StoreResponse::Read(record) if is_long(record)) {
            if self.expanding.len() >= MAX_EXPANDING {
                self.expanding.pop_first();
            }
            self.expanding.insert(location);
        }
        if let (StoreResponse::Read(record), ReadKind::Client) = (&response, kind) {
            self.cache.insert(location, record);
        }
        response
    }

    fn complete(&mut self, (request, response): (Request, StoreResponse)) -> CompletedRead {
        self.in_flight -= 1;
        let followers = self.followers.remove(&request.location).into_iter().flatten();
        self.completed.extend(followers.rev().map(|(shard, id)| (shard, id, response.clone())));
        (request.shard, request.id, self.cache_result(request.location, request.kind, response))
    }

    /// Waits for the next completed read, forever if none is pending. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> CompletedRead {
        if let Some(completed) = self.completed.pop() {
            return completed;
        }
        match self.responses.recv().await {
            Some(response) => self.complete(response),
            None => std::future::pending().await,
        }
    }

    /// Returns the next completed read without waiting.
    pub(crate) fn try_recv(&mut self) -> Option<CompletedRead> {
        self.completed.pop().or_else(|| self.responses.try_recv().ok().map(|response| self.complete(response)))
    }
}

fn run(
    reader: &Reader<NodeDisk>,
    waiting: &Mutex<Receiver<Request>>,
    sender: &UnboundedSender<(Request, StoreResponse)>,
) {
    loop {
        release_unused();
        // One thread waits on the channel while the others wait on the mutex.
        let next = waiting.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(request) = next else { return };
        let read = response(reader.read(request.location));
        if sender.send((request, read)).is_err() {
            return;
        }
    }
}

fn response(read: Result<Record, ReadError>) -> StoreResponse {
    match read {
        Ok(record) => StoreResponse::Read(Arc::new(record)),
        // Compaction has moved the record since the read was queued. The core reads it again.
        Err(ReadError::Corrupt { reason: ReadError::NO_SEGMENT, .. }) => StoreResponse::ReadFailed,
        Err(error) => {
            tracing::error!(%error, "cannot read a record");
            StoreResponse::ReadFailed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{HybridTime, Key, WallTime};
    use dunlin_model::causal::{Actor, Content, Dot, DotSet, Object, Version, WriteMode};
    use dunlin_model::ring::PartitionId;
    use dunlin_store::{Body, CodecOptions, Durability, InitialState, Log, OpenOptions, Sequence, open};
    use std::collections::BTreeMap;

    struct Harness {
        directory: tempfile::TempDir,
        log: Log<NodeDisk>,
        reads: ReadPool,
    }

    fn harness() -> Harness {
        harness_with(0, 1 << 20)
    }

    fn harness_with(cache_bytes: u64, segment_bytes: u32) -> Harness {
        let directory = tempfile::tempdir().unwrap();
        let options = OpenOptions {
            reserve: Default::default(),
            fresh_actor: Actor(7),
            segment_bytes,
            durability: Durability::Fsync,
            boot: 1,
            initial_state: InitialState::Bootstrapping,
            codec: CodecOptions::default(),
        };
        let store = open(Arc::new(NodeDisk::open(directory.path()).unwrap()), options).unwrap();
        Harness {
            directory,
            log: store.log,
            reads: ReadPool::start(store.reader, RecordCache::new(cache_bytes, Arc::default()), 1).unwrap(),
        }
    }

    fn record(counter: u64, length: usize) -> Record {
        let dot = Dot { actor: Actor(7), counter };
        let content = Content {
            value: vec![counter as u8; length].into(),
            content_type: "a/b".into(),
            metadata: Vec::new(),
            written_at: HybridTime::from_wall(WallTime(1)),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let object = Object { versions: [Version { dot, content: content.into() }].into(), residual: DotSet::EMPTY };
        let body = Body::Object { key: Key::new("k").unwrap(), object, dots: DotSet::from(dot) };
        Record { partition: PartitionId(0), body }
    }

    /// Returns the record, or `None` if the read failed.
    fn found(response: StoreResponse) -> Option<Record> {
        match response {
            StoreResponse::Read(record) => Some(Arc::unwrap_or_clone(record)),
            StoreResponse::ReadFailed => None,
            other => panic!("not a read result: {other:?}"),
        }
    }

    impl Harness {
        fn append(&mut self, counters: std::ops::Range<u64>, length: usize) -> Vec<(RecordLocation, Record)> {
            let records: Vec<Record> = counters.map(|counter| record(counter, length)).collect();
            let locations: Vec<(RecordLocation, Sequence)> = self.log.append(&records).unwrap();
            locations.into_iter().map(|(location, _)| location).zip(records).collect()
        }

        /// Reads all records concurrently and checks that each read completes once with the written contents. Returns
        /// the number of reads that went to the pool.
        fn read_all(&mut self, written: &[(RecordLocation, Record)]) -> usize {
            let mut responses: BTreeMap<u64, Option<Record>> = BTreeMap::new();
            for (id, (location, _)) in (0u64..).zip(written) {
                responses.extend(
                    self.reads.begin((3, id), *location, ReadKind::Client).map(|response| (id, found(response))),
                );
            }
            let later = written.len() - responses.len();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            for _ in 0..later {
                let (shard, id, response) = runtime.block_on(self.reads.recv());
                assert_eq!((shard, responses.insert(id, found(response))), (3, None));
            }
            assert!(self.reads.in_flight == 0 && self.reads.try_recv().is_none());
            for (id, (_, record)) in (0u64..).zip(written) {
                assert_eq!(responses[&id].as_ref(), Some(record));
            }
            later
        }
    }

    #[test]
    fn recently_written_record_is_read_immediately() {
        let mut harness = harness();
        let written = harness.append(1..50, 100);
        assert_eq!(harness.read_all(&written), 0);
    }

    #[test]
    fn long_record_is_read_on_the_pool() {
        let mut harness = harness();
        let written = harness.append(1..4, INLINE_BYTES as usize);
        assert_eq!(harness.read_all(&written), 3);
    }

    #[test]
    fn every_read_completes_once_whether_cached_or_not() {
        let mut harness = harness();
        let written = harness.append(1..2_000, 1_000);
        // Evict the files from the page cache, if the file system allows it.
        #[cfg(target_os = "linux")]
        for entry in std::fs::read_dir(harness.directory.path()).unwrap() {
            let file = std::fs::File::open(entry.unwrap().path()).unwrap();
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        let later = harness.read_all(&written);
        assert!(later <= MAX_IN_FLIGHT);
        harness.read_all(&written);
    }

    #[test]
    fn record_unlikely_to_be_reused_is_not_cached() {
        let mut harness = harness_with(64 << 20, 1 << 20);
        let (location, _) = harness.append(1..2, 100)[0];
        assert!(harness.reads.begin((0, 1), location, ReadKind::Update).is_some());
        assert_eq!(harness.reads.cache.get(location), None);
        assert!(harness.reads.begin((0, 2), location, ReadKind::Client).is_some());
        assert!(harness.reads.cache.get(location).is_some());
    }

    #[test]
    fn second_read_is_served_from_the_cache() {
        let mut harness = harness_with(64 << 20, 1 << 20);
        let short = harness.append(1..50, 100);
        let long = harness.append(50..53, 150 << 10);
        let written: Vec<_> = short.into_iter().chain(long).collect();
        harness.read_all(&written);
        for entry in std::fs::read_dir(harness.directory.path()).unwrap() {
            let file = std::fs::File::options().write(true).open(entry.unwrap().path()).unwrap();
            file.set_len(0).unwrap();
        }
        assert_eq!(harness.read_all(&written), 0);
    }

    #[test]
    fn read_is_synchronous_when_the_pool_is_full() {
        let mut harness = harness();
        let written = harness.append(1..3, INLINE_BYTES as usize);
        harness.reads.in_flight = MAX_IN_FLIGHT;
        let read = harness.reads.begin((0, 1), written[0].0, ReadKind::Client);
        assert_eq!(read.and_then(found).as_ref(), Some(&written[0].1));
    }

    #[test]
    fn unreadable_record_is_reported_as_a_failure() {
        let mut harness = harness();
        let (location, _) = harness.append(1..2, 100)[0];
        let elsewhere = RecordLocation { offset: location.offset + 8, ..location };
        assert!(matches!(harness.reads.begin((0, 1), elsewhere, ReadKind::Client), Some(StoreResponse::ReadFailed)));
        let nowhere = RecordLocation { segment: 99, ..location };
        assert!(harness.reads.begin((0, 2), nowhere, ReadKind::Client).is_none());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert!(matches!(runtime.block_on(harness.reads.recv()), (0, 2, StoreResponse::ReadFailed)));
    }
}
