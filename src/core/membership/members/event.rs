//! Membership changes reported to the driver.

use dunlin_model::base::NodeId;

/// A change to one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberEvent {
    /// A previously unknown member is reachable.
    Joined(NodeId),
    /// A known member is alive again.
    Alive(NodeId),
    /// The member is suspected. It still counts as reachable.
    Suspect(NodeId),
    /// The member was declared down.
    Down(NodeId),
    /// The member left gracefully.
    Left(NodeId),
    /// The member changed its identity, for example its addresses, layout version or actor.
    IdentityChanged(NodeId),
    /// Two processes use the same node id, typically because a data directory was copied.
    Conflict {
        /// The duplicated id, which may be this node's own.
        node: NodeId,
        /// The incarnation at which both processes were seen.
        incarnation: u64,
        /// The membership address in the stored record.
        stored: String,
        /// The membership address in the received record.
        received: String,
    },
    /// Another process keeps claiming this node's id. The detector has stopped, and the driver must stop the node.
    IdentityLost,
}
