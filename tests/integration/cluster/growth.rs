//! Starting without configuration, growing the cluster, and nodes that share one set of files as containers do.

use crate::support::commands::succeeds;
use crate::support::manual_cluster::{Node, free_port_pair};
use crate::support::process::{dunlin, status_and_last_line, wait_for};
use dunlin_client::Request;
use dunlin_host::tls::certificates::Authority;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

const KEYS: usize = 50;

/// Returns `dunlin serve` in the working directory `home`. The HTTP port is chosen by the kernel unless `more` sets it.
fn serve(home: &Path, more: &[&str]) -> Command {
    let mut command = dunlin();
    command.current_dir(home).env("DUNLIN_NODE_HTTP_ADDRESS", "127.0.0.1:0").arg("serve").args(more);
    command
}

/// Starts a node for the first time, on a peer port that no other test uses.
fn first_start(home: &Path, more: &[&str]) -> Node {
    let peer = format!("127.0.0.1:{}", free_port_pair());
    Node::start(serve(home, &[&["--node-peer-address", &peer], more].concat()))
}

/// Runs a `dunlin cluster` subcommand against `node`, and returns its standard output and standard error.
#[track_caller]
fn operate(node: &Node, arguments: &[&str]) -> (String, String) {
    let output = dunlin().arg("cluster").args(arguments).args(["--url", &node.url()]).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{arguments:?}: {stdout}{stderr}");
    (stdout.trim().into(), stderr)
}

/// Runs `cluster apply --wait` and returns the nodes and the number of replicas afterwards.
#[track_caller]
fn apply(node: &Node, more: &[&str]) -> Value {
    let (stdout, _) = operate(node, &[&["apply", "--wait", "--timeout", "2m", "--json"], more].concat());
    let result: Value = serde_json::from_str(&stdout).unwrap();
    json!([result["nodes"], result["replicas"]])
}

fn write_keys(node: &Node) {
    for number in 0..KEYS {
        assert_eq!(node.send(Request::put(number.to_string().as_bytes(), "v")).status, 201);
    }
}

/// Reads every key from all of its `replicas`.
#[track_caller]
fn read_keys(node: &Node, replicas: usize) {
    for number in 0..KEYS {
        let request = Request::get(number.to_string().as_bytes()).query("r", "all").query("sloppy", "false");
        let response = node.send(request);
        assert_eq!((response.status.as_u16(), &response.body[..]), (200, &b"v"[..]), "key {number}");
        assert_eq!(response.header("dunlin-acks").unwrap(), format!("{replicas}/{replicas}"));
    }
}

