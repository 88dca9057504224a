//! The interface to the control plane of a node, for the clients that change its layouts.

use crate::control::{ApplyError, View};
use crate::membership::MemberTable;
use crate::replication::LayoutTracker;
use dunlin_model::base::NodeId;
use dunlin_model::policy::Policies;
use dunlin_model::ring::Layout;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A client of one node's control plane.
pub trait ControlClient: Sync {
    /// Why the node did not respond, or refuses strong keys.
    type Error: Send;

    /// Proposes `layout` as the successor of the version `expected`, and returns the response of the control plane.
    fn propose(
        &self,
        expected: u64,
        layout: Layout,
    ) -> impl Future<Output = Result<Result<(), ApplyError>, Self::Error>> + Send;

    /// Returns the latest status.
    fn status(&self) -> ControlStatus;

    /// Fails if the settings of a node do not let it vote on strong keys.
    fn check_durability(&self) -> Result<(), Self::Error>;
}

/// What the control plane knows in addition to the view.
#[derive(Debug, Clone, Default)]
pub struct ControlStatus {
    /// The node's copy of the policies.
    pub policies: Arc<Policies>,
    /// See [`View::blocking_nodes`].
    pub blocking: Vec<String>,
    /// The lowest layout version of the reachable nodes outside the layout, if there are any.
    pub gateway_version: Option<u64>,
}

impl ControlStatus {
    /// Derives the status from the state of a control plane.
    pub fn new(
        view: &View,
        members: &MemberTable,
        trackers: &BTreeMap<NodeId, LayoutTracker>,
        policies: &Arc<Policies>,
    ) -> ControlStatus {
        let newest = view.layouts.newest();
        let is_gateway = |id| newest.node(id).is_none() && !newest.fenced.contains(&id) && view.is_up(id);
        let gateways = members.iter().filter(|(id, _)| is_gateway(**id));
        ControlStatus {
            policies: Arc::clone(policies),
            blocking: view.blocking_nodes(trackers),
            gateway_version: gateways.map(|(_, member)| member.identity.layout_version).min(),
        }
    }
}
