//! Everything that can happen to a node.

use crate::base::NodeId;
use crate::causal::Actor;
use crate::control::View;
use crate::replication::{Command, ListCommand, Message};
use crate::ring::PartitionId;
use crate::store::{KeyPage, LostRecord, Record, RecordLocation, Relocation, Sequence};
use std::collections::BTreeSet;
use std::sync::Arc;

/// One thing that happened.
#[derive(Debug, Clone)]
pub enum Input {
    /// A client asks; the answer carries `request` back.
    Command {
        /// The driver's number, unique while it is open.
        request: u64,
        /// What the client asks.
        command: Command,
    },
    /// A client asks for a page of keys; the answer carries `request` back.
    List {
        /// The driver's number, unique among those of commands, too.
        request: u64,
        /// What the client asks.
        command: ListCommand,
    },
    /// The one answer to `Effect::List`.
    Listed {
        /// The request's number.
        id: u64,
        /// The page; none if the store could not be read.
        page: Option<KeyPage>,
    },
    /// A peer says something. The driver has authenticated `from`.
    Message {
        /// Who.
        from: NodeId,
        /// What.
        message: Message,
    },
    /// The one answer to an append or a read.
    Store {
        /// Whose request it was.
        shard: usize,
        /// The request's number within the shard.
        id: u64,
        /// How it ended.
        response: StoreResponse,
    },
    /// Compaction has copied these records. When this returns, nothing in memory names their old places any
    /// more; reads that were under way may still fail there, and are made again.
    Relocated(Vec<Relocation>),
    /// Records that count are lost: keys of these partitions, or hints. At once the partitions do not count any
    /// more, and nothing is minted before the answer to [`super::Effect::Renew`] (PROTOCOL R8).
    Corrupted(BTreeSet<PartitionId>),
    /// The store goes on under this actor. Comes behind the answers to all appends made before it was asked.
    ActorRotated {
        /// Fresh: nothing has been minted under it.
        actor: Actor,
    },
    /// The records that [`Input::Damaged`] was about. Those that still count, of partitions whose clock is void by
    /// now, are taken out of the tables by records of their own; the others are left: tell again, until
    /// [`super::Node::is_current`] denies them all.
    Lost(Vec<LostRecord>),
    /// The disk's space has changed.
    Space(DiskSpace),
    /// The routing snapshot has changed.
    View(Arc<View>),
    /// The deadline the node named has come.
    Tick,
}

/// What the disk has room for. Told by the driver, so a little late: a disk may be full before it is noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskSpace {
    /// Anything.
    #[default]
    Available,
    /// Only the reserve is left: it is kept for deletes, repair and compaction. Puts are refused before a dot
    /// is minted (PROTOCOL R3).
    ReserveOnly,
}

/// How a storage request ended. Appends are answered in the order they were made.
#[derive(Debug, Clone)]
pub enum StoreResponse {
    /// The record is durable.
    Appended {
        /// Where it lies.
        place: RecordLocation,
        /// Its rank.
        sequence: Sequence,
    },
    /// It is not in the log. The driver fails every later append of the shard the same way, until the
    /// shard says [`super::Effect::Resume`]: what was built on a lost record is lost with it (PROTOCOL R3).
    AppendFailed,
    /// The record read; a cache of the driver may hold it, too.
    Read(Arc<Record>),
    /// It could not be read: damage or an I/O error, never "not found".
    ReadFailed,
}

impl Input {
    /// Can it change what the node durably holds, or answers for? What clients and peers ask for does not, before it is appended.
    pub fn may_change_data(&self) -> bool {
        match self {
            Input::Store { response: answer, .. } => {
                matches!(answer, StoreResponse::Appended { .. } | StoreResponse::AppendFailed)
            }
            Input::View(_) | Input::Corrupted(_) | Input::ActorRotated { .. } | Input::Lost(_) => true,
            Input::Command { .. } | Input::List { .. } | Input::Message { .. } | Input::Listed { .. } => false,
            Input::Relocated(_) | Input::Space(_) | Input::Tick => false,
        }
    }
}
