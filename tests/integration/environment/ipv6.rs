//! Clusters on IPv6 and on both IP families, and peers that cannot be reached.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{BlockingClient, wait_for};
use dunlin_client::{Method, Request};
use dunlin_host::platform::PORTABLE_VARIABLE;
use std::net::UdpSocket;

/// Node a has only IPv4 and node b only IPv6. Node c listens on 0.0.0.0, as `cluster init` configures a node with a
/// host name, but is dialed over IPv6. Node d joins over IPv4 and advertises IPv6.
#[test]
fn nodes_on_different_ip_families_form_a_cluster() {
    if let Err(error) = UdpSocket::bind("[::1]:0") {
        return eprintln!("skipped, because this machine has no IPv6 loopback address: {error}");
    }
    let [a, b, c, d] = [(); 4].map(|()| free_port_pair());
    let cluster = Cluster::init_at(&[format!("a=127.0.0.1:{a}"), format!("b=[::1]:{b}"), format!("c=[::1]:{c}")], 8);
    let mut on_ipv6 = cluster.command("b");
    // This node also exercises the fallbacks that macOS uses.
    on_ipv6.args(["--node-http-address", "[::1]:0"]).env(PORTABLE_VARIABLE, "1");
    let (peer, membership, advertised) = (format!("0.0.0.0:{c}"), format!("0.0.0.0:{}", c + 1), format!("[::1]:{c}"));
    let wildcard =
        ["--node-peer-address", &peer, "--membership-address", &membership, "--node-advertise-address", &advertised];
    let nodes = [cluster.serve("a", &[]), Node::start(on_ipv6), cluster.serve("c", &wildcard)];
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&["a", "b", "c"]));
    for node in &nodes {
        let put = || Request::put(b"k", "v").query("w", "all").query("sloppy", "false");
        wait_for("a write to all replicas", || node.send(put()).status.is_success().then_some(()));
        assert_eq!(node.send(Request::get(b"k").query("resolve", "newest").query("timeout", "60s")).body, "v");
    }

    let mut join = crate::support::process::dunlin();
    join.args(["serve", "--join", &cluster.invite(&[]), "--node-name", "d", "--node-data-dir"]).arg(cluster.path("d"));
    join.args(["--node-peer-address", &format!("[::1]:{d}"), "--node-http-address", "[::1]:0"]);
    let _joined = Node::start(join);
    nodes.iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
}

#[test]
fn unreachable_peers_are_logged_once_with_the_cause() {
    let [a, b] = [(); 2].map(|()| free_port_pair());
    // The empty label makes the lookup fail without a DNS query.
    let cluster =
        Cluster::init_at(&[format!("a=127.0.0.1:{a}"), format!("b=127.0.0.1:{b}"), "c=no..invalid:1".into()], 8);
    let node = cluster.serve("a", &[]);
    let client = BlockingClient::new([node.url()]);
    let warnings = |address: &str| {
        let is_warning = |line: &&str| line.contains("WARN") && line.contains(&format!("address=\"{address}\""));
        node.log().lines().filter(is_warning).map(str::to_owned).collect::<Vec<_>>()
    };
    for (address, cause) in [
        ("no..invalid:1".to_owned(), "cannot resolve the host name".to_owned()),
        ("no..invalid:2".to_owned(), "cannot resolve the host name".to_owned()),
        (format!("127.0.0.1:{b}"), format!("no response from 127.0.0.1:{b}")),
    ] {
        let warning = wait_for(&address, || warnings(&address).pop());
        assert!(warning.contains(&cause), "{warning}");
    }
    let failed_dials = wait_for("several failed dials", || {
        let metrics = client.send(Request::raw(Method::GET, "/metrics")).body;
        let is_failed = |line: &&str| line.starts_with(r#"dunlin_peer_connections_total{outcome="failed"}"#);
        let count =
            String::from_utf8_lossy(&metrics).lines().find(is_failed)?.rsplit(' ').next()?.parse::<usize>().ok();
        count.filter(|count| *count >= 6)
    });
    assert!(warnings("no..invalid:1").len() < failed_dials / 2, "{}", node.log());
}
