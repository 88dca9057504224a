//! The warning of a binary that is not optimized.

use crate::support::manual_cluster::{Cluster, free_port_pair};
use crate::support::process::dunlin;
use serde_json::Value;
use std::path::Path;

const WARNING: &str = "not optimized";

/// Only the `dev` profile is not optimized.
fn expected_warnings() -> usize {
    usize::from(Path::new(env!("CARGO_BIN_EXE_dunlin")).ends_with("debug/dunlin"))
}

#[test]
fn dev_and_bench_warn_once_on_standard_error() {
    // Both end at once: standard input is closed, and nothing can listen on port 0.
    for line in
        ["dev --nodes 1 --nodes 2 --partitions 16 --http-port 0 --exit-with-parent", "bench --url http://127.0.0.1:0"]
    {
        let output = dunlin().args(line.split(' ')).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr.matches(WARNING).count(), expected_warnings(), "{line}: {stderr}");
        assert!(!String::from_utf8_lossy(&output.stdout).contains(WARNING), "{line}");
    }
}

#[test]
fn serve_warns_once_in_the_format_of_its_log() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    // Without its data directory, the node exits after it has started to log.
    std::fs::remove_dir_all(cluster.home().join("a/data")).unwrap();
    let output = cluster.command("a").args(["--log-format", "json"]).output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(log.matches(WARNING).count(), expected_warnings(), "{log}");
    for line in log.lines().filter(|line| line.contains(WARNING)) {
        assert_eq!(serde_json::from_str::<Value>(line).unwrap()["level"], "WARN");
    }
}
