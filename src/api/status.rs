//! The status that a node reports about itself and the cluster.

use crate::admin::LastBackup;
use crate::layout::Blocked;
use dunlin_model::base::{Key, KeyPrefix, NodeId};
use dunlin_model::causal::Actor;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use utoipa::ToSchema;

/// A snapshot of the cluster as seen by this node.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// This node.
    pub node: NodeStatus,
    /// The id of the cluster, as in the `Dunlin-Cluster` header.
    pub cluster_id: String,
    /// All known members, including this node. A node of the layout that has not been heard from since this node
    /// started is down, and has no incarnation, HTTP address or version.
    pub members: Vec<MemberStatus>,
    /// The version of the current layout.
    pub layout_version: u64,
    /// The version of the message and file formats in use. `POST /admin/upgrade` raises it.
    pub cluster_version: u8,
    /// The number of layout versions that receive writes, which is above 1 during a layout change.
    #[serde(skip)]
    pub live_layouts: usize,
    /// The number of nodes in the newest layout, whether or not they are up.
    #[serde(skip)]
    pub layout_nodes: usize,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of replicas of each key (N): the replication factor, or the number of nodes if that is smaller.
    pub replicas: usize,
    /// What the live records on this node are for.
    #[serde(default)]
    pub stored_bytes: StoredBytes,
    /// The disk space of this node's data directory.
    #[serde(default)]
    pub directory_bytes: DirectoryBytes,
    /// The hints stored on this node, per target node.
    pub hints: Vec<HintStatus>,
    /// The partitions that this node is still bootstrapping (complete-replica rule).
    pub partitions_bootstrapping: Vec<u32>,
    /// The progress of bootstrapping those partitions, or null if there are none.
    #[schema(required)]
    pub bootstrap: Option<BootstrapStatus>,
    /// The data received for bootstrapping since this process started, per source node.
    pub transfers: Vec<TransferStatus>,
    /// Whether an admin has paused the bootstrap transfers of the whole cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transfers_paused: bool,
    /// Seconds since a pending bootstrap transfer last made progress.
    pub transfer_idle_seconds: u64,
    /// The number of this node's partitions in which it does not vote on strong keys. If it stays above 0 while all
    /// nodes are up and no layout change is in progress, those partitions have lost most of their voters and need a
    /// forced recovery.
    pub missing_votes: usize,
    /// The memory use of this node's store in in-memory mode, otherwise null.
    #[schema(required)]
    pub memory: Option<MemoryStatus>,
    /// Whether a write, `fsync` or read on this node has been hanging for two seconds or more.
    pub disk_stalled: bool,
    /// Whether `local_quorum` is a default of this node or of a namespace. Clients should then stay in one zone.
    pub local_quorum_default: bool,
    /// The names of the nodes that refuse puts for lack of disk space or memory.
    pub full_nodes: Vec<String>,
    /// The names of the nodes that lack CPU time, so that others coordinate in their place.
    pub slow_nodes: Vec<String>,
    /// The ids of the members that were removed or revoked. They are expected to stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_nodes: Vec<String>,
    /// The keys that this node knows to be unavailable.
    pub unavailable: Vec<Unavailable>,
    /// The unreachable nodes that a layout change in progress waits for, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout_blocked: Option<Blocked>,
    /// The settings that should be equal on all nodes, but are not.
    pub setting_differences: Vec<SettingDifference>,
    /// A warning for each default quorum of a namespace or node that exceeds the replicas. Requests use all replicas instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limited_quorums: Vec<String>,
    /// Whether any node encrypts its data at rest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// The ids of the restores that are running or were interrupted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfinished_restores: Vec<String>,
    /// The newest cluster backup of each kind and prefix.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_backups: Vec<LastBackup>,
    /// The certificates that keep a node from connecting, or soon will.
    pub certificate_problems: Vec<CertificateProblem>,
    /// The partitions of the cluster that are far larger or busier than the rest.
    pub outliers: PartitionOutliers,
    /// Up to 5 callers for each operation, the busiest first, over all nodes and the last 15 minutes. Only admins get them.
    pub busiest_callers: Vec<BusyCaller>,
    /// Whether the node is ready to serve clients.
    pub ready: bool,
    /// The reasons why the node is not ready.
    pub reasons: Vec<String>,
    /// The replica placement, indexed by partition. The length is a power of two.
    #[serde(skip)]
    pub rows: Arc<Vec<PartitionRow>>,
    /// The state of each partition for which this node is a primary.
    #[serde(skip)]
    pub local_partitions: Arc<Vec<PartitionStatus>>,
    /// The name of the node that owns each actor, as far as known from gossip.
    #[serde(skip)]
    pub actors: Arc<BTreeMap<Actor, String>>,
}

