//! Records that are not in memory, read on threads of their own, so that nothing else waits for the device.

use super::backend::NodeDisk;
use super::record_cache::RecordCache;
use crate::node::{Reuse, StoreResponse};
use crate::store::{ReadError, Reader, Record, RecordLocation};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Threads that wait for the device, of all shards together, at least one for each: enough that a solid-state disk
/// reads several at a time, few enough to cost nothing while there is nothing to read.
const THREADS: usize = 4;

/// Reads under way of one shard. A thousand at 50 us each on four threads are over in about 13 ms. Beyond, the driver
/// reads by itself: it then waits as long as the device needs, and whoever asks it waits with it.
const MAX_IN_FLIGHT: usize = 1024;

/// Longer records go to a thread even if they are in memory: copying and checking one takes as long as
/// reading a short one from the device.
const INLINE_BYTES: u32 = 256 << 10;

/// An answered read: the shard, the read's number, the record.
pub(crate) type CompletedRead = (usize, u64, StoreResponse);

/// A read for one of the threads.
#[derive(Debug)]
struct Request {
    shard: usize,
    id: u64,
    place: RecordLocation,
    reuse: Reuse,
}

/// Answers reads, each exactly once: at once, or later.
pub(crate) struct ReadPool {
    reader: Reader<NodeDisk>,
    cache: RecordCache,
    requests: Sender<Request>,
    responses: UnboundedReceiver<(Request, StoreResponse)>,
    in_flight: usize,
}

impl ReadPool {
    /// Starts the threads of one of so many shards. They end with this value.
    pub(crate) fn start(reader: Reader<NodeDisk>, hot: RecordCache, shards: usize) -> std::io::Result<ReadPool> {
        let (requests, waiting) = channel();
        let (answered, answers) = unbounded_channel();
        let waiting = Arc::new(Mutex::new(waiting));
        for number in 0..(THREADS / shards.max(1)).max(1) {
            let (reader, waiting, answered) = (reader.clone(), Arc::clone(&waiting), answered.clone());
            let thread = std::thread::Builder::new().name(format!("cold-reads-{number}"));
            thread.spawn(move || run(&reader, &waiting, &answered))?;
        }
        Ok(ReadPool { reader, cache: hot, requests, responses: answers, in_flight: 0 })
    }

    /// As [`HotCache::lend`].
    pub(crate) fn shrink_cache_by(&mut self, bytes: u64) {
        self.cache.shrink_by(bytes);
    }

    /// Begins a read. The answer, if the record is in memory; else it comes by [`Self::answered`].
    pub(crate) fn begin(
        &mut self,
        (shard, id): (usize, u64),
        place: RecordLocation,
        reuse: Reuse,
    ) -> Option<StoreResponse> {
        if let Some(record) = self.cache.get(place) {
            return Some(StoreResponse::Read(record));
        }
        if place.length <= INLINE_BYTES
            && let Some(read) = self.reader.read_cached(place).transpose()
        {
            return Some(self.cache_result(place, reuse, answer(read)));
        }
        if self.in_flight < MAX_IN_FLIGHT && self.requests.send(Request { shard, id, place, reuse }).is_ok() {
            self.in_flight += 1;
            return None;
        }
        let read = answer(self.reader.read(place));
        Some(self.cache_result(place, reuse, read))
    }

    /// Shows the cache what was read, if it may be read again.
    fn cache_result(&mut self, place: RecordLocation, reuse: Reuse, answer: StoreResponse) -> StoreResponse {
        if let (StoreResponse::Read(record), Reuse::Likely) = (&answer, reuse) {
            self.cache.admit(place, record);
        }
        answer
    }

    fn complete(&mut self, (request, answer): (Request, StoreResponse)) -> CompletedRead {
        self.in_flight -= 1;
        (request.shard, request.id, self.cache_result(request.place, request.reuse, answer))
    }

    /// The next of the answers that come later. Waits for ever if none is due. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> CompletedRead {
        match self.responses.recv().await {
            Some(answer) => self.complete(answer),
            None => std::future::pending().await,
        }
    }

    /// The next of the answers that are here.
    pub(crate) fn try_recv(&mut self) -> Option<CompletedRead> {
        let answer = self.responses.try_recv().ok()?;
        Some(self.complete(answer))
    }
}

fn run(
    reader: &Reader<NodeDisk>,
    waiting: &Mutex<Receiver<Request>>,
    answered: &UnboundedSender<(Request, StoreResponse)>,
) {
    loop {
        // One thread waits for a request, the others for their turn to.
        let next = waiting.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok(request) = next else { return };
        let read = answer(reader.read(request.place));
        if answered.send((request, read)).is_err() {
            return;
        }
    }
}

