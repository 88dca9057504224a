//! The admin service for layout changes: staging, planning and applying them.

use super::change_resolver::{ChangeResolver, layout_node};
use super::checks::{
    Force, Obstacle, check_majority, check_new_nodes, check_quorums, check_replicas, check_replication_factor,
    check_space, check_still_down, find_blocking_nodes,
};
use super::error::LayoutServiceError;
use super::staged_file::{StagedFile, dead_node};
use super::transfer_estimate::TransferEstimate;
use dunlin_api::{Applied, ChangeRequest, ClusterStatus, LayoutReport, NodeProgress, Upgraded};
use dunlin_core::control::{ApplyError, TransferMode, UpgradeError, upgrade_target};
use dunlin_core::replication::{LayoutTracker, Quorum};
use dunlin_host::data_dir::DataDir;
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_host::settings::Settings;
use dunlin_model::base::NodeId;
use dunlin_model::policy::{AfterRemoval, PeerRules};
use dunlin_model::register::revision_at;
use dunlin_model::ring::{ALL_COPIES, Change, ChangePlan, Estimates, Layout, LayoutNode, StagedChanges};
use dunlin_runtime::cluster::control_handle::ControlHandle;
use dunlin_runtime::cluster::reports::ReportExchange;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use dunlin_runtime::shard::builder::Drivers;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between attempts to apply a change while a round of actor GC replaces the layout.
const ACTOR_GC_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The replacement takes well under a second if all nodes are up. If one is down, the change would have to wait too.
const MAX_ACTOR_GC_RETRIES: u32 = 20;
/// How long an upgrade waits for all nodes to save the new cluster version.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a plan waits for the settings of a node that has just started.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(3);

/// Handles layout changes requested at this node.
///
/// Staged changes are local and durable, and last until they are applied or aborted. Operators can stage changes at
/// different nodes independently. Once one of them applies, the others get a version conflict.
#[derive(Debug)]
pub struct LayoutService {
    control: ControlHandle,
    members: watch::Receiver<Arc<ClusterSnapshot>>,
    /// Provides the partition sizes for transfer estimates.
    status: watch::Receiver<Arc<ClusterStatus>>,
    reports: Arc<ReportExchange>,
    max_transfer_rate: Option<u64>,
    /// The default R and W.
    quorums: [Quorum; 2],
    staged: Arc<StagedFile>,
}

impl LayoutService {
    /// Creates the service and loads the staged changes.
    pub(crate) fn new(
        control: ControlHandle,
        members: watch::Receiver<Arc<ClusterSnapshot>>,
        drivers: &Drivers,
        settings: &Settings,
        directory: &DataDir,
    ) -> LayoutService {
        let status = drivers.status.clone();
        let reports = Arc::clone(&drivers.reports);
        let max_transfer_rate = settings.repair.timings().max_transfer_rate;
        let defaults = &settings.defaults;
        let quorums = [defaults.r, defaults.w];
        let staged = Arc::new(StagedFile::load(directory));
        LayoutService { control, members, status, reports, max_transfer_rate, quorums, staged }
    }

    /// Returns the current layouts and the progress of each node.
    pub fn report(&self) -> LayoutReport {
        let members = self.members();
        let layouts = &members.view.layouts;
        let waiting = if layouts.newest().groups.is_empty() { waiting_nodes(&members) } else { Vec::new() };
        let trackers = members.trackers.iter().filter(|(node, _)| !layouts.declared_dead(**node));
        LayoutReport {
            layout: Layout::clone(layouts.newest()),
            live: layouts.versions.iter().map(|layout| layout.version).collect(),
            read_version: layouts.read_layout().version,
            settled: layouts.settled,
            transfers: layouts.transfers,
            nodes: trackers.map(|(node, tracker)| progress(&members, *node, tracker)).collect(),
            blocked: members.layout_blocked(),
            waiting: waiting.into_iter().map(|node| node.name).collect(),
            staged: self.staged.get(layouts.newest()),
        }
    }