/// How often one caller has requested one operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BusyCaller {
    /// The operation, such as `get`, `delete` or `list`.
    pub operation: String,
    /// `user NAME`, `token ID`, `node admin token` or `anonymous`. Scoped tokens count for their creator.
    pub caller: String,
    /// The note of the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The number of operations, including those in batches and transactions.
    pub count: u64,
}

/// The partitions with at least ten times the average size or request rate of the others, in the last ten seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionOutliers {
    /// Up to 8 partitions, the largest first.
    pub large: Vec<LargePartition>,
    /// Up to 8 partitions, the busiest first.
    pub busy: Vec<BusyPartition>,
}

/// A partition with far more bytes or keys than the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LargePartition {
    /// The partition number.
    pub partition: u32,
    /// The stored size of one replica in bytes, including large values.
    pub bytes: u64,
    /// The number of keys.
    pub keys: u64,
    /// Its largest partition key, percent-encoded, if that has a quarter of the bytes or keys. Only admins get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub partition_key: Option<KeyPrefix>,
}

/// A partition with far more requests than the rest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BusyPartition {
    /// The partition number.
    pub partition: u32,
    /// The estimated rate of reads, writes, transactions and listings.
    pub requests_per_second: u64,
    /// The partition key or key with most of the requests, percent-encoded, if there is one. Only admins get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub partition_key: Option<KeyPrefix>,
}

impl PartitionOutliers {
    /// Removes the partition keys.
    pub fn redact(&mut self) {
        for large in &mut self.large {
            large.partition_key = None;
        }
        for busy in &mut self.busy {
            busy.partition_key = None;
        }
    }
}

/// A setting that differs between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SettingDifference {
    /// The setting's name, such as `limits.max_value_bytes`.
    pub setting: String,
    /// Two or more values.
    pub values: Vec<SettingValue>,
}

/// One value of a setting that differs between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SettingValue {
    /// A description of the value. Keys and certificates are `set` or `not set`, and secrets are numbered.
    pub value: String,
    /// The names of the nodes that have this value.
    pub nodes: Vec<String>,
}

impl fmt::Display for SettingDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |SettingValue { value, nodes }: &SettingValue| format!("{value} on {}", nodes.join(", "));
        let values: Vec<String> = self.values.iter().map(describe).collect();
        write!(f, "{} differs between nodes: {}", self.setting, values.join("; "))
    }
}

/// A peer certificate that keeps a node from connecting, or soon will.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct CertificateProblem {
    /// The affected nodes, and the cause.
    pub problem: String,
    /// The action that solves the problem.
    pub remedy: String,
}

impl fmt::Display for CertificateProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. Remedy: {}", self.problem, self.remedy)
    }
}

/// Partitions whose keys are unavailable for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Unavailable {
    /// The partition numbers in ascending order. `/cluster/ring/{key}` shows the partition of a key.
    pub partitions: Vec<u32>,
    /// The affected requests, and the cause.
    pub problem: String,
    /// The action that makes the keys available.
    pub remedy: String,
}

/// The memory use of a store in in-memory mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemoryStatus {
    /// The estimated size of the current values and hints, with their keys and indexes, in bytes.
    pub data_bytes: u64,
    /// The estimated size of the overwritten and deleted values that compaction has not removed yet, in bytes.
    pub garbage_bytes: u64,
    /// The size of the data at which puts are refused (`storage.max_memory_bytes`).
    pub limit_bytes: u64,
}

/// The size of the live records in a log by their kind, in bytes. Sizes are rounded up by at most a quarter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredBytes {
    /// Keys and their values, without the chunks of large values.
    pub values: u64,
    /// The changes in the histories of namespaces.
    pub history: u64,
    /// The outcomes of requests with an idempotency key.
    pub idempotency_records: u64,
    /// Writes that wait for other nodes.
    pub hints: u64,
    /// Unfinished uploads, and the chunks of values above 1 MiB.
    pub uploads: u64,
}

impl StoredBytes {
    /// Returns the name and the size of each kind.
    pub fn by_kind(self) -> [(&'static str, u64); 5] {
        [
            ("values", self.values),
            ("history", self.history),
            ("idempotency_records", self.idempotency_records),
            ("hints", self.hints),
            ("uploads", self.uploads),
        ]
    }
}

/// The disk space of the files in a data directory, in bytes, as `du` counts it. It is measured every few seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DirectoryBytes {
    /// The sum of the other fields.
    pub total: u64,
    /// The live records in the log. Their size is an estimate, which `stored_bytes` breaks down.
    pub live_records: u64,
    /// The rest of the log: overwritten and deleted records, and the unused ends of finished segments. Compaction frees it.
    pub reclaimable: u64,
    /// Space that is allocated for the next writes.
    pub preallocated: u64,
    /// Key files, indexes and checkpoints.
    pub indexes: u64,
    /// The file that keeps part of `storage.reserve_bytes` from other programs while the disk is nearly full.
    pub reserve: u64,
    /// State files, certificates and all other files.
    pub other: u64,
}

