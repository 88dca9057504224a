//! Joining a cluster with a ticket, and the cases in which a node is rejected.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{dunlin, runtime, status_and_last_line, wait_for};
use dunlin_client::{Method, Request};
use dunlin_runtime::transport::limits::HANDSHAKE_TIMEOUT;
use quinn::crypto::rustls::QuicClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

#[track_caller]
fn assert_refused((status, message): (Option<i32>, String), parts: &[&str]) {
    assert_eq!(status, Some(2), "{message}");
    for part in parts {
        assert!(message.contains(part), "{part:?} not found in: {message}");
    }
}

/// Starts a one-node cluster and returns it with its node and that node's peer port.
fn single_node_cluster() -> (Cluster, Node, u16) {
    let port = free_port_pair();
    let cluster = Cluster::init(&[("a", port)]);
    let a = cluster.serve("a", &[]);
    a.wait_ready();
    (cluster, a, port)
}

#[test]
fn node_joins_with_a_ticket_and_serves_existing_data() {
    let ports = [free_port_pair(), free_port_pair(), free_port_pair()];
    let cluster = Cluster::init(&[("a", ports[0]), ("b", ports[1]), ("c", ports[2])]);
    let three: Vec<Node> = ["a", "b", "c"].iter().map(|name| cluster.serve(name, &[])).collect();
    three.iter().for_each(|node| node.wait_for_members(&["a", "b", "c"]));
    for node in &three {
        node.wait_ready();
    }

    let ticket = cluster.invite(&["--name", "d", "--zone", "attic"]);
    let (data_dir, port) = (cluster.path("d"), free_port_pair());
    let d = cluster.serve_in(&data_dir, port, &["--join", &ticket]);
    let everyone = ["a", "b", "c", "d"];
    d.wait_for_members(&everyone);
    three.iter().for_each(|node| node.wait_for_members(&everyone));
    d.wait_ready();
    let id = d.id_of("d");
    assert_eq!(three[2].id_of("d"), id);

    assert!(d.send(Request::put(b"k", b"by d".to_vec())).status.is_success());
    let all = d.send(Request::get(b"k").query("r", "all"));
    assert_eq!((&all.body[..], all.headers["dunlin-acks"].to_str().unwrap()), (&b"by d"[..], "3/3"));
    three.iter().for_each(|node| assert_eq!(&node.send(Request::get(b"k")).body[..], b"by d"));
    assert!(three[1].send(Request::put(b"k", b"by b".to_vec())).status.is_success());
    assert_eq!(&d.send(Request::get(b"k")).body[..], b"by b");

    // Restart with only the data directory, which holds the settings saved by the join.
    d.stop();
    let mut again = dunlin();
    again.args(["serve", "--node-data-dir"]).arg(&data_dir);
    let d = Node::start(again);
    three.iter().for_each(|node| node.wait_for_members(&everyone));
    d.wait_ready();
    assert_eq!(d.id_of("d"), id);
    assert_eq!(&d.send(Request::get(b"k")).body[..], b"by b");
    // Restart with the ticket, as a service unit would. The ticket is ignored.
    d.stop();
    let d = cluster.serve_in(&data_dir, port, &["--join", &ticket]);
    d.wait_for_members(&everyone);

    assert_refused(
        cluster.serve_until_exit("e", &["--join", &ticket]),
        &["already used by node", &id, "dunlin cluster invite"],
    );
    let other_issuer = cluster.invite(&["--issuer", "b"]);
    assert_refused(cluster.serve_until_exit("f", &["--join", &other_issuer]), &["tls.authority_key", "--issuer NAME"]);
    let old_name = cluster.invite(&["--name", "b"]);
    assert_refused(
        cluster.serve_until_exit("g", &["--join", &old_name]),
        &["\"b\" is already node", "dunlin cluster replace"],
    );
    let taken_name = cluster.invite(&["--name", "d", "--url", &three[1].url()]);
    assert_refused(cluster.serve_until_exit("h", &["--join", &taken_name]), &["alive at", "choose another name"]);
}

/// Returns the statuses of three anonymous requests: creating an admin, reading a key, and reading `/cluster`.
fn anonymous_statuses(node: &Node) -> [u16; 3] {
    let user = r#"{"password":"mine","grants":[{"role":"admin"}]}"#;
    let requests = [
        Request::raw(Method::PUT, "/admin/users/mallory").body(user),
        Request::get(b"k"),
        Request::raw(Method::GET, "/cluster"),
    ];
    requests.map(|request| node.send(request).status.as_u16())
}

