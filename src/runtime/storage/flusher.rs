//! The flusher thread, which owns the log and implements group commit.
//!
//! It writes all queued appends, calls fdatasync once, and repeats. There is no batching delay: a single write pays for
//! one fdatasync, and concurrent writes share one.

use super::backend::NodeDisk;
use super::batch_yield::{BatchYield, timed_yield};
use super::log_jobs::LogJobs;
use crate::fairness::lock;
use crate::memory::MemoryBudget;
use crate::telemetry::metrics::Metrics;
use dunlin_core::node::StoreResponse;
use dunlin_core::usage::UsageCache;
use dunlin_host::process::allocator::release_unused;
use dunlin_model::causal::Actor;
use dunlin_store::{AppendError, KeySnapshot, Log, PendingRecord, Record};
use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// A batch is closed once it has this many records, which bounds the latency of its first record.
const MAX_BATCH_RECORDS: usize = 4096;

/// A batch is closed once its values reach this size. The limit is well below the segment size, so that a backlog of
/// large records is split instead of being rejected as too long.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// A closure that runs on the flusher thread with exclusive access to the log.
pub(crate) type LogWork = Box<dyn FnOnce(&mut Log<NodeDisk>) + Send>;

/// A request to the flusher.
pub(crate) enum FlushRequest {
    /// Makes these records durable.
    Appends(Vec<Append>),
    /// The shard has handled its failed appends, so its later appends are accepted again.
    Resume { shard: usize },
    /// Switches to this actor.
    RotateActor(Actor),
    /// Takes a snapshot of the keys after the current batch, and shares it with later listings.
    Snapshot(SyncSender<Arc<KeySnapshot>>),
    /// Runs a closure between two batches.
    WithLog(LogWork),
    /// Closes the log cleanly and exits.
    Close,
}

/// A record to be made durable.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) shard: usize,
    pub(crate) id: u64,
    pub(crate) record: PendingRecord,
}

/// A message from the flusher to a shard driver.
#[derive(Debug)]
pub(crate) enum FlushResponse {
    /// Append results as (shard, append id, result), in request order.
    Completed(Vec<(usize, u64, StoreResponse)>),
    /// The new actor, or `None` if the disk is full. Sent after the results of all earlier appends.
    ActorRotated(Option<Actor>),
    /// A write or fdatasync failed. The state of the log is unknown and the process must exit (fsync rule).
    Poisoned(String),
    /// The result of closing the log, with the reason if it was not closed cleanly.
    Closed(Result<(), String>),
}

/// A snapshot of the keys that listings use without involving the flusher. The flusher clears it before each append, so
/// a snapshot that is present includes every acknowledged append.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedSnapshot(Arc<Mutex<Option<Arc<KeySnapshot>>>>);

impl SharedSnapshot {
    pub(super) fn get(&self) -> Option<Arc<KeySnapshot>> {
        lock(&self.0).clone()
    }

    fn set(&self, snapshot: Arc<KeySnapshot>) {
        *lock(&self.0) = Some(snapshot);
    }

    pub(super) fn clear(&self) {
        *lock(&self.0) = None;
    }
}

/// How often an idle flusher polls a running log job. The job thread cannot wake the flusher, because holding a sender
/// would keep both threads alive after the drivers have exited.
const JOB_POLL: Duration = Duration::from_millis(20);

/// In in-memory mode, how often the flusher checks whether compaction has caught up, and how long a batch waits at most.
const COMPACTION_POLL: Duration = Duration::from_millis(1);
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(1);

/// Starts the flusher thread with one response channel per shard. The thread exits after `Close` or once the first
/// shard's driver has exited.
pub(super) fn start(
    log: Log<NodeDisk>,
    usage: Arc<UsageCache>,
    snapshot: SharedSnapshot,
    results: Vec<UnboundedSender<FlushResponse>>,
    memory: Option<Arc<MemoryBudget>>,
    metrics: Arc<Metrics>,
) -> std::io::Result<Sender<FlushRequest>> {
    let (sender, requests) = channel();
    let results = ShardSenders(results);
    let jobs = LogJobs::start()?;
    let flusher = Flusher {
        log,
        usage,
        snapshot,
        jobs,
        requests,
        deferred: VecDeque::new(),
        memory,
        shards: results,
        failing: BTreeSet::new(),
        metrics,
    };
    std::thread::Builder::new().name("flusher".into()).spawn(move || flusher.run())?;
    Ok(sender)
}

