//! Inputs and timing parameters of the layout replicator.

use super::live::TransferMode;
use crate::replication::LayoutMessage;
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// An input to [`super::LayoutReplicator`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LayoutInput {
    /// A fenced node has connected. It must learn of its removal before it serves clients.
    Fenced(NodeId),
    /// A message from a peer.
    Message {
        /// The sender, authenticated by the driver.
        from: NodeId,
        /// The message.
        message: LayoutMessage,
    },
    /// An operator's request to make a layout the next version. Gets exactly one [`super::LayoutEffect::Applied`]
    /// unless the process exits first.
    Apply {
        /// A request id chosen by the driver, unique among requests in flight.
        request: u64,
        /// The version that the layout was planned from.
        expected: u64,
        /// The proposed layout.
        layout: Arc<Layout>,
    },
    /// An operator's request to pause or resume data transfers in the whole cluster. Gets
    /// [`super::LayoutEffect::TransfersSet`] once the setting is durable.
    SetTransfers {
        /// A request id chosen by the driver, unique among requests in flight.
        request: u64,
        /// The new mode.
        mode: TransferMode,
    },
    /// The last [`super::LayoutEffect::Persist`] is durable.
    Persisted,
    /// All shards have finished the requests that started under older revisions, and have durably dropped the
    /// partitions that this node owned in an ended version and owns in no live one. The driver reports this for every
    /// revision that the shards use, including the first. The shards may skip revisions.
    Drained {
        /// A published revision.
        revision: u64,
    },
    /// This node has bootstrapped all its partitions of the newest version, using only transfers that started after
    /// that version was settled. A node that owns no partitions is complete once it has handed off the data that only
    /// it holds, such as hints.
    Complete {
        /// The revision that the shards were using.
        revision: u64,
        /// The newest version in that revision.
        version: u64,
    },
    /// No shard has requests or hints left from before the actor GC layout became the only live version. See
    /// [`super::LiveLayouts::gc_layout`].
    Closed {
        /// The version of the actor GC layout.
        version: u64,
    },
    /// The complete set of peers that are up. May include this node.
    Peers(BTreeSet<NodeId>),
    /// The disk was rolled back, so the layouts may be outdated and votes may be lost.
    RolledBack,
    /// The deadline has passed.
    Tick,
}

/// Timeouts and intervals of the layout replicator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LayoutTimings {
    /// Interval between digests to a random peer, which repair lost messages. Ten times longer while the cluster is
    /// idle.
    pub digest_interval: Duration,
    /// Timeout of one Paxos phase, and the initial limit of the random backoff between attempts. Must be well above a
    /// round trip plus an fsync.
    pub attempt_timeout: Duration,
    /// How long an apply request waits for a majority.
    pub apply_timeout: Duration,
    /// How long an accepted layout may stay undecided before the acceptor proposes it itself. Longer than
    /// `apply_timeout`, so that the acceptor does not compete with an active proposer.
    pub resolve_after: Duration,
}

impl Default for LayoutTimings {
    fn default() -> Self {
        Self {
            digest_interval: Duration::from_secs(1),
            attempt_timeout: Duration::from_millis(500),
            apply_timeout: Duration::from_secs(10),
            resolve_after: Duration::from_secs(15),
        }
    }
}
