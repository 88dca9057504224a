//! Removed nodes, tickets and rotation.

use crate::support::manual_cluster::{Cluster, Node, create_cluster, free_port_pair};
use crate::support::process::{dunlin, status_and_last_line, wait_for};
use dunlin_client::{Method, Request};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

const NAMES: [&str; 3] = ["a", "b", "c"];

#[track_caller]
fn run(node: &Node, line: &str) -> String {
    let output = dunlin().args(line.split(' ')).args(["--url", &node.url()]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

/// Returns `dunlin serve` for a node without a configuration file.
fn serve(home: &Path, name: &str, more: &[&str]) -> Command {
    let mut command = dunlin();
    command.current_dir(home).args([
        "serve",
        "--node-name",
        name,
        "--node-data-dir",
        name,
        "--cluster-partitions",
        "8",
    ]);
    if !home.join(name).exists() {
        command.args(["--node-peer-address", &format!("127.0.0.1:{}", free_port_pair())]);
    }
    command.args(["--node-http-address", "127.0.0.1:0"]).args(more);
    command
}

fn three_nodes() -> (Cluster, [Node; 3]) {
    let cluster =
        Cluster::init_with_replicas(&NAMES.map(|name| format!("{name}=127.0.0.1:{}", free_port_pair())), 8, 2);
    let nodes = NAMES.map(|name| cluster.serve(name, &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    (cluster, nodes)
}

#[track_caller]
fn assert_exits(mut node: Node) {
    assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(2));
    assert!(node.log().contains("was removed from the cluster"));
}

#[track_caller]
fn assert_ticket_ended(home: &Path, ticket: &str) {
    let (status, message) = status_and_last_line(serve(home, "late", &["--join", ticket]).output().unwrap());
    assert!(status == Some(2) && message.contains("this ticket was revoked"), "{message}");
}

#[test]
fn removed_node_is_refused_until_it_is_readmitted() {
    let (cluster, [a, b, c]) = three_nodes();
    let token = run(&c, "token scoped --role read:k");
    let visit = || a.send(Request::raw(Method::GET, "/whoami").query("access_token", &token)).status;
    assert_eq!(visit(), 200);
    run(&c, "cluster apply --wait --remove c");
    assert_exits(c);
    wait_for("the end of the removed node's signing key", || (visit() == 401).then_some(()));
    run(&a, "cluster apply --wait --remove c");
    run(&a, "put k secret");
    let c = cluster.serve("c", &[]);
    assert_exits(c);
    run(&a, "cluster readmit c");
    assert!(!run(&b, "cluster revoked").contains("removed"));
    let c = cluster.serve("c", &[]);
    run(&a, "cluster apply --wait --add c");
    assert_eq!(run(c.wait_ready(), "get k"), "secret");
    assert!(!cluster.home().join("c/data/removed").exists());
}

#[test]
fn lost_node_remembers_a_takeover_while_the_survivor_is_down() {
    let (cluster, [a, b, c]) = three_nodes();
    drop((b, c));
    for line in ["leave b --dead", "leave c --dead", "apply --force --yes --wait"] {
        run(&a, &format!("cluster {line}"));
    }
    cluster.serve("b", &[]).wait_for_log("so it serves no requests");
    drop(a);

    // `c` has not learned of the takeover, and accepts `b`.
    let [c, mut b] = ["c", "b"].map(|name| cluster.serve(name, &[]));
    let readiness = b.send(Request::raw(Method::GET, "/readyz"));
    assert_eq!(readiness.status, 503);
    for request in [Request::put(b"k", "lost").query("w", "1"), Request::get(b"k").query("r", "1")] {
        assert_eq!(b.send(request).status, 503);
    }
    wait_for("the removed node to exit", || {
        assert_eq!(c.send(Request::raw(Method::GET, "/readyz")).status, 503);
        assert_eq!(c.send(Request::put(b"k", "lost")).status, 503);
        b.exit_status()
    });
    assert_exits(b);
}

#[test]
fn authority_key_of_a_dead_node_gives_no_access() {
    let (cluster, [a, b, c]) = three_nodes();
    drop(a);
    for line in ["leave a --dead", "apply --wait", "weight b 2", "apply --wait"] {
        run(&b, &format!("cluster {line}"));
    }
    let wipe = |name: &str| fs::remove_dir_all(cluster.home().join(name).join("data")).unwrap();
    wipe("a");
    assert_exits(cluster.serve("a", &[]));

    // Forge certificates for a new id and for the id of a member that is down.
    drop(c);
    for name in ["new", "c"] {
        wipe("a");
        cluster.serve("a", &["--tls-self-issued=true", "--node-name", name]).wait_for_log("has replaced the authority");
    }
    assert!(b.members().iter().all(|member| member.0 != "new"));

    // The member's own key still works, even without its data directory.
    wipe("c");
    cluster.serve("c", &[]).wait_ready();
}

#[test]
fn wiped_node_does_not_rotate_the_authority_for_a_dead_node_without_the_key() {
    let (cluster, [a, b, c]) = three_nodes();
    drop(c);
    run(&a, "cluster leave c --dead");
    run(&a, "cluster apply --wait");
    drop(b);
    fs::remove_dir_all(cluster.home().join("b/data")).unwrap();
    let b = cluster.serve("b", &[]);
    // The document that carries this change also has all earlier changes of the wiped node.
    run(b.wait_ready(), "namespace set later/ --ttl 1h");
    let policies = wait_for("the change to replicate", || {
        fs::read_to_string(cluster.home().join("a/data/policies.json")).ok().filter(|text| text.contains("later/"))
    });
    assert!(policies.contains("revoked/") && !policies.contains("rotation/"), "{policies}");
}

#[test]
fn restored_node_does_not_revoke_a_dead_node_again() {
    let (cluster, [a, b, c]) = three_nodes();
    let policies_with = |node: &str, text: &str| {
        let path = cluster.home().join(node).join("data/policies.json");
        wait_for(text, || fs::read_to_string(&path).ok().filter(|policies| policies.contains(text)))
    };
    // A node with saved tokens is ready before it has synchronized its policies.
    let token = run(&a, "token create --role admin");
    policies_with("b", "token/");
    let locally = |line: &str| {
        let output = dunlin().current_dir(cluster.home()).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    locally("backup b/data --to backup");
    drop(c);
    run(&a, &format!("cluster leave c --dead --token {token}"));
    run(&a, &format!("cluster apply --wait --token {token}"));
    // The document that carries the change of a namespace also has all earlier changes of its node.
    let revocation_after_change = |node: &Node, prefix: &str| {
        run(node, &format!("namespace set {prefix} --ttl 1h --token {token}"));
        let policies = policies_with("a", prefix);
        let (_, entry) = policies.split_once("\"revoked/").unwrap();
        entry.split_once('}').unwrap().0.to_owned()
    };
    policies_with("a", "revoked/");
    policies_with("b", "revoked/");
    let first = revocation_after_change(&b, "earlier/");
    drop(b);
    locally("restore backup --to b/data --force");
    let b = cluster.serve("b", &[]);
    policies_with("b", "earlier/");
    assert_eq!(revocation_after_change(b.wait_ready(), "later/"), first);
}

#[test]
fn authority_is_rotated_for_a_first_node_that_never_connected() {
    let cluster =
        Cluster::init_with_replicas(&NAMES.map(|name| format!("{name}=127.0.0.1:{}", free_port_pair())), 8, 2);
    let [b, _c] = ["b", "c"].map(|name| cluster.serve(name, &[]));
    run(b.wait_ready(), "cluster leave a --dead");
    let output = dunlin().args(["cluster", "apply", "--wait", "--url", &b.url()]).output().unwrap();
    let advice = String::from_utf8_lossy(&output.stderr).contains("a had a CA key, so the CA was rotated");
    assert!(output.status.success() && advice, "{output:?}");
    let path = cluster.home().join("b/data/policies.json");
    wait_for("the rotation", || fs::read_to_string(&path).ok().filter(|policies| policies.contains("rotation/")));
}

#[test]
fn cluster_grows_after_its_founder_is_removed() {
    let home = tempfile::tempdir().unwrap();
    let start = |name, more: &[&str]| Node::start(serve(home.path(), name, more));
    create_cluster(serve(home.path(), "a", &["--cluster-replicas", "1"]));
    let a = start("a", &[]);
    let ticket = run(a.wait_ready(), "cluster invite");
    let [b, gateway] = ["b", "gateway"].map(|name| start(name, &["--join", &ticket]));
    run(&a, "cluster apply --wait --add b");
    run(gateway.wait_ready(), "put k v");
    gateway.stop();
    let ticket = run(&b, "cluster invite");
    let forged = run(&b, &format!("cluster invite --issuer b --dir {}", home.path().join("a").display()));
    run(&b, "cluster apply --wait --remove a");
    assert_exits(a);
    assert_ticket_ended(home.path(), &forged);

    let c = start("c", &["--join", &ticket]);
    let d = start("d", &["--join", &run(c.wait_ready(), "cluster invite")]);
    let gateway = start("gateway", &[]);
    run(&b, "cluster apply --wait --add c,d,gateway");
    // The gateway connects to the new nodes only once it knows their CA. Until then, a sloppy read could miss the only replica.
    for node in [&b, &c, &d, &gateway] {
        let read = || {
            Some(node.send(Request::get(b"k").query("sloppy", "false")))
                .filter(|response| !response.status.is_server_error())
        };
        assert_eq!(wait_for("the nodes to connect", read).body, "v");
    }
}

#[test]
fn tickets_end_with_their_creator_or_their_revocation() {
    let (cluster, [a, b, _c]) = three_nodes();
    let anonymous = run(&a, "cluster invite");
    let root = run(&a, "token create --role admin");
    let admin = |node, line: &str| run(node, &format!("{line} --token {root}"));
    let json = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let other = json(admin(&a, "token create --role admin --json"));
    let orphaned = run(&a, &format!("cluster invite --token {}", text(&other["token"])));
    let (revoked, kept) = (json(admin(&a, "cluster invite --json")), admin(&a, "cluster invite"));
    let wait_for_tickets = |node, count: usize| {
        wait_for("the tickets", || (admin(node, "cluster tickets").lines().count() == count + 1).then_some(()));
    };
    wait_for_tickets(&b, 3);
    admin(&b, &format!("token revoke {}", text(&other["id"])));
    admin(&b, &format!("cluster revoke-ticket {}", text(&revoked["id"])));
    wait_for_tickets(&a, 1);
    for ticket in [anonymous, orphaned, text(&revoked["ticket"])] {
        assert_ticket_ended(&cluster.home(), &ticket);
    }
    let d = Node::start(serve(&cluster.home(), "d", &["--join", &kept]));
    d.wait_ready();
    admin(&a, "cluster revoke d");
    assert_exits(d);
    assert_ticket_ended(&cluster.home(), &kept);
}

#[test]
fn rotation_keeps_clients_and_offline_nodes_working() {
    let (cluster, [a, b, c]) = three_nodes();
    let tickets = [run(&a, "cluster invite"), cluster.invite(&[])];
    run(&a, "put k v --w all");
    let context = |node: &Node| node.send(Request::get(b"k").query("r", "1")).header("etag").unwrap().to_owned();
    let before = context(&a);
    c.stop();
    run(&a, "cluster rotate");
    run(&b, "cluster rotate");
    wait_for("the new secret", || (context(&a) != before).then_some(()));
    tickets.iter().for_each(|ticket| assert_ticket_ended(&cluster.home(), ticket));
    let c = cluster.serve("c", &[]);
    for tag in [before, context(&a)] {
        assert_eq!(c.wait_ready().send(Request::get(b"k").header("if-none-match".parse().unwrap(), &tag)).status, 304);
    }

    // The new CA can certify a new key for a member.
    c.stop();
    let (issuer, home) = (cluster.home().join("a/data"), cluster.home());
    for (name, to) in [("ca.pem", home.join("c")), ("ca.pem", home.clone()), ("ca-key.pem", home.clone())] {
        fs::copy(issuer.join(name), to.join(name)).unwrap();
    }
    run(&a, &format!("certs issue --node c --dir {}", home.display()));
    assert_eq!(run(cluster.serve("c", &[]).wait_ready(), "get k --r all"), "v");
}
