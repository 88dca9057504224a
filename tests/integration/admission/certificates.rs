//! Rotation of node certificates, and authentication with client certificates.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{BlockingClient, dunlin, wait_for};
use dunlin_client::Request;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Sends writes until `over` is set and returns their number. Panics if one fails.
fn load(urls: Vec<String>, over: &AtomicBool) -> usize {
    let client = BlockingClient::new(urls);
    let mut count = 0;
    while !over.load(Ordering::Relaxed) {
        let request = Request::put(count.to_string().as_bytes(), "v").query("sloppy", "false");
        let response = client.send(request);
        assert!(response.status.is_success(), "request {count}: {response:?}");
        count += 1;
    }
    count
}

#[test]
fn node_certificates_rotate_without_failed_requests() {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let mut nodes: Vec<Node> = NAMES.iter().map(|name| cluster.serve(name, &[])).collect();
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let (urls, over) = (nodes.iter().map(Node::url).collect(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let client = scope.spawn(|| load(urls, &over));
        for (name, node) in NAMES.iter().zip(&nodes) {
            let mut issue = dunlin();
            issue.args(["certs", "issue", "--node", name, "--dir"]).arg(cluster.home());
            assert!(issue.status().unwrap().success());
            node.wait_for_log("reloaded the peer certificates");
        }
        over.store(true, Ordering::Relaxed);
        assert!(client.join().unwrap() > 0);
    });
    // A restart forces new connections, which use the new certificates.
    nodes.remove(0).stop();
    nodes.insert(0, cluster.serve(NAMES[0], &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
}

#[test]
fn client_certificate_authenticates_a_user() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("cluster");
    let nodes = format!("a=127.0.0.1:{}", free_port_pair());
    let mut init = dunlin();
    init.args(["cluster", "init", "--https", "--replicas", "1", "--nodes", &nodes, "--dir"]).arg(&home);
    assert!(init.status().unwrap().success());
    let mut serve = dunlin();
    serve.args(["serve", "--node-http-address", "127.0.0.1:0", "--config"]).arg(home.join("a/node.toml"));
    serve.arg("--tls-http-client-ca").arg(home.join("ca.pem"));
    let node = Node::start(serve);
    let url = node.url().replace("http:", "https:");
    let cli = |arguments: &[&str]| {
        let mut command: Command = dunlin();
        command.args(arguments).env("DUNLIN_URL", &url).env("DUNLIN_CA", home.join("ca.pem"));
        command
    };
    wait_for("the node to become ready", || {
        cli(&["cluster", "status", "--ready"]).status().unwrap().success().then_some(())
    });
    assert!(cli(&["cluster", "status", "--ready"]).env_remove("DUNLIN_CA").status().unwrap().success());

    let token = std::fs::read_to_string(home.join("a/data/admin-token")).unwrap();
    let unverified = cli(&["cluster", "status", "--token", token.trim()]).env_remove("DUNLIN_CA").status().unwrap();
    assert!(!unverified.success(), "only the health check may accept an unknown CA");
    let mut add = cli(&["user", "add", "ada", "--role", "write:ada/", "--no-password"]);
    assert!(!add.status().unwrap().success(), "the first user must be an admin");
    for user in [
        &["user", "add", "root", "--role", "admin", "--no-password"],
        &["user", "add", "ada", "--role", "write:ada/", "--no-password"],
    ] {
        assert!(cli(user).env("DUNLIN_TOKEN", token.trim()).status().unwrap().success());
    }
    let mut issue = dunlin();
    issue.args(["certs", "client", "--user", "ada", "--dir"]).arg(&home);
    assert!(issue.status().unwrap().success());
    let as_ada = |arguments: &[&str]| {
        let (certificate, key) = (home.join("clients/ada/certificate.pem"), home.join("clients/ada/key.pem"));
        let mut command = cli(arguments);
        command.env("DUNLIN_CERTIFICATE", certificate).env("DUNLIN_CERTIFICATE_KEY", key);
        command.status().unwrap().code()
    };
    assert_eq!(as_ada(&["put", "ada/k", "v"]), Some(0));
    assert_eq!(as_ada(&["put", "k", "v"]), Some(3), "the key is outside the granted prefix");
    assert_eq!(cli(&["get", "ada/k"]).status().unwrap().code(), Some(3), "no credentials");

    let mut bench = cli(&["bench", "--keys", "5", "--connections", "1", "--warm-up", "0", "--duration", "0.1"]);
    let output = bench.env("DUNLIN_TOKEN", token.trim()).output().unwrap();
    let summary = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !summary.contains("failed"), "the benchmark must work over HTTPS: {output:?}");
}
