//! Layout changes by the program itself: real processes, a load on them, and every record read back from every node.

use crate::support::join_cluster::{Cluster, Node, dunlin, free_port_pair, wait_for};
use dunlin::client::{Client, Method, Request};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// Records written before anything changes.
const RECORDS: usize = 200;

/// An operator's command at a node.
#[track_caller]
fn operate(node: &Node, arguments: &[&str]) -> String {
    let output = dunlin().arg("cluster").args(arguments).args(["--url", &node.url()]).output().unwrap();
    let words = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments:?}: {words}");
    words
}

/// Applies what is staged and waits until it is the one version that these nodes go by.
#[track_caller]
fn apply(at: &Node, version: u64, nodes: &[&Node]) {
    operate(at, &["apply"]);
    alone(version, nodes);
}

/// Waits until this is the one version that these nodes go by.
#[track_caller]
fn alone(version: u64, nodes: &[&Node]) {
    for node in nodes {
        wait_for(&format!("layout {version} alone"), || {
            let report = told(node, "/admin/layout");
            let alone = report["live"] == serde_json::json!([version]) && report["reading"] == version;
            alone.then_some(())
        });
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("record/{number}").into_bytes()
}

/// A cluster of three, whose nodes see each other and are ready.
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

/// A further node, which owns nothing yet.
fn join(cluster: &Cluster, name: &str) -> Node {
    join_with(cluster, name, &[])
}

/// The same with further flags.
fn join_with(cluster: &Cluster, name: &str, more: &[&str]) -> Node {
    let ticket = cluster.invite(&["--name", name]);
    cluster.serve_in(&cluster.path(name), free_port_pair(), &[&["--join", &ticket, "--node-name", name], more].concat())
}

/// A node that has joined is started again, with nothing but its directory.
fn again(cluster: &Cluster, name: &str) -> Node {
    let mut command = dunlin();
    command.args(["serve", "--node-data-dir"]).arg(cluster.path(name));
    Node::start(command, cluster.path(&format!("{name}-again.log")))
}

/// What a node says at this path.
fn told(node: &Node, path: &str) -> Value {
    node.send(Request::raw(Method::GET, path)).json().unwrap()
}

/// Objects that transfers have brought to this process.
fn objects_transferred(node: &Node) -> usize {
    let objects = |of: &Value| of["objects"].as_u64().unwrap() as usize;
    told(node, "/cluster")["transfers"].as_array().unwrap().iter().map(objects).sum()
}

/// The partitions that a node is still to get.
fn filling(node: &Node) -> BTreeSet<u64> {
    serde_json::from_value(told(node, "/cluster")["partitions_filling"].clone()).unwrap()
}

/// Every record, to all its replicas.
#[track_caller]
fn write_everything(node: &Node) {
    for number in 0..RECORDS {
        let request = Request::put(&key(number), format!("value {number}")).query("w", "all");
        assert!(node.send(request).status.is_success());
    }
}

/// Every record, from every node, of all its replicas.
#[track_caller]
fn read_everything(nodes: &[&Node]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for node in nodes {
        let client = Client::new([node.url()]).unwrap();
        for number in 0..RECORDS {
            let request = Request::get(&key(number)).query("r", "all").query("sloppy", "false");
            let answer = runtime.block_on(client.send(request)).unwrap();
            let value = String::from_utf8_lossy(&answer.body).into_owned();
            assert_eq!((answer.status.as_u16(), value), (200, format!("value {number}")), "record {number}");
        }
    }
}

/// Puts the records again and again, each with the value it has.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<(usize, Vec<String>)>,
}

impl Writer {
    fn start(node: &Node) -> Writer {
        let (url, stop) = (node.url(), Arc::new(AtomicBool::new(false)));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let client = Client::new([url]).unwrap();
            let (mut written, mut failed) = (0, Vec::new());
            while !stopped.load(Ordering::Relaxed) {
                let number = written % RECORDS;
                let request = Request::put(&key(number), format!("value {number}"));
                let answer = runtime.block_on(client.send(request)).unwrap();
                if !answer.status.is_success() {
                    failed.push(format!("{} {}", answer.status, String::from_utf8_lossy(&answer.body)));
                }
                written += 1;
            }
            (written, failed)
        });
        Writer { stop, thread }
    }

    /// No put has failed.
    #[track_caller]
    fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        let (written, failed) = self.thread.join().unwrap();
        assert!(failed.is_empty(), "{} of {written} puts failed: {failed:?}", failed.len());
        assert!(written > 0);
    }
}

