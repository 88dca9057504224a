//! `dunlin changes`, `dunlin history`, and the Rust client's reader of a history.

use crate::support::commands::{fails, run, send, succeeds};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::{Process, TIMEOUT, dunlin, runtime, wait_for};
use crate::support::requests::set_namespace;
use dunlin_client::{ChangeQuery, Changes, ChangesError, Method, Request, Since};
use serde_json::{Value, json};
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

fn turn_history_on(node: &Node) {
    let request = set_namespace("h/", &json!({"consistency": "strong", "history_ms": 3_600_000}));
    wait_for("the history", || node.send(request.clone()).status.is_success().then_some(()));
}

fn turn_history_off() -> Request {
    set_namespace("h/", &json!({"consistency": "strong"})).query("force", "true")
}

fn values(output: &str) -> Vec<String> {
    let value = |line| serde_json::from_str::<Value>(line).unwrap()["value"].as_str().unwrap().to_owned();
    output.lines().map(value).collect()
}

#[test]
fn cursor_file_advances_only_past_delivered_changes() {
    let (files, node) = single_node(&[]);
    turn_history_on(&node);
    let (url, path) = (node.url(), files.path("cursor"));
    let printing = ["changes", "h/", "--url", &url, "--cursor-file", path.to_str().unwrap()];
    let with_worker = |command| [&printing[..], &["--exec", command]].concat();
    let changes = with_worker("cat");
    send(&node, Request::put(b"h/a", "1"));
    assert_eq!(values(&succeeds(&changes)), ["1"]);
    let cursor = fs::read_to_string(&path).unwrap();

    send(&node, Request::put(b"h/a", "2"));
    assert!(!fails(&printing, "--exec").contains("h/a"));
    let (_reader, socket) = UnixStream::pair().unwrap();
    assert_eq!(dunlin().args(printing).stdout(OwnedFd::from(socket)).output().unwrap().status.code(), Some(2));
    for command in ["cat; exit 7", "kill -KILL $$", "/missing/worker", " "] {
        fails(&with_worker(command), "--exec");
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), cursor);

    fs::write(&path, format!("\u{feff} {}\r\n\r\n", cursor.trim())).unwrap();
    assert_eq!(values(&succeeds(&[&changes[..], &["--since", "now"]].concat())), ["2"]);
    assert_eq!(succeeds(&with_worker("exit 1")), "");
    fs::write(&path, "\r\n").unwrap();
    assert_eq!(values(&succeeds(&changes)), ["1", "2"]);

    let mut follower = dunlin();
    follower.args(printing).arg("--follow");
    let mut follower = Process::start(follower);
    send(&node, Request::put(b"h/a", "3"));
    wait_for("the follower to print a change", || follower.log().ends_with('\n').then_some(()));
    assert!(follower.terminate().success());
    assert_eq!(values(&follower.log()), ["3"]);
    assert_eq!(succeeds(&changes), "");

    send(&node, turn_history_off());
    turn_history_on(&node);
    let cursor = fs::read_to_string(&path).unwrap();
    fails(&changes, "(history_gone); to accept the gap");
    assert_eq!(fs::read_to_string(&path).unwrap(), cursor);

    send(&node, Request::put(b"h/a", "4"));
    fs::write(&path, "my notes").unwrap();
    fails(&changes, "contain only one cursor");
    assert_eq!(fs::read_to_string(&path).unwrap(), "my notes");
    let unwritable = files.path("missing/cursor");
    let output = fails(
        &[&changes[..5], &[unwritable.to_str().unwrap(), "--exec", "cat"]].concat(),
        "cannot use the cursor file",
    );
    assert!(!output.contains("h/a"), "{output}");
}

#[test]
fn page_can_exceed_the_buffer_of_a_pipe() {
    let (_files, node) = single_node(&[]);
    turn_history_on(&node);
    let (url, value) = (node.url(), "x".repeat(50_000));
    (0..4).for_each(|_| send(&node, Request::put(b"h/a", value.clone())));
    let changes = |command| ["changes", "h/", "--url", &url, "--exec", command];
    assert_eq!(values(&succeeds(&changes("cat"))), [value.as_str(); 4]);
    assert_eq!(succeeds(&changes("echo woken")), "woken\n");
    fails(&changes("exit 7"), "exit status: 7");
}

