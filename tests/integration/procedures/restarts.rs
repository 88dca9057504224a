//! A restart does not make a node forget what it needs to serve or to finish its work.

use crate::support::commands::{fails, path, run, send, succeeds};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::wait_for;
use dunlin_client::{Method, Request};
use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::state_files::{StateFile, table};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

fn three_nodes() -> Cluster {
    Cluster::init(&["a", "b", "c"].map(|name| (name, free_port_pair())))
}

/// Starts all nodes, writes `key` to all of them, and returns once `a` has saved its policies.
fn start_and_write(cluster: &Cluster) -> [Node; 3] {
    let nodes = ["a", "b", "c"].map(|name| cluster.serve(name, &[]));
    let write = Request::put(b"key", "value").query("w", "all").query("sloppy", "false");
    wait_for("a write to all nodes", || nodes[0].send(write.clone()).status.is_success().then_some(()));
    wait_for("the policies to be saved", || cluster.home().join("a/data/policies.json").exists().then_some(()));
    nodes
}

#[test]
fn lone_restarted_node_serves_only_its_admin_token_and_a_wiped_majority_waits() {
    let (cluster, other) = (three_nodes(), three_nodes());
    drop(start_and_write(&cluster));
    let wiped = ["a", "b"].map(|name| {
        fs::remove_dir_all(other.home().join(name).join("data")).unwrap();
        other.serve(name, &[])
    });
    // The wiped nodes start first, so they have waited longer than the restarted one.
    wiped[0].wait_for_members(&["a", "b"]);
    let node = cluster.serve("a", &[]);
    node.wait_for_log("serving only the admin-token");
    let read = Request::get(b"key").query("r", "1");
    let create = Request::raw(Method::POST, "/admin/tokens").body(r#"{"grants": [{"role": "admin"}]}"#);
    for node in wiped.iter().chain([&node]) {
        for request in [read.clone(), create.clone(), Request::raw(Method::POST, "/admin/layout/apply").body("")] {
            assert!(node.send(request).json().unwrap()["detail"].as_str().unwrap().contains("not synchronized users"));
        }
    }
    let own = fs::read_to_string(cluster.home().join("a/data/admin-token")).unwrap();
    let as_admin = |request: Request| request.header(hyper::header::AUTHORIZATION, &format!("Bearer {}", own.trim()));
    wait_for("the node to serve", || (node.send(as_admin(read.clone())).body == "value").then_some(()));
    // Writes start later than reads, because the node must first make its provisional actor durable.
    let write = as_admin(Request::put(b"new", "value").query("w", "1"));
    wait_for("the node to accept a write", || node.send(write.clone()).status.is_success().then_some(()));

    // Recovering from the loss of a majority needs these commands on the survivor.
    let url = node.url();
    let login = ["--url", &url, "--token", &own];
    assert_eq!(node.members().iter().filter(|(_, _, state)| state == "down").count(), 2);
    succeeds(&[&["certs", "issue", "--dir", &path(&cluster, "cluster"), "--node", "b"][..], &login].concat());
    let backup = succeeds(&[&["backup", "--to", &path(&cluster, "backup"), "--r", "1"][..], &login].concat());
    assert!(backup.contains("2 keys"), "{backup}");
}

#[test]
fn first_admin_token_is_returned_while_its_change_waits_for_failed_nodes() {
    let cluster = three_nodes();
    let [a, b, c] = start_and_write(&cluster);
    drop((b, c));
    let output = fails(&["token", "create", "--role", "admin", "--url", &a.url()], "not durable yet");
    succeeds(&["token", "list", "--token", output.lines().next().unwrap(), "--url", &a.url()]);
}

#[test]
fn wiped_node_does_not_call_an_increment_invalid_before_it_has_the_layouts() {
    let cluster = three_nodes();
    fs::remove_dir_all(cluster.home().join("a/data")).unwrap();
    let node = cluster.serve("a", &[]);
    node.url();
    let token = format!("Bearer {}", fs::read_to_string(cluster.home().join("a/data/admin-token")).unwrap().trim());
    let increment = Request::raw(Method::POST, "/txn").body(r#"{"then": [{"op": "increment", "key": "visits/1"}]}"#);
    assert_eq!(node.send(increment.header(hyper::header::AUTHORIZATION, &token)).status, 503);
}

#[test]
fn lone_restarted_node_enforces_its_saved_users_and_revocations() {
    let cluster = three_nodes();
    let nodes = start_and_write(&cluster);
    let url = nodes[0].url();
    succeeds(&["user", "add", "root", "--role", "admin", "--password", "secret", "--url", &url]);
    let root = ["--user", "root:secret", "--url", &url];
    let token = succeeds(&[&["token", "create", "--role", "read"], &root[..]].concat());
    let token = token.lines().next().unwrap();
    succeeds(&[&["token", "revoke", token.split('_').nth(1).unwrap()], &root[..]].concat());
    succeeds(&[&["namespace", "set", "key", "--r", "1"], &root[..]].concat());
    drop(nodes);

    let node = cluster.serve("a", &[]);
    let url = node.url();
    let root = ["--user", "root:secret", "--url", &url];
    let read = || run(&[&["get", "key", "--r", "1"], &root[..]].concat());
    node.wait_for_log("serving under the saved users and tokens");
    wait_for("the node to serve", || (read() == (Some(0), "value".into())).then_some(()));
    fails(&[&["get", "other", "--r", "1"], &root[..]].concat(), "majority");
    fails(&[&["cluster", "layout"], &root[..]].concat(), "admin-token");
    fails(&["get", "key", "--r", "1", "--token", token, "--url", &url], "revoked");
    assert_eq!(node.send(Request::get(b"key").query("r", "1")).status, 401);
    let create = [&["token", "create", "--role", "admin"], &root[..]].concat();
    fails(&create, "admin-token");
    fails(&[&["namespace", "set", "k", "--ttl", "1s"], &root[..]].concat(), "admin-token");
    fails(&[&["cluster", "pause"], &root[..]].concat(), "admin-token");
    fails(&[&["cluster", "replicas", "1"], &root[..]].concat(), "admin-token");
    let _peer = cluster.serve("b", &[]);
    wait_for("the node to synchronize", || (run(&create).0 == Some(0)).then_some(()));
}

#[test]
fn node_without_a_majority_grants_nothing_and_serves_only_weak_quorums() {
    let cluster = three_nodes();
    let [node, b, c] = start_and_write(&cluster);
    let url = node.url();
    succeeds(&["namespace", "set", "cart/", "--r", "1", "--w", "1", "--url", &url]);
    succeeds(&["namespace", "set", "site/", "--r", "local_quorum", "--w", "local_quorum", "--url", &url]);
    succeeds(&["namespace", "set", "cart/paid/", "--r", "quorum", "--w", "quorum", "--url", &url]);
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &url]);
    let token = format!("Bearer {}", token.lines().next().unwrap());
    let own = format!("Bearer {}", fs::read_to_string(cluster.home().join("a/data/admin-token")).unwrap().trim());
    let send_as = |token: &str, request: Request| node.send(request.header(hyper::header::AUTHORIZATION, token));
    let status = |request| send_as(&token, request).status.as_u16();
    let create = || Request::raw(Method::POST, "/admin/tokens").body(r#"{"grants": [{"role": "admin"}]}"#);
    let list = |prefix| Request::raw(Method::GET, "/kv").query("prefix", prefix).query("r", "1");
    let read = || Request::get(b"key").query("r", "1");

    drop((b, c));
    assert_eq!(status(create()), 503);
    wait_for("the node to stop trusting its tokens", || (status(read()) == 503).then_some(()));
    assert_eq!(status(Request::put(b"key", "forged").query("w", "1").query("r", "1")), 503);
    for path in ["/admin/tokens", "/cluster/events", "/kv/site/1?r=1"] {
        assert_eq!(status(Request::raw(Method::GET, path)), 503, "{path}");
    }
    assert_eq!(status(Request::raw(Method::GET, "/cluster/ring")), 200);
    wait_for("the metric for the alert", || {
        let metrics = send_as(&token, Request::raw(Method::GET, "/metrics"));
        assert_eq!(metrics.status, 200);
        let text = String::from_utf8_lossy(&metrics.body);
        text.lines()
            .filter_map(|line| line.strip_prefix("dunlin_unavailable_partitions "))
            .find(|count| *count != "0")
            .map(drop)
    });
    assert_eq!(node.send(Request::raw(Method::GET, "/metrics")).status, 401);
    let report = succeeds(&["cluster", "status", "--url", &url, "--token", token.trim_start_matches("Bearer ")]);
    assert!(report.contains("down") && report.contains("admin-token"), "{report}");
    let scoped = json!({"prefix": "k", "role": "read", "ttl": "1h"});
    assert_eq!(status(Request::raw(Method::POST, "/auth/scoped-tokens").json(&scoped)), 503);
    assert!(send_as(&token, Request::put(b"cart/1", "book")).status.is_success());
    assert_eq!([status(list("cart/1")), status(list("cart/"))], [200, 503]);
    assert_eq!(status(Request::get(b"cart/paid/1").query("r", "1")), 503);
    assert_eq!(send_as(&own, read()).body, "value");
    let tokens: Value =
        serde_json::from_slice(&send_as(&own, Request::raw(Method::GET, "/admin/tokens")).body).unwrap();
    assert_eq!(tokens["tokens"].as_array().unwrap().len(), 1);

    let _peer = cluster.serve("b", &[]);
    wait_for("the node to trust its tokens again", || (status(create()) == 201).then_some(()));
    assert_eq!(status(read()), 200);
}

#[test]
#[ignore = "slow tier"]
fn pause_counts_as_time_without_a_majority() {
    let cluster = three_nodes();
    let [node, b, c] = start_and_write(&cluster);
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &node.url()]);
    let token = format!("Bearer {}", token.lines().next().unwrap());
    let read = || node.send(Request::get(b"key").query("r", "1").header(hyper::header::AUTHORIZATION, &token)).status;
    assert_eq!(read(), 200);
    node.signal(Signal::STOP);
    drop((b, c));
    std::thread::sleep(std::time::Duration::from_secs(11));
    node.signal(Signal::CONT);
    assert_eq!(read(), 503);
}

