//! `dunlin cluster status` and `dunlin cluster ring`: one node's view of the cluster.

use super::health;
use super::show_plan::named;
use crate::process::table::columns;
use crate::remote::admin::AdminArgs;
use anyhow::Result;
use dunlin_api::{
    self as api, BootstrapStatus, ClusterStatus, HintStatus, KeyPlacement, MemberState, NodeReport, NodeReports,
    TransferStatus, Unavailable,
};
use dunlin_client::{Method, escaped};
use dunlin_model::base::KeyPrefix;
use dunlin_model::ring::PartitionId;
use dunlin_runtime::telemetry::progress::time_left;
use hyper::StatusCode;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// Show one node's view of the members, hints and bootstrap transfers
#[derive(clap::Args)]
pub(crate) struct Status {
    /// Only check whether the node is ready, and exit with status 1 if it is not. Needs no credentials. Without --ca,
    /// it accepts any certificate at a loopback IP address
    #[arg(long)]
    ready: bool,
    /// Exit with status 1 if a node of the layout is down, not ready or full, or if keys are unavailable. Without the
    /// metrics role, it checks only that the other nodes are alive
    #[arg(long, conflicts_with = "ready")]
    check: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Show the replicas of every partition, or the preference list of one key
#[derive(clap::Args)]
pub(crate) struct Ring {
    /// Key to look up; omit it to list all partitions
    key: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Status {
    pub(super) fn run(self) -> Result<()> {
        if self.ready {
            return self.admin.check_ready();
        }
        let reports = self.admin.send(Method::GET, "/cluster/nodes", None)?;
        let note = match reports.status {
            StatusCode::FORBIDDEN => {
                "hints, transfers, memory and the problems of other nodes are shown only to the metrics role\n"
            }
            _ => {
                "the reports of the nodes are unavailable; without a majority, only this node's admin-token gets them\n"
            }
        };
        let reports: Option<NodeReports> = match reports.status {
            StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE => None,
            _ => Some(self.admin.parse("/cluster/nodes", &reports)?),
        };
        self.admin.print("/cluster", |status| match &reports {
            Some(reports) => {
                status_table(status) + &problems(status, reports) + &busiest_callers(&status.busiest_callers)
            }
            None => status_table(status) + note,
        })?;
        if self.check { health::check(&self.admin, reports.as_ref()) } else { Ok(()) }
    }
}

impl Ring {
    pub(super) fn run(self) -> Result<()> {
        match &self.key {
            None => self.admin.print("/cluster/ring", ring_table),
            Some(key) => self.admin.print(&format!("/cluster/ring/{}", escaped(key.as_bytes())), preference_table),
        }
    }
}

fn status_table(status: &ClusterStatus) -> String {
    let header = ["NAME", "STATE", "ID", "HTTP", "PEER", "ZONE", "INCARNATION", "VERSION", "CLOCK SKEW"];
    let rows = status.members.iter().map(|member| {
        [
            member.name.clone(),
            member.state.name().into(),
            member.id.to_string(),
            member.addresses.http.clone(),
            member.addresses.peer.clone(),
            member.zone.clone(),
            member.incarnation.to_string(),
            member.version.clone(),
            member.clock_skew_ms.map_or("-".into(), |skew_ms| format!("{:+.3}s", skew_ms as f64 / 1_000.0)),
        ]
    });
    let mut out = columns(&header, rows);
    let node = &status.node.name;
    let layout = status.layout_version;
    let partitions = status.partitions;
    let replicas = status.replicas;
    let ready = if status.ready { "ready" } else { "not ready" };
    let _ =
        writeln!(out, "\nreported by {node} ({ready}): layout {layout}, {partitions} partitions, {replicas} replicas");
    let _ = writeln!(out, "cluster id: {}", status.cluster_id);
    out.push_str(&versions(status));
    out.extend(status.last_backups.iter().map(last_backup));
    for name in &status.slow_nodes {
        let _ =
            writeln!(out, "WARNING: {name} is slow, so other nodes coordinate in its place. Check its CPU and memory");
    }
    for warning in &status.limited_quorums {
        let _ = writeln!(out, "WARNING: {warning}");
    }
    for difference in &status.setting_differences {
        let _ = writeln!(out, "WARNING: {difference}");
    }
    if let Some(blocked) = &status.layout_blocked {
        let _ = writeln!(out, "WARNING: the layout change is {blocked}");
    }
    for id in &status.unfinished_restores {
        let remedy = format!("If it has stopped, repeat it, or run `dunlin restore --abandon {id}`");
        let _ = writeln!(out, "WARNING: a restore is unfinished, so its keys are unavailable. {remedy}");
    }
    for problem in &status.certificate_problems {
        let _ = writeln!(out, "WARNING: {problem}");
    }
    for reason in &status.reasons {
        let _ = writeln!(out, "not ready: {reason}");
    }
    let bootstrapping = status.partitions_bootstrapping.len();
    let _ = writeln!(out, "partitions bootstrapping on this node: {bootstrapping}");
    out.push_str(&bootstrap_progress(status));
    out.push_str(&transfers(status));
    if let missing @ 1.. = status.missing_votes {
        let _ = writeln!(out, "partitions in which this node does not vote on strong keys: {missing}");
    }
    if let Some(kinds) = sizes(&status.stored_bytes.by_kind()) {
        let _ = writeln!(out, "stored on this node: {kinds}");
    }
    if let Some(kinds) = sizes(&status.directory_bytes.by_kind()) {
        let _ = writeln!(out, "data directory: {} ({kinds})", bytesize::ByteSize(status.directory_bytes.total));
    }
    if let Some(memory) = status.memory {
        let data = bytesize::ByteSize(memory.data_bytes);
        let limit = bytesize::ByteSize(memory.limit_bytes);
        let _ = writeln!(out, "in-memory mode: this node has {data} of data, and refuses puts at {limit}");
    }
    status.hints.iter().for_each(|hint| out.push_str(&hint_backlog(hint)));
    out + &outliers(&status.outliers)
}

/// Lists the kinds that take space, or returns `None` if there are none.
fn sizes(kinds: &[(&str, u64)]) -> Option<String> {
    let used = kinds.iter().filter(|(_, bytes)| *bytes > 0);
    let used =
        Vec::from_iter(used.map(|(kind, bytes)| format!("{} {}", kind.replace('_', " "), bytesize::ByteSize(*bytes))));
    (!used.is_empty()).then(|| used.join(", "))
}

fn last_backup(backup: &api::LastBackup) -> String {
    let kind = match backup.kind {
        api::BackupKind::File => "backup",
        api::BackupKind::RestorePoint => "restore point",
    };
    let keys = if backup.prefix.is_empty() { "all keys".to_owned() } else { format!("prefix {}", backup.prefix) };
    format!("last {kind} of {keys}: {}\n", backup.recorded_at)
}

fn busiest_callers(callers: &[api::BusyCaller]) -> String {
    if callers.is_empty() {
        return String::new();
    }
    let rows = callers.iter().cloned().map(|api::BusyCaller { operation, caller, note, count }| {
        [operation, count.to_string(), caller, note.unwrap_or_default()]
    });
    format!("\nbusiest callers in the last 15 minutes:\n{}", columns(&["OPERATION", "COUNT", "CALLER", "NOTE"], rows))
}

fn outliers(outliers: &api::PartitionOutliers) -> String {
    let cause =
        |name: &Option<KeyPrefix>| name.as_ref().map(|name| format!("; partition key {name}")).unwrap_or_default();
    let mut out = String::new();
    for api::LargePartition { partition, bytes, keys, partition_key } in &outliers.large {
        let size = bytesize::ByteSize(*bytes);
        let cause = cause(partition_key);
        let _ = writeln!(out, "partition {partition} is far larger than the rest: {size} in {keys} keys{cause}");
    }
    for api::BusyPartition { partition, requests_per_second: rate, partition_key } in &outliers.busy {
        let cause = cause(partition_key);
        let _ = writeln!(out, "partition {partition} is far busier than the rest: {rate} requests/s{cause}");
    }
    out
}

/// Formats the cluster version and the next step of an upgrade.
fn versions(status: &ClusterStatus) -> String {
    let mut binaries = BTreeMap::<_, Vec<&str>>::new();
    for member in
        status.members.iter().filter(|member| matches!(member.state, MemberState::Alive | MemberState::Suspect))
    {
        let Some(range) = member.cluster_versions else { continue };
        binaries.entry((range.newest, &member.version)).or_default().push(&member.name);
    }
    let mut out = format!("cluster version: {}\n", status.cluster_version);
    for ((newest, version), names) in &binaries {
        if binaries.len() > 1 {
            let _ = writeln!(
                out,
                "mixed versions: {version}, which supports up to cluster version {newest}, on {}",
                names.join(", ")
            );
        } else if *newest > status.cluster_version {
            let _ = writeln!(
                out,
                "all running nodes support cluster version {newest}; `dunlin cluster upgrade` enables it"
            );
        }
    }
    out
}

/// Formats the problems that any node reports.
fn problems(status: &ClusterStatus, reports: &NodeReports) -> String {
    let mut out = String::new();
    let mut unavailable = BTreeMap::<_, BTreeSet<_>>::new();
    for NodeReport { name, reasons, full, unavailable: entries, .. } in &reports.nodes {
        if !reasons.is_empty() && *name != status.node.name {
            let _ = writeln!(out, "{name} is not ready: {}", reasons.join("; "));
        }
        if *full {
            let _ = writeln!(out, "{name} is full and refuses puts; delete data or add space");
        }
        for Unavailable { partitions, problem, remedy } in entries {
            unavailable.entry((problem, remedy)).or_default().extend(partitions.iter().copied().map(PartitionId));
        }
    }
    for ((problem, remedy), partitions) in unavailable {
        let _ = writeln!(out, "UNAVAILABLE: in {}, {problem}\n  remedy: {remedy}", named(&Vec::from_iter(partitions)));
    }
    out
}

fn bootstrap_progress(status: &ClusterStatus) -> String {
    let Some(progress) = status.bootstrap else { return String::new() };
    let BootstrapStatus { percent, keys_done: done, keys_total: total, keys_per_second: speed, .. } = progress;
    let left = time_left(progress.seconds_left);
    format!("bootstrap: {percent}%, {done} of about {total} keys, {speed} keys/s, {left}\n")
}

fn hint_backlog(hint: &HintStatus) -> String {
    let HintStatus { name, count, bytes, drained_per_second: speed, .. } = hint;
    let progress = match hint.seconds_left {
        None => "not shrinking".into(),
        left => format!("{speed} fewer per second, {}", time_left(left)),
    };
    format!("hints held for {name}: {count} ({bytes} bytes), {progress}\n")
}

/// Formats the transfer statistics of each source node. They are shown only during a bootstrap or after an error.
fn transfers(status: &ClusterStatus) -> String {
    let mut out = String::new();
    let bootstrapping = !status.partitions_bootstrapping.is_empty();
    for TransferStatus { owner, copies, objects, bytes, retries, last_error: error } in &status.transfers {
        if !bootstrapping && error.is_none() {
            continue;
        }
        let _ = write!(out, "from {owner}: {copies} transfers, {objects} objects, {bytes} bytes");
        let _ = match error {
            Some(error) => writeln!(out, "; {retries} retries, last error: {error}"),
            None => writeln!(out),
        };
    }
    let idle = status.transfer_idle_seconds;
    if idle > 0 {
        let _ = writeln!(out, "transfers have made no progress for {idle} s");
    }
    out
}

fn ring_table(ring: &api::Ring) -> String {
    let has_shards = ring.partitions.first().is_some_and(|row| row.shard.is_some());
    let header: &[&str] = if has_shards { &["PARTITION", "PRIMARIES", "SHARD"] } else { &["PARTITION", "PRIMARIES"] };
    let rows = ring.partitions.iter().map(|row| {
        let cells = [row.partition.to_string(), row.primaries.join(" ")];
        cells.into_iter().chain(row.shard.clone())
    });
    columns(header, rows)
}

fn preference_table(key: &KeyPlacement) -> String {
    let mut rows = Vec::new();
    for (role, nodes) in [("primary", &key.primaries), ("fallback", &key.fallbacks)] {
        for node in nodes {
            rows.push([role.to_owned(), node.name.clone(), node.id.to_string(), node.up.to_string()]);
        }
    }
    let shard = key.shard.as_ref().map(|name| format!(", shard {name}")).unwrap_or_default();
    format!("partition {}{shard}\n{}", key.partition, columns(&["ROLE", "NAME", "ID", "UP"], rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn status() -> ClusterStatus {
        let id = "0000000000000001";
        let status = json!({
            "node": {"id": id, "name": "a"}, "layout_version": 1, "partitions": 8, "replicas": 3, "ready": false,
            "cluster_version": 1, "cluster_id": id, "disk_stalled": false, "local_quorum_default": false, "full_nodes": [],
            "unavailable": [], "setting_differences": [], "certificate_problems": [], "busiest_callers": [],
            "outliers": api::PartitionOutliers::default(),
            "reasons": ["1 of 3 nodes can be reached"], "partitions_bootstrapping": [1, 2],
            "hints": [{"target": id, "name": "b", "count": 4, "bytes": 99, "drained_per_second": 2, "seconds_left": 2},
                      {"target": id, "name": "c", "count": 1, "bytes": 9, "drained_per_second": 0, "seconds_left": null}],
            "bootstrap": {"percent": 10, "keys_done": 90, "keys_total": 900, "keys_per_second": 3, "seconds_left": 270,
                          "partitions_done": 0, "partitions_total": 2, "bytes_done": 0, "bytes_total": 0, "bytes_per_second": 0},
            "transfer_idle_seconds": 75, "slow_nodes": ["c"], "missing_votes": 0, "field_of_a_newer_server": 1,
            "transfers": [{"owner": "b", "copies": 3, "objects": 5, "bytes": 70, "retries": 2, "last_error": "it is down"}],
            "members": [{"name": "a", "id": id, "state": "alive", "incarnation": 7, "zone": "", "version": "0.1.0",
                         "clock_skew_ms": -3_600_000, "capacity": 1,
                         "addresses": {"http": "h:1", "peer": "p:2", "membership": "p:3"}}],
        });

        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn status_shows_each_step_of_an_upgrade() {
        let text = |cluster_version, binaries: [u8; 2]| {
            let member = |(name, newest): (&str, u8)| api::MemberStatus {
                name: name.into(),
                cluster_versions: Some(api::ClusterVersions { oldest: 1, newest }),
                ..status().members.remove(0)
            };
            versions(&ClusterStatus {
                cluster_version,
                members: ["a", "b"].into_iter().zip(binaries).map(member).collect(),
                ..status()
            })
        };
        assert!(text(1, [2, 1]).contains("mixed versions: 0.1.0, which supports up to cluster version 1, on b"));
        assert!(!text(1, [2, 1]).contains("cluster upgrade") && text(1, [2, 2]).contains("cluster upgrade"));
        assert_eq!(text(2, [2, 2]), "cluster version: 2\n");
    }

    #[test]
    fn status_shows_members_hints_transfers_and_readiness() {
        let table = status_table(&status());
        let copied = "from b: 3 transfers, 5 objects, 70 bytes; 2 retries, last error: it is down";
        let stalled = "no progress for 75 s";
        let parts = [
            "alive",
            "h:1",
            "-3600.000s",
            "WARNING: c is slow",
            "not ready: 1 of 3",
            "hints held for b: 4 (99 bytes), 2 fewer per second, about 2 s left",
            "hints held for c: 1 (9 bytes), not shrinking",
            "bootstrap: 10%, 90 of about 900 keys, 3 keys/s, about 5 min left",
            "bootstrapping on this node: 2",
            "layout 1",
        ];
        for part in parts.into_iter().chain([copied, stalled]) {
            assert!(table.contains(part), "{part} in\n{table}");
        }
    }
}
