//! Passes the requests of watches to the core, and lets watches of the same key share their reads.

use super::reservation::MAX_PREFIX_BYTES;
use dunlin_core::node::{WatchIo, WatchRequest};
use dunlin_core::replication::{Command, Failure, Outcome, ReadRepair};
use dunlin_model::base::{Key, Tenant};
use dunlin_runtime::fairness::{FairSemaphore, as_tenant, current_tenant};
use dunlin_runtime::handle::CoreHandle;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// Maximum number of reads in flight for all watches of a node. It leaves capacity for other clients.
const MAX_READS_IN_FLIGHT: usize = 128;

/// The connection between all watches of a node and the core. Cheap to clone.
#[derive(Debug, Clone)]
pub struct NodeIo(Arc<Shared>);

type Readers = HashMap<(Tenant, Key, ReadRepair), Vec<oneshot::Sender<Outcome>>>;

#[derive(Debug)]
struct Shared {
    core: CoreHandle,
    /// For each key that a user or its scoped tokens are reading, the watches that wait for its next read.
    readers: Mutex<Readers>,
    permits: FairSemaphore,
    prefix_memory: FairSemaphore,
}

impl NodeIo {
    /// Creates the connection to `core`.
    pub fn new(core: CoreHandle) -> NodeIo {
        NodeIo(Arc::new(Shared {
            core,
            readers: Mutex::default(),
            permits: FairSemaphore::new(MAX_READS_IN_FLIGHT),
            prefix_memory: FairSemaphore::new(MAX_PREFIX_BYTES),
        }))
    }

    pub(super) fn prefix_memory(&self) -> &FairSemaphore {
        &self.0.prefix_memory
    }

    fn readers(&self) -> MutexGuard<'_, Readers> {
        self.0.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the outcome of a read that starts after this call. A read in flight could miss the change that the
    /// caller has just learned of.
    async fn read(&self, command: Command) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        let read = (current_tenant().user(), command.key.clone(), command.options.read_repair);
        let is_first = {
            let mut readers = self.readers();
            let is_first = !readers.contains_key(&read);
            readers.entry(read).or_default().push(sender);
            is_first
        };
        if is_first {
            tokio::spawn(as_tenant(current_tenant(), self.clone().serve_readers(command)));
        }
        outcome.await.unwrap_or(Outcome::Failed(Failure::NotReady))
    }

    /// Repeats `command` until no watch waits for its key.
    async fn serve_readers(self, command: Command) {
        let read = (current_tenant().user(), command.key.clone(), command.options.read_repair);
        loop {
            let permit = self.0.permits.acquire(1).await;
            let waiting = self.readers().get_mut(&read).map(std::mem::take).unwrap_or_default();
            if !waiting.iter().all(oneshot::Sender::is_closed) {
                let outcome = self.0.core.execute(command.clone()).await;
                // A watcher may have disconnected.
                for reader in waiting {
                    drop(reader.send(outcome.clone()));
                }
            }
            drop(permit);
            let mut readers = self.readers();
            if readers.get(&read).is_none_or(Vec::is_empty) {
                readers.remove(&read);
                return;
            }
        }
    }
}

impl WatchIo for NodeIo {
    async fn execute(&self, request: WatchRequest) -> Outcome {
        match request {
            WatchRequest::Changes(command) => self.0.core.changes(command).await,
            WatchRequest::List(command) => self.0.core.list(command).await,
            WatchRequest::Strong(command) => self.0.core.execute_strong(command).await,
            WatchRequest::Read(command) => self.read(command).await,
        }
    }
}
