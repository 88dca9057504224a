//! Layout changes on real nodes under load, verified by reading every record back.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{BlockingClient, dunlin, wait_for};
use dunlin_client::Request;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Number of records written before the layout changes.
const RECORDS: usize = 200;

/// Delay between the background writes. The tests need steady load, not peak load.
const WRITER_PAUSE: Duration = Duration::from_millis(20);

/// Runs a `dunlin cluster` subcommand against `node` and returns its output. Panics if it fails.
#[track_caller]
fn operate(node: &Node, arguments: &[&str]) -> String {
    let output = dunlin().arg("cluster").args(arguments).args(["--url", &node.url()]).output().unwrap();
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments:?}: {text}");
    text
}

/// Applies the staged changes and waits until the transition to `version` is complete on `nodes`.
#[track_caller]
fn apply(at: &Node, version: u64, nodes: &[&Node]) {
    operate(at, &["apply"]);
    wait_for_layout(version, nodes);
}

/// Waits until `version` is the only active layout on `nodes`.
#[track_caller]
fn wait_for_layout(version: u64, nodes: &[&Node]) {
    for node in nodes {
        wait_for(&format!("the transition to layout {version} to finish"), || {
            let report = node.get_json("/admin/layout");
            let finished = report["live"] == serde_json::json!([version]) && report["read_version"] == version;
            finished.then_some(())
        });
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("record/{number}").into_bytes()
}

/// Starts a three-node cluster and waits until it is ready.
#[track_caller]
fn three_nodes() -> (Cluster, [Node; 3]) {
    serve_three(Cluster::init(&three_names()))
}

fn three_names() -> [(&'static str, u16); 3] {
    ["a", "b", "c"].map(|name| (name, free_port_pair()))
}

#[track_caller]
fn serve_three(cluster: Cluster) -> (Cluster, [Node; 3]) {
    let nodes = ["a", "b", "c"].map(|name| cluster.serve(name, &[]));
    for node in &nodes {
        node.wait_for_members(&["a", "b", "c"]);
        node.wait_ready();
    }
    (cluster, nodes)
}

/// Starts a new member, which is not in the layout yet.
fn join(cluster: &Cluster, name: &str) -> Node {
    join_with(cluster, name, &[])
}

/// Like [`join`], with extra flags.
fn join_with(cluster: &Cluster, name: &str, more: &[&str]) -> Node {
    let ticket = cluster.invite(&["--name", name]);
    cluster.serve_in(&cluster.path(name), free_port_pair(), &[&["--join", &ticket, "--node-name", name], more].concat())
}

/// Restarts a node that joined with a ticket, passing only its data directory.
fn restart(cluster: &Cluster, name: &str) -> Node {
    let mut command = dunlin();
    command.args(["serve", "--node-data-dir"]).arg(cluster.path(name));
    Node::start(command)
}

/// Returns the number of objects that this process has received through transfers.
fn objects_transferred(node: &Node) -> usize {
    let objects = |of: &Value| of["objects"].as_u64().unwrap() as usize;
    node.get_json("/cluster")["transfers"].as_array().unwrap().iter().map(objects).sum()
}

/// Returns the partitions that the node is still bootstrapping.
fn bootstrapping(node: &Node) -> BTreeSet<u64> {
    serde_json::from_value(node.get_json("/cluster")["partitions_bootstrapping"].clone()).unwrap()
}

/// Writes every record with `w=all`.
#[track_caller]
fn write_everything(node: &Node) {
    let writes = (0..RECORDS).map(|number| Request::put(&key(number), format!("value {number}")).query("w", "all"));
    for response in BlockingClient::new([node.url()]).send_all(writes) {
        assert!(response.status.is_success(), "{response:?}");
    }
}

/// Reads every record through each node with `r=all` and checks its value.
#[track_caller]
fn read_everything(nodes: &[&Node]) {
    for node in nodes {
        let reads = (0..RECORDS).map(|number| Request::get(&key(number)).query("r", "all").query("sloppy", "false"));
        for (number, response) in BlockingClient::new([node.url()]).send_all(reads).iter().enumerate() {
            let value = String::from_utf8_lossy(&response.body).into_owned();
            assert_eq!((response.status.as_u16(), value), (200, format!("value {number}")), "record {number}");
        }
    }
}

/// A background thread that keeps rewriting the records with their existing values.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<(usize, Vec<String>)>,
}

impl Writer {
    fn start(node: &Node) -> Writer {
        let (url, stop) = (node.url(), Arc::new(AtomicBool::new(false)));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let client = BlockingClient::new([url]);
            let (mut written, mut failed) = (0, Vec::new());
            while !stopped.load(Ordering::Relaxed) {
                let number = written % RECORDS;
                let request = Request::put(&key(number), format!("value {number}"));
                let response = client.send(request);
                if !response.status.is_success() {
                    failed.push(format!("{} {}", response.status, String::from_utf8_lossy(&response.body)));
                }
                written += 1;
                std::thread::sleep(WRITER_PAUSE);
            }
            (written, failed)
        });
        Writer { stop, thread }
    }

    /// Stops the writer and asserts that no write failed.
    #[track_caller]
    fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        let (written, failed) = self.thread.join().unwrap();
        assert!(failed.is_empty(), "{} of {written} puts failed: {failed:?}", failed.len());
        assert!(written > 0);
    }
}