/// Runs `work` on the flusher thread and waits for its result. Returns `None` if the flusher has exited.
pub(crate) fn with_log<T: Send + 'static>(
    flusher: &Sender<FlushRequest>,
    work: impl FnOnce(&mut Log<NodeDisk>) -> T + Send + 'static,
) -> Option<T> {
    let (response, responses) = sync_channel(1);
    let work = Box::new(move |log: &mut Log<NodeDisk>| {
        // Fails only if the calling thread has exited.
        let _ = response.send(work(log));
    });
    flusher.send(FlushRequest::WithLog(work)).ok()?;
    responses.recv().ok()
}

struct Flusher {
    log: Log<NodeDisk>,
    usage: Arc<UsageCache>,
    snapshot: SharedSnapshot,
    jobs: LogJobs,
    requests: Receiver<FlushRequest>,
    /// Requests that were received while appends waited for compaction. They precede those in `requests`.
    deferred: VecDeque<FlushRequest>,
    memory: Option<Arc<MemoryBudget>>,
    shards: ShardSenders,
    /// Shards with a failed append. Their later appends may depend on it, so they also fail until the shard resumes
    /// (failed-append rule).
    failing: BTreeSet<usize>,
    metrics: Arc<Metrics>,
}

/// The appends of one group commit, and the request that ended the batch, if any.
#[derive(Default)]
struct Batch {
    /// The shard and append id of each entry in `records`.
    owners: Vec<(usize, u64)>,
    records: Vec<PendingRecord>,
    bytes: usize,
    refused: Vec<(usize, u64, StoreResponse)>,
    /// At most one for each listing thread.
    snapshot_requests: Vec<SyncSender<Arc<KeySnapshot>>>,
    barrier: Option<Barrier>,
}

/// A request that runs after all earlier appends.
enum Barrier {
    WithLog(LogWork),
    RotateActor(Actor),
    Close,
}

/// The reason that the flusher exits.
enum Exit {
    /// `Close` was requested.
    Closing,
    /// The driver has exited, or the log is poisoned.
    Stopped,
}

impl Flusher {
    fn run(mut self) {
        // Recovery may have left a job to run.
        let mut going = self.poll_jobs();
        let mut batch_yield = BatchYield::default();
        while going.is_ok() {
            going = self.next().and_then(|first| {
                if matches!(first, FlushRequest::Appends(_)) {
                    self.await_compaction()?;
                    batch_yield.offer(timed_yield);
                }
                let batch = self.gather(first);
                batch_yield.observe_batch(batch.owners.iter().map(|(shard, _)| *shard));
                self.execute(batch)
            });
        }
        if let Err(Exit::Closing) = going {
            // Finish the running job, or the next startup has to scan its segment.
            let sealed = self.jobs.wait(&mut self.log);
            let closed = sealed.map_err(|error| error.to_string());
            let closed = closed.and_then(|()| self.log.close().map_err(|error| error.to_string()));
            let _ = self.shards.send_first(FlushResponse::Closed(closed));
        }
    }

    /// Delays appends while an in-memory log has too much garbage. Work on the log overtakes them, because the compactor
    /// depends on it.
    fn await_compaction(&mut self) -> Result<(), Exit> {
        let mut begun = None;
        while self.memory.as_ref().is_some_and(|memory| memory.must_delay_appends())
            && begun.get_or_insert_with(Instant::now).elapsed() < MAX_COMPACTION_WAIT
        {
            match self.requests.recv_timeout(COMPACTION_POLL) {
                Ok(FlushRequest::WithLog(work)) => {
                    self.execute(Batch { barrier: Some(Barrier::WithLog(work)), ..Batch::default() })?;
                }
                Ok(FlushRequest::Snapshot(response)) => self.send_snapshot(&[response]),
                Ok(request) => self.deferred.push_back(request),
                Err(RecvTimeoutError::Timeout) => self.poll_jobs()?,
                Err(RecvTimeoutError::Disconnected) => return Err(Exit::Stopped),
            }
        }
        Ok(())
    }

    /// Waits for the next request, polling the log job in the meantime.
    fn next(&mut self) -> Result<FlushRequest, Exit> {
        if let Some(request) = self.deferred.pop_front() {
            return Ok(request);
        }
        while self.jobs.is_running() {
            match self.requests.recv_timeout(JOB_POLL) {
                Ok(request) => return Ok(request),
                Err(RecvTimeoutError::Timeout) => self.poll_jobs()?,
                Err(RecvTimeoutError::Disconnected) => return Err(Exit::Stopped),
            }
        }
        release_unused();
        self.requests.recv().map_err(|_| Exit::Stopped)
    }

