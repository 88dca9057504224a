//! The measurements, each with its limit.

use super::cluster::{Cluster, ScalingOptions};
use super::report::Limit::{Constant, ConstantCount, Linear};
use super::report::ScalingReport;
use super::requests::{
    LISTED_KEYS, contend_for_lock, delete, delete_counter, get, increment, list, put, refused_put, transaction,
};
use std::time::Duration;

/// The pause between two requests.
const FAST: Duration = Duration::from_millis(1);

/// With this pause, few requests share a background message.
const SLOW: Duration = Duration::from_millis(100);

/// Measures a cluster of each of the `sizes`, which must be ascending and at least 3.
///
/// Returns an error if a checker finds a violation or a request fails.
pub fn scaling(sizes: &[usize], options: ScalingOptions) -> Result<ScalingReport, String> {
    let mut report = ScalingReport::new(sizes);
    for &nodes in sizes {
        let mut cluster = Cluster::start(nodes, options);
        report.add("Idle, per node and second", Constant(20.0), cluster.measure_idle());
        single_keys(&mut cluster, options.requests, &mut report);
        listings(&mut cluster, options.requests, &mut report);
        quotas(&mut cluster, options.requests, &mut report);
        watches(&mut cluster, nodes, options.requests, &mut report);
        let cost = cluster.measure_purges(options.requests / 2, SLOW, delete_counter);
        report.add("Counter delete and purge, 10 per second", Constant(70.0), cost);
        cluster.finish().map_err(|error| format!("{nodes} nodes: {error}"))?;
        join(nodes, options, &mut report).map_err(|error| format!("join of {nodes} nodes: {error}"))?;
    }
    Ok(report)
}

fn name(number: usize) -> String {
    format!("probe/{number}")
}

fn single_keys(cluster: &mut Cluster, count: usize, report: &mut ScalingReport) {
    let cost = cluster.measure(4 * count, FAST, |node, number| put(node, name(number)));
    report.add("PUT", Constant(18.0), cost);
    let cost = cluster.measure(count / 2, SLOW, |node, number| put(node, name(number)));
    report.add("PUT, 10 per second", Constant(26.0), cost);
    let cost = cluster.measure(4 * count, FAST, |node, number| get(node, name(number)));
    report.add("GET", Constant(5.0), cost);
    let cost = cluster.measure(count / 2, SLOW, |node, number| delete(node, name(number)));
    // A delete is a quorum read and a consensus step, so its limit is the sum of those of GET and strong PUT.
    report.add("DELETE", Constant(55.0), cost);
    report.add("Counter increment", Constant(26.0), cluster.measure(count / 2, SLOW, increment));
    let cost = cluster.measure(count / 2, SLOW, |node, number| put(node, format!("strong/{number}")));
    report.add("Strong PUT", Constant(50.0), cost);
    report.add("Transaction on two keys", Constant(100.0), cluster.measure(count / 4, SLOW, transaction));
}

fn listings(cluster: &mut Cluster, count: usize, report: &mut ScalingReport) {
    let rows = [
        ("Listing within a partition key", "probe/group/", Constant(10.0), count),
        ("Strong listing within a partition key", "strong/group/", Constant(20.0), count),
        ("Listing across partitions", "probe/spread-", Linear(5.0), count / 10),
    ];
    cluster.measure(rows.len() * LISTED_KEYS, FAST, move |node, number: usize| {
        let (_, prefix, ..) = rows[number / LISTED_KEYS];
        put(node, format!("{prefix}{number}"))
    });
    for (row, prefix, limit, count) in rows {
        report.add(row, limit, cluster.measure(count, FAST, move |node, _| list(node, prefix)));
    }
}

fn quotas(cluster: &mut Cluster, count: usize, report: &mut ScalingReport) {
    let tenant = |number: usize| format!("probe/tenant-{number}-");
    let cost = cluster.measure_new_quotas((0..count / 2).map(tenant).collect(), 16 << 20);
    report.add("Creating many quotas, per node", Linear(5.0), cost);
    // Nodes exchange digests of the policies once there are any, which is not a cost of the requests below.
    report.add("Idle with quotas, per node and second", Constant(20.0), cluster.measure_idle());
    let cost = cluster.measure(count / 2, SLOW, move |node, number| put(node, tenant(number)));
    report.add("First PUT under each quota, 10 per second", Constant(32.0), cost);
    let cost = cluster.measure(4 * count, FAST, move |node, number| put(node, format!("{}{number}", tenant(0))));
    report.add("PUT under one quota", Constant(20.0), cost);
    // Two writes fill this quota.
    cluster.measure_new_quotas(vec!["probe/full-".into()], 200);
    cluster.measure(2, FAST, |node, number| put(node, format!("probe/full-{number}")));
    let cost = cluster.measure(count, SLOW, |node, number| refused_put(node, format!("probe/full-{number}")));
    report.add("PUT refused by a quota, 10 per second", Constant(15.0), cost);
}

fn watches(cluster: &mut Cluster, nodes: usize, count: usize, report: &mut ScalingReport) {
    let cost = cluster.measure(count / 10, SLOW, |node, _| contend_for_lock(node));
    report.add("Lock with one waiter", Constant(200.0), cost);
    cluster.start_watches(1, "probe/watched-");
    cluster.start_watches(nodes, "probe/unrelated-");
    report.add("Idle with a watch on each node, per node and second", Constant(20.0), cluster.measure_idle());
    let cost = cluster.measure(count / 2, SLOW, |node, number| put(node, name(number)));
    report.add("PUT with an unrelated watch on each node", Constant(26.0), cost);
    let cost = cluster.measure(count / 2, SLOW, |node, number| put(node, format!("probe/watched-{number}")));
    report.add("PUT with a matching watch", Constant(50.0), cost);
    cluster.expect_watched_changes(count / 2);
}

fn join(nodes: usize, options: ScalingOptions, report: &mut ScalingReport) -> Result<(), String> {
    let mut cluster = Cluster::with_spare(nodes, options);
    cluster.measure_idle();
    cluster.measure(options.requests, FAST, |node, number| put(node, name(number)));
    let (traffic, saved) = cluster.measure_join();
    // In a small cluster, most messages belong to the sessions of the partitions that move.
    let sessions = 10.0 + f64::from(options.partitions / 64);
    // Each of those partitions also changes two voters, which takes about 40 messages.
    let nodes = nodes as f64;
    let voter_messages = 50.0 * 3.0 * f64::from(options.partitions) / nodes;
    report.add("Join, per node", Linear(sessions + voter_messages / (nodes * nodes)), traffic);
    report.add("Join: metadata files written, per node", ConstantCount(50.0), saved);
    cluster.finish()
}