#[test]
fn a_flock_changes_while_it_flies_and_loses_nothing() {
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
    wait_for("every node pauses", || {
        let paused = |node: &Node| operate(node, &["layout"]).contains("transfers pause");
        [&a, &b, &c, &d, &e].into_iter().all(paused).then_some(())
    });
    read_everything(&[&a, &d]);
    assert!(operate(&a, &["layout"]).contains("writes go to 1 and 2, reads go by 1"));
    operate(&e, &["resume"]);
    alone(2, &[&a, &b, &c, &d, &e]);
    let came = objects_transferred(&d);
    assert!((1..2 * RECORDS).contains(&came), "once and not twice: {came}");
    read_everything(&[&a, &d, &e]);
    operate(&d, &["leave", "a"]);
    operate(&d, &["replace", "c", "e"]);
    apply(&d, 3, &[&a, &b, &c, &d, &e]);
    writer.end();
    read_everything(&[&a, &b, &c, &d, &e]);

    // Those that left own nothing any more, and may go.
    a.stop();
    c.stop();
    read_everything(&[&b, &d, &e]);
    // What it goes by is kept.
    e.stop();
    let e = again(&cluster, "e");
    e.wait_for_members(&["b", "d", "e"]);
    e.wait_ready();
    read_everything(&[&e]);
}

#[test]
fn a_transfer_goes_on_where_it_was_when_either_side_is_killed() {
    const PARTITIONS: usize = 256;
    let (cluster, [a, b, c]) = serve_three(Cluster::init_partitions(&three_names(), PARTITIONS));
    write_everything(&a);
    let partition = |number| told(&a, &format!("/cluster/ring/record/{number}"))["partition"].as_u64().unwrap();
    let partitions: Vec<u64> = (0..RECORDS).map(partition).collect();
    let lacking = |filling: &BTreeSet<u64>| partitions.iter().filter(|partition| filling.contains(partition)).count();

    // At this pace all of it takes longer than a test waits for anything.
    let d = join_with(&cluster, "d", &["--repair-bootstrap-rate", "16KiB"]);
    [&a, &b, &c, &d].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
    operate(&a, &["replace", "c", "d"]);
    operate(&a, &["apply"]);
    let lacks_fewer = |than: usize| Some(filling(&d)).filter(|filling| (1..than).contains(&lacking(filling)));
    wait_for("the first partitions are whole", || lacks_fewer(RECORDS - 3));

    drop((a, b, c));
    let [a, b, c] = ["a", "b", "c"].map(|name| cluster.serve(name, &[]));
    [&a, &b, &c].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
    let lacked = lacking(&filling(&d));
    let after = wait_for("it goes on with the sources' new processes", || lacks_fewer(lacked - 3));

    operate(&d, &["pause"]);
    drop(d);
    let d = again(&cluster, "d");
    let resumed = wait_for("it knows what it lacks", || Some(filling(&d)).filter(|filling| !filling.is_empty()));
    assert!(resumed.is_subset(&after), "{after:?}, then {resumed:?}");
    for node in [&a, &b, &c, &d] {
        node.wait_ready();
    }
    operate(&d, &["resume"]);
    alone(2, &[&a, &b, &c, &d]);
    drop(c);
    read_everything(&[&a, &b, &d]);
}

