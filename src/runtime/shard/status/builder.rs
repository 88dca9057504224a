//! Builds the [`ClusterStatus`] and decides whether the node is ready for clients.

use super::vote_readiness::VoteReadiness;
use crate::cluster::availability::unavailable;
use crate::cluster::backups::last_backups;
use crate::cluster::restores::restore_ids;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::telemetry::progress::{ProgressTracker, time_left};
use dunlin_api::{
    Blocked, BootstrapStatus, ClusterStatus, ClusterVersions, Consistency, HintStatus, MemberAddresses, MemberState,
    MemberStatus, NodeStatus, PartitionRow, PartitionStatus, SettingDifference, StoredBytes, TransferStatus,
};
use dunlin_core::control::{LayoutFreshness, StoreCheck, TransferMode, View};
use dunlin_core::membership::Member;
use dunlin_core::node::{PartitionReport, Transfer};
use dunlin_host::data_dir::removal::REMOVAL_ADVICE;
use dunlin_model::base::{NodeId, majority};
use dunlin_model::causal::Actor;
use dunlin_model::ring::{LayoutNode, PartitionId};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A node is not ready if bootstrapping makes no progress for this long. A failed source is normally detected and
/// replaced within ten seconds.
const TRANSFER_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The nodes that block a layout change are logged once they have been the same for this long. A node that has just
/// started needs time to connect to its peers, and must not advise declaring them dead.
const BLOCKED_WARNING_DELAY: Duration = Duration::from_secs(10);

/// Decides when to log the nodes that block a layout change.
#[derive(Debug, Default)]
struct BlockedWarning {
    blocked: Option<Blocked>,
    /// `None` once the delay has passed.
    due_at: Option<Instant>,
}

impl BlockedWarning {
    /// Records the current state, and returns it if it must be logged now.
    fn update(&mut self, blocked: Option<Blocked>, now: Instant) -> Option<&Blocked> {
        if blocked != self.blocked {
            self.blocked = blocked;
            self.due_at = Some(now + BLOCKED_WARNING_DELAY);
        }
        self.due_at.take_if(|due_at| *due_at <= now)?;
        self.blocked.as_ref()
    }
}

/// Combines the shards' status with the cluster snapshot.
#[derive(Debug)]
pub(in crate::shard) struct StatusBuilder {
    members: Arc<ClusterSnapshot>,
    node: NodeStatus,
    rows: Arc<Vec<PartitionRow>>,
    rows_version: u64,
    progress: ProgressTracker,
    /// The setting `cluster.consistency`. With [`Consistency::Strong`], the node is not ready until all keys are strong.
    consistency: Consistency,
    votes: VoteReadiness,
    setting_differences: Vec<SettingDifference>,
    limited_quorums: Vec<String>,
    blocked_warning: BlockedWarning,
}

impl StatusBuilder {
    /// Creates a builder. The placement table is large, so it is cached per layout version.
    pub(in crate::shard) fn new(view: &Arc<View>, name: &str, consistency: Consistency) -> Self {
        let rows = rows_of(view);
        let node = NodeStatus { id: view.me, name: name.to_owned() };
        let members = Arc::new(ClusterSnapshot::initial(Arc::clone(view)));
        Self {
            members,
            node,
            rows,
            rows_version: view.layout().version,
            progress: ProgressTracker::default(),
            consistency,
            votes: VoteReadiness::default(),
            setting_differences: Vec::new(),
            limited_quorums: Vec::new(),
            blocked_warning: BlockedWarning::default(),
        }
    }

