//! Responses of the health and cluster endpoints.

use super::role::{Grant, KeyGrant};
use super::status::{PartitionStatus, PreferredNode};
use crate::status::Unavailable;
use crate::timestamp::Timestamp;
use dunlin_model::base::NodeId;
use dunlin_model::ring::PartitionRule;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The result of the liveness probe.
#[derive(Debug, Serialize, ToSchema)]
pub struct Live {
    /// Always true.
    pub live: bool,
}

/// The result of the readiness probe.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Ready {
    /// Whether the node is ready to serve clients.
    pub ready: bool,
    /// The reasons that the node is not ready. Empty if it is ready.
    pub reasons: Vec<String>,
}

/// The sender of a request.
#[derive(Debug, Serialize, ToSchema)]
pub struct CallerInfo {
    /// `user NAME`, `token ID` or `anonymous`.
    pub name: String,
    /// The permissions for prefixes.
    pub grants: Vec<Grant>,
    /// The permission of a scoped token for one key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_grant: Option<KeyGrant>,
}

/// The assignment of partitions to nodes.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Ring {
    /// The version of the current layout.
    pub layout_version: u64,
    /// The replication factor N.
    pub replicas: usize,
    /// One entry per partition.
    pub partitions: Vec<RingPartition>,
    /// The namespaces with partition keys that overlap the caller's permissions. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partition_keys: Vec<PartitionRule>,
}

/// A partition with its primaries.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RingPartition {
    /// The partition number.
    pub partition: usize,
    /// The name of the static shard that stores the partition. Absent unless the cluster has static shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// Names of the nodes that store the partition.
    pub primaries: Vec<String>,
}

/// The preference list of a key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct KeyPlacement {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The partition number.
    pub partition: usize,
    /// The name of the static shard that stores the key. Absent unless the cluster has static shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// The version of the current layout.
    pub layout_version: u64,
    /// The nodes that store the key, in order of preference.
    pub primaries: Vec<PreferredNode>,
    /// The nodes that store hints for unreachable primaries, in order of preference.
    pub fallbacks: Vec<PreferredNode>,
}

/// The partitions that this node is a primary of.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Partitions {
    /// One entry per partition.
    pub partitions: Vec<PartitionStatus>,
}

/// The reports of all nodes that responded.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NodeReports {
    /// The upper bounds of the latency buckets in seconds. A last bucket counts the slower requests.
    pub latency_bounds: Vec<f64>,
    /// This node's report, and those of the members that responded in time.
    pub nodes: Vec<NodeReport>,
}

/// The state and the request counters of one node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NodeReport {
    /// The node's id.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// Milliseconds since the process started. All counters are totals over this period.
    pub uptime_ms: u64,
    /// Whether the node is ready to serve clients.
    pub ready: bool,
    /// The reasons why the node is not ready.
    pub reasons: Vec<String>,
    /// The number of keys that the node stores as a primary.
    pub keys: u64,
    /// The size of their live records, in bytes.
    pub record_bytes: u64,
    /// The disk space of the node's data directory. Nodes before release 0.6.0 do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory_bytes: Option<crate::DirectoryBytes>,
    /// The free space on the file system of the data directory, or below the limit of the in-memory mode, in bytes.
    pub free_bytes: u64,
    /// The part of `free_bytes` that puts may use, which excludes the reserve.
    pub writable_bytes: u64,
    /// The hints that the node stores, per target node.
    pub hints: Vec<HintCount>,
    /// The number of layout versions that receive writes, which is above 1 during a layout change.
    pub live_layouts: usize,
    /// The partitions that the node is still bootstrapping.
    pub partitions_bootstrapping: Vec<u32>,
    /// The fraction of the bootstrap that is done, from 0 to 99, or null if there is none.
    #[schema(required)]
    pub bootstrap_percent: Option<u64>,
    /// The number of the node's partitions in which it does not vote on strong keys.
    pub missing_votes: usize,
    /// The keys that the node knows to be unavailable.
    pub unavailable: Vec<Unavailable>,
    /// Whether the node refuses puts for lack of space.
    pub full: bool,
    /// The completed HTTP requests, per operation.
    pub requests: Vec<RequestCounts>,
    /// The work of the process since it started.
    #[serde(default)]
    pub totals: Activity,
    /// The current use of resources.
    #[serde(default)]
    pub resources: Resources,
    /// The smoothed round-trip time to each connected peer in microseconds, by node id (RFC 9002, section 5.3).
    #[serde(default)]
    pub round_trips_us: BTreeMap<String, u64>,
    /// The newest cluster version that the node's binary supports.
    #[serde(default)]
    pub newest_cluster_version: u8,
    /// An upper bound on the age of the oldest write in progress, in milliseconds. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_write_ms: Option<u64>,
}

