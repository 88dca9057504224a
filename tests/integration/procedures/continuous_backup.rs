//! `dunlin backup --follow` beside signals, restores and changes of its directory.

use crate::support::commands::{contents, path, send, succeeds};
use crate::support::manual_cluster::{Node, single_node};
use crate::support::process::{Process, dunlin, wait_for};
use dunlin_client::{Method, Request};
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::path::Path;

/// Starts a backup, and waits for its first restore point.
fn follow(node: &Node, directory: &str) -> Process {
    let mut command = dunlin();
    command.args(["backup", "--follow", "--to", directory, "--url", &node.url()]);
    let backup = Process::start(command);
    wait_for("a restore point", || backup.log().contains("stored a restore point").then_some(()));
    backup
}

#[track_caller]
fn assert_has_all_keys(directory: &str, node: &Node) {
    let (_target, restored) = single_node(&[]);
    succeeds(&["restore", directory, "--url", &restored.url()]);
    assert_eq!(contents(&["--url", &restored.url()]), contents(&["--url", &node.url()]));
}

#[test]
fn stopped_backup_succeeds_only_with_a_last_restore_point() {
    let (cluster, node) = single_node(&[]);
    let directory = path(&cluster, "points");
    let mut backup = follow(&node, &directory);
    (0..20).for_each(|number| send(&node, Request::put(format!("key{number}").as_bytes(), "x")));
    assert!(backup.terminate().success(), "{}", backup.log());
    assert_has_all_keys(&directory, &node);

    let mut backup = follow(&node, &directory);
    drop(node);
    backup.signal(Signal::TERM);
    wait_for("the first signal", || backup.log().contains("storing a last").then_some(()));
    assert_eq!(backup.terminate().code(), Some(1));
    assert!(backup.log().contains("lacks recent writes"), "{}", backup.log());
}

#[test]
fn copy_that_only_gains_files_restores_the_newest_writes_after_a_rollback_of_the_backup() {
    let (cluster, node) = single_node(&[]);
    let [disk, earlier_disk, copy] = ["disk", "earlier", "copy"].map(|name| path(&cluster, name));
    let write_and_follow = |key: &str, directory: &str| {
        send(&node, Request::put(key.as_bytes(), "x"));
        let mut backup = follow(&node, directory);
        assert!(backup.terminate().success(), "{}", backup.log());
    };
    let add_files = |from: &str, to: &str| {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            fs::copy(entry.path(), Path::new(to).join(entry.file_name())).unwrap();
        }
    };
    write_and_follow("a", &disk);
    add_files(&disk, &earlier_disk);
    write_and_follow("b", &disk);
    write_and_follow("c", &disk);
    add_files(&disk, &copy);
    write_and_follow("d", &earlier_disk);
    add_files(&earlier_disk, &copy);
    succeeds(&["restore", &copy, "--check"]);
    assert_has_all_keys(&copy, &node);

    write_and_follow("e", &copy);
    assert_has_all_keys(&copy, &node);
}

#[test]
#[ignore = "slow tier"]
fn backup_recovers_from_changes_of_its_directory() {
    let (cluster, node) = single_node(&[]);
    let directory = path(&cluster, "points");
    let newest = |kind: &str| {
        let paths = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap());
        let last =
            paths.filter(|entry| entry.file_name().to_str().unwrap().starts_with(kind)).max_by_key(fs::DirEntry::path);
        last.unwrap().path()
    };
    let changes: [&dyn Fn(); 5] = [
        &|| fs::remove_dir_all(&directory).unwrap(),
        &|| fs::remove_file(newest("changes")).unwrap(),
        &|| fs::remove_file(newest("base")).unwrap(),
        &|| fs::write(newest("base"), "").unwrap(),
        &|| fs::rename(&directory, cluster.path("rotated")).unwrap(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        send(&node, Request::put(format!("before{number}").as_bytes(), "x"));
        let mut backup = follow(&node, &directory);
        change();
        send(&node, Request::put(format!("after{number}").as_bytes(), "x"));
        assert!(backup.terminate().success(), "{}", backup.log());
        assert_has_all_keys(&directory, &node);
    }
}

#[test]
#[ignore = "slow tier"]
fn backup_continues_beside_an_unfinished_restore_and_reports_it() {
    let (cluster, node) = single_node(&[]);
    let (url, directory) = (node.url(), path(&cluster, "points"));
    let mut backup = follow(&node, &directory);
    send(&node, Request::put(b"a/large", vec![0; (1 << 20) + 1]));
    let marker = json!({"prefix": "a/", "forced": true, "token_hash": "0".repeat(64)});
    send(&node, Request::raw(Method::PUT, "/admin/restores/other").json(&marker));
    send(&node, Request::put(b"b/key", "saved"));
    assert!(backup.terminate().success(), "{}", backup.log());
    assert!(backup.log().contains("a restore of the prefix \"a/\" is unfinished"), "{}", backup.log());
    send(&node, Request::delete(b"b/key"));
    succeeds(&["restore", &directory, "--prefix", "b/", "--url", &url]);
    assert_eq!(node.send(Request::get(b"b/key")).body, "saved");
}