    /// Collects queued appends into a batch, up to the batch limits.
    fn gather(&mut self, first: FlushRequest) -> Batch {
        let mut batch = Batch::default();
        let mut next = Ok(first);
        // A larger batch would add more garbage at once than the budget allows for.
        let segment_bytes = self.memory.as_ref().map(|memory| memory.segment_bytes() as usize);
        let max_bytes = segment_bytes.map_or(MAX_BATCH_BYTES, |bytes| MAX_BATCH_BYTES.min(bytes / 4));
        while let Ok(request) = next {
            match request {
                FlushRequest::Appends(appends) => {
                    batch.owners.reserve(appends.len());
                    batch.records.reserve(appends.len());
                    for append in appends {
                        self.take(append, &mut batch);
                    }
                }
                FlushRequest::Resume { shard } => {
                    self.failing.remove(&shard);
                }
                FlushRequest::Snapshot(response) => batch.snapshot_requests.push(response),
                FlushRequest::RotateActor(actor) => batch.barrier = Some(Barrier::RotateActor(actor)),
                FlushRequest::WithLog(work) => batch.barrier = Some(Barrier::WithLog(work)),
                FlushRequest::Close => batch.barrier = Some(Barrier::Close),
            }
            if batch.barrier.is_some() || batch.records.len() >= MAX_BATCH_RECORDS || batch.bytes >= max_bytes {
                break;
            }
            next = self.deferred.pop_front().map_or_else(|| self.requests.try_recv(), Ok);
        }
        batch
    }

    fn take(&self, Append { shard, id, record }: Append, batch: &mut Batch) {
        if self.failing.contains(&shard) {
            return batch.refused.push((shard, id, StoreResponse::AppendFailed));
        }
        batch.owners.push((shard, id));
        batch.bytes += value_bytes(record.record());
        batch.records.push(record);
    }

    fn execute(&mut self, mut batch: Batch) -> Result<(), Exit> {
        let refused = std::mem::take(&mut batch.refused);
        let snapshot_requests = std::mem::take(&mut batch.snapshot_requests);
        let last = batch.barrier.take();
        let mut done = self.flush(batch).or_else(|error| self.poisoned(&error))?;
        done.extend(refused);
        self.shards.send_results(done)?;
        self.send_snapshot(&snapshot_requests);
        // The results are sent first, so that a caller that queries a shard after the barrier finds them applied.
        match last {
            Some(Barrier::WithLog(work)) => {
                self.snapshot.clear();
                work(&mut self.log);
                if let Some(error) = self.log.failure() {
                    return self.poisoned(&AppendError::Poisoned(error.clone()));
                }
            }
            Some(Barrier::RotateActor(actor)) => self.rotate_actor(actor)?,
            Some(Barrier::Close) => return Err(Exit::Closing),
            None => {}
        }
        self.poll_jobs()
    }

    fn flush(&mut self, batch: Batch) -> Result<Vec<(usize, u64, StoreResponse)>, AppendError> {
        if batch.records.is_empty() {
            return Ok(Vec::new());
        }
        while self.jobs.is_running() && self.log.is_behind() {
            self.jobs.wait(&mut self.log)?;
            self.jobs.poll(&mut self.log)?;
        }
        self.snapshot.clear();
        let begun = Instant::now();
        match self.log.append_pending(&batch.records) {
            Ok(places) => {
                self.usage.invalidate(batch.records.iter().map(PendingRecord::record));
                self.metrics.flushed(batch.records.len(), begun.elapsed());
                let owned = batch.owners.into_iter().zip(places);
                let appended =
                    |((s, id), (location, sequence))| (s, id, StoreResponse::Appended { location, sequence });
                Ok(owned.map(appended).collect())
            }
            Err(AppendError::Full) => {
                self.failing.extend(batch.owners.iter().map(|(shard, _)| *shard));
                Ok(batch.owners.into_iter().map(|(shard, id)| (shard, id, StoreResponse::AppendFailed)).collect())
            }
            Err(error) => Err(error),
        }
    }

    fn send_snapshot(&self, requests: &[SyncSender<Arc<KeySnapshot>>]) {
        if requests.is_empty() {
            return;
        }
        let snapshot = Arc::new(self.log.key_snapshot());
        self.snapshot.set(Arc::clone(&snapshot));
        for response in requests {
            // Fails only if the listing thread has exited.
            let _ = response.send(Arc::clone(&snapshot));
        }
    }

