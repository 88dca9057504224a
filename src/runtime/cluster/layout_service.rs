//! Where operators change the layout: what is staged at this node, what it means, and the way to put it in force.

use super::control_handle::ControlHandle;
use super::snapshot::ClusterSnapshot;
use super::transfer_estimate::TransferEstimate;
use crate::base::NodeId;
use crate::membership::Identity;
use crate::node::{ApplyError, TransferMode};
use crate::replication::{LayoutTracker, Quorum};
use crate::ring::{
    ALL_COPIES, Change, ChangeError, ChangePlan, Departure, Estimates, Layout, LayoutNode, StagedChanges,
};
use crate::runtime::settings::Settings;
use crate::runtime::telemetry::status::ClusterStatus;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;

/// One node's desk. What is staged lies there until it is applied, aborted or the node restarts; other nodes know nothing of
/// it. Two operators at two desks do not get in each other's way before one of them applies: the other is told then.
#[derive(Debug)]
pub struct LayoutService {
    control: ControlHandle,
    members: watch::Receiver<Arc<ClusterSnapshot>>,
    /// What this node holds, to judge sizes by.
    status: watch::Receiver<Arc<ClusterStatus>>,
    bootstrap_bytes_per_second: u64,
    /// R and W of requests that do not say.
    quorums: [Quorum; 2],
    staged: Mutex<Option<StagedChanges>>,
}

/// What an operator asks for: nodes by name or id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
pub enum ChangeRequest {
    /// A member that owns nothing becomes an owner.
    Join {
        /// Which.
        node: String,
        /// Where it stands; what it says of itself without this.
        zone: Option<String>,
        /// Its share; what it says of itself without this.
        capacity: Option<u32>,
    },
    /// An owner gives up all it has.
    Leave {
        /// Which.
        node: String,
        /// It never comes back: nobody waits for it.
        #[serde(default)]
        dead: bool,
    },
    /// A member takes an owner's place.
    Replace {
        /// Who goes.
        node: String,
        /// Who comes.
        by: String,
        /// The old one never comes back: nobody waits for it.
        #[serde(default)]
        dead: bool,
    },
    /// An owner's share.
    Weight {
        /// Whose.
        node: String,
        /// At least 1.
        capacity: u32,
    },
    /// Where an owner stands.
    Zone {
        /// Which.
        node: String,
        /// Where.
        zone: String,
    },
    /// N.
    Replicas {
        /// How many.
        replicas: usize,
    },
}

/// The layouts as this node knows them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LayoutReport {
    /// The newest.
    pub layout: Layout,
    /// The versions that writes go to.
    pub live: Vec<u64>,
    /// The version that reads go by.
    pub reading: u64,
    /// The version that every node has acknowledged.
    pub settled: u64,
    /// Whether data are transferred.
    pub transfers: TransferMode,
    /// How far each node has come.
    pub nodes: Vec<NodeProgress>,
    /// What is staged here.
    pub staged: Option<StagedChanges>,
}

/// How far a node has come with the layouts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProgress {
    /// Its name.
    pub name: String,
    /// It routes by this version.
    pub acknowledged: u64,
    /// Its data of this version are complete.
    pub synced: u64,
    /// It reads by this version.
    pub sync_acknowledged: u64,
    /// Does it answer?
    pub up: bool,
}

/// Why a request of an operator is not done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutServiceError {
    /// No such node.
    #[error("there is no node {name:?}; there are {known}")]
    Unknown {
        /// As asked for.
        name: String,
        /// Those that could have been meant.
        known: String,
    },
    /// The node asked is to be declared dead.
    #[error("{0:?} is the node that you ask, so it is not dead; let it leave, or ask another node")]
    Alive(String),
    /// The change is impossible.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// It is not in force.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The node has no room for its layouts; nothing was done.
    #[error("this node cannot keep the layouts ({0}); nothing was done, ask another")]
    DiskFull(String),
    /// It has run out of room in the middle.
    #[error("this node has no room for the layouts; what was asked may take effect when it has. Look at another node")]
    Stalled,
    /// The node is ending.
    #[error("this node is ending; ask another")]
    ShuttingDown,
}

impl LayoutService {
    /// With nothing on it. What this node holds, sizes are judged by.
    pub(crate) fn new(
        control: ControlHandle,
        members: watch::Receiver<Arc<ClusterSnapshot>>,
        status: watch::Receiver<Arc<ClusterStatus>>,
        settings: &Settings,
    ) -> LayoutService {
        let (fill_bytes_per_second, defaults) = (settings.repair.bootstrap_rate.0, &settings.defaults);
        let quorums = [defaults.r, defaults.w];
        LayoutService {
            control,
            members,
            status,
            bootstrap_bytes_per_second: fill_bytes_per_second,
            quorums,
            staged: Mutex::new(None),
        }
    }