impl DirectoryBytes {
    /// Returns the name and the size of each part of the total.
    pub fn by_kind(self) -> [(&'static str, u64); 6] {
        [
            ("live_records", self.live_records),
            ("reclaimable", self.reclaimable),
            ("preallocated", self.preallocated),
            ("indexes", self.indexes),
            ("reserve", self.reserve),
            ("other", self.other),
        ]
    }
}

/// An inclusive range of cluster versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterVersions {
    /// The lowest version.
    pub oldest: u8,
    /// The highest version.
    pub newest: u8,
}

/// A node's id and name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// The node's id.
    #[serde(with = "as_text")]
    #[schema(value_type = String)]
    pub id: NodeId,
    /// The node's name.
    pub name: String,
}

/// A cluster member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberStatus {
    /// The member's name.
    pub name: String,
    /// The member's id.
    #[serde(with = "as_text")]
    #[schema(value_type = String)]
    pub id: NodeId,
    /// The member's state according to this node's failure detector.
    pub state: MemberState,
    /// The SWIM incarnation number, which only the member itself increases.
    pub incarnation: u64,
    /// The member's advertised addresses.
    pub addresses: MemberAddresses,
    /// The member's zone, or empty.
    pub zone: String,
    /// The relative weight of the member's share of the data.
    pub capacity: u64,
    /// The Dunlin version that the member runs.
    pub version: String,
    /// The cluster versions that the member's binary supports. Null if the member has not been seen since this node started.
    #[schema(required)]
    pub cluster_versions: Option<ClusterVersions>,
    /// How far the member's wall clock is ahead of the cluster time, in milliseconds. Negative if it is behind, and
    /// null if it has not been measured.
    #[schema(required)]
    pub clock_skew_ms: Option<i64>,
}

/// A member's state according to the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The member responds to probes.
    Alive,
    /// The member has missed probes, but can still refute the suspicion.
    Suspect,
    /// The member did not refute the suspicion in time.
    Down,
    /// The member announced that it was shutting down, or was removed.
    Left,
}

/// A member's addresses as `host:port`. Unknown addresses are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberAddresses {
    /// The address for replication traffic.
    pub peer: String,
    /// The address for membership traffic.
    pub membership: String,
    /// The address of the HTTP API.
    pub http: String,
}

/// The hints stored for one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HintStatus {
    /// The node that the hints are for.
    #[serde(with = "as_text")]
    #[schema(value_type = String)]
    pub target: NodeId,
    /// That node's name, or its id if the name is unknown.
    pub name: String,
    /// The number of hints.
    pub count: u64,
    /// The size of the hints in the log, in bytes.
    pub bytes: u64,
    /// How fast the number of hints has fallen over the last ten seconds.
    pub drained_per_second: u64,
    /// The estimated seconds until all hints are delivered, or null if their number is not falling.
    #[schema(required)]
    pub seconds_left: Option<u64>,
}

/// The progress of a node's bootstrap. The totals are estimates, which are zero until a source has responded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BootstrapStatus {
    /// The number of partitions that have become complete.
    pub partitions_done: u64,
    /// The number of partitions that are complete or still bootstrapping.
    pub partitions_total: u64,
    /// The number of keys copied.
    pub keys_done: u64,
    /// The number of keys in all of these partitions.
    pub keys_total: u64,
    /// The size of the copied keys' records, in bytes.
    pub bytes_done: u64,
    /// The size of all of these partitions, in bytes.
    pub bytes_total: u64,
    /// The share of the work that is done, from 0 to 99.
    pub percent: u64,
    /// The keys copied per second over the last ten seconds.
    pub keys_per_second: u64,
    /// The bytes copied per second over the last ten seconds.
    pub bytes_per_second: u64,
    /// The estimated seconds until the bootstrap ends, or null if it has made no recent progress.
    #[schema(required)]
    pub seconds_left: Option<u64>,
}

/// The bootstrap data received from one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferStatus {
    /// The source node's name.
    pub owner: String,
    /// The number of partitions fully copied.
    pub copies: u64,
    /// The number of objects received.
    pub objects: u64,
    /// The size of the keys and values received, in bytes.
    pub bytes: u64,
    /// The number of partition copies that were restarted.
    pub retries: u64,
    /// The reason for the most recent restart.
    #[schema(required)]
    pub last_error: Option<String>,
}

/// The nodes responsible for one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionRow {
    /// The N primary replicas, in preference order.
    pub primaries: Vec<NodeId>,
    /// The fallback nodes, in preference order.
    pub fallbacks: Vec<NodeId>,
    /// The name of the static shard that the primaries form, if the cluster has static shards.
    pub group: Option<String>,
}