    /// Stages a change in addition to those already staged.
    pub async fn stage(&self, request: &ChangeRequest) -> Result<(), LayoutServiceError> {
        let members = self.members();
        let layout = &with_current_addresses(&members);
        let change = ChangeResolver::new(&members, layout).change_of(request)?;
        if let Some(node) = dead_node(&change)
            && node == members.view.me
        {
            return Err(LayoutServiceError::Alive(layout.node(node).map(|node| node.name.clone()).unwrap_or_default()));
        }
        self.update_staged(Arc::new(layout.clone()), move |layout, staged| {
            // Changes staged before another change was applied are stale, and using them returns an error.
            let mut staged = staged.unwrap_or_else(|| StagedChanges::on(layout));
            staged.stage(layout, change)?;
            Ok(Some(staged).filter(|staged| !staged.changes.is_empty()))
        })
        .await
    }

    /// Discards the staged changes.
    pub async fn abort(&self) -> Result<(), LayoutServiceError> {
        self.update_staged(Arc::clone(self.members().view.layouts.newest()), |_, _| Ok(None)).await
    }

    /// Returns the effects of the staged changes, including the estimated data transfer.
    pub async fn plan(&self, force: Force) -> Result<ChangePlan, LayoutServiceError> {
        let (layout, next) = self.planned()?;
        let plan = self.preview(&layout, &next);
        check_still_down(&self.members().view, &self.staged.down_nodes(), &self.reports).await?;
        self.check_new_nodes(&next).await?;
        if force == Force::No {
            check_quorums(&self.members(), &next)?;
            check_replication_factor(&layout, &next)?;
            check_space(&plan, &*self.reports.collect().await)?;
        }
        Ok(plan)
    }

    async fn check_new_nodes(&self, next: &Layout) -> Result<(), Obstacle> {
        let is_awaited = |cluster: &ClusterSnapshot, id| {
            cluster.view.layouts.newest().node(id).is_none() && cluster.settings_of(id).is_none()
        };
        let mut cluster = self.members.clone();
        let published = cluster.wait_for(|cluster| !next.nodes.iter().any(|node| is_awaited(cluster, node.id)));
        // The check decides about a node whose settings are still unknown.
        let _ = tokio::time::timeout(SETTINGS_TIMEOUT, published).await;
        check_new_nodes(&self.members(), next)
    }

    fn preview(&self, layout: &Layout, next: &Layout) -> ChangePlan {
        let members = self.members();
        let view = &members.view;
        let trackers = members.trackers.iter();
        let synced: Vec<NodeId> =
            trackers.filter(|(_, tracker)| tracker.synced >= layout.version).map(|(node, _)| *node).collect();
        let reading = view.layouts.read_layout();
        let nodes = [reading, layout, next].into_iter().flat_map(|layout| &layout.nodes).map(|node| node.id);
        let down: Vec<NodeId> = nodes.filter(|node| !view.is_up(*node)).collect();
        let [reads, writes] = self.quorums.map(quorum_size);
        let partitions = layout.partitioning.count() as usize;
        let status = Arc::clone(&self.status.borrow());
        let estimate = TransferEstimate::of(&status.local_partitions, partitions, self.max_transfer_rate);
        let estimates = estimate.as_ref().map(TransferEstimate::for_plan).unwrap_or_default();
        let now = Estimates { down: &down, reading: Some(reading), synced: &synced, reads, writes, ..estimates };
        ChangePlan::of(layout, next, &now)
    }

    async fn prepare_removals(
        &self,
        current: &Layout,
        next: &Layout,
        after: AfterRemoval,
        force: Force,
    ) -> Result<(), LayoutServiceError> {
        let changes = PeerRules::prepare_removals(current, next, after);
        if changes.is_empty() {
            return Ok(());
        }
        let names = changes.iter().map(|(name, _)| name.clone()).collect();
        let written = self.control.set_policies(changes).await.ok_or(LayoutServiceError::ShuttingDown)?;
        written.map_err(|error| LayoutServiceError::DiskFull(error.to_string()))?;
        // The revocations must follow even if this node is lost. The proposal itself reports a missing majority.
        if force == Force::No
            && let Some(Err(error)) = self.control.confirm_policies(names).await
        {
            tracing::warn!(%error, "a majority has not saved the list of the nodes to revoke");
        }
        Ok(())
    }

