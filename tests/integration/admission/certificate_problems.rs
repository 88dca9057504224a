//! The logs and the status name the cause whenever a certificate keeps a node out, and the remedies work.

use crate::support::commands::{path, succeeds};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{dunlin, wait_for};
use dunlin_client::Request;
use dunlin_host::tls::certificates::{Authority, TlsFiles, cluster_name, node_name};
use dunlin_host::tls::inspect::{certificates_in, key_hash};
use dunlin_model::base::{ClusterId, NodeId};
use rcgen::{CertificateParams, Issuer, KeyPair};
use serde_json::json;
use std::fs;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Starts the issuer `a`, and `b`.
fn two_nodes() -> (Cluster, [Node; 2]) {
    let cluster =
        Cluster::init_with_replicas(&["a", "b"].map(|name| format!("{name}=127.0.0.1:{}", free_port_pair())), 8, 1);
    let nodes = ["a", "b"].map(|name| cluster.serve(name, &[]));
    wait_until_solved(&nodes[0], &nodes[1]);
    wait_for_rotations(&cluster, 2, 0);
    (cluster, nodes)
}

fn read(cluster: &Cluster, file: &str) -> String {
    fs::read_to_string(cluster.home().join(file)).unwrap()
}

fn write(cluster: &Cluster, file: &str, contents: &str) {
    fs::write(cluster.home().join(file), contents).unwrap();
}

