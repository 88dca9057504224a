//! The [`NodeClient`] of a running node.

use super::pacing::ChunkPacing;
use super::shared_reads::{SharedReads, SharedScans};
use super::trace::Trace;
use dunlin_core::client::NodeClient;
use dunlin_core::control::View;
use dunlin_core::replication::{ClientRequest, Explain, KeyRequest, Operation, Outcome};
use dunlin_model::base::Now;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::handle::CoreHandle;
use std::sync::Arc;
use std::time::Duration;

/// Submits requests to this node's shards, without access checks. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LocalClient {
    node: Arc<LocalNode>,
    /// Replaces the timeout of each request that transfers no chunk.
    timeout_ms: Option<u64>,
    shared_reads: Option<Arc<SharedReads>>,
    trace: Trace,
}

#[derive(Debug)]
struct LocalNode {
    core: CoreHandle,
    clock: ClusterClock,
    pacing: ChunkPacing,
    scans: SharedScans,
}

impl LocalClient {
    pub(crate) fn new(core: CoreHandle, clock: ClusterClock) -> LocalClient {
        let node = LocalNode { core, clock, pacing: ChunkPacing::default(), scans: SharedScans::default() };
        LocalClient { node: Arc::new(node), timeout_ms: None, shared_reads: None, trace: Trace::default() }
    }

    pub(crate) fn with_timeout(&self, timeout_ms: Option<u64>) -> LocalClient {
        LocalClient { timeout_ms, ..self.clone() }
    }

    /// Returns a client that adds its calls to `trace`.
    pub(crate) fn with_trace(&self, trace: Trace) -> LocalClient {
        LocalClient { trace, ..self.clone() }
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Returns a client whose clones share their reads of the same key.
    pub(crate) fn with_shared_reads(&self) -> LocalClient {
        LocalClient { shared_reads: Some(Arc::new(SharedReads::new(self.core().clone()))), ..self.clone() }
    }

    pub(crate) fn core(&self) -> &CoreHandle {
        &self.node.core
    }

    /// Returns the number of permits for reading a chunk ahead.
    pub(crate) fn read_permits(&self) -> usize {
        self.node.pacing.read_permits()
    }

    /// Returns the number of permits for writing a chunk.
    pub(crate) fn write_permits(&self) -> usize {
        self.node.pacing.write_permits(self.core().activity().key_requests())
    }

    async fn execute_command(&self, mut command: Box<KeyRequest>) -> Outcome {
        if let Some(transfer) = self.node.pacing.begin_transfer(&mut command) {
            let outcome = self.core().execute(command).await;
            transfer.end();
            return outcome;
        }
        command.options.timeout_ms = self.timeout_ms.unwrap_or(command.options.timeout_ms);
        match (&self.shared_reads, &command.operation) {
            (Some(reads), Operation::Get) => reads.read(command).await,
            _ => self.core().execute(command).await,
        }
    }
}

impl NodeClient for LocalClient {
    async fn submit(&self, request: ClientRequest) -> Outcome {
        let explain = self.trace.explain();
        let outcome = match request {
            ClientRequest::Command(mut command) => {
                if explain == Explain::Yes {
                    command.options.explain = explain;
                }
                self.execute_command(command).await
            }
            ClientRequest::List(mut command) => {
                command.options.explain = explain;
                command.options.timeout_ms = self.timeout_ms.unwrap_or(command.options.timeout_ms);
                self.core().list(command).await
            }
            // A shared scan would give its trace to other clients.
            ClientRequest::Strong(mut command) if explain == Explain::Yes => {
                command.explain = explain;
                self.core().execute_strong(command).await
            }
            ClientRequest::Strong(command) => self.node.scans.execute(self.core(), command).await,
            ClientRequest::Changes(command) => self.core().changes(command).await,
        };
        if explain == Explain::No {
            return outcome;
        }
        let (outcome, explanation) = outcome.split_explanation();
        self.trace.add(explanation);
        outcome
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    fn now(&self) -> Now {
        self.node.clock.corrected()
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn view(&self) -> Arc<View> {
        self.core().view()
    }
}