    /// Sets the cluster snapshot to report, and returns the previous one. Logs changes of the settings that differ.
    pub(in crate::shard) fn replace_snapshot(&mut self, snapshot: Arc<ClusterSnapshot>) -> Arc<ClusterSnapshot> {
        let differences = snapshot.setting_differences();
        for difference in differences.iter().filter(|difference| !self.setting_differences.contains(difference)) {
            tracing::warn!("{difference}; give all nodes the same value");
        }
        if differences.is_empty() && !self.setting_differences.is_empty() {
            tracing::info!("the settings of all nodes agree again");
        }
        self.setting_differences = differences;
        let limited_quorums = snapshot.limited_quorums();
        if limited_quorums != self.limited_quorums {
            for warning in &limited_quorums {
                tracing::warn!("{warning}");
            }
            self.limited_quorums = limited_quorums;
        }
        std::mem::replace(&mut self.members, snapshot)
    }

    /// Builds the current status, and logs the nodes that block a layout change.
    pub(in crate::shard) fn status(
        &mut self,
        view: &View,
        node: &dunlin_core::node::NodeStatus,
        local_partitions: Arc<Vec<PartitionStatus>>,
    ) -> ClusterStatus {
        if self.rows_version != view.layout().version {
            self.rows = rows_of(view);
            self.rows_version = view.layout().version;
        }
        let members: Vec<MemberStatus> =
            self.members.members.values().map(|member| member_status(member, view, &self.members)).collect();
        let actors =
            self.members.members.values().map(|m| (Actor(m.identity.actor), m.identity.name.clone())).collect();
        let transfers: Vec<TransferStatus> = node.transfers.iter().map(|of| self.transfer(of)).collect();
        let bootstrap = self.progress.bootstrap(Instant::now(), node.bootstrap);
        let hints = self.progress.hints(Instant::now(), node, |id| name_of(&self.members, id));
        let mut reasons = self.reasons(view, node, &transfers, bootstrap);
        self.votes.check(node.missing_votes, Instant::now(), &mut reasons);
        let layout_blocked = self.members.layout_blocked();
        if let Some(blocked) = self.blocked_warning.update(layout_blocked.clone(), Instant::now()) {
            tracing::warn!("the layout change is {blocked}");
        }
        ClusterStatus {
            node: self.node.clone(),
            cluster_id: view.layout().cluster.to_string(),
            transfers,
            transfers_paused: view.layouts.transfers == TransferMode::Paused,
            transfer_idle_seconds: node.transfer_idle.as_secs(),
            members: members.into_iter().chain(self.unseen_members(view)).collect(),
            layout_version: view.layout().version,
            cluster_version: view.layouts.newest().cluster_version.0,
            live_layouts: view.layouts.versions.len(),
            layout_nodes: view.layouts.newest().nodes.len(),
            partitions: view.layout().partitioning.count(),
            replicas: view.layout().copies(),
            stored_bytes: stored_bytes(&local_partitions, &hints),
            hints,
            bootstrap,
            partitions_bootstrapping: node.bootstrapping.iter().map(|partition| partition.0).collect(),
            missing_votes: node.missing_votes,
            memory: None,
            directory_bytes: Default::default(),
            unavailable: unavailable(view, node),
            full_nodes: view.full.iter().map(|node| name_of(&self.members, *node)).collect(),
            slow_nodes: view.slow.iter().map(|node| name_of(&self.members, *node)).collect(),
            removed_nodes: self.members.removed_nodes().map(|node| node.to_string()).collect(),
            disk_stalled: node.is_disk_stalled,
            local_quorum_default: false,
            setting_differences: self.setting_differences.clone(),
            limited_quorums: self.limited_quorums.clone(),
            layout_blocked,
            encrypted: self.members.settings.is_encrypted() || self.members.own_settings.is_encrypted(),
            unfinished_restores: restore_ids(&self.members.policies),
            last_backups: last_backups(&self.members.policies),
            certificate_problems: Vec::new(),
            outliers: Default::default(),
            busiest_callers: Vec::new(),
            ready: reasons.is_empty(),
            reasons,
            rows: Arc::clone(&self.rows),
            local_partitions,
            actors: Arc::new(actors),
        }
    }