#[test]
fn help_shows_the_defaults_of_a_node_without_configuration() {
    let home = tempfile::tempdir().unwrap();
    let help = String::from_utf8(serve(home.path(), &["--help"]).output().unwrap().stdout).unwrap();
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let default_of = |flag: &str| {
        let (_, rest) = help
            .split_once(&format!(" --{flag} <VALUE>"))
            .or_else(|| help.split_once(&format!(" --{flag}[=")))
            .unwrap();
        let text = rest.split("<VALUE>").nth(usize::from(rest.starts_with("<VALUE>"))).unwrap();
        text.split_once("[default: ").map_or("", |(_, default)| default.split([' ', ',', ']']).next().unwrap())
    };
    first_start(home.path(), &[]).wait_for_log("created a new cluster");
    let saved = fs::read_to_string(home.path().join(default_of("node-data-dir")).join("joined.toml")).unwrap();
    let saved: toml::Table = saved.parse().unwrap();
    let given_or_random = ["node-http-address", "node-peer-address", "cluster-id"];
    for (section, settings) in &saved {
        for (key, value) in settings.as_table().unwrap() {
            let flag = format!("{section}-{key}").replace('_', "-");
            if !given_or_random.contains(&flag.as_str()) {
                assert_eq!(default_of(&flag), value.to_string().trim_matches(['"', '[', ']']), "--{flag}");
            }
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn single_node_keeps_its_data_and_grows_to_five_with_one_ticket() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let first = first_start(home, &["--cluster-partitions", "16"]);
    first.wait_for_log("created a new cluster");
    write_keys(first.wait_ready());
    assert_eq!(first.get_json("/cluster")["replicas"], 1);
    let (code, message) = status_and_last_line(serve(home, &[]).output().unwrap());
    assert!(code == Some(2) && message.contains("dunlin-data is locked by another process"), "{message}");
    let (ticket, advice) = operate(&first, &["invite"]);
    assert!(advice.contains("works only on its machine"), "{advice}");
    let join = ["--join", ticket.as_str()];

    // The data and the ticket survive a crash.
    drop(first);
    let first = Node::start(serve(home, &[]));
    read_keys(first.wait_ready(), 1);
    assert!(!first.log().contains("created a new cluster"));

    let mut others = vec![first_start(home, &join), first_start(home, &join)];
    first.wait_for_members(&["node1", "node2", "node3"]);
    let (result, progress) = operate(&first, &["apply", "--wait", "--timeout", "2m"]);
    assert!(result.ends_with("nodes: node1, node2, node3; replicas: 3"), "{result}");
    assert!(progress.contains("#] 100%"), "{progress}");
    read_keys(&others[0], 3);

    // The same command restarts a node instead of adding one.
    let stopped = others[1].get_json("/cluster")["node"].clone();
    others.truncate(1);
    others.push(Node::start(serve(home, &join)));
    assert_eq!(others[1].wait_ready().get_json("/cluster")["node"], stopped);
    assert!(!home.join("dunlin-data-4").exists());

    let duplicate = [&join[..], &["--node-name", "node2", "--node-data-dir", "duplicate"]].concat();
    let (code, message) = status_and_last_line(serve(home, &duplicate).output().unwrap());
    assert!(code == Some(2) && message.contains("choose another name"), "{message}");

    // A node that joined can invite too. A ticket with a name restarts no other node. A gateway receives no data.
    let (second_ticket, _) = operate(&others[0], &["invite", "--name", "gateway"]);
    others.truncate(1);
    others.push(first_start(home, &["--join", &second_ticket, "--node-capacity", "0"]));
    assert_eq!(others[1].wait_ready().get_json("/cluster")["node"]["name"], "gateway");
    others.push(Node::start(serve(home, &join)));
    others[2].wait_ready();
    others.extend([first_start(home, &join), first_start(home, &join)]);
    first.wait_for_members(&["gateway", "node1", "node2", "node3", "node4", "node5"]);
    assert_eq!(apply(&first, &[]), json!([["node1", "node2", "node3", "node4", "node5"], 3]));
    read_keys(&others[4], 3);

    // A node that was removed is not added again, although it still runs.
    assert_eq!(apply(&first, &["--remove", "node5"]), json!([["node1", "node2", "node3", "node4"], 3]));
    assert_eq!(first.get_json("/admin/layout")["waiting"], json!([]));

    // The first node does not create another cluster after it loses its directory.
    drop(first);
    fs::remove_dir_all(home.join("dunlin-data")).unwrap();
    let (code, message) = status_and_last_line(serve(home, &[]).output().unwrap());
    assert!(code == Some(2) && message.contains("belongs to an existing cluster"), "{message}");
}

#[test]
fn chosen_number_of_replicas_is_kept_and_default_ports_are_distinct() {
    let home = tempfile::tempdir().unwrap();
    let first = first_start(home.path(), &["--cluster-partitions", "8", "--cluster-replicas", "2"]);
    let (ticket, _) = operate(first.wait_ready(), &["invite"]);
    let _others = [(); 2].map(|()| {
        let mut command = serve(home.path(), &["--join", &ticket]);
        command.env_remove("DUNLIN_NODE_HTTP_ADDRESS");
        Node::start(command)
    });
    assert_eq!(apply(&first, &["--add", "node2,node3"]), json!([["node1", "node2", "node3"], 2]));
}

#[test]
fn node_on_all_interfaces_needs_a_decision_for_plain_http_and_logs_no_token() {
    let home = tempfile::tempdir().unwrap();
    let public = ["--node-http-address", "0.0.0.0:0", "--cluster-partitions", "8"];
    fs::write(home.path().join("node.toml"), "[tls]\nhttp_certificate = \"\"\n").unwrap();
    for more in [&[][..], &["--config", "node.toml"]] {
        let (code, message) = status_and_last_line(serve(home.path(), &public).args(more).output().unwrap());
        assert!(code == Some(2) && message.contains("tls.require_https = false"), "{message}");
    }
    let node = first_start(home.path(), &[&public[..], &["--tls-require-https=false"]].concat());
    node.wait_for_log("dunlin-data/admin-token");
    let own = fs::read_to_string(home.path().join("dunlin-data/admin-token")).unwrap();
    let run = |node: &Node, token: &str, arguments: &[&str]| {
        let url = node.url().replace("0.0.0.0", "127.0.0.1");
        dunlin().args(arguments).env("DUNLIN_URL", url).env("DUNLIN_TOKEN", token).output().unwrap()
    };
    let wait_ready = |node: &Node| {
        wait_for("the node to be ready", || {
            run(node, "", &["cluster", "status", "--ready"]).status.success().then_some(())
        })
    };
    wait_ready(&node);
    assert!(run(&node, &own, &["auth", "status"]).stdout.ends_with(b"is on\n"));
    let token = &String::from_utf8(run(&node, &own, &["token", "create", "--role", "admin"]).stdout).unwrap();
    assert!(run(&node, token, &["put", "k", "v"]).status.success());
    assert!(!node.log().contains(own.trim()) && !node.log().contains("DUNLIN_TOKEN"), "{}", node.log());
    drop(node);

    let node = Node::start(serve(home.path(), &["--node-http-address", "0.0.0.0:0"]));
    wait_ready(&node);
    assert!(run(&node, token, &["get", "k"]).stdout.starts_with(b"v"));
    let (code, message) = status_and_last_line(run(&node, "", &["get", "k"]));
    assert!(code == Some(3) && message.contains("401"), "{message}");
}

#[test]
fn service_creates_its_cluster_only_on_request_and_where_its_file_says() {
    let home = tempfile::tempdir().unwrap();
    let file = format!("[node]\ndata_dir = \"mounted\"\npeer_address = \"127.0.0.1:{}\"\n", free_port_pair());
    fs::write(home.path().join("node.toml"), file).unwrap();
    let service = |more: &[&str]| {
        let mut command = serve(home.path(), &["--config", "node.toml", "--cluster-partitions", "8"]);
        command.env("DUNLIN_DEFAULT_NODE_DATA_DIR", "image").env("DUNLIN_DEFAULT_CLUSTER_AUTO_CREATE", "false");
        command.args(more);
        command
    };
    let exits = |more: &[&str], status: i32, reason: &str| {
        let (code, message) = status_and_last_line(service(more).output().unwrap());
        assert!(code == Some(status) && message.contains(reason), "{code:?}: {message}");
    };
    exits(&[], 2, "dunlin serve --init");
    exits(&["--init"], 0, "created the cluster");
    exits(&["--init"], 2, "already belongs to a cluster");
    assert_eq!(Node::start(service(&[])).wait_ready().send(Request::put(b"k", "v")).status, 201);
    fs::remove_dir_all(home.path().join("mounted")).unwrap();
    exits(&[], 2, "Mount the node's volume");
}

#[test]
fn first_node_without_its_directory_creates_no_second_cluster() {
    let (home, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let peer = format!("127.0.0.1:{}", free_port_pair());
    let flags = ["--node-peer-address", &peer, "--cluster-partitions", "8"];
    let first = Node::start(serve(home.path(), &flags));
    let ticket = operate(first.wait_ready(), &["invite"]).0;
    let second = first_start(other.path(), &["--join", &ticket]);
    first.wait_for_members(&["node1", "node2"]);
    apply(&first, &[]);
    drop(first);
    fs::remove_dir_all(home.path().join("dunlin-data")).unwrap();
    let assert_refused = || {
        let mut node = Node::start(serve(home.path(), &flags));
        assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(2));
        node.wait_for_log("has probably lost its data directory");
    };
    assert_refused();
    // By now, the peer has no connection left and only dials.
    second.wait_for_log("cannot connect to a peer");
    assert_refused();
    let (code, message) = status_and_last_line(serve(home.path(), &flags).arg("--init").output().unwrap());
    assert!(code == Some(0) && message.contains("created the cluster"), "{message}");
}

#[test]
fn cluster_that_a_wiped_node_has_created_stops_when_the_old_peers_return() {
    let (home, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let peer = format!("127.0.0.1:{}", free_port_pair());
    let start = || Node::start(serve(home.path(), &["--node-peer-address", &peer, "--cluster-partitions", "8"]));
    let first = start();
    let ticket = operate(first.wait_ready(), &["invite"]).0;
    let second = first_start(other.path(), &["--join", &ticket]);
    first.wait_for_members(&["node1", "node2"]);
    apply(&first, &[]);
    let marker = home.path().join("dunlin-data/probation");
    assert!(!marker.exists());
    drop((first, second));
    fs::remove_dir_all(home.path().join("dunlin-data")).unwrap();
    assert_eq!(start().wait_ready().send(Request::put(b"stray", "v")).status, 201);
    let assert_stops = |mut node: Node| {
        assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(2));
        node.wait_for_log("has probably lost its data directory");
        node.log()
    };

    let restarted = start();
    restarted.wait_ready();
    let stale = tempfile::tempdir().unwrap();
    let (_, message) = status_and_last_line(serve(stale.path(), &["--join", &ticket]).output().unwrap());
    assert!(message.contains("the ticket is for another cluster"), "{message}");
    assert_eq!(restarted.send(Request::get(b"stray")).body, "v");
    let second = Node::start(serve(other.path(), &["--join", &ticket]));
    assert_stops(restarted);
    drop(second);
    assert!(!assert_stops(start()).contains(" serving"));
    fs::remove_file(marker).unwrap();
    assert_eq!(start().wait_ready().send(Request::get(b"stray")).body, "v");
}

#[test]
fn node_restored_from_when_it_was_alone_returns_no_old_value() {
    let homes = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let first = first_start(homes[0].path(), &["--cluster-partitions", "8"]);
    assert_eq!(first.wait_ready().send(Request::put(b"key", "old")).status, 201);
    let [data, backup] = ["dunlin-data", "backup"].map(|name| homes[0].path().join(name).display().to_string());
    succeeds(&["backup", &data, "--to", &backup]);
    let ticket = operate(&first, &["invite"]).0;
    let _others = [1, 2].map(|number| first_start(homes[number].path(), &["--join", &ticket]));
    first.wait_for_members(&["node1", "node2", "node3"]);
    apply(&first, &[]);
    assert_eq!(first.send(Request::put(b"key", "new")).status, 204);
    drop(first);
    succeeds(&["restore", &backup, "--to", &data, "--force"]);
    let restored = Node::start(serve(homes[0].path(), &[]));
    let read = wait_for("a value", || Some(restored.send(Request::get(b"key"))).filter(|read| read.status != 503));
    assert_eq!(read.body, "new");
}

#[test]
fn changed_peer_address_is_kept_at_the_next_start() {
    let home = tempfile::tempdir().unwrap();
    first_start(home.path(), &["--cluster-partitions", "8"]).wait_ready();
    let peer = |node: &Node| {
        node.wait_ready().wait_for_members(&["node1"]);
        node.get_json("/cluster")["members"][0]["addresses"]["peer"].clone()
    };
    let moved = peer(&first_start(home.path(), &[]));
    assert_eq!(peer(&Node::start(serve(home.path(), &[]))), moved);
}

/// Publishes the files of `source` in `mount` as Kubernetes does for a Secret: each file is a link through `..data`,
/// which is switched atomically to a new directory.
fn publish(source: &Path, mount: &Path, revision: &str) {
    fs::create_dir_all(mount.join(revision)).unwrap();
    for entry in fs::read_dir(source).unwrap().map(Result::unwrap) {
        let name = entry.file_name();
        fs::copy(entry.path(), mount.join(revision).join(&name)).unwrap();
        if !mount.join(&name).is_symlink() {
            symlink(Path::new("..data").join(&name), mount.join(&name)).unwrap();
        }
    }
    symlink(revision, mount.join("..data_tmp")).unwrap();
    fs::rename(mount.join("..data_tmp"), mount.join("..data")).unwrap();
}

#[test]
fn nodes_with_shared_files_scale_recover_and_reload_certificates() {
    let home = tempfile::tempdir().unwrap();
    let (source, mount) = (home.path().join("cluster"), home.path().join("mount"));
    let addresses = ["a", "b", "c"].map(|name| (name, format!("127.0.0.1:{}", free_port_pair())));
    let nodes = format!("a={},b={}", addresses[0].1, addresses[1].1);
    let mut init = dunlin();
    init.args(["cluster", "init", "--shared", "--https", "--if-absent", "--partitions", "8", "--replicas", "2"]);
    let cluster = init.args(["--nodes", &nodes, "--dir"]).arg(&source).output().unwrap().stdout;
    let cluster = String::from_utf8(cluster).unwrap().trim().parse().unwrap();
    assert!(init.output().unwrap().status.success(), "a second run changes nothing");
    publish(&source, &mount, "..1");

    let start = |index: usize| {
        let (name, address) = &addresses[index];
        let own = ["--node-name", name, "--node-data-dir", name, "--node-peer-address", address];
        Node::start(serve(home.path(), &[&["--config", "mount/node.toml"], &own[..]].concat()))
    };
    // The client trusts only the CA in `source`.
    let run = |node: &Node, arguments: &[&str]| {
        let mut command = dunlin();
        command.env("DUNLIN_URL", node.url().replace("http:", "https:")).env("DUNLIN_CA", source.join("ca.pem"));
        command.args(arguments).output().unwrap()
    };
    let wait_ready = |node: &Node| {
        wait_for("the node to be ready", || run(node, &["cluster", "status", "--ready"]).status.success().then_some(()))
    };
    let [a, b, c] = [0, 1, 2].map(start);
    [&a, &b].into_iter().for_each(wait_ready);
    assert!(run(&a, &["put", "k", "v"]).status.success());
    for change in [["--add", "c"], ["--remove", "b"]] {
        let output = run(&a, &[&["cluster", "apply", "--wait", "--timeout", "2m"], &change[..]].concat());
        assert!(output.status.success(), "{output:?}");
    }
    drop((b, c));

    let authority = Authority::generate(cluster).unwrap();
    let http = authority.issue_http(&["127.0.0.1".into()]).unwrap();
    fs::write(source.join("ca.pem"), authority.certificate_pem()).unwrap();
    fs::write(source.join("ca-key.pem"), authority.key_pem()).unwrap();
    fs::write(source.join("http.pem"), http.certificate_pem).unwrap();
    fs::write(source.join("http-key.pem"), http.key_pem).unwrap();
    publish(&source, &mount, "..2");

    // Node c loses its volume and knows only the new CA. It can recover only if a has reloaded its certificates.
    fs::remove_dir_all(home.path().join("c")).unwrap();
    let c = start(2);
    [&a, &c].into_iter().for_each(wait_ready);
    wait_for("c to have the key again", || {
        let output = run(&c, &["get", "k", "--r", "all", "--sloppy", "false"]);
        assert_ne!(output.status.code(), Some(1), "the key must never appear to be missing");
        output.stdout.starts_with(b"v").then_some(())
    });
}