    fn rotate_actor(&mut self, actor: Actor) -> Result<(), Exit> {
        match self.log.rotate_actor(actor) {
            Ok(()) => self.shards.send_all(|| FlushResponse::ActorRotated(Some(self.log.actor()))),
            Err(AppendError::Full) => self.shards.send_first(FlushResponse::ActorRotated(None)),
            Err(error) => self.poisoned(&error),
        }
    }

    fn poll_jobs(&mut self) -> Result<(), Exit> {
        self.jobs.poll(&mut self.log).or_else(|error| self.poisoned(&error))
    }

    fn poisoned<T>(&self, error: &AppendError) -> Result<T, Exit> {
        let why = match error {
            AppendError::Poisoned(error) => error.to_string(),
            AppendError::Full => error.to_string(),
        };
        // The drivers may already have exited.
        let _ = self.shards.send_all(|| FlushResponse::Poisoned(why.clone()));
        Err(Exit::Stopped)
    }
}

/// The response channels, indexed by shard. The first shard's driver is the last to exit.
struct ShardSenders(Vec<UnboundedSender<FlushResponse>>);

impl ShardSenders {
    /// Sends each shard its own results. Fails if the first shard's driver has exited.
    fn send_results(&self, done: Vec<(usize, u64, StoreResponse)>) -> Result<(), Exit> {
        if let [only] = self.0.as_slice() {
            return only.send(FlushResponse::Completed(done)).map_err(|_| Exit::Stopped);
        }
        let mut sorted: Vec<Vec<_>> = self.0.iter().map(|_| Vec::new()).collect();
        for result in done {
            if let Some(own) = sorted.get_mut(result.0) {
                own.push(result);
            }
        }
        for (driver, own) in self.0.iter().zip(sorted).filter(|(_, own)| !own.is_empty()) {
            // This driver may already have exited.
            let _ = driver.send(FlushResponse::Completed(own));
        }
        if self.0.first().is_none_or(UnboundedSender::is_closed) { Err(Exit::Stopped) } else { Ok(()) }
    }

    fn send_all(&self, what: impl Fn() -> FlushResponse) -> Result<(), Exit> {
        for driver in self.0.iter().skip(1) {
            // This driver may already have exited.
            let _ = driver.send(what());
        }
        self.send_first(what())
    }

    fn send_first(&self, what: FlushResponse) -> Result<(), Exit> {
        self.0.first().ok_or(Exit::Stopped)?.send(what).map_err(|_| Exit::Stopped)
    }
}

