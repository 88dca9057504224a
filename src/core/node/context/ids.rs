//! Typed ids for work in flight. All of them are drawn from [`super::Context::next_id`].

use dunlin_model::base::NodeId;

/// One attempt to forward a write to a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ForwardId(pub(crate) u64);

/// A query for a peer's partition clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueryId(pub(crate) u64);

/// An anti-entropy session in which this node pulls one partition from one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SessionId(pub(crate) u64);

/// A request for one page of an anti-entropy session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PullId(pub(crate) u64);

/// A page that this node is assembling for a peer's anti-entropy session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PageId(pub(crate) u64);

/// The sender of a command, which receives its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Client {
        request: u64,
    },
    /// A peer that forwarded a client's command.
    Peer {
        node: NodeId,
        request: u64,
    },
    /// A task of this node that works with the registers, with the id of its call.
    Task {
        call: u64,
    },
    /// The node itself, when it deletes expired versions. The outcome is discarded.
    Internal,
}

impl Origin {
    /// Returns whether the command may go to another node. No command is forwarded twice.
    pub(crate) fn may_forward(self) -> bool {
        matches!(self, Origin::Client { .. } | Origin::Task { .. })
    }
}
