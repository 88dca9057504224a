//! The cluster state that the control thread publishes to the rest of the node.

use dunlin_core::control::View;
use dunlin_core::membership::MemberTable;
use dunlin_core::replication::LayoutTracker;
use dunlin_host::process::error::ServeError;
use dunlin_model::base::NodeId;
use dunlin_model::policy::Policies;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The node's shutdown phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lifecycle {
    /// The node is a normal member.
    Running,
    /// The node is announcing its departure, so that peers stop sending it new requests.
    Leaving,
    /// The shard drivers have exited, and the control thread may exit too.
    Stopped,
}

/// An immutable snapshot of membership, layouts and policies.
#[derive(Debug, Clone)]
pub struct ClusterSnapshot {
    /// The members according to the failure detector.
    pub members: MemberTable,
    /// The layouts and peer states used to route requests.
    pub view: Arc<View>,
    /// The layout change progress of each node in the live layouts.
    pub trackers: BTreeMap<NodeId, LayoutTracker>,
    /// The error that requires this node to stop, if any.
    pub halted: Option<ServeError>,
    /// The error that currently prevents saving the layouts, if any.
    pub persist_stall: Option<String>,
    /// This node's copy of the policies.
    pub policies: Arc<Policies>,
    /// Whether the node can authenticate clients: it has users or tokens, or may assume that none exist.
    pub credentials_synced: bool,
}

impl ClusterSnapshot {
    /// Returns whether `node` is reachable or in a layout. The failure detector keeps every former member, so all
    /// other nodes would be dialed forever.
    pub(crate) fn needs_connection(&self, node: NodeId) -> bool {
        let layouts = &self.view.layouts;
        self.members.get(&node).is_some_and(|member| member.state.is_reachable())
            || layouts.versions.iter().chain(&layouts.ending).any(|layout| layout.node(node).is_some())
    }

    /// Returns the snapshot used at startup, before any member is known.
    pub fn initial(view: Arc<View>) -> Self {
        let knows_clients = view.layout().nodes.iter().all(|node| node.id == view.me);
        Self {
            members: MemberTable::default(),
            view,
            trackers: BTreeMap::new(),
            halted: None,
            persist_stall: None,
            policies: Arc::default(),
            credentials_synced: knows_clients,
        }
    }
}