#[test]
fn node_rejects_requests_until_users_are_synchronized() {
    let nodes = ["a", "b", "c"].map(|name| (name, free_port_pair()));
    let cluster = Cluster::init(&nodes);
    let [a, b] = ["a", "b"].map(|name| cluster.serve(name, &[]));
    for node in [&a, &b] {
        node.wait_ready();
    }
    assert_eq!(
        a.send(Request::get(b"k")).status,
        404,
        "a cluster without users needs no credentials, even with one node down"
    );
    let root = r#"{"password":"hunter2","grants":[{"role":"admin"}]}"#;
    assert_eq!(a.send(Request::raw(Method::PUT, "/admin/users/root").body(root)).status, 204);
    wait_for("the user to reach node b", || (anonymous_statuses(&b) == [401; 3]).then_some(()));

    // Start c for the first time while no peer is running to send it the users.
    a.stop();
    b.stop();
    let c = cluster.serve("c", &[]);
    assert_eq!(anonymous_statuses(&c), [503, 503, 200]);
    let ready = c.send(Request::raw(Method::GET, "/readyz"));
    assert!(String::from_utf8_lossy(&ready.body).contains("users and tokens are not synchronized"), "{ready:?}");
    let a = cluster.serve("a", &[]);
    wait_for("the user to reach node c", || (anonymous_statuses(&c) == [401; 3]).then_some(()));

    // A joining node receives the users as part of the join.
    let (data_dir, ticket) = (cluster.path("d"), cluster.invite(&["--name", "d"]));
    let d = cluster.serve_in(&data_dir, free_port_pair(), &["--join", &ticket]);
    d.wait_for_log("joined");
    assert!(fs::read_to_string(data_dir.join("policies.json")).unwrap().contains("user/root"));
    assert_eq!(anonymous_statuses(&d), [401; 3]);
    drop(a);
}

#[test]
fn invalid_ticket_is_rejected_with_a_reason() {
    let (cluster, a, port) = single_node_cluster();
    let ticket = cluster.invite(&[]);
    assert_refused(
        cluster.serve_until_exit("cut", &["--join", &ticket[..ticket.len() - 7]]),
        &["truncated or modified"],
    );
    assert_refused(
        cluster.serve_until_exit("none", &["--join", "hello, world"]),
        &["not a ticket", "dunlin cluster invite"],
    );
    let short = cluster.invite(&["--expires", "1s"]);
    let expired = wait_for("the ticket to expire", || {
        // The duplicate name keeps the node from joining while the ticket is still valid.
        let refused = cluster.serve_until_exit("late", &["--join", &short, "--node-name", "a"]);
        refused.1.contains("expired").then_some(refused)
    });
    assert_refused(expired, &["get a new one with `dunlin cluster invite`"]);
    assert_refused(
        cluster.serve_until_exit("id", &["--join", &ticket, "--cluster-id", &"7".repeat(32)]),
        &["cluster.id is 7777", "the ticket is for cluster"],
    );
    let named = cluster.invite(&["--name", "d"]);
    assert_refused(
        cluster.serve_until_exit("name", &["--join", &named, "--node-name", "e"]),
        &["for a node named \"d\""],
    );
    // A ticket from another cluster whose issuer has the same address.
    let other = Cluster::init(&[("a", port)]);
    let foreign = other.invite(&[]);
    assert_refused(
        cluster.serve_until_exit("foreign", &["--join", &foreign]),
        &["not a node of the ticket's cluster", "dunlin cluster invite"],
    );
    assert_eq!(a.members().len(), 1);
}

#[test]
fn node_that_was_meant_to_join_does_not_create_a_cluster() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    assert_refused(cluster.serve_until_exit("seeds", &["--node-seeds", "db1:7401"]), &["node.seeds", "--join TICKET"]);
    assert_refused(cluster.serve_until_exit("failed", &["--join", ""]), &["not a ticket"]);
    assert_refused(cluster.serve_until_exit("failed", &[]), &["tried to join", "--join TICKET"]);
    assert_refused(cluster.serve_until_exit("cluster/a/data", &[]), &["not empty", "--config"]);
    assert_refused(cluster.serve_until_exit("lost", &["--cluster-id", &"7".repeat(32)]), &["Mount its volume"]);
    let names = ["--node-name", "x", "--cluster-id", &"7".repeat(32)];
    assert_refused(cluster.serve_until_exit("named", &names), &["there is no initial layout", "dunlin cluster invite"]);
    // A founding node that has lost its data and its layout, but not its settings.
    let home = cluster.home().join("a");
    fs::remove_dir_all(home.join("data")).unwrap();
    fs::remove_file(home.join("layout.json")).unwrap();
    let serve = cluster.command("a").output().unwrap();
    assert_refused(status_and_last_line(serve), &["no initial layout", "restore its files"]);
}

