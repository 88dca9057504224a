//! `dunlin bench` against real clusters.

use crate::support::dev_cluster::Cluster;
use crate::support::process::dunlin;
use serde_json::Value;
use std::path::Path;
use std::process::Output;

/// Runs a short benchmark against a temporary one-node cluster.
fn bench(arguments: &[&str]) -> Output {
    let few = ["bench", "--local", "1", "--keys", "50", "--connections", "4", "--warm-up", "0.1", "--duration", "0.5"];
    dunlin().args(few).args(arguments).output().unwrap()
}

fn result(file: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}

#[test]
fn mixed_workload_is_measured_and_reported() {
    let directory = tempfile::tempdir().unwrap();
    let (json, html) = (directory.path().join("result.json"), directory.path().join("result.html"));
    let mix = "read=2,update=2,insert=1,read-modify-write=1,delete=1";
    // An open loop sends the same number of requests on any machine, so that every operation is drawn.
    let load = ["--mix", mix, "--rate", "300"];
    let files = ["--json", json.to_str().unwrap(), "--html", html.to_str().unwrap()];
    let output = bench(&[&load[..], &["--route", "placement"], &files].concat());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let result = result(&json);
    let stage = &result["stages"][0];
    for operation in ["read", "update", "insert", "read-modify-write", "delete"] {
        assert!(stage["operations"][operation]["count"].as_u64().unwrap() > 0, "{operation}: {stderr}");
    }
    assert_eq!(stage["failed"], 0, "{stage}");
    assert!(!stage["timeline"].as_object().unwrap().is_empty(), "{stage}");
    // The portable fallbacks cannot find the process of a node.
    let finds_nodes = cfg!(target_os = "linux");
    assert_eq!(result["load"]["watched_nodes"], u64::from(finds_nodes));
    assert!(std::fs::read_to_string(&html).unwrap().contains("<svg"));
    let again = bench(&[&load[..], &["--compare", json.to_str().unwrap()]].concat());
    assert!(String::from_utf8_lossy(&again.stdout).contains("rate x "), "{again:?}");
}

#[test]
fn scans_and_transactions_run_within_a_partition_key() {
    let (cluster, directory) = (Cluster::start(1, |_| {}), tempfile::tempdir().unwrap());
    let json = directory.path().join("result.json");
    let run = || {
        let mut bench = dunlin();
        bench.args(["bench", "--url", &cluster.urls[0], "--strong", "--partition-key", "--workload", "scan,txn"]);
        bench.args(["--keys", "20", "--connections", "1", "--warm-up", "0", "--duration", "0.1", "--rate", "100"]);
        bench.arg("--json").arg(&json).output().unwrap()
    };
    let refusal = String::from_utf8(run().stderr).unwrap();
    let (_, remedy) = refusal.split_once("--partition-key needs a namespace: dunlin").unwrap();
    assert!(
        dunlin().args(remedy.split_whitespace()).args(["--url", &cluster.urls[0]]).output().unwrap().status.success()
    );
    let output = run();
    assert!(output.status.success(), "{output:?}");
    for (stage, operation) in ["scan", "transaction"].into_iter().enumerate() {
        assert_eq!(result(&json)["stages"][stage]["operations"][operation]["count"], 10, "{output:?}");
    }
}

#[test]
fn strong_workloads_are_measured() {
    let (cluster, directory) = (Cluster::start(1, |_| {}), tempfile::tempdir().unwrap());
    let json = directory.path().join("result.json");
    let run = || {
        let mut bench = dunlin();
        bench.args([
            "bench",
            "--url",
            &cluster.urls[0],
            "--strong",
            "--workload",
            "cas,txn,hot,txn-read,txn-compare,txn-overlap,txn-hot,increment",
        ]);
        bench.args(["--keys", "50", "--connections", "1", "--warm-up", "0", "--duration", "0.1", "--rate", "100"]);
        bench.args(["--txn-compares", "1", "--txn-reads", "2"]);
        bench.arg("--json").arg(&json).output().unwrap()
    };
    let refused = run();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--strong needs a namespace"), "{refused:?}");
    let create = ["namespace", "set", "strong/", "--consistency", "strong", "--url", &cluster.urls[0]];
    assert!(dunlin().args(create).output().unwrap().status.success());
    let output = run();
    assert!(output.status.success(), "{output:?}");
    let result = result(&json);
    let counter = dunlin().args(["get", "strong/counter", "--url", &cluster.urls[0]]).output().unwrap();
    assert_eq!(counter.stdout.trim_ascii(), b"10");
    for (stage, operation) in
        ["read-modify-write", "transaction", "update"].into_iter().chain(["transaction"; 4]).enumerate()
    {
        assert_eq!(result["stages"][stage]["operations"][operation]["count"], 10, "{result}");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux finds the process of a socket")]
fn server_cpu_includes_replicas_that_receive_no_client_requests() {
    let (cluster, directory) = (Cluster::start(3, |_| {}), tempfile::tempdir().unwrap());
    let json = directory.path().join("result.json");
    let mut bench = dunlin();
    bench.args(["bench", "--url", &cluster.urls[0], "--keys", "10", "--workload", "put", "--warm-up", "0"]);
    let output = bench.args(["--duration", "0.1", "--json"]).arg(&json).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let load = &result(&json)["load"];
    assert_eq!([&load["living_nodes"], &load["watched_nodes"]], [3, 3]);
}

#[test]
fn peer_receives_the_same_turns() {
    let (peer, directory) = (Cluster::start(1, |_| {}), tempfile::tempdir().unwrap());
    let json = directory.path().join("result.json");
    let load = ["--workload", "get", "--rate", "20", "--turns", "2"];
    let output = bench(&[&load[..], &["--peer", &peer.urls[0], "--json", json.to_str().unwrap()]].concat());
    assert!(String::from_utf8_lossy(&output.stdout).contains("rate x "), "{output:?}");
    let result = result(&json);
    for turn in ["stages", "peer_stages"].iter().flat_map(|cluster| [&result[cluster][0], &result[cluster][1]]) {
        assert_eq!([&turn["latency"]["count"], &turn["misses"]], [10, 0], "{result}");
    }
    let stored = dunlin().args(["get", "key0000000000049", "--url", &peer.urls[0]]).output().unwrap();
    assert!(stored.status.success(), "{stored:?}");
}

#[test]
fn open_loop_sends_every_scheduled_request() {
    let directory = tempfile::tempdir().unwrap();
    let json = directory.path().join("result.json");
    let output = bench(&["--workload", "get", "--rate", "100", "--json", json.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    let stage = &result(&json)["stages"][0];
    // 0.5 s at 100 requests per second is 50 requests, regardless of machine speed.
    assert_eq!(stage["latency"]["count"].as_u64().unwrap() + stage["failed"].as_u64().unwrap(), 50, "{stage}");
    assert_eq!(stage["offered_per_second"], 100.0);
}

#[test]
fn invalid_workload_error_lists_the_options() {
    let output = bench(&["--workload", "z"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("possible values: put, get, put-delete, a, b"),
        "{output:?}"
    );
}
