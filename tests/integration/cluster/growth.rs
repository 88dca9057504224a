//! Starting without configuration, growing the cluster, and nodes that share one set of files as containers do.

use crate::support::commands::succeeds;
use crate::support::manual_cluster::{Node, create_cluster, free_port_pair};
use crate::support::process::{dunlin, open_terminal, status_and_last_line, wait_for};
use crate::support::requests::{expect, with_header};
use dunlin_client::{Method, Request};
use dunlin_host::tls::certificates::Authority;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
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

/// Creates a cluster, and starts its first node.
fn found(home: &Path, more: &[&str]) -> Node {
    let peer = format!("127.0.0.1:{}", free_port_pair());
    create_cluster(serve(home, &[&["--node-peer-address", &peer], more].concat()));
    Node::start(serve(home, more))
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
    found(home.path(), &[]);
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
    let first = found(home, &["--cluster-partitions", "16"]);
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
    let first = found(home.path(), &["--cluster-partitions", "8", "--cluster-replicas", "2"]);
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
    let node = found(home.path(), &[&public[..], &["--tls-require-https=false"]].concat());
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
        command.env("DUNLIN_DEFAULT_NODE_DATA_DIR", "image");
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
fn empty_directory_stays_empty_unless_a_person_agrees() {
    let home = tempfile::tempdir().unwrap();
    let peer = format!("127.0.0.1:{}", free_port_pair());
    let command = |more: &[&str]| {
        serve(home.path(), &[&["--node-peer-address", &peer, "--cluster-partitions", "8"], more].concat())
    };
    let assert_refused = |command: &mut Command| {
        let (code, message) = status_and_last_line(command.output().unwrap());
        assert!(code == Some(2) && message.contains("serve --init") && message.contains("--join"), "{message}");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
    };
    assert_refused(&mut command(&[]));
    assert_refused(&mut command(&["--cluster-auto-create=true", "--node-data-dir", "."]));
    let (pipe, mut writer) = std::io::pipe().unwrap();
    writer.write_all(b"y\n").unwrap();
    assert_refused(command(&[]).stdin(pipe));
    for (answer, flags) in [("\n", &[][..]), ("no\n", &[]), ("\x04", &[]), ("y\n", &["--cluster-auto-create=false"])] {
        let (mut keyboard, terminal) = open_terminal();
        keyboard.write_all(answer.as_bytes()).unwrap();
        assert_refused(command(flags).stdin(terminal));
    }

    let (mut keyboard, terminal) = open_terminal();
    keyboard.write_all(b"y\n").unwrap();
    let mut agreed = command(&[]);
    agreed.stdin(terminal);
    let node = Node::start(agreed);
    node.wait_for_log("Create a new cluster?");
    expect(201, node.wait_ready().send(Request::put(b"key", "v")));
}

#[test]
fn wiped_node_creates_no_cluster_and_strangers_stop_none() {
    let (home, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let peer = format!("127.0.0.1:{}", free_port_pair());
    let flags = ["--node-peer-address", &peer, "--cluster-partitions", "8"];
    create_cluster(serve(home.path(), &flags));
    let first = Node::start(serve(home.path(), &[]));
    let ticket = operate(first.wait_ready(), &["invite"]).0;
    let _second = first_start(other.path(), &["--join", &ticket]);
    first.wait_for_members(&["node1", "node2"]);
    apply(&first, &[]);
    drop(first);
    fs::remove_dir_all(home.path().join("dunlin-data")).unwrap();
    let (code, message) = status_and_last_line(serve(home.path(), &[]).output().unwrap());
    assert!(code == Some(2) && message.contains("dunlin-data is empty"), "{message}");

    // The second node keeps dialing the address, at which the operator now asks for a new cluster.
    create_cluster(serve(home.path(), &flags));
    let new = Node::start(serve(home.path(), &[]));
    new.wait_for_log("belongs to another cluster");
    let stale = tempfile::tempdir().unwrap();
    let (_, message) = status_and_last_line(serve(stale.path(), &["--join", &ticket]).output().unwrap());
    assert!(message.contains("the ticket is for another cluster"), "{message}");
    expect(201, new.wait_ready().send(Request::put(b"key", "v")));
}

/// An earlier state of the first node's directory.
#[derive(Clone, Copy, PartialEq)]
enum Earlier {
    Backup,
    Snapshot,
    SnapshotBeforeFirstStart,
}

/// Grows a cluster, and takes its first node back to when it was alone. Its first responses must be current.
fn check_return_to(earlier: Earlier) {
    let homes = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [data, saved] = ["dunlin-data", "saved"].map(|name| homes[0].path().join(name).display().to_string());
    let snapshot = || assert!(Command::new("cp").args(["-Rp", &data, &saved]).status().unwrap().success());
    let peer = format!("127.0.0.1:{}", free_port_pair());
    create_cluster(serve(homes[0].path(), &["--node-peer-address", &peer, "--cluster-partitions", "8"]));
    if earlier == Earlier::SnapshotBeforeFirstStart {
        snapshot();
    }
    let first = Node::start(serve(homes[0].path(), &[]));
    expect(201, first.wait_ready().send(Request::put(b"key", "old")));
    match earlier {
        Earlier::Backup => _ = succeeds(&["backup", &data, "--to", &saved]),
        Earlier::Snapshot => {
            first.signal(Signal::STOP);
            snapshot();
            first.signal(Signal::CONT);
        }
        Earlier::SnapshotBeforeFirstStart => {}
    }
    let ticket = operate(&first, &["invite"]).0;
    let _others = [1, 2].map(|number| first_start(homes[number].path(), &["--join", &ticket]));
    first.wait_for_members(&["node1", "node2", "node3"]);
    apply(&first, &[]);
    expect(204, first.send(Request::put(b"key", "new")));
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &first.url()]);
    drop(first);
    if earlier == Earlier::Backup {
        succeeds(&["restore", &saved, "--to", &data, "--force"]);
    } else {
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&saved, &data).unwrap();
    }

    let node = Node::start(serve(homes[0].path(), &[]));
    node.url();
    let admin_token = fs::read_to_string(Path::new(&data).join("admin-token")).unwrap();
    let get = Request::raw(Method::GET, "/kv/key");
    let with = |token: &str| with_header(get.clone(), "authorization", &format!("Bearer {}", token.trim()));
    for (request, status) in [(with(&admin_token), 200), (get.clone(), 401), (with(&token), 200)] {
        let response = wait_for("a result", || Some(node.send(request.clone())).filter(|read| read.status != 503));
        let body = expect(status, response).body;
        assert!(status != 200 || body == "new", "{body:?}");
    }
}

#[test]
fn node_restored_from_when_it_was_alone_returns_no_old_value() {
    check_return_to(Earlier::Backup);
}

#[test]
fn node_reverted_to_when_it_was_alone_returns_no_old_value() {
    check_return_to(Earlier::Snapshot);
}

#[test]
fn node_reverted_to_before_its_first_start_misses_no_key() {
    check_return_to(Earlier::SnapshotBeforeFirstStart);
}

#[test]
fn changed_peer_address_is_kept_at_the_next_start() {
    let home = tempfile::tempdir().unwrap();
    found(home.path(), &["--cluster-partitions", "8"]).wait_ready();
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