/// Waits until `a` knows that this number of `nodes` has received `count` rotations.
fn wait_for_rotations(cluster: &Cluster, nodes: usize, count: usize) {
    wait_for("the nodes to record their keys", || {
        let policies = fs::read_to_string(cluster.home().join("a/data/policies.json")).ok()?;
        (policies.matches(&format!(r#"\"rotations\":{count}"#)).count() == nodes).then_some(())
    });
}

/// Rotates the CA, and copies the new one into the cluster directory.
fn rotate(cluster: &Cluster, a: &Node) {
    let authorities = || a.get_json("/admin/authorities")["certificates"].clone();
    let before = authorities();
    succeeds(&["cluster", "rotate", "--url", &a.url()]);
    wait_for("the new CA", || Some(authorities()).filter(|now| *now != before && *now != ""));
    for file in ["ca.pem", "ca-key.pem"] {
        write(cluster, file, &read(cluster, &format!("a/data/{file}")));
    }
}

fn issue(cluster: &Cluster, name: &str, a: &Node) {
    succeeds(&["certs", "issue", "--dir", &path(cluster, "cluster"), "--node", name, "--url", &a.url()]);
}

fn identity_of_b(cluster: &Cluster) -> (NodeId, ClusterId) {
    let [ca, certificate, key] = ["b/ca.pem", "b/certificate.pem", "b/key.pem"].map(|file| read(cluster, file));
    let tls = TlsFiles::from_pem(&ca, &certificate, &key).unwrap();
    (tls.node().unwrap(), tls.cluster().unwrap())
}

/// Gives `b` a new key, with a certificate from the cluster's first CA.
fn certify_b(cluster: &Cluster, start: SystemTime, end: SystemTime) {
    let (node, id) = identity_of_b(cluster);
    let mut params = CertificateParams::new([node_name(node, id), cluster_name(id)]).unwrap();
    (params.not_before, params.not_after) = (start.into(), end.into());
    let authority_key = KeyPair::from_pem(&read(cluster, "a/ca-key.pem")).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read(cluster, "a/ca.pem"), authority_key).unwrap();
    let key = KeyPair::generate().unwrap();
    write(cluster, "b/certificate.pem", &params.signed_by(&key, &issuer).unwrap().pem());
    write(cluster, "b/key.pem", &key.serialize_pem());
}

#[track_caller]
fn assert_reports(node: &Node, cause: &str, remedy: &str) {
    wait_for(cause, || {
        let status = dunlin().args(["cluster", "status", "--url", &node.url()]).output().unwrap();
        let is_reported = |text: &str| text.lines().any(|line| line.contains(cause) && line.contains(remedy));
        (is_reported(&String::from_utf8_lossy(&status.stdout)) && is_reported(&node.log())).then_some(())
    });
}

#[track_caller]
fn wait_until_solved(a: &Node, b: &Node) {
    for node in [a, b] {
        node.wait_ready();
        wait_for("the problems to end", || {
            (node.get_json("/cluster")["certificate_problems"] == json!([])).then_some(())
        });
    }
    for node in [a, b] {
        let put = || node.send(Request::put(b"k", "v").query("w", "all").query("sloppy", "false"));
        wait_for("a write to all replicas", || put().status.is_success().then_some(()));
    }
}

#[test]
fn node_that_has_missed_rotations_returns_with_the_authorities_of_a_peer() {
    let names = ["a", "b", "c"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let [a, mut b, _c] = names.map(|name| cluster.serve(name, &[]));
    // The second time, `b` knows that the CA of its `ca.pem` has been replaced.
    for known in [0, 2] {
        wait_until_solved(&a, &b);
        wait_for_rotations(&cluster, 3, known);
        b.stop();
        for missed in ["missed 1 CA rotation,", "missed 2 CA rotations,"] {
            rotate(&cluster, &a);
            assert_reports(&a, &format!("b is unreachable and has {missed}"), "start b");
        }
        for name in ["a", "c"] {
            issue(&cluster, name, &a);
            let certificates = certificates_in(&read(&cluster, &format!("{name}/certificate.pem")));
            let key = key_hash(&certificates[0]).unwrap().to_string();
            wait_for("the new key", || read(&cluster, "a/data/policies.json").contains(&key).then_some(()));
        }
        b = cluster.serve("b", &[]);
        for node in [&a, &b] {
            assert_reports(node, "b has missed the CA rotation", "append the ca.pem (tls.ca) of a to that of b");
        }
        write(&cluster, "b/ca.pem", &(read(&cluster, "b/ca.pem") + &read(&cluster, "a/ca.pem")));
    }
    wait_until_solved(&a, &b);
    assert!(!a.log().contains("a refuses the certificate of c"), "a renewal was reported as a problem");
}

#[test]
fn certificate_outside_its_validity_is_reported_until_it_is_renewed() {
    let (cluster, [a, mut b]) = two_nodes();
    let now = SystemTime::now();
    for (start, end, cause) in [
        (now - DAY, now + DAY, "the certificate of b expires soon"),
        (now - 2 * DAY, now - DAY, "a refuses the certificate of b: it has expired"),
        (now + DAY, now + 99 * DAY, "is not valid yet"),
    ] {
        b.stop();
        certify_b(&cluster, start, end);
        b = cluster.serve("b", &[]);
        for node in [&a, &b] {
            assert_reports(node, cause, "dunlin certs issue");
        }
    }
    issue(&cluster, "b", &a);
    wait_until_solved(&a, &b);
}

#[test]
fn certificate_from_a_foreign_authority_is_reported_until_it_is_renewed() {
    let (cluster, [a, b]) = two_nodes();
    b.stop();
    let (node, id) = identity_of_b(&cluster);
    let foreign = Authority::generate(id).unwrap();
    let issued = foreign.issue(node).unwrap();
    write(&cluster, "b/ca.pem", foreign.certificate_pem());
    write(&cluster, "b/certificate.pem", &issued.certificate_pem);
    write(&cluster, "b/key.pem", &issued.key_pem);
    let b = cluster.serve("b", &[]);
    for node in [&a, &b] {
        assert_reports(node, "a refuses the certificate of b: its CA is unknown", "dunlin certs issue");
    }
    issue(&cluster, "b", &a);
    wait_until_solved(&a, &b);
}

#[test]
fn other_key_from_a_replaced_authority_is_reported_before_and_after_a_restart() {
    let (cluster, [a, b]) = two_nodes();
    rotate(&cluster, &a);
    wait_for_rotations(&cluster, 2, 1);
    certify_b(&cluster, SystemTime::now() - DAY, SystemTime::now() + 99 * DAY);
    assert_reports(&b, "a restart would keep it out", "restore the previous files");
    b.stop();
    let b = cluster.serve("b", &[]);
    for node in [&a, &b] {
        assert_reports(node, "its key is not recorded for b", "dunlin certs issue");
    }
    issue(&cluster, "b", &a);
    wait_until_solved(&a, &b);
}

#[test]
fn revoked_node_is_reported_on_both_sides() {
    let (_cluster, [a, b]) = two_nodes();
    succeeds(&["cluster", "apply", "--wait", "--remove", "b", "--url", &a.url()]);
    assert_reports(&a, "b is revoked", "dunlin cluster readmit b");
    assert!(b.wait_for_log("b is revoked").contains("dunlin cluster readmit b"));
}
