//! Nodes whose data directory was rolled back, provisioned again or copied.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{BlockingClient, dunlin, wait_for};
use dunlin_client::{Method, Request, Response};
use rustix::process::Signal;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Number of keys in each group of writes.
const KEYS: usize = 40;

const ROLLBACK_WARNING: &str = "the data directory lacks data that this node once had";

/// The exit status of a process whose identity is in use.
const DUPLICATE_IDENTITY: i32 = 11;

fn init() -> Cluster {
    Cluster::init(&NAMES.map(|name| (name, free_port_pair())))
}

/// Starts the named nodes and waits until they are ready.
fn start<const COUNT: usize>(cluster: &Cluster, names: [&str; COUNT]) -> [Node; COUNT] {
    let nodes = names.map(|name| cluster.serve(name, &[]));
    for node in &nodes {
        node.wait_ready();
    }
    nodes
}

fn data(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.home().join(name).join("data")
}

/// Gives the directory `to` exactly the files of `from`. The directory itself stays, as after reverting a snapshot.
fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    fs::read_dir(to).unwrap().for_each(|entry| fs::remove_file(entry.unwrap().path()).unwrap());
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

fn group(number: usize) -> Range<usize> {
    number * KEYS..(number + 1) * KEYS
}

/// Repeats a request while it fails with 503, which has no effect.
fn send(client: &BlockingClient, request: &Request) -> Response {
    wait_for("a response other than 503", || Some(client.send(request.clone())).filter(|reply| reply.status != 503))
}

/// Writes each key with itself as the value. The context, if any, is that of a read of the absent key.
fn write(node: &Node, keys: Range<usize>, quorum: &str, contexts: &[String]) {
    let client = BlockingClient::new([node.url()]);
    for (at, key) in keys.map(|key| key.to_string()).enumerate() {
        let request = Request::put(key.as_bytes(), key.clone()).query("w", quorum);
        let request = contexts.get(at).into_iter().fold(request, |request, context| request.context(context));
        assert_eq!(send(&client, &request).status, 201, "key {key}");
    }
}

fn contexts(node: &Node, keys: Range<usize>) -> Vec<String> {
    let client = BlockingClient::new([node.url()]);
    keys.map(|key| send(&client, &Request::get(key.to_string().as_bytes())).context().unwrap().to_owned()).collect()
}

/// Asserts that the first response other than 503 to a strict read of each key has its value.
fn assert_readable(node: &Node, keys: Range<usize>, quorum: &str) {
    let client = BlockingClient::new([node.url()]);
    for key in keys.map(|key| key.to_string()) {
        let response = send(&client, &Request::get(key.as_bytes()).query("sloppy", "false").query("r", quorum));
        assert_eq!((response.status.as_u16(), &response.body[..]), (200, key.as_bytes()), "key {key}");
    }
}

/// Waits until the node has durably recorded that the node with the decimal id `peer` has more records than `snapshot`.
fn wait_until_recorded(cluster: &Cluster, name: &str, peer: &str, snapshot: &Path) {
    let report = dunlin().args(["inspect", "--json"]).arg(snapshot).output().unwrap().stdout;
    let last = serde_json::from_slice::<serde_json::Value>(&report).unwrap()["records"]["last"].as_u64().unwrap();
    wait_for("the position of the peer to be recorded", || {
        let runs: serde_json::Value =
            serde_json::from_slice(&fs::read(data(cluster, name).join("runs.json")).ok()?).ok()?;
        (runs["history"]["peers"][peer]["position"]["log"].as_u64()? > last).then_some(())
    });
}

#[test]
fn node_rolled_back_to_an_earlier_run_loses_no_write() {
    let (cluster, snapshot) = (init(), tempfile::tempdir().unwrap());
    let [a, b, _c] = start(&cluster, NAMES);
    write(&a, group(0), "all", &[]);
    let before = contexts(&a, group(2));
    drop(a);
    copy_files(&data(&cluster, "a"), snapshot.path());
    let [a] = start(&cluster, ["a"]);
    write(&a, group(1), "all", &[]);
    assert!(!a.log().contains(ROLLBACK_WARNING), "an ordinary restart is no rollback");
    drop(a);

    copy_files(snapshot.path(), &data(&cluster, "a"));
    let a = cluster.serve("a", &[]);
    write(&a, group(2), "2", &before);
    assert_readable(&a, group(1), "1");
    a.wait_for_log(ROLLBACK_WARNING);
    assert_readable(&b, 0..3 * KEYS, "all");
}