/// Returns the total size of a record's values, which approximates the size of the record.
pub(crate) fn value_bytes(record: &Record) -> usize {
    record.body.versions().iter().map(|version| version.content.value.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{HybridTime, Key};
    use dunlin_model::causal::{Content, Dot, DotSet, Object, Version, WriteMode};
    use dunlin_model::ring::PartitionId;
    use dunlin_store::Body;
    use dunlin_store::{CodecOptions, Durability, InitialState, OpenOptions, OpenOutcome, Opened, open};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    /// The default partition count, which determines the size of a checkpoint.
    const PARTITIONS: u64 = 1024;

    fn record(number: u64, length: usize) -> Record {
        let dot = Dot { actor: Actor(7), counter: 1 + number / PARTITIONS };
        let content = Content {
            value: vec![number as u8; length].into(),
            content_type: String::new(),
            metadata: Vec::new(),
            written_at: HybridTime(1),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let key = Key::new(format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))).unwrap();
        let object = Object { versions: [Version { dot, content: content.into() }].into(), residual: DotSet::EMPTY };
        let body = Body::Object { key, object, dots: DotSet::from(dot) };
        Record { partition: PartitionId((number % PARTITIONS) as u32), body }
    }

    struct Harness {
        directory: tempfile::TempDir,
        requests: Sender<FlushRequest>,
        flushed: UnboundedReceiver<FlushResponse>,
        snapshot: SharedSnapshot,
    }

    fn opened(directory: &tempfile::TempDir, segment_bytes: u32) -> Opened<NodeDisk> {
        let options = OpenOptions {
            reserve: Default::default(),
            fresh_actor: Actor(7),
            segment_bytes,
            durability: Durability::Fsync,
            boot: 1,
            initial_state: InitialState::Complete,
            codec: CodecOptions::default(),
        };
        open(Arc::new(NodeDisk::open(directory.path()).unwrap()), options).unwrap()
    }

    fn harness(segment_bytes: u32) -> Harness {
        let directory = tempfile::tempdir().unwrap();
        let log = opened(&directory, segment_bytes).log;
        let (results, flushed) = unbounded_channel();
        let snapshot = SharedSnapshot::default();
        Harness {
            directory,
            requests: start(log, Arc::default(), snapshot.clone(), vec![results], None, Arc::default()).unwrap(),
            flushed,
            snapshot,
        }
    }

    impl Harness {
        /// Submits all records and waits for their results.
        fn append(&mut self, numbers: std::ops::Range<u64>, length: usize) {
            let mut open = 0;
            for id in numbers {
                let append = Append { shard: 0, id, record: record(id, length).into() };
                self.requests.send(FlushRequest::Appends(vec![append])).unwrap();
                open += 1;
            }
            while open > 0 {
                match self.flushed.blocking_recv() {
                    Some(FlushResponse::Completed(results)) => open -= results.len(),
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    #[test]
    fn segments_are_sealed_in_the_background_and_recovered_after_close() {
        const RECORDS: u64 = 3000;
        let mut harness = harness(1 << 16);
        for first in (0..RECORDS).step_by(50) {
            harness.append(first..first + 50, 300);
        }
        harness.requests.send(FlushRequest::Close).unwrap();
        let closed = std::iter::from_fn(|| harness.flushed.blocking_recv()).last();
        assert!(matches!(closed, Some(FlushResponse::Closed(Ok(())))), "{closed:?}");
        let left = |end: &str| {
            let names = std::fs::read_dir(harness.directory.path()).unwrap().map(|entry| entry.unwrap().file_name());
            names.filter(|name| name.to_str().unwrap().ends_with(end)).count()
        };
        assert!(
            left(".log") > 10 && left(".log") == left(".idx"),
            "{} segments, {} sealed",
            left(".log"),
            left(".idx")
        );
        assert_eq!(left(".new"), 0);
        let Opened { recovered, .. } = opened(&harness.directory, 1 << 16);
        assert_eq!((recovered.outcome, &recovered.findings), (OpenOutcome::SameActor, &vec![]));
        assert_eq!(recovered.tables.values().map(|table| table.index.len()).sum::<usize>(), RECORDS as usize);
    }

    #[test]
    fn results_go_to_their_shard_and_only_the_first_shard_is_required() {
        let ((first, mut of_first), (other, mut of_other)) = (unbounded_channel(), unbounded_channel());
        let results = ShardSenders(vec![first, other]);
        let failed = |shard, id| (shard, id, StoreResponse::AppendFailed);
        let ids = |flushed: Option<FlushResponse>| match flushed {
            Some(FlushResponse::Completed(results)) => results.iter().map(|(shard, id, _)| (*shard, *id)).collect(),
            other => panic!("{other:?}"),
        };
        assert!(results.send_results(vec![failed(1, 1), failed(0, 2), failed(1, 3)]).is_ok());
        let (first, other): (Vec<_>, Vec<_>) = (ids(of_first.try_recv().ok()), ids(of_other.try_recv().ok()));
        assert_eq!((first, other), (vec![(0, 2)], vec![(1, 1), (1, 3)]));
        drop(of_other);
        assert!(
            results.send_results(vec![failed(1, 4)]).is_ok()
                && results.send_all(|| FlushResponse::ActorRotated(None)).is_ok()
        );
        drop(of_first);
        assert!(
            results.send_results(vec![failed(1, 5)]).is_err()
                && results.send_all(|| FlushResponse::ActorRotated(None)).is_err()
        );
    }

    #[test]
    fn flusher_exits_when_the_driver_is_dropped_during_a_job() {
        let mut harness = harness(1 << 16);
        harness.append(0..400, 300);
        let Harness { directory, requests, mut flushed, .. } = harness;
        drop(requests);
        assert!(std::iter::from_fn(|| flushed.blocking_recv()).all(|last| matches!(last, FlushResponse::Completed(_))));
        drop(directory);
    }

    #[test]
    fn snapshot_is_shared_until_the_next_append() {
        let mut harness = harness(1 << 16);
        let (response, responses) = sync_channel(1);
        harness.requests.send(FlushRequest::Snapshot(response)).unwrap();
        assert!(Arc::ptr_eq(&responses.recv().unwrap(), &harness.snapshot.get().unwrap()));
        harness.append(0..1, 300);
        assert!(harness.snapshot.get().is_none());
    }
}
