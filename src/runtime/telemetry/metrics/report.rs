//! The figures that a node reports to its peers, so that one request can show the whole cluster.

use super::{LATENCY_BUCKETS, Metrics, OperationLabel};
use dunlin_api::{ClusterStatus, HintCount, NodeReport, NodeReports, RequestCounts};
use std::time::Duration;

pub(crate) fn node_reports(nodes: Vec<NodeReport>) -> NodeReports {
    NodeReports { latency_bounds: LATENCY_BUCKETS.to_vec(), nodes }
}

pub(crate) fn node_report(
    status: &ClusterStatus,
    metrics: &Metrics,
    uptime: Duration,
    reserve_bytes: u64,
) -> NodeReport {
    let hints = status.hints.iter().map(|hint| HintCount { target: hint.target.to_string(), count: hint.count });
    let free_memory = status.memory.map(|memory| memory.limit_bytes.saturating_sub(memory.data_bytes));
    let free_bytes = free_memory.unwrap_or_else(|| metrics.disk_free_bytes());
    NodeReport {
        id: status.node.id.to_string(),
        name: status.node.name.clone(),
        uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
        ready: status.ready,
        reasons: status.reasons.clone(),
        keys: status.local_partitions.iter().map(|partition| partition.keys as u64).sum(),
        record_bytes: status.local_partitions.iter().map(|partition| partition.bytes).sum(),
        free_bytes,
        writable_bytes: free_bytes.saturating_sub(reserve_bytes),
        hints: hints.collect(),
        live_layouts: status.live_layouts,
        partitions_bootstrapping: status.partitions_bootstrapping.clone(),
        bootstrap_percent: status.bootstrap.map(|bootstrap| bootstrap.percent),
        missing_votes: status.missing_votes,
        unavailable: status.unavailable.clone(),
        full: status.full_nodes.contains(&status.node.name),
        requests: request_counts(metrics),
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