/// The work of a node, as totals or per second. The requests are those for keys and transactions, without watches.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Activity {
    /// Reads, listings and queries.
    pub reads: f64,
    /// Puts, deletes and uploads.
    pub writes: f64,
    /// Other requests, such as batches and transactions.
    pub other: f64,
    /// Responses with a status of 500 or above.
    pub errors: f64,
    /// User and system CPU time in seconds.
    pub cpu_seconds: f64,
    /// The requests in each latency bucket. Empty buckets at the end may be omitted.
    pub latency: Vec<f64>,
    /// The batches that were written and synced to the log, in the same buckets.
    pub sync_latency: Vec<f64>,
}

/// The resources that a node uses at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Resources {
    /// The resident memory of the process in bytes, or 0 if it is unknown.
    pub resident_bytes: u64,
    /// The size of the live records in bytes.
    pub record_bytes: u64,
    /// The free space on the disk, or below the limit of the in-memory mode, in bytes.
    pub free_bytes: u64,
    /// The number of hints stored for other nodes.
    pub hints: u64,
    /// The longest round-trip time to a connected peer in microseconds, or 0 if there is none.
    pub round_trip_us: u64,
}

/// The measurements of one interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HistorySample {
    /// The end of the interval in cluster time.
    pub time: Timestamp,
    /// The work per second.
    pub rates: Activity,
    /// The use of resources at the end.
    pub resources: Resources,
}

/// The last hour of one node, or of all nodes together.
#[derive(Debug, Serialize, ToSchema)]
pub struct History {
    /// The current cluster time.
    pub now: Timestamp,
    /// The time between two samples in milliseconds.
    pub interval_ms: u64,
    /// The upper bounds of the latency buckets in seconds. A last bucket has no bound.
    pub latency_bounds: Vec<f64>,
    /// The samples, oldest first. A node has none for the time in which it was down or unreachable.
    pub samples: Vec<HistorySample>,
}

/// A change in the state of a node or of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterEvent {
    /// When the change was noticed, in cluster time.
    pub time: Timestamp,
    /// The kind of change, such as `down` or `layout_started`. Later versions may add kinds.
    pub kind: String,
    /// The id of the affected node, or null for the whole cluster.
    #[schema(required)]
    pub node: Option<String>,
    /// A description. The wording may change between releases.
    pub message: String,
}

/// The recent events that a node knows.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ClusterEvents {
    /// The events, newest first.
    pub events: Vec<ClusterEvent>,
    /// The time since which each member is down or stopped, by node id, if it is known.
    pub down_since: BTreeMap<String, Timestamp>,
}

/// The hints that one node stores for another.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct HintCount {
    /// The id of the node that the hints are for.
    pub target: String,
    /// The number of hints.
    pub count: u64,
}

/// The completed HTTP requests of one operation.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RequestCounts {
    /// The `operation` label of the metrics, such as `get` or `put`.
    pub operation: String,
    /// The number of responses with a status of 500 or above.
    pub errors: u64,
    /// The number of requests in each latency bucket. Not cumulative.
    pub latency: Vec<u64>,
}

impl NodeReports {
    /// Returns the report of a node, if it has responded.
    pub fn of(&self, node: NodeId) -> Option<&NodeReport> {
        self.nodes.iter().find(|report| report.id == node.to_string())
    }
}
