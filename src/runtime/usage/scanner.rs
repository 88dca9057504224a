//! A thread that runs the usage scans of this node's store in rotation.

use crate::cluster::clock::ClusterClock;
use crate::storage::flusher::{FlushRequest, with_log};
use crate::storage::listing_pool::NodeFinder;
use dunlin_core::usage::UsageScan;
use dunlin_host::process::allocator::release_and_recv;
use dunlin_store::ListError;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// Maximum number of scans in progress, and of scans that wait to begin.
const MAX_SCANS: usize = 4096;

/// The thread works for one part in this many of the time, averaged over the window.
const TIME_DIVISOR: u32 = 10;
const TIME_WINDOW: Duration = Duration::from_secs(30);

/// A handle to the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub(crate) struct Scanner(SyncSender<Job>);

struct Job {
    id: u64,
    scan: UsageScan,
    finish: Box<dyn FnOnce(UsageScan) + Send>,
}

impl Scanner {
    pub(crate) fn start(
        finder: &Arc<NodeFinder>,
        flusher: &Sender<FlushRequest>,
        clock: ClusterClock,
    ) -> std::io::Result<Scanner> {
        let (sender, requests) = sync_channel(MAX_SCANS);
        let finder = Arc::clone(finder);
        let flusher = flusher.clone();
        std::thread::Builder::new().name("usage".into()).spawn(move || run(&requests, &finder, &flusher, &clock))?;
        Ok(Scanner(sender))
    }

    /// Runs `scan` and passes it to `finish`. Drops both if the scan fails, if the queue is full, or if a scan with the
    /// same random `id` is in progress.
    pub(super) fn submit(&self, id: u64, scan: UsageScan, finish: impl FnOnce(UsageScan) + Send + 'static) {
        let _ = self.0.try_send(Job { id, scan, finish: Box::new(finish) });
    }
}

fn run(requests: &Receiver<Job>, finder: &NodeFinder, flusher: &Sender<FlushRequest>, clock: &ClusterClock) {
    let mut jobs = VecDeque::<Job>::new();
    let mut busy_until = Instant::now();
    while let Some(mut job) = jobs.pop_front().or_else(|| release_and_recv(requests).ok()) {
        for new in requests.try_iter().take(MAX_SCANS.saturating_sub(jobs.len() + 1)) {
            if new.id != job.id && jobs.iter().all(|other| other.id != new.id) {
                jobs.push_back(new);
            }
        }
        let mut started = Instant::now();
        let result = job.scan.step(clock.now(), finder.usage(), finder.keys(), || {
            let snapshot = with_log(flusher, |log| log.key_snapshot());
            // Waiting for the flusher takes no CPU time.
            started = Instant::now();
            snapshot.ok_or_else(|| ListError::Unreadable("the log is closed".into()))
        });
        busy_until = busy_until.max(started) + started.elapsed() * TIME_DIVISOR;
        match result {
            Ok(()) if job.scan.is_finished() => (job.finish)(job.scan),
            Ok(()) => jobs.push_back(job),
            Err(error) => tracing::debug!(%error, "cannot measure the usage; the request will be repeated"),
        }
        std::thread::sleep(busy_until.saturating_duration_since(Instant::now() + TIME_WINDOW));
    }
}