#[test]
fn zones_come_from_tickets_and_operators_and_keep_copies_apart() {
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

    let layout = told(&b, "/admin/layout");
    let of =
        |name: &str| layout["layout"]["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name).unwrap();
    assert_eq!(of("e")["capacity"], 2);
    let zones = |names: &[&str]| names.iter().map(|name| of(name)["zone"].as_str().unwrap()).collect::<BTreeSet<_>>();
    wait_for("the ring shows the new layout", || (told(&b, "/cluster")["layout_version"] == 2).then_some(()));
    let ring = operate(&b, &["ring"]);
    let rows: Vec<Vec<&str>> = ring.lines().skip(1).map(|row| row.split_whitespace().skip(1).collect()).collect();
    assert_eq!(rows.len(), 8, "{ring}");
    assert!(rows.iter().all(|row| zones(row) == BTreeSet::from(["attic", "barn", "cellar"])), "{ring}");

    let of_key = operate(&b, &["ring", "record/7"]);
    let second_words =
        |first| of_key.lines().filter_map(move |line| line.strip_prefix(first)?.split_whitespace().next());
    let partition: usize = second_words("partition").next().unwrap().parse().unwrap();
    assert_eq!(second_words("primary").collect::<Vec<_>>(), rows[partition], "{of_key}");
    assert_eq!(second_words("fallback").count(), 2, "{of_key}");
}

#[test]
fn who_dies_while_it_leaves_is_declared_dead_and_told_when_it_comes_back() {
    let (cluster, [a, b, c]) = three_nodes();
    write_everything(&a);
    let d = join(&cluster, "d");
    [&a, &b, &c, &d].iter().for_each(|node| node.wait_for_members(&["a", "b", "c", "d"]));
    // Nothing is copied before it dies.
    operate(&a, &["pause"]);
    operate(&a, &["replace", "c", "d"]);
    operate(&a, &["apply"]);
    drop(c);
    wait_for("the layout shows who is missing", || {
        operate(&b, &["layout"]).contains("waits for c, which does not answer").then_some(())
    });
    let itself = dunlin().args(["cluster", "leave", "b", "--dead", "--url", &b.url()]).output().unwrap();
    assert!(String::from_utf8_lossy(&itself.stderr).contains("the node that you ask"), "{itself:?}");
    operate(&b, &["leave", "c", "--dead"]);
    operate(&b, &["apply"]);
    operate(&b, &["resume"]);
    alone(3, &[&a, &b, &d]);
    read_everything(&[&a, &b, &d]);

    let mut c = cluster.serve("c", &[]);
    assert_eq!(wait_for("the dead node ends", || c.exit_status()), Some(2), "{}", c.log());
    let log = c.log();
    let last = log.lines().last().unwrap();
    assert!(last.contains("declared dead") && last.contains("dunlin cluster invite"), "{last}");
    let kept = std::fs::read_to_string(cluster.home().join("c/data/layouts.json")).unwrap_or_default();
    assert!(!kept.contains("\"version\":3"), "it has given up its data: {kept}");
    read_everything(&[&a, &b, &d]);
}

/// Some partitions have one copy left.
#[test]
fn two_dead_nodes_are_replaced_at_once_by_what_the_living_have() {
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
fn the_number_of_copies_changes_while_they_are_written() {
    let (_cluster, nodes) = three_nodes();
    let [a, b, c] = &nodes;
    let writer = Writer::start(b);
    write_everything(a);
    for (version, replicas) in [(2, 2), (3, 1), (4, 3)] {
        operate(a, &["replicas", &replicas.to_string()]);
        apply(a, version, &[a, b, c]);
        read_everything(&[a, b, c]);
        let ring = told(c, "/cluster/ring");
        let rows = ring["partitions"].as_array().unwrap();
        assert!(rows.iter().all(|row| row["primaries"].as_array().unwrap().len() == replicas), "{ring}");
    }
    writer.end();
}

/// No change can be agreed without them. They come back as who they were, with nothing, and take all from the one that is left.
#[test]
fn most_disks_lost_at_once_are_filled_from_the_one_that_is_left() {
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
fn of_two_operators_one_wins_and_the_other_is_told() {
    let (_cluster, [a, b, c]) = three_nodes();
    operate(&a, &["weight", "a", "2"]);
    operate(&b, &["weight", "b", "3"]);
    apply(&a, 2, &[&a, &b, &c]);
    let output = dunlin().args(["cluster", "apply", "--url", &b.url()]).output().unwrap();
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{words}");
    assert!(words.contains("staged on layout 1, but layout 2 is in force"), "{words}");
    operate(&b, &["abort"]);
    let output = dunlin().args(["cluster", "leave", "z", "--url", &b.url()]).output().unwrap();
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && words.contains("there is no node \"z\"; there are a, b, c"), "{words}");
}
