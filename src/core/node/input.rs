//! Everything that can happen to a node.

use super::{Confirmation, LayoutFreshness, LayoutReplicator, LiveLayouts};
use crate::base::{Mutation, NodeId, broken};
use crate::causal::Actor;
use crate::replication::{Command, ListCommand, Message, Sloppiness};
use crate::ring::{Layout, PartitionId};
use crate::store::{KeyPage, LostRecord, Record, RecordLocation, Relocation, Sequence};
use std::collections::{BTreeMap, BTreeSet};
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

/// Who can be reached and who owns what: immutable, replaced as a whole.
#[derive(Debug, Clone)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// The layout versions in force.
    pub layouts: Arc<LiveLayouts>,
    /// The other members.
    pub peers: BTreeMap<NodeId, PeerState>,
    /// Whether this node is known not to have been declared dead before it started.
    pub confirmation: Confirmation,
}

/// What routing needs to know of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// Alive, or only suspected, and connected: worth asking.
    Up {
        /// The random number of its process. Another one than before: that process has taken the requests it
        /// had with it.
        boot_id: u64,
    },
    /// It has said goodbye and is still connected: it finishes what it has begun, and is asked for nothing new.
    Leaving {
        /// As for one that is up.
        boot_id: u64,
    },
    /// Believed down: skipped, hinted for.
    Down,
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

impl View {
    /// What a process begins with: the layouts of its keeper, and no peers.
    pub fn initial(me: NodeId, keeper: &LayoutReplicator) -> Self {
        View { me, layouts: Arc::clone(keeper.live()), peers: BTreeMap::new(), confirmation: keeper.confirmation() }
    }

    /// The layout that reads go by.
    pub fn layout(&self) -> &Arc<Layout> {
        if broken(Mutation::ReadUnsynced) {
            return self.layouts.newest();
        }
        self.layouts.reading()
    }

    /// Is this node worth asking? Oneself always is.
    pub fn is_up(&self, node: NodeId) -> bool {
        let is_up = || matches!(self.peers.get(&node), Some(PeerState::Up { .. }));
        node == self.me || (self.layouts.freshness == LayoutFreshness::Known && is_up())
    }

    /// May this node's copy be among the `required` of a read? With more than one a peer is asked, which refuses a node declared dead.
    /// The only copy always may: nobody else can answer, and who declares it dead gives its data up.
    pub(super) fn trusts_own_copy(&self, required: usize, sloppiness: Sloppiness) -> bool {
        let is_the_only = || self.layout().copies() == 1;
        self.confirmation == Confirmation::Confirmed
            || required > 1
            || is_the_only()
            || sloppiness == Sloppiness::Sloppy
    }

    /// The process of a peer that may still answer.
    pub(super) fn boot_id_of(&self, node: NodeId) -> Option<u64> {
        match self.peers.get(&node) {
            Some(PeerState::Up { boot_id: epoch } | PeerState::Leaving { boot_id: epoch }) => Some(*epoch),
            Some(PeerState::Down) | None => None,
        }
    }
}