    /// Commits the staged changes and returns the new layout version. Fails if the layout has changed since they were
    /// staged. Waits for a round of actor GC that is in the way.
    pub async fn apply(&self, force: Force, after: AfterRemoval) -> Result<Applied, LayoutServiceError> {
        let plan = self.plan(force).await?;
        if force == Force::No {
            check_replicas(&plan)?;
        }
        let mut retries = 0;
        loop {
            let (current, next) = self.planned()?;
            // Further nodes may have appeared since the plan.
            self.check_new_nodes(&next).await?;
            self.prepare_removals(&current, &next, after, force).await?;
            match self.propose(next, force).await {
                Ok(version) => {
                    if let Err(error) = self.abort().await {
                        tracing::warn!(%error, "the applied changes are still staged; run `dunlin cluster abort`");
                    }
                    return Ok(self.applied(version).await);
                }
                Err(LayoutServiceError::Apply(error)) if retries < MAX_ACTOR_GC_RETRIES && is_contention(&error) => {
                    // Only a round of actor GC justifies a retry, and it first needs time to advance.
                    tokio::time::sleep(ACTOR_GC_RETRY_INTERVAL).await;
                    if self.members().view.layouts.newest().actors.is_empty() {
                        return Err(error.into());
                    }
                    retries += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Commits a layout that undoes the change in progress, and returns its version.
    pub async fn revert(&self, force: Force) -> Result<Applied, LayoutServiceError> {
        // The failure detector needs seconds to notice a node that has just failed.
        let reports = self.reports.collect_fresh().await;
        let next = self.members().view.layouts.reverted(|node| reports.of(node).is_none())?;
        Ok(self.applied(self.propose(next, force).await?).await)
    }

    async fn applied(&self, layout_version: u64) -> Applied {
        Applied { layout_version, blocked: find_blocking_nodes(layout_version, &self.members, &self.reports).await }
    }

    /// Raises the cluster version as far as all nodes support, and waits until they have saved it.
    pub async fn upgrade(&self) -> Result<Upgraded, LayoutServiceError> {
        let previous = self.members().view.layouts.newest().cluster_version.0;
        let mut retries = 0;
        while let Err(error) = self.propose_upgrade().await {
            // The restarts before an upgrade start a round of actor GC.
            if !matches!(&error, LayoutServiceError::Apply(error) if is_contention(error))
                || retries == MAX_ACTOR_GC_RETRIES
            {
                return Err(error);
            }
            retries += 1;
            tokio::time::sleep(ACTOR_GC_RETRY_INTERVAL).await;
        }
        // A repeated request waits too, because the first one may have ended unconfirmed.
        let layouts = Arc::clone(&self.members().view.layouts);
        let cluster_version = layouts.newest().cluster_version;
        let last_old = layouts.versions.iter().rfind(|layout| layout.cluster_version < cluster_version);
        let mut members = self.members.clone();
        let is_saved =
            |members: &ClusterSnapshot| last_old.is_none_or(|old| members.view.layouts.settled > old.version);
        let has_outcome = members.wait_for(|members| is_saved(members) || members.layout_blocked().is_some());
        // The check below also covers a timeout.
        let _ = tokio::time::timeout(UPGRADE_TIMEOUT, has_outcome).await;
        let members = self.members();
        if !is_saved(&members) {
            return Err(members
                .layout_blocked()
                .map_or(LayoutServiceError::UpgradeUnconfirmed, LayoutServiceError::Unfinished));
        }
        Ok(Upgraded { previous, cluster_version: cluster_version.0 })
    }

    /// Returns the layout that raises the cluster version, or `None` if no node supports a higher one. Fails while a node
    /// is down or has an older binary.
    pub async fn plan_upgrade(&self) -> Result<Option<Layout>, LayoutServiceError> {
        // The failure detector needs seconds to notice a node that has just stopped.
        let reports = self.reports.collect_fresh().await;
        let snapshot = self.members();
        let layouts = &snapshot.view.layouts;
        let Some(target) = upgrade_target(layouts, &snapshot.members, |node| reports.of(node).is_some())? else {
            return Ok(None);
        };
        // The gossip of a node that has just been downgraded may not have arrived.
        if let Some(old) = reports.nodes.iter().find(|report| report.newest_cluster_version < target.0) {
            return Err(UpgradeError::OldBinaries(old.name.clone()).into());
        }
        Ok(Some(layouts.newest().upgraded(target).map_err(ApplyError::from)?))
    }

    async fn propose_upgrade(&self) -> Result<(), LayoutServiceError> {
        let Some(next) = self.plan_upgrade().await? else { return Ok(()) };
        self.propose(next, Force::No).await.map(drop)
    }

    async fn propose(&self, next: Layout, force: Force) -> Result<u64, LayoutServiceError> {
        let view = Arc::clone(&self.members().view);
        let version = next.version;
        let mut next = view.layouts.with_needed_recovery(next, revision_at(system_wall_clock()));
        if next.strong.base_revision > view.layouts.newest().strong.base_revision {
            tracing::warn!("this change recovers the strong keys; writes that only the dead nodes have are lost");
        }
        match force {
            Force::No => check_majority(&view, &next, &*self.reports.collect().await)?,
            Force::Yes => next = next.forced(),
        }
        let result = unless_disk_full(self.members.clone(), self.control.apply(version - 1, next)).await;
        if result == Err(ApplyError::TooManyLive.into())
            && let Some(blocked) = self.members().layout_blocked()
        {
            return Err(LayoutServiceError::Blocked(blocked));
        }
        result?;
        // A forced change takes the following version if it has to finish an earlier proposal.
        Ok(if force == Force::Yes { self.members().view.layouts.newest().version } else { version })
    }

    /// Pauses or resumes the data transfers of layout changes in the whole cluster.
    pub async fn set_transfers(&self, transfers: TransferMode) -> Result<(), LayoutServiceError> {
        unless_disk_full(self.members.clone(), self.control.set_transfers(transfers)).await
    }

    /// Returns the newest layout and its successor, which has the staged changes and the waiting nodes.
    fn planned(&self) -> Result<(Layout, Layout), LayoutServiceError> {
        let members = self.members();
        let layout = with_current_addresses(&members);
        let mut staged = self.staged.get(&layout).unwrap_or_else(|| StagedChanges::on(&layout));
        // An operator who names the nodes to add or remove gets exactly those.
        // With static shards, a waiting node only makes an empty change fail with an explanation.
        let names_nodes = |change: &Change| {
            !layout.groups.is_empty()
                || !matches!(change, Change::Weight { .. } | Change::Zone { .. } | Change::Replicas(_))
        };
        if !staged.changes.iter().any(names_nodes) {
            for node in waiting_nodes(&members) {
                staged.stage(&layout, Change::Join { node })?;
            }
        }
        let next = staged.plan(&layout)?;
        let is_revoked =
            |id| layout.node(id).is_none() && members.policies.get(&PeerRules::revocation_name(id)).is_some();
        if let Some(node) = next.nodes.iter().find(|node| is_revoked(node.id)) {
            return Err(LayoutServiceError::Revoked(node.name.clone()));
        }
        Ok((layout, next))
    }

    fn members(&self) -> Arc<ClusterSnapshot> {
        Arc::clone(&self.members.borrow())
    }

    async fn update_staged(
        &self,
        layout: Arc<Layout>,
        change: impl FnOnce(&Layout, Option<StagedChanges>) -> Result<Option<StagedChanges>, LayoutServiceError>
        + Send
        + 'static,
    ) -> Result<(), LayoutServiceError> {
        let file = Arc::clone(&self.staged);
        let view = Arc::clone(&self.members().view);
        let updated = tokio::task::spawn_blocking(move || {
            file.update(&layout, |node| view.is_up(node), |staged| change(&layout, staged))
        });
        updated.await.map_err(|_| LayoutServiceError::ShuttingDown)?
    }
}

/// Returns whether another layout change was in the way.
fn is_contention(error: &ApplyError) -> bool {
    use ApplyError::{Busy, Ending, Lost, Stale, TooManyLive};
    matches!(error, Busy | Ending | Lost { .. } | Stale { .. } | TooManyLive)
}

/// Waits for the control thread's response, but fails as soon as the disk is full. The response comes only once the
/// layouts are durable, which could take indefinitely.
pub(crate) async fn unless_disk_full(
    mut members: watch::Receiver<Arc<ClusterSnapshot>>,
    pending: impl Future<Output = Option<Result<(), ApplyError>>>,
) -> Result<(), LayoutServiceError> {
    if members.borrow().view.is_removed() {
        return Err(LayoutServiceError::ShuttingDown);
    }
    if let Some(why) = members.borrow().persist_stall.clone() {
        return Err(LayoutServiceError::DiskFull(why));
    }
    tokio::select! {
        biased;
        response = pending => Ok(response.ok_or(LayoutServiceError::Interrupted)??),
        Ok(_) = members.wait_for(|members| members.persist_stall.is_some()) => Err(LayoutServiceError::Stalled),
    }
}

/// Converts a quorum to the copy count used in plans, or `None` for a majority.
fn quorum_size(quorum: Quorum) -> Option<usize> {
    match quorum {
        Quorum::Majority | Quorum::LocalMajority => None,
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

/// Returns the newest layout with the addresses that its nodes advertise now, so that a new node can take an address
/// that another node has left.
fn with_current_addresses(members: &ClusterSnapshot) -> Layout {
    let mut layout = Layout::clone(members.view.layouts.newest());
    for node in &mut layout.nodes {
        if let Some(member) = members.members.get(&node.id) {
            node.address.clone_from(&member.identity.peer_address);
            node.membership_address.clone_from(&member.identity.membership_address);
        }
    }
    layout
}

/// Returns the reachable members that have never been in the layout and are not gateways, sorted by name.
fn waiting_nodes(members: &ClusterSnapshot) -> Vec<LayoutNode> {
    let layout = members.view.layouts.newest();
    let reachable = members.members.values().filter(|member| member.state.is_reachable());
    let mut nodes: Vec<LayoutNode> = reachable.map(|member| layout_node(&member.identity)).collect();
    nodes.retain(|node| node.capacity > 0 && layout.node(node.id).is_none() && !layout.departed.contains(&node.id));
    let revoked = PeerRules::of(&members.policies).revoked;
    nodes.retain(|node| !revoked.contains_key(&node.id));
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::control::{LayoutReplicator, LayoutTimings, View};
    use dunlin_model::base::Random;

    #[tokio::test]
    async fn request_fails_instead_of_waiting_on_a_full_disk() {
        let state = serde_json::from_str(include_str!("../../../tests/golden/layouts-1.json")).unwrap();
        let replicator = LayoutReplicator::new(NodeId(1), LayoutTimings::default(), state, Random::from_seed(1));
        let (sender, members) =
            watch::channel(Arc::new(ClusterSnapshot::initial(Arc::new(View::initial(NodeId(1), &replicator)))));
        let done = || async { Some(Ok(())) };
        assert!(unless_disk_full(members.clone(), done()).await.is_ok());
        assert_eq!(unless_disk_full(members.clone(), async { None }).await, Err(LayoutServiceError::Interrupted));
        let fills_the_disk = async {
            sender.send_modify(|members| Arc::make_mut(members).persist_stall = Some("full".into()));
            std::future::pending().await
        };
        assert!(matches!(unless_disk_full(members.clone(), fills_the_disk).await, Err(LayoutServiceError::Stalled)));
        assert!(matches!(unless_disk_full(members, done()).await, Err(LayoutServiceError::DiskFull(_))));
    }
}
