//! Effects, events and errors of the layout replicator.

use super::live::LiveLayouts;
use super::state::LayoutState;
use crate::replication::LayoutMessage;
use dunlin_model::base::NodeId;
use dunlin_model::ring::LayoutError;
use std::sync::Arc;

/// An action for the driver to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LayoutEffect {
    /// Send a message, best effort.
    Send {
        /// The receivers. Never includes this node.
        to: Vec<NodeId>,
        /// The message.
        message: LayoutMessage,
    },
    /// Durably replace the stored state, then pass [`super::LayoutInput::Persisted`]. At most one write is in flight. A
    /// full disk may delay it; on any other failure the process must exit.
    Persist(LayoutState),
    /// Pass these layouts to the shards, and report [`super::LayoutInput::Drained`] once they have switched. Supersedes
    /// earlier revisions.
    Live(Arc<LiveLayouts>),
    /// The response to [`super::LayoutInput::Apply`].
    Applied {
        /// The request id from the input.
        request: u64,
        /// `Ok` if the layout was chosen.
        result: Result<(), ApplyError>,
    },
    /// The response to [`super::LayoutInput::SetTransfers`]. The setting is durable locally and is being gossiped.
    TransfersSet {
        /// The request id from the input.
        request: u64,
    },
    /// An event for logs and metrics.
    Event(LayoutEvent),
}

/// A layout event of interest to operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayoutEvent {
    /// A version became live on this node.
    Adopted {
        /// The new version.
        version: u64,
    },
    /// A version is no longer live on this node.
    Ended {
        /// The ended version.
        version: u64,
    },
    /// Reads have switched to a newer version.
    ReadsSwitched {
        /// The new read version.
        version: u64,
    },
    /// A peer has a different layout for the same version, or a layout of another cluster. This can happen only after a
    /// disk was lost or copied. The peer's message is ignored.
    Conflict {
        /// The peer that sent the layout.
        from: NodeId,
        /// The conflicting version.
        version: u64,
    },
    /// This node was declared dead, and the process must exit. The newer layouts were not adopted, so the local data is
    /// intact.
    Removed {
        /// The cluster's newest version.
        version: u64,
    },
    /// Peers have recorded more progress for this node than its own state shows, so that state was lost or rolled back.
    /// Unless its store is known to be intact, the node must bootstrap all its partitions (complete-replica rule).
    RolledBack,
}

/// Why a layout was not applied, or may not have been.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The layout was planned from an outdated version.
    #[error("the current layout is version {newest}; plan the change again")]
    Stale {
        /// The current version.
        newest: u64,
    },
    /// The layout is not the next version, or has a different cluster id or partition count.
    #[error("layout {version} is not a valid successor of this cluster's layout {newest}")]
    Unrelated {
        /// The version of the proposed layout.
        version: u64,
        /// The current version.
        newest: u64,
    },
    /// The layout failed validation.
    #[error(transparent)]
    Invalid(#[from] LayoutError),
    /// A change is in progress, and the layout does not repair it.
    #[error(
        "the previous layout change is still in progress; wait for it to finish, undo it with `dunlin cluster revert`, \
         or declare a failed node dead with `dunlin cluster leave NODE --dead`"
    )]
    TooManyLive,
    /// This node is still dropping the partitions of an ended version.
    #[error("this node is still cleaning up after the previous layout change; try again in a moment")]
    Ending,
    /// This node has another proposal in progress.
    #[error("this node is proposing another change; try again in a moment")]
    Busy,
    /// A different layout was chosen for this version.
    #[error(
        "another change came first (layout {version}, hash {winner:016x}); abort and stage this change \
     again"
    )]
    Lost {
        /// The contested version.
        version: u64,
        /// The hash of the chosen layout.
        winner: u64,
    },
    /// Paxos phase 1 timed out. The layout was never sent for acceptance, so it cannot take effect.
    #[error(
        "no majority before the timeout ({reachable} of {nodes} nodes could vote); nothing has changed. A node \
         with a replaced disk can vote again after it has synchronized with its peers, usually within a minute. If \
         the missing nodes are lost for good, stage `dunlin cluster leave NODE --dead` for each, and run \
         `dunlin cluster apply --force`"
    )]
    NoMajority {
        /// The number of nodes that voted in the last attempt, including this one.
        reachable: usize,
        /// The number of nodes in the current layout.
        nodes: usize,
    },
    /// The layout was sent for acceptance, but no majority confirmed it. It may still take effect once a majority is
    /// reachable.
    #[error(
        "the outcome is unknown ({reachable} of {nodes} nodes responded) and the change may still take effect; \
         check the current layout before retrying"
    )]
    OutcomeUnknown {
        /// The number of nodes that responded in the last attempt.
        reachable: usize,
        /// The number of nodes in the current layout.
        nodes: usize,
    },
}
