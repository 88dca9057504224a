//! The cluster state that the control thread publishes to the rest of the node.

use crate::base::NodeId;
use crate::membership::MemberTable;
use crate::node::View;
use crate::policy::Policies;
use crate::replication::LayoutTracker;
use crate::runtime::process::error::ServeError;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long the node has to do with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lifecycle {
    /// It is a member.
    Running,
    /// It says goodbye: nobody asks it for anything new.
    Leaving,
    /// Nobody here needs to know of the others any more.
    Stopped,
}

/// Everyone known, as one snapshot.
#[derive(Debug, Clone)]
pub(crate) struct ClusterSnapshot {
    pub(crate) members: MemberTable,
    /// What requests are routed by.
    pub(crate) view: Arc<View>,
    /// How far the nodes of the live layouts have come.
    pub(crate) trackers: BTreeMap<NodeId, LayoutTracker>,
    /// Why this node must stop, if it must.
    pub(crate) halted: Option<ServeError>,
    /// Why it cannot keep the layouts for now, if it cannot.
    pub(crate) persist_stall: Option<String>,
    /// Whom the cluster lets in, as far as this node knows.
    pub(crate) policies: Arc<Policies>,
    /// Does it know anybody, or for certain that the cluster does not?
    pub(crate) credentials_synced: bool,
}

impl ClusterSnapshot {
    /// Nobody is known yet.
    pub(crate) fn initial(view: Arc<View>) -> Self {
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