fn answer(read: Result<Record, ReadError>) -> StoreResponse {
    match read {
        Ok(record) => StoreResponse::Read(Arc::new(record)),
        Err(error) => {
            tracing::error!(%error, "a record could not be read");
            StoreResponse::ReadFailed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{HybridTime, Key, WallTime};
    use crate::causal::{Actor, Content, Dot, DotSet, Object, Version};
    use crate::ring::PartitionId;
    use crate::store::{Body, CodecOptions, Durability, InitialState, Log, OpenOptions, Sequence, open};
    use std::collections::BTreeMap;

    struct Scene {
        directory: tempfile::TempDir,
        log: Log<NodeDisk>,
        reads: ReadPool,
    }

    fn scene() -> Scene {
        scene_with(0, 1 << 20)
    }

    /// With so many bytes for hot records, and segments of so many.
    fn scene_with(cache_bytes: u64, segment_bytes: u32) -> Scene {
        let directory = tempfile::tempdir().unwrap();
        let options = OpenOptions {
            fresh_actor: Actor(7),
            segment_bytes,
            durability: Durability::Fsync,
            boot: 1,
            initial_state: InitialState::Filling,
            codec: CodecOptions::default(),
        };
        let store = open(Arc::new(NodeDisk::open(directory.path()).unwrap()), options).unwrap();
        Scene {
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
        };
        let object = Object { versions: [Version { dot, content: content.into() }].into(), residual: DotSet::EMPTY };
        let body =
            Body::Object { key: Key::new("k").unwrap(), object, dots: DotSet::from(dot), allocated: Some(counter) };
        Record { partition: PartitionId(0), body }
    }

    /// What was read; none after an error.
    fn found(answer: StoreResponse) -> Option<Record> {
        match answer {
            StoreResponse::Read(record) => Some(Arc::unwrap_or_clone(record)),
            StoreResponse::ReadFailed => None,
            other => panic!("no answer to a read: {other:?}"),
        }
    }

    impl Scene {
        fn append(&mut self, counters: std::ops::Range<u64>, length: usize) -> Vec<(RecordLocation, Record)> {
            let records: Vec<Record> = counters.map(|counter| record(counter, length)).collect();
            let places: Vec<(RecordLocation, Sequence)> = self.log.append(&records).unwrap();
            places.into_iter().map(|(place, _)| place).zip(records).collect()
        }

        /// Reads all of them at once: each must be answered once, with what was written. How many of the
        /// answers came later.
        fn read_all(&mut self, written: &[(RecordLocation, Record)]) -> usize {
            let mut answers: BTreeMap<u64, Option<Record>> = BTreeMap::new();
            for (id, (place, _)) in (0u64..).zip(written) {
                answers.extend(self.reads.begin((3, id), *place, Reuse::Likely).map(|answer| (id, found(answer))));
            }
            let later = written.len() - answers.len();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            for _ in 0..later {
                let (shard, id, answer) = runtime.block_on(self.reads.recv());
                assert_eq!((shard, answers.insert(id, found(answer))), (3, None));
            }
            assert!(self.reads.in_flight == 0 && self.reads.try_recv().is_none());
            for (id, (_, record)) in (0u64..).zip(written) {
                assert_eq!(answers[&id].as_ref(), Some(record));
            }
            later
        }
    }

    #[test]
    fn what_was_just_written_is_answered_at_once() {
        let mut scene = scene();
        let written = scene.append(1..50, 100);
        assert_eq!(scene.read_all(&written), 0);
    }

    #[test]
    fn a_long_record_is_read_elsewhere() {
        let mut scene = scene();
        let written = scene.append(1..4, INLINE_BYTES as usize);
        assert_eq!(scene.read_all(&written), 3);
    }

    #[test]
    fn reads_are_answered_once_wherever_the_bytes_are() {
        let mut scene = scene();
        let written = scene.append(1..2_000, 1_000);
        // Out of the page cache, if this file system lets go of it; then as they are by then.
        for entry in std::fs::read_dir(scene.directory.path()).unwrap() {
            let file = std::fs::File::open(entry.unwrap().path()).unwrap();
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        let later = scene.read_all(&written);
        assert!(later <= MAX_IN_FLIGHT);
        scene.read_all(&written);
    }

    #[test]
    fn what_is_about_to_be_replaced_pushes_nothing_out() {
        let mut scene = scene_with(64 << 20, 1 << 20);
        let (place, _) = scene.append(1..2, 100)[0];
        assert!(scene.reads.begin((0, 1), place, Reuse::Unlikely).is_some());
        assert_eq!(scene.reads.cache.get(place), None);
        assert!(scene.reads.begin((0, 2), place, Reuse::Likely).is_some());
        assert!(scene.reads.cache.get(place).is_some());
    }

    #[test]
    fn what_was_read_once_is_answered_from_memory_wherever_it_was_read() {
        let mut scene = scene_with(64 << 20, 1 << 20);
        let short = scene.append(1..50, 100);
        let long = scene.append(50..53, 150 << 10);
        let written: Vec<_> = short.into_iter().chain(long).collect();
        scene.read_all(&written);
        for entry in std::fs::read_dir(scene.directory.path()).unwrap() {
            let file = std::fs::File::options().write(true).open(entry.unwrap().path()).unwrap();
            file.set_len(0).unwrap();
        }
        assert_eq!(scene.read_all(&written), 0);
    }

    #[test]
    fn beyond_the_limit_the_driver_reads_by_itself() {
        let mut scene = scene();
        let written = scene.append(1..3, INLINE_BYTES as usize);
        scene.reads.in_flight = MAX_IN_FLIGHT;
        let read = scene.reads.begin((0, 1), written[0].0, Reuse::Likely);
        assert_eq!(read.and_then(found).as_ref(), Some(&written[0].1));
    }

    #[test]
    fn what_cannot_be_read_is_an_error_and_never_nothing() {
        let mut scene = scene();
        let (place, _) = scene.append(1..2, 100)[0];
        let elsewhere = RecordLocation { offset: place.offset + 8, ..place };
        assert!(matches!(scene.reads.begin((0, 1), elsewhere, Reuse::Likely), Some(StoreResponse::ReadFailed)));
        let nowhere = RecordLocation { segment: 99, ..place };
        assert!(scene.reads.begin((0, 2), nowhere, Reuse::Likely).is_none());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert!(matches!(runtime.block_on(scene.reads.recv()), (0, 2, StoreResponse::ReadFailed)));
    }
}
