//! A thread pool that builds pages of keys for listing requests.
//!
//! Each page is built from a snapshot that the flusher takes between two batches, so it includes every acknowledged
//! append.

use super::backend::NodeDisk;
use super::flusher::FlushRequest;
use crate::ring::PartitionId;
use crate::store::{KeyLister, KeyPage, KeyQuery, KeySnapshot, ListError, Log};
use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// With two threads, one can merge keys while the other waits for the disk or the flusher.
const THREADS: usize = 2;

/// Maximum attempts per page. A page is retried when compaction removes one of its segments, which is rare because a
/// page takes only milliseconds.
const MAX_ATTEMPTS: usize = 4;

/// A finished listing: the request id and the page, or `None` on failure.
pub(crate) type CompletedPage = (u64, Option<KeyPage>);

/// A request for one page. The core limits how many are pending.
#[derive(Debug)]
struct Request {
    id: u64,
    query: KeyQuery,
    partitions: BTreeSet<PartitionId>,
}

/// A handle to the listing threads. They exit when it is dropped.
pub(crate) struct ListingPool {
    requests: Sender<Request>,
    responses: UnboundedReceiver<CompletedPage>,
}

#[derive(Clone)]
struct Worker {
    lister: Arc<KeyLister<NodeDisk>>,
    flusher: Sender<FlushRequest>,
    requests: Arc<Mutex<Receiver<Request>>>,
    responses: UnboundedSender<CompletedPage>,
}

impl ListingPool {
    /// Starts the listing threads, which keep at most `max_open_files` key files open.
    pub(crate) fn start(
        disk: Arc<NodeDisk>,
        max_open_files: usize,
        flusher: &Sender<FlushRequest>,
    ) -> std::io::Result<ListingPool> {
        let (requests, waiting) = channel();
        let (sender, responses) = unbounded_channel();
        let requests_waiting = Arc::new(Mutex::new(waiting));
        let lister = Arc::new(KeyLister::new(disk).with_max_open_files(max_open_files));
        for number in 0..THREADS {
            let worker = Worker {
                lister: Arc::clone(&lister),
                flusher: flusher.clone(),
                requests: Arc::clone(&requests_waiting),
                responses: sender.clone(),
            };
            std::thread::Builder::new().name(format!("listings-{number}")).spawn(move || worker.run())?;
        }
        Ok(ListingPool { requests, responses })
    }

    /// Starts building a page. [`Self::recv`] returns the result.
    pub(crate) fn begin(&self, id: u64, query: KeyQuery, partitions: Vec<PartitionId>) {
        // The threads exit only at shutdown.
        let _ = self.requests.send(Request { id, query, partitions: partitions.into_iter().collect() });
    }

    /// Waits for the next finished page, forever if none is pending. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> CompletedPage {
        match self.responses.recv().await {
            Some(response) => response,
            None => std::future::pending().await,
        }
    }

    /// Returns the next finished page without waiting.
    pub(crate) fn try_recv(&mut self) -> Option<CompletedPage> {
        self.responses.try_recv().ok()
    }
}

impl Worker {
    fn run(self) {
        loop {
            // One thread waits on the channel while the other waits on the mutex.
            let next = self.requests.lock().unwrap_or_else(PoisonError::into_inner).recv();
            let Ok(request) = next else { return };
            let page = self.page(&request);
            if self.responses.send((request.id, page)).is_err() {
                return;
            }
        }
    }

    fn page(&self, Request { query, partitions, .. }: &Request) -> Option<KeyPage> {
        for _ in 0..MAX_ATTEMPTS {
            match self.lister.page(&self.snapshot()?, query, &|partition| partitions.contains(&partition)) {
                Ok(page) => return Some(page),
                Err(ListError::Stale) => {}
                Err(error) => {
                    tracing::error!(%error, "cannot list keys");
                    return None;
                }
            }
        }
        tracing::warn!("listing failed because compaction removed its segments on every attempt");
        None
    }

    /// Takes a snapshot of the store's keys. Returns `None` if the flusher has exited.
    fn snapshot(&self) -> Option<KeySnapshot> {
        let (response, responses) = sync_channel(1);
        let work = Box::new(move |log: &mut Log<NodeDisk>| {
            // The receiver is waiting below, so this cannot fail.
            let _ = response.send(log.key_snapshot());
        });
        self.flusher.send(FlushRequest::WithLog(work)).ok()?;
        responses.recv().ok()
    }
}
