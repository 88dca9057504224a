//! The figures that a node reports to its peers, so that one request can show the whole cluster.

use super::{LATENCY_BUCKETS, Metrics, OperationLabel};
use crate::runtime::telemetry::status::ClusterStatus;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// The reports of all nodes that responded.
#[derive(Debug, Clone, Serialize, ToSchema)]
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
    /// The free space on the file system of the data directory, or below the limit of the in-memory mode, in bytes.
    pub free_bytes: u64,
    /// The hints that the node stores, per target node.
    pub hints: Vec<HintCount>,
    /// The number of layout versions that receive writes, which is above 1 during a layout change.
    pub live_layouts: usize,
    /// The partitions that the node is still bootstrapping.
    pub partitions_filling: Vec<u32>,
    /// The share of the bootstrap that is done, from 0 to 99, or null if there is none.
    #[schema(required)]
    pub bootstrap_percent: Option<u64>,
    /// The number of the node's partitions in which it does not vote on strong keys.
    pub missing_votes: usize,
    /// The completed HTTP requests, per operation.
    pub requests: Vec<RequestCounts>,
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
    pub(crate) fn new(nodes: Vec<NodeReport>) -> NodeReports {
        NodeReports { latency_bounds: LATENCY_BUCKETS.to_vec(), nodes }
    }
}

impl NodeReport {
    pub(crate) fn new(status: &ClusterStatus, metrics: &Metrics, uptime: Duration) -> NodeReport {
        let hints = status.hints.iter().map(|hint| HintCount { target: hint.target.to_string(), count: hint.count });
        let free_memory = status.memory.map(|memory| memory.limit_bytes.saturating_sub(memory.data_bytes));
        NodeReport {
            id: status.node.id.to_string(),
            name: status.node.name.clone(),
            uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
            ready: status.ready,
            reasons: status.reasons.clone(),
            keys: status.holdings.iter().map(|held| held.keys as u64).sum(),
            record_bytes: status.holdings.iter().map(|held| held.bytes).sum(),
            free_bytes: free_memory.unwrap_or_else(|| metrics.disk_free_bytes.get().unsigned_abs()),
            hints: hints.collect(),
            live_layouts: status.live_layouts,
            partitions_filling: status.partitions_filling.clone(),
            bootstrap_percent: status.bootstrap.map(|bootstrap| bootstrap.percent),
            missing_votes: status.missing_votes,
            requests: request_counts(metrics),
        }
    }
}

fn request_counts(metrics: &Metrics) -> Vec<RequestCounts> {
    let requests = metrics.requests.sums();
    let counts = metrics.latency.sums().into_iter().map(|(OperationLabel { operation }, latencies)| {
        let failed = requests.iter().filter(|(labels, _)| labels.operation == operation && labels.status >= 500);
        let errors = failed.map(|(_, count)| count.get()).sum();
        RequestCounts { operation: operation.to_owned(), errors, latency: latencies.counts().to_vec() }
    });
    counts.collect()
}
