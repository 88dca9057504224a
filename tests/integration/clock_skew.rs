//! A real cluster in which one node has a wrong wall clock.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, set_namespace};
use dunlin_client::{Method, Request};
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_model::base::WallTime;
use serde_json::json;
use std::ffi::OsString;
use std::process::Command;
use std::time::{Duration, SystemTime};

const HOUR_MS: i64 = 3_600_000;

/// Holds the configuration file of the skewed node, in the process that runs it.
const CONFIG_VARIABLE: &str = "SKEWED_NODE_CONFIG";

/// Holds the error of the skewed node's clock in milliseconds.
const SKEW_VARIABLE: &str = "SKEWED_NODE_MS";

fn skewed_clock() -> WallTime {
    let skew_ms = std::env::var(SKEW_VARIABLE).unwrap().parse().unwrap();
    WallTime(system_wall_clock().0.saturating_add_signed(skew_ms))
}

/// The `dunlin` binary always uses the system clock, so the test binary runs itself as the skewed node.
fn serve_skewed(cluster: &Cluster, name: &str, skew_ms: i64) -> Node {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "clock_skew::skewed_node_uses_the_cluster_time_and_is_reported", "--nocapture"]);
    command.env(CONFIG_VARIABLE, cluster.home().join(name).join("node.toml")).env(SKEW_VARIABLE, skew_ms.to_string());
    Node::start(command)
}

fn assert_reported(node: &Node, skew_ms: i64) {
    let is_near = |reported: f64| (reported - skew_ms as f64).abs() < 5_000.0;
    wait_for("the skew in /cluster", || {
        let status = node.send(Request::raw(Method::GET, "/cluster")).json()?;
        let skewed = status["members"].as_array()?.iter().find(|member| member["name"] == "c")?;
        skewed["clock_skew_ms"].as_f64().filter(|reported| is_near(*reported))
    });
    let metrics = String::from_utf8(node.send(Request::raw(Method::GET, "/metrics")).body.to_vec()).unwrap();
    let metric = metrics.lines().find_map(|line| line.strip_prefix("dunlin_clock_skew_seconds{member=\"c\"} "));
    assert!(is_near(metric.unwrap().parse::<f64>().unwrap() * 1_000.0), "{metric:?}");
    let table = dunlin().args(["cluster", "status", "--url", &node.url()]).output().unwrap().stdout;
    assert!(String::from_utf8(table).unwrap().contains("CLOCK SKEW"));
    node.wait_for_log("clock skew");
}

#[test]
fn skewed_node_uses_the_cluster_time_and_is_reported() {
    if let Some(config) = std::env::var_os(CONFIG_VARIABLE) {
        let words = ["dunlin", "serve", "--node-http-address", "127.0.0.1:0", "--config"].map(OsString::from);
        dunlin_cli::run(words.into_iter().chain([config]), skewed_clock);
        return;
    }
    let cluster = Cluster::init(&["a", "b", "c"].map(|name| (name, free_port_pair())));
    let correct = ["a", "b"].map(|name| cluster.serve(name, &[]));
    correct.iter().for_each(|node| _ = node.wait_ready());
    for skew_ms in [-HOUR_MS, HOUR_MS] {
        let skewed = serve_skewed(&cluster, "c", skew_ms);
        for (writer, reader) in [(&skewed, &correct[0]), (&correct[0], &skewed)] {
            // The first write that succeeds after the start must already be right.
            let write = || Request::put(b"k", "v").query("ttl", "30m");
            let written = wait_for("a write", || Some(writer.send(write())).filter(|put| put.status.is_success()));
            let expires_at = humantime::parse_rfc3339(written.header("dunlin-expires-at").unwrap()).unwrap();
            let minutes = expires_at.duration_since(SystemTime::now()).unwrap().as_secs() / 60;
            assert!((25..=30).contains(&minutes), "{minutes}");
            assert_eq!(reader.send(Request::get(b"k")).status, 200);
        }
        [&correct[0], &skewed].into_iter().for_each(|node| assert_reported(node, skew_ms));
    }
}

#[test]
fn generated_key_follows_one_from_a_clock_that_is_ahead() {
    let (_cluster, node) = single_node(&[]);
    for consistency in ["eventual", "strong"] {
        let settings = json!({"consistency": consistency, "partition_segments": 1});
        expect(200, node.send(set_namespace(&format!("{consistency}/"), &settings)));
        let prefix = format!("{consistency}/room/");
        let ahead = system_wall_clock().0 + 1_900;
        let mut last = format!("{prefix}{:08x}-{:04x}-7fff-bfff-ffffffffffff", ahead >> 16, ahead & 0xffff);
        expect(201, node.send(Request::put(last.as_bytes(), "")));
        for _ in 0..10 {
            let posted = expect(201, node.send(Request::raw(Method::POST, "/kv").query("prefix", &prefix).body("x")));
            let key = posted.json().unwrap()["key"].as_str().unwrap().to_owned();
            assert!(key > last, "{key} follows {last}");
            last = key;
        }
    }
}

#[test]
fn import_uses_the_time_of_the_cluster() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let node = serve_skewed(&cluster, "a", -HOUR_MS);
    let expires_at = SystemTime::now() - Duration::from_secs(600);
    let sibling = json!({"value_b64": "", "expires_at": humantime::format_rfc3339_millis(expires_at).to_string()});
    let file = cluster.path("export");
    std::fs::write(&file, json!({"key": "k", "siblings": [sibling]}).to_string()).unwrap();
    assert!(
        dunlin().arg("import").arg(file).args(["--url", &node.wait_ready().url()]).output().unwrap().status.success()
    );
    let read = expect(200, node.send(Request::get(b"k")));
    let stored = humantime::parse_rfc3339(read.header("dunlin-expires-at").unwrap()).unwrap();
    assert!(stored.duration_since(expires_at).unwrap_or_else(|early| early.duration()) < Duration::from_secs(60));
}