/// The durable state of one partition on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionStatus {
    /// The partition number.
    pub partition: u32,
    /// A hash of the partition's clock, serialized as hexadecimal.
    #[serde(with = "as_hex")]
    #[schema(value_type = String)]
    pub clock: u64,
    /// A hash of the partition's keys and live dots, serialized as hexadecimal.
    #[serde(with = "as_hex")]
    #[schema(value_type = String)]
    pub data: u64,
    /// Whether this replica counts towards R (complete-replica rule).
    pub complete: bool,
    /// The number of keys with a residual context, which covers writes that the clock does not.
    pub residual_contexts: usize,
    /// The number of ranges of writes missing from the clock.
    pub gaps: usize,
    /// The number of pending writes, locks and transaction records of strong keys. It is 0 in an idle partition.
    pub register_entries: usize,
    /// The number of keys.
    pub keys: usize,
    /// Number of chunks and other internal objects.
    #[serde(skip)]
    pub internal_keys: usize,
    /// The size of the live records in the log, in bytes.
    pub bytes: u64,
    /// That size by kind.
    #[serde(skip)]
    pub stored: StoredBytes,
}

/// A node in a preference list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreferredNode {
    /// The node's name, or its id if the name is unknown.
    pub name: String,
    /// The node's id.
    #[serde(with = "as_text")]
    #[schema(value_type = String)]
    pub id: NodeId,
    /// Whether the node is alive or only suspected.
    pub up: bool,
}

impl ClusterStatus {
    /// Returns the partition of a key, which is the top bits of its hash. Returns `None` before the first status is
    /// published.
    pub fn partition_of(&self, key: &Key) -> Option<usize> {
        let bits = self.rows.len().checked_ilog2()?;
        Some(key.hash64().checked_shr(u64::BITS - bits).unwrap_or(0) as usize)
    }

    /// Returns the name and reachability of each of `nodes`.
    pub fn preferred(&self, nodes: &[NodeId]) -> Vec<PreferredNode> {
        nodes.iter().map(|id| self.preferred_node(*id)).collect()
    }

    /// Returns a member's name, or its id if the member is unknown.
    pub fn name_of(&self, id: NodeId) -> String {
        self.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    fn preferred_node(&self, id: NodeId) -> PreferredNode {
        let state = self.member(id).map(|member| member.state);
        let up = id == self.node.id || matches!(state, Some(MemberState::Alive | MemberState::Suspect));
        PreferredNode { name: self.name_of(id), id, up }
    }

    fn member(&self, id: NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.id == id)
    }
}

impl HintStatus {
    /// Describes hints that are not being delivered, for a target whose name is unknown.
    pub fn new(target: NodeId, count: u64, bytes: u64) -> Self {
        HintStatus { target, name: target.to_string(), count, bytes, drained_per_second: 0, seconds_left: None }
    }
}

impl Default for NodeStatus {
    fn default() -> Self {
        NodeStatus { id: NodeId(0), name: String::new() }
    }
}

impl MemberState {
    /// All states.
    pub const ALL: [MemberState; 4] = [MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Left];

    /// Returns the state's name as used in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
            MemberState::Left => "left",
        }
    }
}

/// A hash as 16 hexadecimal digits.
mod as_hex {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{value:016x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(serde::de::Error::custom)
    }
}

/// An id as a string, because many JSON parsers cannot represent 64-bit integers.
mod as_text {
    use dunlin_model::base::NodeId;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(partitions: usize) -> ClusterStatus {
        ClusterStatus { rows: Arc::new(vec![PartitionRow::default(); partitions]), ..ClusterStatus::default() }
    }

    #[test]
    fn partition_is_the_top_bits_of_the_key_hash() {
        let key = Key::new("a").unwrap();
        assert_eq!(status(0).partition_of(&key), None);
        assert_eq!(status(1).partition_of(&key), Some(0));
        assert_eq!(status(1024).partition_of(&key), Some((key.hash64() >> 54) as usize));
    }

    #[test]
    fn suspected_member_counts_as_up() {
        let members = MemberState::ALL.iter().zip(1u64..).map(|(state, id)| MemberStatus {
            cluster_versions: None,
            name: format!("n{id}"),
            id: NodeId(id),
            state: *state,
            incarnation: 0,
            addresses: MemberAddresses::default(),
            zone: String::new(),
            capacity: 1,
            version: String::new(),
            clock_skew_ms: None,
        });
        let status = ClusterStatus { members: members.collect(), ..status(1) };
        let up: Vec<bool> = status.preferred(&[1, 2, 3, 4, 5, 0].map(NodeId)).iter().map(|node| node.up).collect();
        assert_eq!(up, [true, true, false, false, false, true]);
    }
}