    /// Returns the nodes of the newest layout that are missing from the member table, which a restart empties.
    fn unseen_members(&self, view: &View) -> impl Iterator<Item = MemberStatus> {
        let is_unseen = |node: &&LayoutNode| node.id != view.me && self.members.members.get(&node.id).is_none();
        view.layouts.newest().nodes.iter().filter(is_unseen).map(|node| MemberStatus {
            name: node.name.clone(),
            id: node.id,
            state: MemberState::Down,
            addresses: MemberAddresses {
                peer: node.address.clone(),
                membership: node.membership_address.clone(),
                http: String::new(),
            },
            zone: node.zone.clone(),
            capacity: u64::from(node.capacity),
            incarnation: 0,
            version: String::new(),
            cluster_versions: None,
            clock_skew_ms: None,
        })
    }

    /// Returns the reasons why the node is not ready to serve clients.
    fn reasons(
        &self,
        view: &View,
        node: &dunlin_core::node::NodeStatus,
        transfers: &[TransferStatus],
        bootstrap: Option<BootstrapStatus>,
    ) -> Vec<String> {
        let mut reasons = Vec::new();
        let up = view.layout().nodes.iter().filter(|n| view.is_up(n.id)).count();
        let all = view.layout().nodes.len();
        let needed = majority(view.layout().copies());
        if up < needed && !reaches_local_quorum(view) {
            reasons.push(format!("{up} of {all} nodes are reachable, but a quorum needs {needed}"));
        }
        match view.store_check {
            StoreCheck::Confirmed => {}
            StoreCheck::Removed => return vec![REMOVAL_ADVICE.into()],
            StoreCheck::Pending | StoreCheck::Unconfirmed => {
                reasons.push("peers have not confirmed yet that the data directory is up to date".into());
            }
            StoreCheck::RolledBack(_) => reasons.push("the data directory was rolled back".into()),
        }
        if view.layouts.freshness == LayoutFreshness::Unknown {
            reasons.push("the disk is new or restored, and no peer has confirmed the current layout yet".into());
        }
        if node.is_disk_stalled {
            reasons.push("the disk is stalled: a write, fsync or read has not completed for seconds".into());
        }
        if view.time.is_measuring {
            reasons.push("the clock has not been compared with the peers' clocks yet".into());
        }
        if !self.members.credentials_synced {
            reasons.push("users and tokens are not synchronized yet".into());
        }
        // After a crash, only the saved settings show that this node's secret is older than a damaged one.
        if self.members.settings.get(view.me).is_none() {
            reasons.push("the node has not published its settings yet".into());
        }
        if let Err(conflict) = self.members.check_secret() {
            reasons.push(conflict.to_string());
        }
        if self.consistency == Consistency::Strong && !view.layouts.oldest().is_strong(b"") {
            reasons.push("the keys are not strong yet; that requires all nodes of the new cluster to be up".into());
        }
        reasons.extend(self.members.persist_stall.iter().map(|why| format!("cannot save the layouts: {why}")));
        // Partitions gained in a newer layout do not affect readiness, because they are not read yet.
        let bootstrapping =
            node.bootstrapping.iter().filter(|partition| view.layout().is_primary(**partition, view.me)).count();
        if bootstrapping > 0 {
            let BootstrapStatus { percent, seconds_left, .. } = bootstrap.unwrap_or_default();
            let progress = if view.layouts.transfers == TransferMode::Paused {
                format!("{percent}%, paused until `dunlin cluster resume`")
            } else {
                format!("{percent}%, {}", time_left(seconds_left))
            };
            reasons.push(format!("{bootstrapping} partitions are bootstrapping from other replicas ({progress})"));
        }
        if node.transfer_idle >= TRANSFER_STALL_TIMEOUT {
            reasons.push(stalled(node.transfer_idle, transfers));
        }
        reasons
    }

