//! Tickets and certificates after the cluster has lost or replaced its first CA.

use crate::support::commands::{fails, path, succeeds};
use crate::support::manual_cluster::{Cluster, free_port_pair};
use crate::support::process::wait_for;
use serde_json::json;
use std::fs;

#[test]
fn cluster_issues_tickets_and_certificates_after_its_only_issuer_is_removed() {
    let names = ["a", "b", "c"];
    let cluster =
        Cluster::init_with_replicas(&names.map(|name| format!("{name}=127.0.0.1:{}", free_port_pair())), 8, 2);
    let [a, b, c] = names.map(|name| cluster.serve(name, &[]));
    let url = b.wait_ready().url();
    let dir = path(&cluster, "cluster");
    wait_for("the issuer", || (b.get_json("/admin/authorities")["issuers"] == json!(["a"])).then_some(()));
    fails(&["cluster", "invite", "--url", &url], "send the request to a");
    succeeds(&["cluster", "apply", "--wait", "--remove", "a", "--url", &url]);
    drop(a);
    wait_for("the new CA", || {
        let found = b.get_json("/admin/authorities");
        (found["issuers"] == json!(["b"]) && found["certificates"] != "").then_some(())
    });

    let key = || fs::read(cluster.home().join("c/key.pem")).unwrap();
    let before = key();
    for source in [&["--dir", &dir][..], &["--dir", &dir, "--url", &url]] {
        for command in
            [&["certs", "issue", "--node=c"], &["certs", "client", "--user=u"], &["cluster", "invite", "--json"]]
        {
            fails(&[command, source].concat(), "an issuer (b)");
        }
        fails(&[&["certs", "issue", "--node=a"], source].concat(), "a is revoked");
    }
    assert_eq!(key(), before);

    drop(c);
    for name in ["ca.pem", "ca-key.pem"] {
        fs::copy(cluster.home().join("b/data").join(name), cluster.home().join(name)).unwrap();
    }
    succeeds(&["certs", "issue", "--node=c", "--dir", &dir, "--url", &url]);
    assert_eq!(fs::read(cluster.home().join("c/previous-key.pem")).unwrap(), before);
    let authorities = |file: &str| fs::read_to_string(cluster.home().join(file)).unwrap().matches("-BEGIN ").count();
    assert_eq!(authorities("c/ca.pem"), authorities("ca.pem"), "no CA is listed twice");
    let c = cluster.serve("c", &[]);
    let ticket = succeeds(&["cluster", "invite", "--url", &c.wait_ready().url()]);
    cluster.serve_in(&cluster.path("d"), free_port_pair(), &["--join", ticket.lines().next().unwrap()]).wait_ready();
}

#[test]
fn commands_without_a_useful_result_fail() {
    let init =
        || Cluster::init_with_flags(&[format!("a=127.0.0.1:{}", free_port_pair())], 8, &["--replicas=1", "--keyless"]);
    let cluster = init();
    let other = init();
    let node = cluster.serve("a", &[]);
    let url = node.wait_ready().url();
    let dir = path(&cluster, "cluster");
    let policies = || fs::read_to_string(cluster.home().join("a/data/policies.json"));
    wait_for("the node to record its key", || policies().ok().filter(|text| text.contains("\"node/")));
    fails(&["cluster", "invite", "--url", &url], "no node can admit");
    fails(&["cluster", "invite", "--dir", &dir, "--issuer=a", "--url", &url], "a has no tls.authority_key");
    fails(&["cluster", "rotate", "--url", &url], "no node has the CA key");
    fails(
        &["certs", "issue", "--node=a", "--dir", &path(&other, "cluster"), "--url", &url],
        "not that of this cluster",
    );
    fails(&["certs", "revoke", &format!("{dir}/a/certificate.pem"), "--url", &url], "no client certificate");
    fails(&["certs", "http", "--node=a", "--hosts=db:8101", "--dir", &dir], "without a port");
}

#[test]
fn restarted_survivor_of_a_takeover_becomes_the_issuer_and_changes_tokens() {
    let cluster = Cluster::init(&["a", "b"].map(|name| (name, free_port_pair())));
    let [a, b] = ["a", "b"].map(|name| cluster.serve(name, &[]));
    b.wait_ready();
    b.stop();
    drop(a);
    let b = cluster.serve("b", &[]);
    b.wait_for_log("serving only the admin-token");
    let url = b.url();
    let own = fs::read_to_string(cluster.home().join("b/data/admin-token")).unwrap();
    succeeds(&["cluster", "leave", "a", "--dead", "--url", &url, "--token", &own]);
    succeeds(&["cluster", "apply", "--force", "--yes", "--wait", "--url", &url, "--token", &own]);
    b.wait_for_log("generated a new certificate authority");
    succeeds(&["token", "create", "--role", "admin", "--url", &url]);
}