    /// The layouts as they are.
    pub fn report(&self) -> LayoutReport {
        let members = self.members();
        let layouts = &members.view.layouts;
        LayoutReport {
            layout: Layout::clone(layouts.newest()),
            live: layouts.versions.iter().map(|layout| layout.version).collect(),
            reading: layouts.reading().version,
            settled: layouts.settled,
            transfers: layouts.transfers,
            nodes: members.trackers.iter().map(|(node, tracker)| progress(&members, *node, tracker)).collect(),
            staged: self.staged().clone(),
        }
    }

    /// Adds a change to those that are staged.
    pub fn stage(&self, request: &ChangeRequest) -> Result<(), LayoutServiceError> {
        let members = self.members();
        let layout = members.view.layouts.newest();
        let change = change_of(&members, layout, request)?;
        if let Change::Leave { node, declared: Departure::Dead }
        | Change::Replace { old: node, declared: Departure::Dead, .. } = &change
            && *node == members.view.me
        {
            return Err(LayoutServiceError::Alive(
                layout.node(*node).map(|node| node.name.clone()).unwrap_or_default(),
            ));
        }
        let mut staged = self.staged();
        // What was staged on an older version is void, and is said to be when it is looked at.
        staged.get_or_insert_with(|| StagedChanges::on(layout)).stage(layout, change)?;
        Ok(())
    }

    /// Forgets what is staged.
    pub fn abort(&self) {
        *self.staged() = None;
    }

    /// What the staged changes mean.
    pub fn plan(&self) -> Result<ChangePlan, LayoutServiceError> {
        let (layout, next) = self.planned()?;
        let members = self.members();
        let (view, trackers) = (&members.view, members.trackers.iter());
        let synced: Vec<NodeId> =
            trackers.filter(|(_, tracker)| tracker.synced >= layout.version).map(|(node, _)| *node).collect();
        let reading = view.layouts.reading();
        let nodes = [reading, &layout, &next].into_iter().flat_map(|layout| &layout.nodes).map(|node| node.id);
        let down: Vec<NodeId> = nodes.filter(|node| !view.is_up(*node)).collect();
        let [reads, writes] = self.quorums.map(quorum_size);
        let partitions = layout.partitioning.count() as usize;
        let status = Arc::clone(&self.status.borrow());
        let estimate = TransferEstimate::of(&status.holdings, partitions, self.bootstrap_bytes_per_second);
        let estimates = estimate.as_ref().map(TransferEstimate::for_plan).unwrap_or_default();
        let now = Estimates { down: &down, reading: Some(reading), synced: &synced, reads, writes, ..estimates };
        Ok(ChangePlan::of(&layout, &next, &now))
    }

    /// Puts them in force, if the version that they were staged on still is. The number of the new version.
    pub async fn apply(&self) -> Result<u64, LayoutServiceError> {
        let (layout, next) = self.planned()?;
        let version = next.version;
        unless_disk_full(self.members.clone(), self.control.apply(layout.version, next)).await?;
        self.abort();
        Ok(version)
    }

    /// Stops the transfers of changes in the whole cluster, or lets them go on.
    pub async fn set_transfers(&self, transfers: TransferMode) -> Result<(), LayoutServiceError> {
        unless_disk_full(self.members.clone(), self.control.set_transfers(transfers)).await
    }

    fn planned(&self) -> Result<(Arc<Layout>, Layout), LayoutServiceError> {
        let layout = Arc::clone(self.members().view.layouts.newest());
        let staged = self.staged().clone().ok_or(ChangeError::NothingStaged)?;
        let next = staged.plan(&layout)?;
        Ok((layout, next))
    }

    fn members(&self) -> Arc<ClusterSnapshot> {
        Arc::clone(&self.members.borrow())
    }

