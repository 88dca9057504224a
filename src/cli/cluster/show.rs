//! `dunlin cluster status` and `dunlin cluster ring`: one node's view of the cluster.

use crate::cli::process::exit::Failure;
use crate::cli::process::table::columns;
use crate::cli::remote::admin::{AdminArgs, text};
use crate::client::key_path;
use crate::runtime::telemetry::progress::time_left;
use serde_json::Value;
use std::fmt::Write;

/// Show one node's view of the members, hints and bootstrap transfers
#[derive(clap::Args)]
pub(crate) struct Status {
    /// Only check whether the node is ready, and exit with status 1 if it is not. Needs no credentials
    #[arg(long)]
    ready: bool,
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
    pub(super) fn run(self) -> Result<(), Failure> {
        if self.ready {
            return self.admin.print("/readyz", |_| "ready\n".into());
        }
        self.admin.print("/cluster", status_table)
    }
}

impl Ring {
    pub(super) fn run(self) -> Result<(), Failure> {
        match &self.key {
            None => self.admin.print("/cluster/ring", ring_table),
            Some(key) => {
                let path = key_path(key.as_bytes());
                let raw_key = path.strip_prefix("/kv/").unwrap_or(&path);
                self.admin.print(&format!("/cluster/ring/{raw_key}"), preference_table)
            }
        }
    }
}

fn array<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn field(value: &Value, path: &str) -> String {
    value.pointer(path).map(text).unwrap_or_default()
}

fn clock_skew(member: &Value) -> String {
    let skew_ms = member.get("clock_skew_ms").and_then(Value::as_f64);
    skew_ms.map_or("-".into(), |skew_ms| format!("{:+.3}s", skew_ms / 1_000.0))
}

fn status_table(status: &Value) -> String {
    let header = ["NAME", "STATE", "ID", "HTTP", "PEER", "ZONE", "INCARNATION", "VERSION", "CLOCK SKEW"];
    let mut rows = vec![header.map(String::from).to_vec()];
    for member in array(status, "members") {
        let of = |path: &str| field(member, path);
        let addresses = (of("/addresses/http"), of("/addresses/peer"));
        rows.push(vec![
            of("/name"),
            of("/state"),
            of("/id"),
            addresses.0,
            addresses.1,
            of("/zone"),
            of("/incarnation"),
            of("/version"),
            clock_skew(member),
        ]);
    }
    let mut out = columns(&rows);
    let (node, layout) = (field(status, "/node/name"), field(status, "/layout_version"));
    let (partitions, replicas) = (field(status, "/partitions"), field(status, "/replicas"));
    let ready = if status.get("ready") == Some(&Value::Bool(true)) { "ready" } else { "not ready" };
    let _ =
        writeln!(out, "\nreported by {node} ({ready}): layout {layout}, {partitions} partitions, {replicas} replicas");
    for reason in array(status, "reasons") {
        let _ = writeln!(out, "not ready: {}", text(reason));
    }
    let bootstrapping = array(status, "partitions_filling").len();
    let _ = writeln!(out, "partitions bootstrapping on this node: {bootstrapping}");
    out.push_str(&bootstrap_progress(status));
    out.push_str(&transfers(status));
    if let Some(missing) = status.get("missing_votes").and_then(Value::as_u64).filter(|missing| *missing > 0) {
        let remedy = "if this lasts while all nodes are up, most voters are lost: see `dunlin cluster recover --help`";
        let _ = writeln!(out, "partitions in which this node does not vote on strong keys: {missing} ({remedy})");
    }
    if let Some(memory) = status.get("memory").filter(|memory| !memory.is_null()) {
        let [data, limit] = ["data_bytes", "limit_bytes"]
            .map(|name| bytesize::ByteSize(memory.get(name).and_then(Value::as_u64).unwrap_or_default()));
        let _ = writeln!(out, "in-memory mode: this node has {data} of data, and refuses puts at {limit}");
    }
    array(status, "hints").iter().for_each(|hint| out.push_str(&hint_backlog(hint)));
    out
}

fn bootstrap_progress(status: &Value) -> String {
    let Some(progress) = status.get("bootstrap").filter(|progress| !progress.is_null()) else { return String::new() };
    let [percent, done, total, speed] =
        ["/percent", "/keys_done", "/keys_total", "/keys_per_second"].map(|path| field(progress, path));
    let left = time_left(progress.get("seconds_left").and_then(Value::as_u64));
    format!("bootstrap: {percent}%, {done} of about {total} keys, {speed} keys/s, {left}\n")
}

