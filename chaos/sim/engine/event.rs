//! The events of a simulation.

use super::packet::Packet;
use bytes::Bytes;
use dunlin_core::control::{ControlInput, LayoutState, RunHistory};
use dunlin_core::node::{Input, StoreResponse};
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use dunlin_store::{KeyQuery, RecordLocation};

/// An entry of the event queue. Nodes and clients are identified by index.
pub(crate) enum Event {
    /// An event for one process. It is dropped if the process with this boot number has exited.
    Process { node: usize, boot: u64, event: ProcessEvent },
    /// A replication, layout or policy message arrives.
    Deliver { to: usize, from: usize, kind: &'static str, packet: Packet },
    /// A failure detector message arrives.
    Gossip { to: usize, from: usize, gossip: Gossip },
    /// A node updates its view of its peers.
    Detect { node: usize },
    /// The periodic check of a node's peers, free disk space and layouts.
    Poll { node: usize },
    /// A client sends its next request.
    Client { client: usize },
    /// A watcher requests its next events.
    Watcher { watcher: usize },
    /// A task of the chunked workload on a node continues after the call with this id.
    Chunked { node: usize, call: u64 },
    /// A listing or a backup continues after a call that no node responds to.
    BulkRead { call: u64 },
    /// The response to a request is due.
    RequestDeadline { request: u64 },
    /// A stopped node starts a new process.
    Restart { node: usize },
    /// The next random fault starts.
    InjectFault,
    /// All network partitions end.
    HealPartitions,
    /// The temporary faults of a node's disk end.
    RepairDisk { node: usize },
    /// An operator changes the layout.
    ChangeLayout,
    /// An operator sets or removes a policy.
    ChangePolicy,
    /// An operator requests actor GC.
    RequestActorGc,
}

/// A timer, request or I/O completion of one process.
pub(crate) enum ProcessEvent {
    /// The core's timer fires.
    Tick,
    /// A client request arrives.
    Request(Box<Input>),
    /// The log writes the next batch or rotates its actor.
    Flush,
    /// The results of a batch reach the core.
    Flushed(StoreResponses),
    /// The log has switched from actor `before` to `actor`.
    ActorRotated { before: Actor, actor: Actor },
    /// A deferred read of a record completes.
    Read { shard: usize, id: u64, location: RecordLocation },
    /// A listing of the store's keys completes.
    List { id: u64, query: Box<KeyQuery>, partitions: Vec<PartitionId> },
    /// A background job runs its next step.
    Job(Job),
    /// The control plane's timer fires.
    ControlTick,
    /// The control plane receives an input.
    Control(Box<ControlInput>),
    /// The layout state reaches the disk.
    LayoutsDurable(Box<LayoutState>),
    /// The run history reaches the disk.
    RunsDurable(Box<RunHistory>),
}

/// A background job of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// Compaction, interleaved with the log's own jobs.
    Compaction,
    /// Verification of sealed segments.
    Scrub,
}

/// A failure detector message in transit.
#[derive(Debug, Clone)]
pub(crate) enum Gossip {
    Datagram(Bytes),
    FullSync(Bytes),
}

/// Results of appends, as (shard, append id, response).
pub(crate) type StoreResponses = Vec<(usize, u64, StoreResponse)>;

impl Event {
    /// Returns whether the event is delayed by a slow disk.
    pub(crate) fn is_disk_io(&self) -> bool {
        use ProcessEvent::{ActorRotated, Flush, Flushed, LayoutsDurable, List, Read, RunsDurable};
        let Event::Process { event, .. } = self else { return false };
        matches!(
            event,
            Flush | Flushed(_) | ActorRotated { .. } | Read { .. } | List { .. } | LayoutsDurable(_) | RunsDurable(_)
        )
    }

    /// Returns the node whose process handles the event. The event waits while that process is paused.
    pub(crate) fn node(&self) -> Option<usize> {
        match self {
            Event::Process { node, .. }
            | Event::Deliver { to: node, .. }
            | Event::Gossip { to: node, .. }
            | Event::Chunked { node, .. }
            | Event::Detect { node }
            | Event::Poll { node } => Some(*node),
            _ => None,
        }
    }
}