#[test]
#[ignore = "slow tier"]
fn join_leave_and_replace_under_load_lose_no_data() {
    let (cluster, [a, b, c]) = three_nodes();
    write_everything(&a);
    let [d, e] = ["d", "e"].map(|name| join(&cluster, name));
    [&a, &b, &c, &d, &e].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d", "e"]));

    let writer = Writer::start(&b);
    assert!(operate(&b, &["join", "d"]).contains("staged on layout 1"));
    let plan = operate(&b, &["plan"]);
    assert!(plan.contains("joins") && plan.contains("1 -> 2") && plan.contains("for the busiest node"), "{plan}");
    operate(&c, &["pause"]);
    operate(&b, &["apply"]);
    wait_for("every node to pause transfers", || {
        let paused = |node: &Node| operate(node, &["layout"]).contains("transfers paused");
        [&a, &b, &c, &d, &e].into_iter().all(paused).then_some(())
    });
    read_everything(&[&a, &d]);
    assert!(operate(&a, &["layout"]).contains("writes use layout 1 and 2, reads use layout 1"));
    operate(&e, &["resume"]);
    wait_for_layout(2, &[&a, &b, &c, &d, &e]);
    let received = objects_transferred(&d);
    assert!(
        (1..2 * RECORDS).contains(&received),
        "each object should be transferred about once, but {received} arrived"
    );
    read_everything(&[&a, &d, &e]);
    operate(&d, &["leave", "a"]);
    operate(&d, &["replace", "c", "e"]);
    operate(&d, &["apply", "--keep"]);
    wait_for_layout(3, &[&a, &b, &c, &d, &e]);
    writer.end();
    read_everything(&[&a, &b, &c, &d, &e]);

    // The removed nodes no longer own partitions, so they can be stopped.
    a.stop();
    c.stop();
    read_everything(&[&b, &d, &e]);
    // The layout survives a restart.
    e.stop();
    let e = restart(&cluster, "e");
    e.wait_for_members(&["b", "d", "e"]);
    e.wait_ready();
    read_everything(&[&e]);
}

#[test]
#[ignore = "slow tier"]
fn transfer_resumes_after_either_side_is_killed() {
    const PARTITIONS: usize = 256;
    let (cluster, [a, b, c]) = serve_three(Cluster::init_partitions(&three_names(), PARTITIONS));
    write_everything(&a);
    let partition = |number| a.get_json(&format!("/cluster/ring/record/{number}"))["partition"].as_u64().unwrap();
    let partitions: Vec<u64> = (0..RECORDS).map(partition).collect();
    let lacking =
        |bootstrapping: &BTreeSet<u64>| partitions.iter().filter(|partition| bootstrapping.contains(partition)).count();

    // At this rate the whole transfer would take about a minute.
    let d = join_with(&cluster, "d", &["--repair-bootstrap-rate", "48KiB"]);
    [&a, &b, &c, &d].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
    operate(&a, &["replace", "c", "d"]);
    operate(&a, &["apply"]);
    let lacks_fewer =
        |than: usize| Some(bootstrapping(&d)).filter(|bootstrapping| (1..than).contains(&lacking(bootstrapping)));
    wait_for("the first partitions to finish bootstrapping", || lacks_fewer(RECORDS - 3));
    let status = d.get_json("/cluster");
    let progress = |name: &str| status["bootstrap"][name].as_u64().unwrap() as usize;
    assert_eq!((progress("partitions_total"), progress("keys_total") > 0), (PARTITIONS, true), "{status}");
    assert!(progress("keys_done") > 3 && progress("seconds_left") > 0, "{status}");
    assert!(operate(&d, &["status"]).contains("\nbootstrap: "));

    drop((a, b, c));
    let [a, b, c] = ["a", "b", "c"].map(|name| cluster.serve(name, &[]));
    [&a, &b, &c].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
    let lacked = lacking(&bootstrapping(&d));
    let after = wait_for("the transfer to resume after the sources restart", || lacks_fewer(lacked - 3));

    operate(&d, &["pause"]);
    drop(d);
    let d = restart(&cluster, "d");
    let resumed = wait_for("node d to report its remaining partitions", || {
        Some(bootstrapping(&d)).filter(|bootstrapping| !bootstrapping.is_empty())
    });
    assert!(resumed.is_subset(&after), "{after:?}, then {resumed:?}");
    for node in [&a, &b, &c, &d] {
        node.wait_ready();
    }
    operate(&d, &["resume"]);
    wait_for_layout(2, &[&a, &b, &c, &d]);
    drop(c);
    read_everything(&[&a, &b, &d]);
}

