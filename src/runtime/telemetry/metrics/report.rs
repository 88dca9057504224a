//! The figures that a node reports to its peers, so that one request can show the whole cluster.

use super::{LATENCY_BUCKETS, Metrics, OperationLabel, process};
use dunlin_api::{Activity, ClusterStatus, HintCount, NodeReport, NodeReports, RequestCounts, Resources};
use dunlin_model::base::{NodeId, VersionRange};
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) fn node_reports(nodes: Vec<NodeReport>) -> NodeReports {
    NodeReports { latency_bounds: LATENCY_BUCKETS.to_vec(), nodes }
}

pub(crate) fn node_report(
    status: &ClusterStatus,
    metrics: &Metrics,
    uptime: Duration,
    reserve_bytes: u64,
    round_trips_us: &BTreeMap<NodeId, u64>,
    oldest_write: Option<Duration>,
) -> NodeReport {
    let hints = status.hints.iter().map(|hint| HintCount { target: hint.target.to_string(), count: hint.count });
    let free_memory = status.memory.map(|memory| memory.limit_bytes.saturating_sub(memory.data_bytes));
    let free_bytes = free_memory.unwrap_or_else(|| metrics.disk_free_bytes());
    let resources = Resources {
        resident_bytes: metrics.process.resident_bytes(),
        record_bytes: status.local_partitions.iter().map(|partition| partition.bytes).sum(),
        free_bytes,
        hints: status.hints.iter().map(|hint| hint.count).sum(),
        round_trip_us: round_trips_us.values().copied().max().unwrap_or_default(),
    };
    let requests = request_counts(metrics);
    NodeReport {
        id: status.node.id.to_string(),
        name: status.node.name.clone(),
        uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
        ready: status.ready,
        reasons: status.reasons.clone(),
        keys: status.local_partitions.iter().map(|partition| partition.keys as u64).sum(),
        record_bytes: resources.record_bytes,
        directory_bytes: Some(status.directory_bytes),
        free_bytes,
        writable_bytes: free_bytes.saturating_sub(reserve_bytes),
        hints: hints.collect(),
        live_layouts: status.live_layouts,
        partitions_bootstrapping: status.partitions_bootstrapping.clone(),
        bootstrap_percent: status.bootstrap.map(|bootstrap| bootstrap.percent),
        missing_votes: status.missing_votes,
        unavailable: status.unavailable.clone(),
        full: status.full_nodes.contains(&status.node.name),
        newest_cluster_version: VersionRange::SUPPORTED.newest.0,
        oldest_write_ms: oldest_write.map(|age| u64::try_from(age.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)),
        totals: totals(&requests, metrics),
        requests,
        resources,
        round_trips_us: round_trips_us.iter().map(|(node, us)| (node.to_string(), *us)).collect(),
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

fn totals(requests: &[RequestCounts], metrics: &Metrics) -> Activity {
    let flushes = metrics.flush_latency.sums().remove(&()).unwrap_or_default();
    let mut totals = Activity {
        cpu_seconds: process::cpu_seconds(),
        latency: vec![0.0; flushes.counts().len()],
        sync_latency: flushes.counts().iter().map(|count| *count as f64).collect(),
        ..Activity::default()
    };
    for RequestCounts { operation, errors, latency } in requests {
        let total = match operation.as_str() {
            // These include the console's own polling, and watches and readers of histories, which wait.
            "admin" | "auth" | "cluster" | "console" | "docs" | "health" | "history" | "metrics" | "other"
            | "watch" => {
                continue;
            }
            "get" | "head" | "list" | "query" => &mut totals.reads,
            "put" | "post" | "patch" | "delete" | "upload" => &mut totals.writes,
            _ => &mut totals.other,
        };
        *total += latency.iter().sum::<u64>() as f64;
        totals.errors += *errors as f64;
        for (total, count) in totals.latency.iter_mut().zip(latency) {
            *total += *count as f64;
        }
    }
    totals
}
