//! The [`Input`]s that a driver passes to a node.

use crate::control::View;
use crate::replication::{ChangesCommand, ClientRequest, KeyRequest, ListCommand, Message, StrongCommand};
use dunlin_model::base::NodeId;
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use dunlin_store::{DiskSpace, KeyPage, LostRecord, Record, RecordLocation, Relocation, Sequence};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An event that a node must handle.
#[derive(Debug, Clone)]
pub enum Input {
    /// A client's read or write. The node responds with one `Effect::Respond`.
    Command {
        /// The driver's id, unique among open commands and listings.
        request: u64,
        /// The request.
        command: Box<KeyRequest>,
    },
    /// A client's request for a page of keys. The node responds with one `Effect::Respond`.
    List {
        /// The driver's id, unique among open commands and listings.
        request: u64,
        /// The request.
        command: Box<ListCommand>,
    },
    /// A client's request that involves several strong keys. The node responds with one `Effect::Respond`.
    Strong {
        /// The driver's id, unique among open commands and listings.
        request: u64,
        /// The request.
        command: Box<StrongCommand>,
    },
    /// A watch's request for the keys that have changed. The node responds with one `Effect::Respond`. The first shard
    /// handles it.
    Changes {
        /// The driver's id, unique among open commands and listings.
        request: u64,
        /// The request.
        command: Box<ChangesCommand>,
    },
    /// Completes an `Effect::List`.
    Listed {
        /// The id from the effect.
        id: u64,
        /// The page, or `None` if the store could not be read.
        page: Option<Box<KeyPage>>,
    },
    /// A message from a peer.
    Message {
        /// The sender, which the driver has authenticated.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// Completes an `Effect::Append` or `Effect::Read`.
    Store {
        /// The shard from the effect.
        shard: usize,
        /// The id from the effect.
        id: u64,
        /// The result.
        response: StoreResponse,
    },
    /// Compaction has copied these records. Afterwards the node no longer refers to their old locations. Reads in
    /// flight may still fail there, and are retried.
    Relocated(Vec<Relocation>),
    /// Current records of these partitions, objects or hints, are corrupt. The partitions stop counting toward read
    /// quorums, and no dot is allocated until [`super::Effect::RotateActor`] completes (clock-reset rule).
    Corrupted(BTreeSet<PartitionId>),
    /// Completes an `Effect::RotateActor`. It must follow the completions of all appends requested before that effect.
    ActorRotated {
        /// The new actor.
        actor: Actor,
    },
    /// The corrupt records behind an [`Input::Corrupted`]. The node discards each one once its partition's clock has
    /// been reset. The driver must repeat this input until [`crate::node::Node::is_current`] returns `false` for all of
    /// them.
    Lost(Vec<LostRecord>),
    /// The available disk space has changed.
    Space(DiskSpace),
    /// The cluster view has changed.
    View(Arc<View>),
    /// The node's deadline has been reached.
    Tick,
}

impl Input {
    /// Returns the input for a client's request. The response carries the id `request`.
    pub fn of_client(request: u64, sent: ClientRequest) -> Input {
        match sent {
            ClientRequest::Command(command) => Input::Command { request, command },
            ClientRequest::List(command) => Input::List { request, command },
            ClientRequest::Strong(command) => Input::Strong { request, command },
            ClientRequest::Changes(command) => Input::Changes { request, command },
        }
    }
}

/// The result of an append or a read.
#[derive(Debug, Clone)]
pub enum StoreResponse {
    /// The record is durable.
    Appended {
        /// The record's location.
        location: RecordLocation,
        /// The record's sequence number.
        sequence: Sequence,
    },
    /// The record is not in the log. The driver must also fail the shard's later appends until it receives
    /// [`super::Effect::Resume`], because they may build on this record (failed-append rule).
    AppendFailed,
    /// The record that was read. The driver's cache may share it.
    Read(Arc<Record>),
    /// The record is corrupt, or an I/O error occurred. This never means "not found".
    ReadFailed,
}

impl Input {
    /// Returns whether this input can change the node's durable data or its partition ownership. Requests do not; the
    /// appends that they cause do.
    pub fn may_change_data(&self) -> bool {
        match self {
            Input::Store { response, .. } => {
                matches!(response, StoreResponse::Appended { .. } | StoreResponse::AppendFailed)
            }
            Input::View(_) | Input::Corrupted(_) | Input::ActorRotated { .. } | Input::Lost(_) => true,
            Input::Command { .. } | Input::List { .. } | Input::Message { .. } | Input::Listed { .. } => false,
            Input::Strong { .. } | Input::Relocated(_) | Input::Space(_) | Input::Tick => false,
            Input::Changes { .. } => false,
        }
    }
}