#[test]
fn page_is_delivered_again_unless_the_whole_pipe_has_handled_it() {
    let (files, node) = single_node(&[]);
    turn_history_on(&node);
    let (url, path) = (node.url(), files.path("cursor"));
    let changes =
        |command| ["changes", "h/", "--url", &url, "--cursor-file", path.to_str().unwrap(), "--exec", command];
    for (count, bytes) in [(1, 1), (2, 1), (20, 1), (3, 50_000)] {
        let value = "x".repeat(bytes);
        (0..count).for_each(|_| send(&node, Request::put(b"h/a", value.clone())));
        let cursor = fs::read(&path).ok();
        for command in
            ["false | cat", "/missing/filter | cat", "cat | (cat; exit 3) | cat", "sh -c 'cat; kill -KILL $$' | cat"]
        {
            fails(&changes(command), "the command of --exec failed");
        }
        let stop_early = ["true", "true | cat", "exec < /dev/null; cat", "read -r line", "head -n 1"];
        for command in &stop_early[..if count == 1 { 3 } else { 5 }] {
            fails(&changes(command), "did not read all of its input");
        }
        assert_eq!(fs::read(&path).ok(), cursor);
        assert_eq!(values(&succeeds(&changes("cat /dev/stdin | cat"))), vec![value; count]);
    }
    send(&node, Request::put(b"h/a", "1"));
    assert_eq!(succeeds(&changes(r"head -n 1 > /dev/null && echo 'a\tb'")), "a\tb\n");
}

#[test]
fn second_reader_of_a_cursor_file_delivers_nothing() {
    let (files, node) = single_node(&[]);
    turn_history_on(&node);
    let (url, path, link) = (node.url(), files.path("cursor"), files.path("link"));
    std::os::unix::fs::symlink(&path, &link).unwrap();
    let second = ["changes", "h/", "--url", &url, "--exec", "cat", "--cursor-file", link.to_str().unwrap()];
    let mut first = dunlin();
    first.args(&second[..7]).arg(&path).arg("--follow");
    let mut first = Process::start(first);
    // Each page replaces the file.
    for count in 1..=3 {
        send(&node, Request::put(b"h/a", count.to_string()));
        wait_for("the first reader to print a change", || (first.log().lines().count() == count).then_some(()));
        assert!(!fails(&second, "another command is using it").contains("h/a"));
    }
    assert!(first.terminate().success());
    send(&node, Request::put(b"h/a", "4"));
    assert_eq!(values(&succeeds(&second)), ["4"]);
}

#[test]
fn restore_of_an_earlier_backup_keeps_the_history_and_appears_in_it() {
    let (files, node) = single_node(&[]);
    wait_for("the namespace", || node.send(turn_history_off()).status.is_success().then_some(()));
    let (url, path) = (node.url(), files.path("backup"));
    send(&node, Request::put(b"h/a", "old"));
    succeeds(&["backup", "--prefix", "h/", "--to", path.to_str().unwrap(), "--url", &url]);
    turn_history_on(&node);
    send(&node, Request::put(b"h/a", "new"));
    succeeds(&["restore", path.to_str().unwrap(), "--prefix", "h/", "--force", "--yes", "--url", &url]);
    assert_eq!(values(&succeeds(&["changes", "h/", "--url", &url])), ["new", "old"]);
}

#[test]
fn history_prints_one_escaped_line_per_change_of_the_key() {
    let (_files, node) = single_node(&[]);
    turn_history_on(&node);
    let url = node.url();
    for request in [Request::put(b"h/a", "x\n\t\x1b[2J\u{9b}"), Request::put(b"h/ab", "other"), Request::delete(b"h/a")]
    {
        send(&node, request);
    }
    let output = succeeds(&["history", "h/a", "--url", &url]);
    let rows: Vec<Vec<&str>> = output.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!(rows.len(), 2, "{output}");
    assert_eq!([rows[0][1], rows[0][3], rows[0][4]], ["put", "anonymous", r"x\n\t\u001b[2J\u009b"]);
    assert_eq!((rows[1][1], rows[1].len()), ("delete", 4));

    let json = succeeds(&["history", "h/a", "--json", "--url", &url]);
    assert!(json.is_ascii(), "{json}");
    assert_eq!(values(json.lines().next().unwrap()), ["x\n\t\x1b[2J\u{9b}"]);
    fails(&["changes", "h/ab", "--since", "10m ago", "--url", &url], "history_gone");
    assert_eq!(values(&succeeds(&["changes", "h/ab", "--since", rows[0][0], "--url", &url])), ["other"]);
    assert_eq!(succeeds(&["changes", "h/", "--since", "2100-01-01T01:00:00+01:00", "--url", &url]), "");
    assert_eq!(run(&["changes", "h/", "--since", "2027-01-03 14:05", "--url", &url]).0, Some(2));
    fails(&["history", "other", "--url", &url], "no_history");
}

