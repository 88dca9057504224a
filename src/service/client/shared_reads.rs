//! Lets concurrent clients share a read. It starts after all of them have requested it.

use bytes::Bytes;
use dunlin_core::replication::{Failure, KeyRequest, Outcome, ReadRepair, StrongCommand, StrongOperation};
use dunlin_model::base::{Key, Tenant};
use dunlin_runtime::fairness::{Coalescer, FairSemaphore, as_tenant, current_tenant, lock};
use dunlin_runtime::handle::CoreHandle;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of reads in flight for all watches of a node. It leaves capacity for other clients.
const MAX_READS_IN_FLIGHT: usize = 128;

/// A scan waits for that of another client for at most its timeout divided by this number.
const COALESCING_DIVISOR: u64 = 10;

/// The requests for pending and locked keys, which visit every partition. The flag marks those for summaries.
#[derive(Debug, Default)]
pub(super) struct SharedScans(Coalescer<(Tenant, bool, Bytes), Outcome>);

type Readers = HashMap<(Tenant, Key, ReadRepair), Vec<oneshot::Sender<Outcome>>>;

/// The reads of single keys by all watches of a node.
#[derive(Debug)]
pub(super) struct SharedReads {
    core: CoreHandle,
    /// For each key that a user or its scoped tokens are reading, the watches that wait for its next read.
    readers: Mutex<Readers>,
    permits: FairSemaphore,
}

impl SharedScans {
    /// Executes `command`, and shares it if it is a scan.
    pub(super) async fn execute(&self, core: &CoreHandle, command: Box<StrongCommand>) -> Outcome {
        let scan = match &command.operation {
            StrongOperation::SummarizeUnstored { prefix } => (current_tenant().user(), true, prefix.clone()),
            StrongOperation::ListUnstored { prefix } => (current_tenant().user(), false, prefix.clone()),
            _ => return core.execute_strong(command).await,
        };
        let max_wait = Duration::from_millis(command.timeout_ms / COALESCING_DIVISOR);
        let read = async {
            match core.execute_strong(command).await {
                Outcome::Failed(failure) => Err(failure),
                keys => Ok(keys),
            }
        };
        // The box keeps this large future out of those of all other requests.
        Box::pin(self.0.run(scan, max_wait, read)).await.unwrap_or_else(Outcome::Failed)
    }
}

impl SharedReads {
    pub(super) fn new(core: CoreHandle) -> SharedReads {
        SharedReads { core, readers: Mutex::default(), permits: FairSemaphore::new(MAX_READS_IN_FLIGHT) }
    }

    /// Returns the outcome of a read that starts after this call. A read in flight could miss the change that the
    /// caller has just learned of.
    pub(super) async fn read(self: &Arc<Self>, command: Box<KeyRequest>) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        let read = (current_tenant().user(), command.key.clone(), command.options.read_repair);
        let is_first = {
            let mut readers = lock(&self.readers);
            let is_first = !readers.contains_key(&read);
            readers.entry(read).or_default().push(sender);
            is_first
        };
        if is_first {
            tokio::spawn(as_tenant(current_tenant(), Arc::clone(self).serve_readers(command)));
        }
        outcome.await.unwrap_or(Outcome::Failed(Failure::NotReady))
    }

    /// Repeats `command` until no watch waits for its key.
    async fn serve_readers(self: Arc<Self>, command: Box<KeyRequest>) {
        let read = (current_tenant().user(), command.key.clone(), command.options.read_repair);
        loop {
            let permit = self.permits.acquire(1).await;
            let waiting = lock(&self.readers).get_mut(&read).map(std::mem::take).unwrap_or_default();
            if !waiting.iter().all(oneshot::Sender::is_closed) {
                let outcome = self.core.execute(command.clone()).await;
                // A watcher may have disconnected.
                for reader in waiting {
                    drop(reader.send(outcome.clone()));
                }
            }
            drop(permit);
            let mut readers = lock(&self.readers);
            if readers.get(&read).is_none_or(Vec::is_empty) {
                readers.remove(&read);
                return;
            }
        }
    }
}