    /// Whoever panicked with the desk in hand has left it as it was: every change of it is one assignment.
    fn staged(&self) -> std::sync::MutexGuard<'_, Option<StagedChanges>> {
        self.staged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The control answers when its layouts are durable, and no operator is to wait for a full disk.
async fn unless_disk_full(
    mut members: watch::Receiver<Arc<ClusterSnapshot>>,
    asking: impl Future<Output = Option<Result<(), ApplyError>>>,
) -> Result<(), LayoutServiceError> {
    if let Some(why) = members.borrow().persist_stall.clone() {
        return Err(LayoutServiceError::DiskFull(why));
    }
    tokio::select! {
        biased;
        answer = asking => Ok(answer.ok_or(LayoutServiceError::ShuttingDown)??),
        Ok(_) = members.wait_for(|members| members.persist_stall.is_some()) => Err(LayoutServiceError::Stalled),
    }
}

/// How many copies a quorum is of any N, as a plan wants it; none for a majority.
fn quorum_size(quorum: Quorum) -> Option<usize> {
    match quorum {
        Quorum::Majority => None,
        Quorum::All => Some(ALL_COPIES),
        Quorum::Count(count) => Some(count.into()),
    }
}

fn progress(members: &ClusterSnapshot, node: NodeId, tracker: &LayoutTracker) -> NodeProgress {
    let LayoutTracker { acknowledged, synced, sync_acknowledged, closed: _ } = *tracker;
    let layouts = &members.view.layouts.versions;
    let known = layouts.iter().rev().find_map(|layout| layout.node(node)).map(|node| node.name.clone());
    let up = members.view.is_up(node);
    NodeProgress { name: known.unwrap_or_else(|| node.to_string()), acknowledged, synced, sync_acknowledged, up }
}

fn change_of(
    members: &ClusterSnapshot,
    layout: &Layout,
    request: &ChangeRequest,
) -> Result<Change, LayoutServiceError> {
    let declared = |dead: bool| if dead { Departure::Dead } else { Departure::Alive };
    Ok(match request {
        ChangeRequest::Join { node, zone, capacity } => {
            let mut node = unassigned_member(members, layout, node)?;
            node.zone = zone.clone().unwrap_or(node.zone);
            node.capacity = capacity.unwrap_or(node.capacity);
            Change::Join { node }
        }
        ChangeRequest::Leave { node, dead } => {
            let leaving = if *dead { leaving(members, node) } else { None };
            Change::Leave { node: leaving.map_or_else(|| owner(layout, node), Ok)?, declared: declared(*dead) }
        }
        ChangeRequest::Replace { node, by, dead } => {
            let (old, new) = (owner(layout, node)?, unassigned_member(members, layout, by)?);
            Change::Replace { old, new, declared: declared(*dead) }
        }
        ChangeRequest::Weight { node, capacity } => Change::Weight { node: owner(layout, node)?, capacity: *capacity },
        ChangeRequest::Zone { node, zone } => Change::Zone { node: owner(layout, node)?, zone: zone.clone() },
        ChangeRequest::Replicas { replicas } => Change::Replicas(*replicas),
    })
}

/// A node that has left with the change before, and is still waited for.
fn leaving(members: &ClusterSnapshot, name: &str) -> Option<NodeId> {
    let layouts = &members.view.layouts;
    let older = layouts.versions.iter().flat_map(|layout| &layout.nodes);
    let mut gone = older.filter(|node| layouts.newest().node(node.id).is_none());
    gone.find(|node| node.name == name || Some(node.id) == name.parse().ok()).map(|node| node.id)
}

/// A node of the layout.
fn owner(layout: &Layout, name: &str) -> Result<NodeId, LayoutServiceError> {
    let found = layout.node_named(name).or_else(|| name.parse().ok().and_then(|id| layout.node(id)));
    found.map(|node| node.id).ok_or_else(|| {
        let mut known: Vec<&str> = layout.nodes.iter().map(|node| node.name.as_str()).collect();
        known.sort_unstable();
        LayoutServiceError::Unknown { name: name.into(), known: known.join(", ") }
    })
}

/// A member that is not in the layout, as it says of itself.
fn unassigned_member(members: &ClusterSnapshot, layout: &Layout, name: &str) -> Result<LayoutNode, LayoutServiceError> {
    let id = name.parse::<NodeId>().ok();
    let all: Vec<&Identity> = members.members.values().map(|member| &*member.identity).collect();
    let fits = |identity: &Identity| identity.name == name || Some(identity.node) == id;
    let outside: Vec<&Identity> = all.iter().copied().filter(|identity| layout.node(identity.node).is_none()).collect();
    // One that is in the layout is refused by name when it is staged.
    let found = outside.iter().chain(&all).copied().find(|identity| fits(identity));
    let identity = found.ok_or_else(|| {
        let known: Vec<&str> = outside.iter().map(|identity| identity.name.as_str()).collect();
        let known = if known.is_empty() { "none outside the layout".into() } else { known.join(", ") };
        LayoutServiceError::Unknown { name: name.into(), known }
    })?;
    Ok(LayoutNode {
        id: identity.node,
        name: identity.name.clone(),
        zone: identity.zone.clone(),
        capacity: identity.capacity,
        address: identity.peer_address.clone(),
        membership_address: identity.membership_address.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Random;
    use crate::node::{LayoutReplicator, LayoutTimings, View};

    #[tokio::test]
    async fn no_operator_waits_for_a_full_disk() {
        let state = serde_json::from_str(include_str!("../../../tests/golden/layouts-2.json")).unwrap();
        let keeper = LayoutReplicator::new(NodeId(1), LayoutTimings::default(), state, Random::from_seed(1));
        let (tell, members) =
            watch::channel(Arc::new(ClusterSnapshot::initial(Arc::new(View::initial(NodeId(1), &keeper)))));
        let done = || async { Some(Ok(())) };
        assert!(unless_disk_full(members.clone(), done()).await.is_ok());
        let fills_the_disk = async {
            tell.send_modify(|members| Arc::make_mut(members).persist_stall = Some("full".into()));
            std::future::pending().await
        };
        assert!(matches!(unless_disk_full(members.clone(), fills_the_disk).await, Err(LayoutServiceError::Stalled)));
        assert!(matches!(unless_disk_full(members, done()).await, Err(LayoutServiceError::DiskFull(_))));
    }
}