#[test]
fn interrupted_join_resumes_with_the_same_identity() {
    let (cluster, a, _) = single_node_cluster();
    let ticket = cluster.invite(&["--name", "d"]);
    a.stop();
    let (data_dir, port) = (cluster.path("d"), free_port_pair());
    let d = cluster.serve_in(&data_dir, port, &["--join", &ticket]);
    d.wait_for_log("retrying");
    drop(d);
    let node_id = fs::read_to_string(data_dir.join("joining")).unwrap();
    let d = cluster.serve_in(&data_dir, port, &["--join", &ticket]);
    d.wait_for_log("retrying");
    let a = cluster.serve("a", &[]);
    a.wait_for_members(&["a", "d"]);
    assert_eq!(a.id_of("d"), node_id.trim());
    // Simulate a crash before the response was saved. The issuer admits the same key again.
    drop(d);
    fs::remove_file(data_dir.join("joined.toml")).unwrap();
    fs::write(data_dir.join("joining"), &node_id).unwrap();
    let d = cluster.serve_in(&data_dir, port, &["--join", &ticket]);
    d.wait_for_members(&["a", "d"]);
    assert_eq!(a.id_of("d"), node_id.trim());
    // A directory that already holds data cannot be used to join.
    drop(d);
    fs::remove_file(data_dir.join("joined.toml")).unwrap();
    assert_refused(cluster.serve_until_exit("d", &["--join", &ticket]), &["not empty", "without --join"]);
}

#[test]
fn joined_node_can_get_a_new_certificate() {
    let (cluster, a, _) = single_node_cluster();
    let (data_dir, port) = (cluster.path("d"), free_port_pair());
    let d = cluster.serve_in(&data_dir, port, &["--join", &cluster.invite(&["--name", "d"])]);
    a.wait_for_members(&["a", "d"]);
    let issue = |more: &[&str]| {
        status_and_last_line(
            dunlin().args(["certs", "issue", "--node", "d", "--dir"]).arg(cluster.home()).args(more).output().unwrap(),
        )
    };
    assert!(issue(&[]).1.contains("--url"), "{:?}", issue(&[]));
    assert_eq!(issue(&["--url", &a.url()]).0, Some(0));
    // Only the directory of a node that is being rebuilt needs a layout.
    let layout = cluster.home().join("d/layout.json");
    assert!(!layout.exists());
    fs::write(cluster.home().join("d/node.toml"), "").unwrap();
    assert_eq!(issue(&["--url", &a.url()]).0, Some(0));
    assert!(
        serde_json::from_slice::<dunlin_model::ring::Layout>(&fs::read(layout).unwrap())
            .unwrap()
            .node_named("a")
            .is_some()
    );
    d.stop();
    for name in ["certificate.pem", "key.pem"] {
        let (new, old) = (cluster.home().join("d").join(name), data_dir.join(name));
        assert_ne!(fs::read(&new).unwrap(), fs::read(&old).unwrap());
        fs::copy(new, old).unwrap();
    }
    let d = cluster.serve_in(&data_dir, port, &[]);
    [&a, &d].iter().for_each(|node| node.wait_for_members(&["a", "d"]));
}

#[test]
fn revoked_gateway_exits_and_logs_why() {
    let (cluster, a, _) = single_node_cluster();
    let (data_dir, port) = (cluster.path("d"), free_port_pair());
    let d = cluster.serve_in(&data_dir, port, &["--join", &cluster.invite(&["--name", "d"])]);
    a.wait_for_members(&["a", "d"]);
    let id = a.id_of("d");
    // After a restart, a has no address for d. Node d reconnects by retrying its seed's host name.
    a.stop();
    let a = cluster.serve("a", &[]);
    a.wait_for_members(&["a", "d"]);
    assert!(dunlin().args(["cluster", "revoke", &id, "--url", &a.url()]).status().unwrap().success());
    d.wait_for_log("this node was removed");
    drop(d);
    assert_refused(cluster.serve_until_exit("d", &[]), &["was removed", "dunlin cluster invite"]);
}