#[test]
fn rollback_within_one_run_is_detected_after_the_node_has_served_alone() {
    let (cluster, snapshot) = (init(), tempfile::tempdir().unwrap());
    let [a, b, c] = start(&cluster, NAMES);
    let id = u64::from_str_radix(&b.id_of("a"), 16).unwrap().to_string();
    write(&a, group(0), "all", &[]);
    let before = contexts(&a, group(2));
    drop(c);
    // An idle node replaces only small files, and a copy that meets one of them is repeated.
    wait_for("a snapshot of the idle node", || {
        let copy = |entry: fs::DirEntry| fs::copy(entry.path(), snapshot.path().join(entry.file_name()));
        fs::read_dir(data(&cluster, "a")).unwrap().try_for_each(|entry| copy(entry?).map(drop)).ok()
    });
    write(&a, group(1), "2", &[]);
    wait_until_recorded(&cluster, "b", &id, snapshot.path());
    drop((a, b));

    copy_files(snapshot.path(), &data(&cluster, "a"));
    let a = cluster.serve("a", &[]);
    let client = BlockingClient::new([a.url()]);
    // The admin token keeps the wait for users and tokens out of this test.
    let token = format!("Bearer {}", fs::read_to_string(data(&cluster, "a").join("admin-token")).unwrap().trim());
    let as_admin = |request: Request| request.header(hyper::header::AUTHORIZATION, &token);
    for (key, context) in group(2).map(|key| key.to_string()).zip(&before) {
        let request = Request::put(key.as_bytes(), key.clone()).query("w", "1").context(context);
        assert_eq!(send(&client, &as_admin(request)).status, 201);
    }
    let read = as_admin(Request::get(b"0").query("r", "1"));
    assert_eq!(client.send(read.clone()).status, 200);
    assert_eq!(client.send(read.query("sloppy", "false")).status, 503);
    let [c, b] = ["c", "b"].map(|name| cluster.serve(name, &[]));
    assert_readable(&c, group(1), "2");
    a.wait_for_log(ROLLBACK_WARNING);
    assert_readable(&b, 0..3 * KEYS, "all");
}

#[test]
fn first_day_directory_does_not_count_as_complete() {
    let (cluster, first_day) = (init(), tempfile::tempdir().unwrap());
    copy_files(&data(&cluster, "c"), first_day.path());
    let [a, b, c] = start(&cluster, NAMES);
    drop(b);
    write(&a, group(0), "2", &[]);
    drop(c);

    copy_files(first_day.path(), &data(&cluster, "c"));
    let [b, c] = ["b", "c"].map(|name| cluster.serve(name, &[]));
    assert_readable(&c, group(0), "2");
    assert_readable(&b, group(0), "2");
    c.wait_for_log(ROLLBACK_WARNING);
    assert_readable(c.wait_ready(), group(0), "1");
}

#[test]
fn stale_copy_exits_without_displacing_the_original() {
    let (cluster, copy) = (init(), tempfile::tempdir().unwrap());
    let [a, b, c] = start(&cluster, NAMES);
    drop(a);
    copy_files(&data(&cluster, "a"), copy.path());
    let at_free_port = |more: &[&str]| {
        let port = free_port_pair();
        let [peer, membership] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let flags =
            ["--node-peer-address", &peer, "--node-advertise-address", &peer, "--membership-address", &membership];
        cluster.serve("a", &[&flags[..], more].concat())
    };
    let assert_copy_is_refused = |evidence: &str| {
        let mut twin = at_free_port(&["--node-data-dir", copy.path().to_str().unwrap()]);
        assert_eq!(wait_for("the copy to exit", || twin.exit_status()), Some(DUPLICATE_IDENTITY), "{}", twin.log());
        assert!(twin.log().contains(evidence), "{}", twin.log());
    };

    // Only the peers know the address of an original that has moved.
    let mut a = at_free_port(&[]);
    write(a.wait_ready(), group(0), "all", &[]);
    assert_copy_is_refused("is connected to another process with this node's identity");
    assert_eq!(a.exit_status(), None);
    assert_eq!(a.send(Request::raw(Method::GET, "/readyz")).status, 200);
    assert_readable(&b, group(0), "all");
    assert!(!a.log().contains(ROLLBACK_WARNING));

    // The copy takes over from a paused original, and exits when the original resumes.
    drop(a);
    let [mut a] = start(&cluster, ["a"]);
    a.signal(Signal::STOP);
    let mut twin = at_free_port(&["--node-data-dir", copy.path().to_str().unwrap()]);
    twin.wait_for_log(ROLLBACK_WARNING);
    write(twin.wait_ready(), group(1), "2", &[]);
    a.signal(Signal::CONT);
    assert_eq!(wait_for("the copy to exit", || twin.exit_status()), Some(DUPLICATE_IDENTITY), "{}", a.log());
    assert!(!twin.log().contains("member left"), "the copy must not announce that the original has left");
    assert_readable(&a, 0..2 * KEYS, "all");
    assert_eq!(a.exit_status(), None);

    // Without peers, the copy finds the original at its address in the layout.
    drop((a, b, c));
    let a = cluster.serve("a", &[]);
    a.url();
    assert_copy_is_refused("another process is running with this node's identity at");
}