fn hint_backlog(hint: &Value) -> String {
    let [name, count, bytes, speed] =
        ["/name", "/count", "/bytes", "/drained_per_second"].map(|path| field(hint, path));
    let progress = match hint.get("seconds_left").and_then(Value::as_u64) {
        None => "not shrinking".into(),
        left => format!("{speed} fewer per second, {}", time_left(left)),
    };
    format!("hints held for {name}: {count} ({bytes} bytes), {progress}\n")
}

/// Formats the transfer statistics of each source node. They are shown only during a bootstrap or after an error.
fn transfers(status: &Value) -> String {
    let mut out = String::new();
    let bootstrapping = !array(status, "partitions_filling").is_empty();
    for of in array(status, "transfers") {
        let error = of.get("last_error").and_then(Value::as_str);
        if !bootstrapping && error.is_none() {
            continue;
        }
        let received = [field(of, "/copies"), field(of, "/objects"), field(of, "/bytes")];
        let [copies, objects, bytes] = received;
        let _ = write!(out, "from {}: {copies} transfers, {objects} objects, {bytes} bytes", field(of, "/owner"));
        let _ = match error {
            Some(error) => writeln!(out, "; {} retries, last error: {error}", field(of, "/retries")),
            None => writeln!(out),
        };
    }
    let idle = field(status, "/transfer_idle_seconds");
    if !matches!(idle.as_str(), "" | "0") {
        let _ = writeln!(out, "transfers have made no progress for {idle} s");
    }
    out
}

fn ring_table(ring: &Value) -> String {
    let mut rows = vec![vec!["PARTITION".to_owned(), "PRIMARIES".to_owned()]];
    let has_shards = ring.pointer("/partitions/0/shard").is_some();
    rows.iter_mut().for_each(|header| header.extend(has_shards.then(|| "SHARD".to_owned())));
    for row in array(ring, "partitions") {
        let primaries: Vec<String> = array(row, "primaries").iter().map(text).collect();
        let cells = [field(row, "/partition"), primaries.join(" ")];
        rows.push(cells.into_iter().chain(row.get("shard").map(text)).collect());
    }
    columns(&rows)
}

fn preference_table(key: &Value) -> String {
    let mut rows = vec![["ROLE", "NAME", "ID", "UP"].map(String::from).to_vec()];
    for (role, name) in [("primary", "primaries"), ("fallback", "fallbacks")] {
        for node in array(key, name) {
            rows.push(vec![role.to_owned(), field(node, "/name"), field(node, "/id"), field(node, "/up")]);
        }
    }
    let shard = key.get("shard").map(|name| format!(", shard {}", text(name))).unwrap_or_default();
    format!("partition {}{shard}\n{}", field(key, "/partition"), columns(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn status_shows_members_hints_transfers_and_readiness() {
        let status = json!({
            "node": {"name": "a"}, "layout_version": 1, "partitions": 8, "replicas": 3, "ready": false,
            "reasons": ["1 of 3 nodes can be reached"], "partitions_filling": [1, 2],
            "hints": [{"name": "b", "count": 4, "bytes": 99, "drained_per_second": 2, "seconds_left": 2},
                      {"name": "c", "count": 1, "bytes": 9, "drained_per_second": 0, "seconds_left": null}],
            "bootstrap": {"percent": 10, "keys_done": 90, "keys_total": 900, "keys_per_second": 3, "seconds_left": 270},
            "transfer_idle_seconds": 75,
            "transfers": [{"owner": "b", "copies": 3, "objects": 5, "bytes": 70, "retries": 2, "last_error": "it is down"}],
            "members": [{"name": "a", "id": "01", "state": "alive", "incarnation": 7, "zone": "", "version": "0.1.0",
                         "clock_skew_ms": -3_600_000,
                         "addresses": {"http": "h:1", "peer": "p:2"}}],
        });
        let table = status_table(&status);
        let copied = "from b: 3 transfers, 5 objects, 70 bytes; 2 retries, last error: it is down";
        let stalled = "no progress for 75 s";
        let parts = [
            "alive",
            "h:1",
            "-3600.000s",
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