#[test]
#[ignore = "slow tier"]
fn replicas_are_spread_across_zones_set_by_ticket_or_command() {
    let (cluster, [a, b, c]) = three_nodes();
    write_everything(&a);
    let ticket = cluster.invite(&["--name", "d", "--zone", "attic"]);
    let d = cluster.serve_in(&cluster.path("d"), free_port_pair(), &["--join", &ticket]);
    let e = join(&cluster, "e");
    let all = [&a, &b, &c, &d, &e];
    all.iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d", "e"]));
    operate(&a, &["join", "d"]);
    operate(&a, &["join", "e", "--zone", "cellar", "--capacity", "2"]);
    for (name, zone) in [("a", "attic"), ("b", "barn"), ("c", "cellar")] {
        operate(&a, &["zone", name, zone]);
    }
    apply(&a, 2, &all);
    read_everything(&[&e]);

    let layout = b.get_json("/admin/layout");
    let of =
        |name: &str| layout["layout"]["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap();
    assert_eq!(of("e")["capacity"], 2);
    let zones = |names: &[&str]| names.iter().map(|name| of(name)["zone"].as_str().unwrap()).collect::<BTreeSet<_>>();
    wait_for("the ring to show the new layout", || (b.get_json("/cluster")["layout_version"] == 2).then_some(()));
    let ring = operate(&b, &["ring"]);
    let rows: Vec<Vec<&str>> = ring.lines().skip(1).map(|row| row.split_whitespace().skip(1).collect()).collect();
    assert_eq!(rows.len(), 8, "{ring}");
    assert!(rows.iter().all(|row| zones(row) == BTreeSet::from(["attic", "barn", "cellar"])), "{ring}");

    let of_key = operate(&b, &["ring", "record/7"]);
    let second_column =
        |first| of_key.lines().filter_map(move |line| line.strip_prefix(first)?.split_whitespace().next());
    let partition: usize = second_column("partition").next().unwrap().parse().unwrap();
    assert_eq!(second_column("primary").collect::<Vec<_>>(), rows[partition], "{of_key}");
    assert_eq!(second_column("fallback").count(), 2, "{of_key}");
}

#[test]
#[ignore = "slow tier"]
fn node_that_dies_while_leaving_is_declared_dead_and_cannot_return() {
    let (cluster, [a, b, c]) = three_nodes();
    write_everything(&a);
    let d = join(&cluster, "d");
    [&a, &b, &c, &d].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
    // Pause, so that no data is transferred before c dies.
    operate(&a, &["pause"]);
    operate(&a, &["replace", "c", "d"]);
    operate(&a, &["apply"]);
    drop(c);
    wait_for("the layout to report c as unreachable", || {
        operate(&b, &["layout"]).contains("blocked by c, which is unreachable").then_some(())
    });
    let itself = dunlin().args(["cluster", "leave", "b", "--dead", "--url", &b.url()]).output().unwrap();
    assert!(String::from_utf8_lossy(&itself.stderr).contains("is handling this request"), "{itself:?}");
    operate(&b, &["leave", "c", "--dead"]);
    operate(&b, &["apply"]);
    operate(&b, &["resume"]);
    wait_for_layout(3, &[&a, &b, &d]);
    read_everything(&[&a, &b, &d]);
    wait_for("c to no longer count as down", || {
        a.members().iter().any(|(name, _, state)| name == "c" && state == "left").then_some(())
    });

    let mut c = cluster.serve("c", &[]);
    assert_eq!(wait_for("the dead node to exit", || c.exit_status()), Some(2), "{}", c.log());
    let log = c.log();
    let last = log.lines().last().unwrap();
    assert!(last.contains("declared dead") && last.contains("dunlin cluster invite"), "{last}");
    let kept = std::fs::read_to_string(cluster.home().join("c/data/layouts.json")).unwrap_or_default();
    assert!(!kept.contains("\"version\":3"), "the dead node must not adopt the layout that drops its data: {kept}");
    read_everything(&[&a, &b, &d]);
}

#[test]
#[ignore = "slow tier"]
fn join_copies_data_while_a_node_is_down_and_finishes_when_it_returns() {
    let (cluster, [a, b, c]) = three_nodes();
    write_everything(&a);
    let d = join(&cluster, "d");
    [&a, &b, &c, &d].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
    drop(c);
    assert!(operate(&a, &["apply"]).contains("blocked by"));
    wait_for("d to copy data", || (objects_transferred(&d) > 0).then_some(()));
    let remedy = "dunlin cluster leave c --dead";
    wait_for("the status to name c", || operate(&a, &["status"]).contains(remedy).then_some(()));
    wait_for("the log to name c", || d.log().contains(remedy).then_some(()));
    assert_eq!(a.get_json("/admin/layout")["read_version"], 1);
    let c = cluster.serve("c", &[]);
    wait_for_layout(2, &[&a, &b, &c, &d]);
    read_everything(&[&a]);
}

/// Some partitions are left with a single replica.
#[test]
#[ignore = "slow tier"]
fn two_dead_nodes_are_replaced_from_the_surviving_replicas() {
    let (cluster, [a, b, c]) = three_nodes();
    let [d, e] = ["d", "e"].map(|name| join(&cluster, name));
    [&a, &b, &c, &d, &e].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d", "e"]));
    ["d", "e"].iter().for_each(|name| drop(operate(&a, &["join", name])));
    apply(&a, 2, &[&a, &b, &c, &d, &e]);
    write_everything(&a);
    let [f, g] = ["f", "g"].map(|name| join(&cluster, name));
    [&a, &d, &f, &g].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d", "e", "f", "g"]));
    drop((b, c));
    operate(&d, &["replace", "b", "f", "--dead"]);
    operate(&d, &["replace", "c", "g", "--dead"]);
    apply(&d, 3, &[&a, &d, &e, &f, &g]);
    read_everything(&[&a, &d, &e, &f, &g]);
}

#[test]
#[ignore = "slow tier"]
fn replication_factor_changes_under_load() {
    let (_cluster, nodes) = three_nodes();
    let [a, b, c] = &nodes;
    let writer = Writer::start(b);
    write_everything(a);
    for (version, replicas) in [(2, 2), (3, 1), (4, 3)] {
        operate(a, &["replicas", &replicas.to_string()]);
        apply(a, version, &[a, b, c]);
        read_everything(&[a, b, c]);
        let ring = c.get_json("/cluster/ring");
        let rows = ring["partitions"].as_array().unwrap();
        assert!(rows.iter().all(|row| row["primaries"].as_array().unwrap().len() == replicas), "{ring}");
    }
    writer.end();
}

/// Without a majority no layout change is possible. The nodes restart with their original ids and empty data
/// directories, and bootstrap from the survivor.
#[test]
#[ignore = "slow tier"]
fn majority_with_wiped_disks_bootstraps_from_the_survivor() {
    let (cluster, [a, b, c]) = three_nodes();
    write_everything(&a);
    drop((b, c));
    let [b, c] = ["b", "c"].map(|name| {
        std::fs::remove_dir_all(cluster.home().join(name).join("data")).unwrap();
        cluster.serve(name, &[])
    });
    for node in [&a, &b, &c] {
        node.wait_for_members(&["a", "b", "c"]);
        node.wait_ready();
    }
    read_everything(&[&a, &b, &c]);
    a.stop();
    let read = |node: &Node| node.send(Request::get(&key(7)).query("sloppy", "false")).body.to_vec();
    assert_eq!([read(&b), read(&c)], [b"value 7", b"value 7"]);
}

#[test]
fn removal_lowers_the_replicas_only_together_with_the_replication_factor() {
    let (_cluster, [a, _b, _c]) = three_nodes();
    let output = dunlin().args(["cluster", "apply", "--remove", "c", "--url", &a.url()]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && text.contains("`dunlin cluster replicas 2`"), "{text}");
    operate(&a, &["replicas", "2"]);
    assert!(operate(&a, &["apply", "--wait", "--remove", "c"]).contains("nodes: a, b; replicas: 2"));
}

#[test]
fn second_of_two_conflicting_layout_changes_is_rejected() {
    let (_cluster, [a, b, c]) = three_nodes();
    operate(&a, &["weight", "a", "2"]);
    operate(&b, &["weight", "b", "3"]);
    apply(&a, 2, &[&a, &b, &c]);
    let output = dunlin().args(["cluster", "apply", "--url", &b.url()]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("staged on layout 1, but the current layout is 2"), "{text}");
    operate(&b, &["abort"]);
    let output = dunlin().args(["cluster", "leave", "z", "--url", &b.url()]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && text.contains("unknown node \"z\"; candidates: a, b, c"), "{text}");
}