    fn transfer(&self, (owner, transfer): (&NodeId, &Transfer)) -> TransferStatus {
        let Transfer { copies, objects, bytes, retries, last_error } = *transfer;
        let last_error = last_error.map(|error| error.to_string());
        TransferStatus { owner: name_of(&self.members, *owner), copies, objects, bytes, retries, last_error }
    }
}

/// Returns whether this node's zone can serve `local_quorum` for every partition. A single replica is not enough,
/// because clients should avoid an isolated node.
fn reaches_local_quorum(view: &View) -> bool {
    let layout = view.layout();
    layout.partitioning.all().all(|partition| {
        let local = layout.local_primaries(partition, view.zone());
        let up = local.iter().filter(|owner| view.is_up(**owner)).count();
        up > 1 && up >= majority(local.len())
    })
}

/// Returns a member's name, or its id if the member is unknown.
fn name_of(snapshot: &ClusterSnapshot, id: NodeId) -> String {
    snapshot.members.get(&id).map_or_else(|| id.to_string(), |member| member.identity.name.clone())
}

/// Describes a stalled bootstrap, including the last error from each source.
fn stalled(idle: Duration, transfers: &[TransferStatus]) -> String {
    let errors = transfers.iter().filter_map(|of| Some(format!("{}: {}", of.owner, of.last_error.as_ref()?)));
    let errors: Vec<String> = errors.collect();
    let why = if errors.is_empty() { "no other replica is available as a source".into() } else { errors.join("; ") };
    format!("bootstrapping has made no progress for {} s ({why})", idle.as_secs())
}

fn rows_of(view: &View) -> Arc<Vec<PartitionRow>> {
    let layout = view.layout();
    let row = |partition| PartitionRow {
        primaries: layout.primaries(partition).to_vec(),
        fallbacks: layout.fallbacks(partition).to_vec(),
        group: layout.group_of(partition).map(|group| group.name.clone()),
    };
    Arc::new(layout.partitioning.all().map(row).collect())
}

/// Summarizes a partition report from the core.
pub(in crate::shard) fn partition_status(partition: PartitionId, report: &PartitionReport) -> PartitionStatus {
    PartitionStatus {
        partition: partition.0,
        clock: report.clock_hash,
        data: report.data_hash,
        complete: report.complete,
        residual_contexts: report.residual_contexts,
        gaps: report.clock.iter().map(|(_, counters)| counters.above().len()).sum(),
        register_entries: report.register_entries,
        keys: report.keys,
        internal_keys: report.internal_keys,
        bytes: report.bytes,
        stored: StoredBytes {
            values: report.bytes.saturating_sub(report.history_bytes + report.idempotency_bytes + report.upload_bytes),
            history: report.history_bytes,
            idempotency_records: report.idempotency_bytes,
            hints: 0,
            uploads: report.upload_bytes,
        },
    }
}

fn stored_bytes(partitions: &[PartitionStatus], hints: &[HintStatus]) -> StoredBytes {
    let mut total = StoredBytes { hints: hints.iter().map(|target| target.bytes).sum(), ..StoredBytes::default() };
    for PartitionStatus { stored, .. } in partitions {
        total.values += stored.values;
        total.history += stored.history;
        total.idempotency_records += stored.idempotency_records;
        total.uploads += stored.uploads;
    }
    total
}

