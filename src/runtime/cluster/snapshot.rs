//! The cluster state that the control thread publishes to the rest of the node.

use super::node_settings::NodeSettings;
use super::settings::{ClusterSettings, ComparedNode, SettingConflict, check_secret, differences};
use dunlin_api::{Blocked, SettingDifference};
use dunlin_core::control::View;
use dunlin_core::membership::MemberTable;
use dunlin_core::replication::LayoutTracker;
use dunlin_host::process::error::ServeError;
use dunlin_model::base::NodeId;
use dunlin_model::policy::{PeerRules, Policies};
use dunlin_model::ring::Layout;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Replaces the trackers in the published snapshot. Only admin requests read them, so no receiver is woken.
pub fn update_trackers(snapshots: &watch::Sender<Arc<ClusterSnapshot>>, trackers: BTreeMap<NodeId, LayoutTracker>) {
    snapshots.send_if_modified(|snapshot| {
        if snapshot.trackers != trackers {
            Arc::make_mut(snapshot).trackers = trackers;
        }
        false
    });
}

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
    /// The settings that the nodes have published in `policies`.
    pub settings: Arc<ClusterSettings>,
    /// The settings of this process, which it may not have published yet.
    pub own_settings: Arc<NodeSettings>,
    /// Whether the node has received its peers' policies, or has stopped waiting for them.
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

    /// Returns whether `node` is revoked, unreachable and in no layout.
    pub(crate) fn is_former_member(&self, node: NodeId) -> bool {
        !self.needs_connection(node) && self.is_revoked(node)
    }

    /// Returns the revoked members outside the newest layout, including those that still seem reachable.
    pub(crate) fn removed_nodes(&self) -> impl Iterator<Item = NodeId> {
        let members = self.members.values().map(|member| member.identity.node);
        members.filter(|node| self.view.layouts.newest().node(*node).is_none() && self.is_revoked(*node))
    }

    fn is_revoked(&self, node: NodeId) -> bool {
        self.policies.get(&PeerRules::revocation_name(node)).is_some()
    }

    /// Returns the nodes that are down and keep a layout change in progress from finishing.
    pub fn layout_blocked(&self) -> Option<Blocked> {
        Blocked::by(&self.view.blocking_nodes(&self.trackers))
    }

    /// Returns the settings of a node, if they are known.
    pub fn settings_of(&self, node: NodeId) -> Option<&NodeSettings> {
        if node == self.view.me { Some(&self.own_settings) } else { self.settings.get(node) }
    }

    /// Returns the names of the nodes of the newest layout, and of the other members that are up.
    pub fn current_nodes(&self) -> BTreeMap<NodeId, &str> {
        let up = self.members.iter().filter(|(id, _)| self.view.is_up(**id));
        let placed = self.view.layouts.newest().nodes.iter().map(|node| (node.id, node.name.as_str()));
        up.map(|(id, member)| (*id, member.identity.name.as_str())).chain(placed).collect()
    }

    /// Returns the settings that differ between the current nodes.
    pub(crate) fn setting_differences(&self) -> Vec<SettingDifference> {
        differences(&self.compared_nodes())
    }

    /// Describes each default quorum of a namespace or node that exceeds the replicas of `layout`, which is the newest
    /// layout or its successor.
    pub fn quorums_above(&self, layout: &Layout) -> Vec<String> {
        let mut quorums = Vec::new();
        for (prefix, namespace) in self.view.namespaces.iter() {
            for (name, quorum) in [("r", namespace.r), ("w", namespace.w)] {
                if let Some(quorum) = quorum
                    && quorum.of(layout.copies()).is_none()
                {
                    quorums.push(format!("namespace {prefix:?} has {name} = {quorum}"));
                }
            }
        }
        for (id, node) in self.current_nodes() {
            let is_leaving = self.view.layouts.newest().node(id).is_some() && layout.node(id).is_none();
            let Some(settings) = self.settings_of(id) else { continue };
            for (name, quorum) in settings.quorums() {
                if !is_leaving && quorum.of(layout.copies()).is_none() {
                    quorums.push(format!("node {node} has {name} = {quorum}"));
                }
            }
        }
        quorums
    }

    /// Returns a warning for each default quorum that requests cannot use in full.
    pub(crate) fn limited_quorums(&self) -> Vec<String> {
        let newest = self.view.layouts.newest();
        let replicas = newest.copies();
        let warning = |quorum| {
            format!("{quorum}, but that quorum is limited to the number of replicas, {replicas}; add nodes or lower it")
        };
        self.quorums_above(newest).into_iter().map(warning).collect()
    }

    /// Fails if this node has another secret than most nodes.
    pub fn check_secret(&self) -> Result<(), SettingConflict> {
        check_secret(&self.own_settings, &self.compared_nodes(), self.current_nodes().len())
    }

    /// Like [`Self::check_secret`], but does not rely on the nodes that are down, which may start with a new secret.
    pub fn check_secret_of_running_nodes(&self) -> Result<(), SettingConflict> {
        let mut running = self.compared_nodes();
        running.retain(|node| node.running_since.is_some());
        check_secret(&self.own_settings, &running, self.current_nodes().len())
    }

    /// Returns the position in `cluster.secret_file` of the first secret that all current nodes accept, or else 0.
    pub fn common_secret(&self) -> usize {
        let nodes = self.compared_nodes();
        let is_common = |secret| nodes.iter().all(|node| node.settings.secrets().contains(secret));
        self.own_settings.secrets().iter().position(is_common).unwrap_or(0)
    }

    fn compared_nodes(&self) -> Vec<ComparedNode<'_>> {
        let mut nodes = Vec::new();
        for (id, name) in self.current_nodes() {
            let Some(settings) = self.settings_of(id) else { continue };
            let capacity = self.view.layouts.newest().node(id).map_or(0, |node| node.capacity);
            let running = if self.view.is_up(id) { self.members.get(&id) } else { None };
            nodes.push(ComparedNode {
                name,
                capacity,
                running_since: running.map(|member| member.incarnation),
                secret_since: self.settings.secret_since(id, settings).unwrap_or(u64::MAX),
                settings,
            });
        }
        nodes.sort_by_key(|node| node.name);
        nodes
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
            settings: Arc::default(),
            own_settings: Arc::default(),
            credentials_synced: knows_clients,
        }
    }
}