#[test]
fn staged_changes_and_pause_survive_a_crash() {
    let (cluster, node) = single_node(&[]);
    let layout = |node: &Node| node.wait_ready().get_json("/admin/layout");
    succeeds(&["cluster", "weight", "a", "7", "--url", &node.url()]);
    succeeds(&["cluster", "pause", "--url", &node.url()]);
    drop(node);
    let node = cluster.serve("a", &[]);
    assert_eq!(layout(&node)["transfers"], "paused");
    succeeds(&["cluster", "apply", "--url", &node.url()]);
    drop(node);
    let after = layout(&cluster.serve("a", &[]));
    assert_eq!((&after["layout"]["nodes"][0]["capacity"], &after["staged"]), (&json!(7), &Value::Null));
}

#[test]
fn values_written_before_a_crash_are_removed_when_they_expire() {
    // If each pass of the sweep read only one partition, this would take longer than the test waits.
    let cluster = Cluster::init_partitions(&[("a", free_port_pair())], 1024);
    let node = cluster.serve("a", &[]);
    let put = |number: usize| json!({"op": "put", "key": number.to_string(), "value": "", "ttl": "2s"});
    let batch = json!({"ops": (0..800).map(put).collect::<Vec<_>>()}).to_string();
    send(node.wait_ready(), Request::raw(Method::POST, "/batch").body(batch));
    send(&node, Request::put(b"stays", ""));
    drop(node);
    let node = cluster.serve("a", &[]);
    wait_for("the expired keys to be removed", || {
        let report = node.get_json("/cluster/partitions");
        let keys: u64 = report["partitions"].as_array()?.iter().map(|of| of["keys"].as_u64().unwrap()).sum();
        (keys == 1).then_some(())
    });
}