#[test]
fn node_of_another_cluster_is_rejected_and_logs_why() {
    let (_cluster, a, port) = single_node_cluster();
    let other = Cluster::init(&[("z", free_port_pair())]);
    let seed = format!("localhost:{}", port + 1);
    let z = other.serve("z", &["--node-seeds", &seed]);
    let message = z.wait_for_log("belongs to another cluster");
    assert!(message.contains("dunlin cluster invite") && message.contains(&seed), "{message}");
    z.wait_for_members(&["z"]);
    assert_eq!((a.members().len(), z.members().len()), (1, 1));
}

#[test]
fn one_of_two_nodes_with_the_same_identity_exits() {
    let (cluster, a, _) = single_node_cluster();
    let data_dir = cluster.path("d");
    let mut d = cluster.serve_in(&data_dir, free_port_pair(), &["--join", &cluster.invite(&["--name", "d"])]);
    a.wait_for_members(&["a", "d"]);
    d.wait_ready();
    let copy = cluster.path("copy");
    copy_directory(&data_dir, &copy);
    let mut copied = cluster.serve_in(&copy, free_port_pair(), &[]);
    let (status, message) = wait_for("one of the two nodes to exit", || {
        let (first, second) = (d.exit_status().map(|status| (status, d.log())), copied.exit_status());
        first.or(second.map(|status| (status, copied.log())))
    });
    assert_eq!(status, Some(11), "{message}");
    let last = message.lines().last().unwrap();
    assert!(last.contains("duplicate node identity") && last.contains("dunlin cluster invite"), "{last}");
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_file()) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// Returns a QUIC endpoint without a client certificate that trusts the cluster CA and offers `protocol` via ALPN.
fn anonymous_endpoint(cluster: &Cluster, protocol: &[u8]) -> quinn::Endpoint {
    let ca = fs::read(cluster.home().join("ca.pem")).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&ca).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    tls.alpn_protocols = vec![protocol.to_vec()];
    let tls = QuicClientConfig::try_from(tls).unwrap();
    let mut endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(tls)));
    endpoint
}

#[test]
fn unauthenticated_connections_cannot_block_joins() {
    let (cluster, a, port) = single_node_cluster();
    let layout = fs::read_to_string(cluster.home().join("layout.json")).unwrap();
    let layout: dunlin_model::ring::Layout = serde_json::from_str(&layout).unwrap();
    let name = dunlin_host::tls::certificates::cluster_name(layout.cluster);
    let address = format!("127.0.0.1:{port}").parse().unwrap();
    let runtime = runtime();
    let idle = runtime.block_on(async {
        let endpoint = anonymous_endpoint(&cluster, b"dunlin-join/1");
        // The issuer closes the connection after an empty, malformed or oversized message.
        for bytes in [&b""[..], b"\x01hello", &[0x91; 1 << 20]] {
            let connection = endpoint.connect(address, &name).unwrap().await.unwrap();
            let mut stream = connection.open_uni().await.unwrap();
            // The issuer may close the connection during the write.
            let _ = stream.write_all(bytes).await;
            let _ = stream.finish();
            let closed = tokio::time::timeout(Duration::from_secs(30), connection.closed()).await.unwrap();
            assert!(matches!(closed, quinn::ConnectionError::ApplicationClosed(_)), "{closed}");
        }
        // The peer protocol requires a client certificate.
        let peer = anonymous_endpoint(&cluster, b"dunlin/1");
        if let Ok(connection) = peer.connect(address, &name).unwrap().await {
            tokio::time::timeout(HANDSHAKE_TIMEOUT * 5, connection.closed()).await.unwrap();
        }
        // Idle connections fill the 256 join slots, and the last one displaces the first.
        let mut idle = Vec::new();
        for _ in 0..=256 {
            idle.push(endpoint.connect(address, &name).unwrap().await.unwrap());
        }
        tokio::time::timeout(Duration::from_secs(30), idle[0].closed()).await.unwrap();
        idle
    });
    let d = cluster.serve_in(&cluster.path("d"), free_port_pair(), &["--join", &cluster.invite(&["--name", "d"])]);
    a.wait_for_members(&["a", "d"]);
    assert!(!d.log().contains("join request failed"), "{}", d.log());
    drop(idle);
}