fn member_status(member: &Member, view: &View, snapshot: &ClusterSnapshot) -> MemberStatus {
    let identity = &member.identity;
    // A layout change can give a node another zone and capacity than it advertises.
    let placed = view.layouts.newest().node(identity.node);
    MemberStatus {
        name: identity.name.clone(),
        id: identity.node,
        state: match member.state {
            // A revoked node cannot announce its departure, and must not count as a failure forever.
            _ if snapshot.is_former_member(identity.node) => MemberState::Left,
            dunlin_core::membership::MemberState::Alive => MemberState::Alive,
            dunlin_core::membership::MemberState::Suspect => MemberState::Suspect,
            dunlin_core::membership::MemberState::Down => MemberState::Down,
            dunlin_core::membership::MemberState::Left => MemberState::Left,
        },
        incarnation: member.incarnation,
        addresses: MemberAddresses {
            peer: identity.peer_address.clone(),
            membership: identity.membership_address.clone(),
            http: identity.http_address.clone(),
        },
        zone: placed.map_or(&identity.zone, |node| &node.zone).clone(),
        capacity: u64::from(placed.map_or(identity.capacity, |node| node.capacity)),
        version: identity.version.clone(),
        cluster_versions: Some(ClusterVersions {
            oldest: identity.cluster_versions.oldest.0,
            newest: identity.cluster_versions.newest.0,
        }),
        clock_skew_ms: view.time.skews_ms.get(&identity.node).copied(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::node_settings::NodeSettings;
    use crate::cluster::settings::ClusterSettings;
    use dunlin_core::control::{LayoutReplicator, LayoutTimings};
    use dunlin_model::base::{Random, WallTime};
    use dunlin_model::policy::Policies;

    fn view() -> Arc<View> {
        let state = serde_json::from_str(include_str!("../../../../tests/golden/layouts-1.json")).unwrap();
        let replicator = LayoutReplicator::new(NodeId(1), LayoutTimings::default(), state, Random::from_seed(1));
        Arc::new(View::initial(NodeId(1), &replicator))
    }

    #[test]
    fn only_a_node_that_stays_unreachable_is_logged_and_only_once() {
        let (mut warning, start) = (BlockedWarning::default(), Instant::now());
        let names = ["down".to_owned(), "connecting".to_owned()];
        let mut is_logged = |nodes: usize, seconds: u64| {
            warning.update(Blocked::by(names.iter().take(nodes)), start + Duration::from_secs(seconds)).is_some()
        };
        assert!(!is_logged(2, 0));
        assert!(!is_logged(1, 1));
        assert!(is_logged(1, 11));
        assert!(!is_logged(1, 30));
    }

    #[test]
    fn stalled_transfer_message_includes_source_errors() {
        let failed = TransferStatus { owner: "b".into(), last_error: Some("it is down".into()), ..Default::default() };
        let message = stalled(Duration::from_secs(75), &[TransferStatus::default(), failed]);
        assert_eq!(message, "bootstrapping has made no progress for 75 s (b: it is down)");
        assert!(stalled(Duration::from_secs(60), &[]).contains("no other replica"));
    }

    #[test]
    fn transfer_stalled_for_a_minute_makes_the_node_not_ready() {
        let view = view();
        let alarms = |seconds| {
            let node =
                dunlin_core::node::NodeStatus { transfer_idle: Duration::from_secs(seconds), ..Default::default() };
            let status = StatusBuilder::new(&view, "a", Consistency::default()).status(&view, &node, Arc::default());
            status.reasons.iter().any(|reason| reason.starts_with("bootstrapping has made no progress"))
        };
        assert_eq!([0, 59, 60].map(alarms), [false, false, true]);
    }

    #[test]
    fn node_is_not_ready_until_it_has_published_its_settings() {
        let view = view();
        let waits_after_settings_of = |node| {
            let mut policies = Policies::default();
            for (name, value) in ClusterSettings::default().changes(node, &NodeSettings::default(), 1) {
                policies.write(WallTime(1), node, &name, value).unwrap();
            }
            let settings = Arc::new(ClusterSettings::of(&policies));
            let mut builder = StatusBuilder::new(&view, "a", Consistency::default());
            builder.replace_snapshot(Arc::new(ClusterSnapshot { settings, ..ClusterSnapshot::initial(view.clone()) }));
            let status = builder.status(&view, &Default::default(), Arc::default());
            status.reasons.iter().any(|reason| reason.contains("has not published its settings"))
        };
        assert!(waits_after_settings_of(NodeId(2)));
        assert!(!waits_after_settings_of(view.me));
    }
}