fn is_waiting(node: &Node) -> bool {
    String::from_utf8_lossy(&node.send(Request::raw(Method::GET, "/metrics")).body).contains("\ndunlin_watchers 1\n")
}

async fn next_value(changes: &mut Changes) -> Option<String> {
    tokio::time::timeout(TIMEOUT, changes.next()).await.unwrap().unwrap()?.new.value
}

#[test]
fn reader_continues_at_another_node_after_a_kill() {
    let names = ["a", "b", "c"];
    let files = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let mut nodes = Vec::from(names.map(|name| files.serve(name, &[])));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    turn_history_on(&nodes[0]);
    let runtime = runtime();
    let cluster = runtime.block_on(dunlin_client::Cluster::connect(nodes.iter().map(Node::url))).unwrap();
    let put = |value: &'static str| cluster.send(Request::put(b"h/a", value).idempotency_key(value));
    runtime.block_on(put("before")).unwrap();

    let mut follower = cluster.changes(ChangeQuery::prefix(b"h/").since(Since::Now).follow());
    let first = runtime.block_on(follower.next_page()).unwrap().unwrap();
    assert_eq!(first.changes, []);
    let following = runtime.spawn(async move { [next_value(&mut follower).await, next_value(&mut follower).await] });
    let waiting = wait_for("a node to have the reader", || {
        runtime.block_on(async { tokio::time::sleep(std::time::Duration::from_millis(50)).await });
        nodes.iter().position(is_waiting)
    });
    drop(nodes.remove(waiting));

    runtime.block_on(async {
        put("one").await.unwrap();
        put("two").await.unwrap();
        assert_eq!(following.await.unwrap().map(Option::unwrap), ["one", "two"]);

        let mut of_key = cluster.changes(ChangeQuery::key(b"h/a").page_size(2));
        assert_eq!(next_value(&mut of_key).await.unwrap(), "before");
        let rest = of_key.next_page().await.unwrap().unwrap();
        assert_eq!((rest.changes.len(), rest.more), (1, true));
        assert_eq!(next_value(&mut of_key).await.unwrap(), "two");
        assert_eq!(next_value(&mut of_key).await, None);

        cluster.send(turn_history_off()).await.unwrap();
        let mut resumed = cluster.changes(ChangeQuery::prefix(b"h/").resume(&first.next).follow());
        let error = loop {
            // The reader's node may not know the new setting yet.
            if let Err(error) = tokio::time::timeout(TIMEOUT, resumed.next()).await.unwrap() {
                break error;
            }
        };
        assert!(matches!(error, ChangesError::Gone(_)), "{error}");
    });
}

#[test]
fn reader_of_a_restored_history_cannot_start_before_the_restore() {
    let (files, source) = single_node(&[]);
    turn_history_on(&source);
    send(&source, Request::put(b"h/a", "1"));
    let backup = files.path("backup");
    succeeds(&["backup", "--to", backup.to_str().unwrap(), "--url", &source.url()]);
    let (_files, target) = single_node(&[]);
    let url = target.url();
    succeeds(&["restore", backup.to_str().unwrap(), "--url", &url]);
    fails(&["changes", "h/", "--since", "10m ago", "--url", &url], "history_gone");
    let restored = succeeds(&["changes", "h/", "--url", &url]);
    let time = serde_json::from_str::<Value>(&restored).unwrap()["time"].as_str().unwrap().to_owned();
    assert_eq!(values(&succeeds(&["changes", "h/", "--since", &time, "--url", &url])), ["1"]);
}

#[test]
fn shards_of_the_command_print_each_change_once_and_a_long_cursor_reaches_the_node() {
    let (files, node) = single_node(&[]);
    turn_history_on(&node);
    let written = Vec::from_iter((10..30).map(|number| number.to_string()));
    for value in &written {
        send(&node, Request::put(format!("h/{value}").as_bytes(), value.clone()));
    }
    let url = node.url();
    let shards = ["0/2", "1/2"].map(|shard| values(&succeeds(&["changes", "h/", "--url", &url, "--shard", shard])));
    let mut all = shards.concat();
    all.sort();
    assert!(all == written && shards.iter().all(|shard| !shard.is_empty()), "{shards:?}");
    fails(&["changes", "h/", "--url", &url, "--shard", "2/2"], "from 0 to N-1");

    let path = files.path("cursor");
    fs::write(&path, "A".repeat(100_000)).unwrap();
    let resume = ["changes", "h/", "--url", &url, "--cursor-file", path.to_str().unwrap(), "--exec", "cat"];
    fails(&resume, "is not from the same prefix");
}