#[test]
fn scrub_continues_where_it_was_before_a_restart() {
    let flags = ["--storage-segment-bytes", "1MiB", "--storage-compression", "none"];
    let (cluster, node) = single_node(&[&flags[..], &["--storage-scrub", "0"]].concat());
    (0..4).for_each(|number| send(&node, Request::put(&[number], vec![number; 700_000])));
    node.stop();
    let directory = DataDir::open(&cluster.home().join("a/data")).unwrap();
    let file = StateFile::new(&table::SCRUB_POSITION);
    directory.save(&file, &serde_json::json!({"segment": 2})).unwrap();
    // At this rate the node saves its position every two seconds.
    let _node = cluster.serve("a", &[&flags[..], &["--storage-scrub", "512KiB"]].concat());
    let saved = || directory.load(&file).unwrap()?["segment"].as_u64();
    assert!(wait_for("the scrub to advance", || saved().filter(|position| *position != 2)) > 2);
}

#[test]
fn stopping_node_refuses_the_next_request_of_an_idle_connection() {
    let (_cluster, node) = single_node(&[]);
    let mut stream = TcpStream::connect(node.url().trim_start_matches("http://")).unwrap();
    stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    stream.peek(&mut [0]).unwrap();
    node.stop();
    let mut received = String::new();
    stream.read_to_string(&mut received).unwrap();
    assert!(received.starts_with("HTTP/1.1 200") && received.contains("HTTP/1.1 503"), "{received}");
}
