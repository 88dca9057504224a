//! Responses of the health and cluster endpoints.

use crate::runtime::auth::Grant;
use crate::runtime::telemetry::status::{PartitionStatus, PreferredNode};
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Live {
    pub(crate) live: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Ready {
    pub(crate) ready: bool,
    /// The reasons that the node is not ready. Empty if it is ready.
    pub(crate) reasons: Vec<String>,
}

/// The sender of a request.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CallerInfo {
    /// `user NAME`, `token ID` or `anonymous`.
    pub(crate) name: String,
    pub(crate) grants: Vec<Grant>,
}

/// The assignment of partitions to nodes.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Ring {
    pub(crate) layout_version: u64,
    /// The replication factor N.
    pub(crate) replicas: usize,
    pub(crate) partitions: Vec<RingPartition>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RingPartition {
    pub(crate) partition: usize,
    /// The name of the static shard that stores the partition. Absent unless the cluster has static shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shard: Option<String>,
    /// Names of the nodes that store the partition.
    pub(crate) primaries: Vec<String>,
}

/// The preference list of a key.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct KeyPlacement {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_b64: Option<String>,
    pub(crate) partition: usize,
    /// The name of the static shard that stores the key. Absent unless the cluster has static shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shard: Option<String>,
    pub(crate) layout_version: u64,
    pub(crate) primaries: Vec<PreferredNode>,
    /// The nodes that store hints for unreachable primaries, in order of preference.
    pub(crate) fallbacks: Vec<PreferredNode>,
}

/// The partitions that this node is a primary of.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Partitions {
    pub(crate) partitions: Vec<PartitionStatus>,
}
