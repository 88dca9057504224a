//! `dunlin backup` of a whole cluster, and `dunlin restore`.

use crate::support::commands::{contents, fails, path, run, send, set_namespace, succeeds, write_samples};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::{dunlin, open_terminal, wait_for};
use crate::support::requests::with_header;
use dunlin_client::{Method, Request};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

fn wait_for_metric(node: &Node, sample: &str) {
    wait_for(sample, || {
        let metrics = node.send(Request::raw(Method::GET, "/metrics")).body;
        String::from_utf8_lossy(&metrics).contains(sample).then_some(())
    });
}

#[test]
fn backup_restores_keys_users_tokens_and_namespaces_into_a_smaller_cluster() {
    let source = Cluster::init(&["a", "b", "c"].map(|name| (name, free_port_pair())));
    let [a, b, c] = ["a", "b", "c"].map(|name| source.serve(name, &[]));
    let url = a.wait_ready().url();
    write_samples(&a, "guarded/");
    set_namespace(&a, "guarded/", r#"{"blind_writes":"reject","ttl_ms":600000,"w":"3"}"#);
    succeeds(&["user", "add", "root", "--role", "admin", "--password", "secret", "--url", &url]);
    let root = ["--user", "root:secret", "--url", &url];
    let token = succeeds(&[&["token", "create", "--role", "read"], &root[..]].concat());
    let (token, file) = (token.lines().next().unwrap(), path(&source, "backup"));
    fails(&["backup", "--to", &file, "--token", token, "--url", &url], "403");
    let output = succeeds(&[&["backup", "--to", &file], &root[..]].concat());
    assert!(
        output.contains("5 keys, 1 namespaces, 1 users and 1 tokens") && output.contains("not encrypted"),
        "{output}"
    );
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(fs::read(&file).unwrap().starts_with(b"DUNLINBK\x02"), "the backup cannot be deduplicated");
    fails(&[&["backup", "--to", &file], &root[..]].concat(), "the file exists");
    a.wait_for_log("/admin/credentials");
    wait_for("another node to report the backup", || {
        let status = run(&["cluster", "status", "--user", "root:secret", "--url", &b.url()]).1;
        status.contains("last backup of all keys: ").then_some(())
    });
    let expected = contents(&root);
    drop((a, b, c));

    let (_target, node) = single_node(&[]);
    let url = node.url();
    fails(&["import", &file, "--url", &url], "use `dunlin restore`");
    let output = succeeds(&["restore", &file, "--url", &url]);
    assert!(output.contains("requires authentication") && output.contains("becomes \"all\""), "{output}");
    assert_eq!(node.send(Request::get(b"guarded/plain")).status, 401);
    assert_eq!(contents(&["--token", token, "--url", &url]), expected);
    fails(&["put", "guarded/new", "x", "--user", "root:secret", "--url", &url], "context");
}

/// Runs `dunlin backup --follow` until it has added a restore point, kills it, and returns the time of that point.
fn add_restore_point(node: &Node, directory: &str) -> String {
    let mut follower = dunlin()
        .args(["backup", "--follow", "--to", directory, "--url", &node.url()])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let is_stored =
        BufReader::new(follower.stderr.as_mut().unwrap()).lines().any(|line| line.unwrap().starts_with("stored"));
    follower.kill().unwrap();
    follower.wait().unwrap();
    assert!(is_stored);
    succeeds(&["restore", directory, "--check"]).split_whitespace().last().unwrap().to_owned()
}

#[test]
#[ignore = "slow tier"]
fn restore_to_a_time_changes_only_the_differences_and_can_be_undone() {
    let (cluster, node) = single_node(&[]);
    let (url, directory) = (node.url(), path(&cluster, "points"));
    set_namespace(&node, "app/s/", r#"{"consistency":"strong"}"#);
    set_namespace(&node, "app/c/", r#"{"type":"counter"}"#);
    write_samples(&node, "app/");
    let write = |value: &'static str| {
        send(&node, Request::put(b"app/s/large", value.repeat(3 << 19)));
        send(&node, Request::put(format!("app/c/{value}").as_bytes(), value).query("reset", "true"));
    };
    write("1");
    let (good_time, good) = (add_restore_point(&node, &directory), contents(&["--url", &url]));
    write("2");
    send(&node, Request::delete(b"app/plain"));
    set_namespace(&node, "app/", r#"{"blind_writes":"reject"}"#);
    let (bad_time, bad) = (add_restore_point(&node, &directory), contents(&["--url", &url]));

    let restore =
        |time, flag| ["restore", &directory, "--at", time, "--prefix", "app/", "--force", flag, "--url", &url];
    fails(&restore("1h ago", "--yes"), &good_time);
    fails(&restore(&good_time, "--json"), "pass --yes");
    assert!(succeeds(&restore(&good_time, "--dry-run")).contains("(1 changed, 1 missing), 1 to delete, 5 unchanged"));
    for (time, expected, namespaces) in [(&good_time, good, 2), (&bad_time, bad, 3)] {
        succeeds(&restore(time, "--yes"));
        assert!(contents(&["--url", &url]) == expected, "at {time}");
        assert_eq!(node.get_json("/admin/namespaces")["namespaces"].as_array().unwrap().len(), namespaces);
        assert!(succeeds(&restore(time, "--dry-run")).contains("(0 changed, 0 missing), 0 to delete"));
    }
    let lease = serde_json::json!({"key": "app/s/lock", "holder": "ada", "ttl": "1h"});
    send(&node, Request::raw(Method::POST, "/locks/acquire").json(&lease));
    assert!(succeeds(&restore(&bad_time, "--yes")).contains("1 held locks to keep"));
    send(&node, with_header(Request::delete(b"app/s/lock"), "if-match", "*"));
    send(&node, with_header(Request::delete(b"app/s/large"), "if-match", "*"));
    send(&node, Request::raw(Method::DELETE, "/admin/namespaces/app/s/"));
    send(&node, with_header(Request::put(b"app/s/large", "eventual"), "if-none-match", "*"));
    fails(&restore(&good_time, "--yes"), "nothing was changed, because namespace");
    fails(&restore(&good_time, "--yes"), &format!("and repeat the command with --at {good_time}"));
    fails(&["backup", "--follow", "--to", &directory, "--prefix", "other/", "--url", &url], "a backup of the prefix");
}

#[test]
#[ignore = "slow tier"]
fn restore_point_has_the_siblings_that_a_new_conflict_policy_shows() {
    let (cluster, node) = single_node(&[]);
    let (url, directory) = (node.url(), path(&cluster, "points"));
    set_namespace(&node, "cart/", r#"{"blind_writes":"sibling"}"#);
    for value in ["milk", "eggs"] {
        send(&node, Request::put(b"cart/1", value));
    }
    set_namespace(&node, "cart/?force=true", r#"{"conflicts":"newest"}"#);
    // The next restore point reads the keys again that were written just before the last one.
    for _ in 0..2 {
        add_restore_point(&node, &directory);
    }
    set_namespace(&node, "cart/", r#"{"conflicts":"siblings"}"#);
    let time = add_restore_point(&node, &directory);
    send(&node, Request::put(b"cart/1", "spoiled"));
    succeeds(&["restore", &directory, "--at", &time, "--prefix", "cart/", "--force", "--yes", "--url", &url]);
    assert_eq!(node.send(Request::get(b"cart/1")).status, 409);
}

#[test]
#[ignore = "slow tier"]
fn restore_to_a_time_refuses_while_an_overlapping_one_is_unfinished() {
    let (cluster, node) = single_node(&[]);
    let (url, directory) = (node.url(), path(&cluster, "points"));
    write_samples(&node, "app/");
    add_restore_point(&node, &directory);
    let marker = serde_json::json!({"prefix": "app/a", "forced": true, "token_hash": "0".repeat(64)});
    send(&node, Request::raw(Method::PUT, "/admin/restores/other").json(&marker));
    let restore = |prefix| ["restore", &directory, "--prefix", prefix, "--force", "--yes", "--url", &url];
    fails(&restore("app/"), "dunlin restore --abandon other");
    succeeds(&restore("app/p"));
    succeeds(&["restore", "--abandon", "other", "--url", &url]);
    succeeds(&restore("app/"));
    assert_eq!(node.get_json("/admin/restore"), serde_json::json!({"restores": []}));
    fails(&restore(""), "--keys-only");
    succeeds(&["restore", &directory, "--keys-only", "--force", "--yes", "--url", &url]);
}

#[test]
fn backup_and_restore_work_through_pipes() {
    let (cluster, node) = single_node(&[]);
    let url = node.url();
    let command = |arguments: &[&str]| {
        let mut command = dunlin();
        command.args(arguments).args(["--url", &url]);
        command
    };
    let assert_fails = |command: &mut Command, reason: &str| {
        let output = command.output().unwrap();
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    };
    send(&node, Request::put(b"key", "saved"));
    for (to, from) in [("-", "-"), ("/dev/stdout", "/dev/stdin")] {
        let mut backup = command(&["backup", "--json", "--to", to]).stdout(Stdio::piped()).spawn().unwrap();
        // The backup fits into the pipe's buffer.
        assert!(backup.wait().unwrap().success());
        send(&node, Request::put(b"key", "changed"));
        let output = command(&["restore", from, "--force"]).stdin(backup.stdout.take().unwrap()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(node.send(Request::get(b"key")).body, "saved");
    }

    let fifo = path(&cluster, "fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    // A wildcard fails the last check of a backup.
    for (prefix, status, message) in [("key", 0, "is intact"), ("key*", 1, "truncated")] {
        let mut backup = command(&["backup", "--to", &fifo, "--prefix", prefix]).spawn().unwrap();
        let (_, output) = run(&["restore", &fifo, "--check"]);
        assert_eq!(backup.wait().unwrap().code(), Some(status));
        assert!(output.contains(message), "{output}");
    }

    let (_controller, terminal) = open_terminal();
    assert_fails(command(&["backup", "--to", "-"]).stdout(terminal.try_clone().unwrap()), "is a terminal");
    assert_fails(command(&["restore", "-"]).stdin(terminal), "is a terminal");
    fails(&["restore", "/dev/zero", "--check"], "not a Dunlin backup");
    fails(&["backup", "data", "--to", "-"], "cannot be written to standard output");
}

#[test]
fn altered_backup_or_occupied_cluster_is_refused_before_any_write() {
    let (source, from) = single_node(&[]);
    write_samples(&from, "");
    set_namespace(&from, "logs/", "{}");
    let [file, altered, key, other_key] = ["backup", "altered", "key", "other-key"].map(|name| path(&source, name));
    fs::write(&key, "0f".repeat(32)).unwrap();
    fs::write(&other_key, "1e".repeat(32)).unwrap();
    succeeds(&["backup", "--to", &file, "--encryption-key-file", &key, "--url", &from.url()]);
    assert!(succeeds(&["restore", &file, "--check", "--encryption-key-file", &key]).contains("5 keys"));

    let (_target, node) = single_node(&[]);
    let (url, bytes) = (node.url(), fs::read(&file).unwrap());
    let restore = |file| ["restore", file, "--encryption-key-file", &key, "--url", &url];
    fails(&["restore", &file, "--url", &url], "the backup is encrypted");
    fails(&["restore", &file, "--encryption-key-file", &other_key, "--url", &url], "cannot decrypt");
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 1;
    for (bytes, reason) in [(&bytes[..bytes.len() - 1], "truncated"), (&flipped, "corrupt")] {
        fs::write(&altered, bytes).unwrap();
        fails(&restore(&altered), reason);
    }
    send(&node, Request::put(b"plain", "newer"));
    send(&node, Request::put(b"extra", "kept"));
    fails(&restore(&file), "the cluster is not empty");
    assert_eq!(contents(&["--url", &url]).len(), 2);
    assert_eq!(
        node.send(Request::raw(Method::GET, "/admin/namespaces")).body,
        r#"{"namespaces":[],"inheritance":true}"#
    );

    succeeds(&[&restore(&file)[..], &["--force"]].concat());
    assert_eq!([b"plain", b"extra"].map(|key| node.send(Request::get(key)).body), ["value", "kept"]);
    fails(&restore(&file), "the cluster is not empty");
}

#[test]
fn incomplete_restore_continues_after_a_restart_and_keeps_the_operators_password() {
    let (source, from) = single_node(&[]);
    write_samples(&from, "");
    send(&from, Request::put(b"large", vec![0; 2000]));
    let (file, url) = (path(&source, "backup"), from.url());
    succeeds(&["user", "add", "root", "--role", "admin", "--password", "old", "--url", &url]);
    succeeds(&["user", "add", "ada", "--role", "read", "--password", "ada", "--user", "root:old", "--url", &url]);
    succeeds(&["backup", "--to", &file, "--user", "root:old", "--url", &url]);

    let (target, node) = single_node(&["--limits-max-value-bytes", "1KiB"]);
    succeeds(&["user", "add", "root", "--role", "admin", "--password", "new", "--url", &node.url()]);
    let output = fails(&["restore", &file, "--user", "root:new", "--url", &node.url()], "run the same command again");
    assert!(output.contains("key \"large\": 413"), "{output}");
    drop(node);
    let node = target.serve("a", &[]);
    let restore = ["restore", &file, "--user", "root:new", "--url", &node.wait_ready().url()];
    assert!(succeeds(&restore).contains("user \"root\" exists"));
    assert_eq!(contents(&["--user", "ada:ada", "--url", &node.url()]), contents(&["--user", "ada:ada", "--url", &url]));
    succeeds(&[&restore[..], &["--force"]].concat());
    let accepts = |user| run(&["get", "plain", "--user", user, "--url", &node.url()]).0 == Some(0);
    assert_eq!(["root:old", "root:new"].map(accepts), [true, false]);

    succeeds(&["auth", "disable", "--user", "root:old", "--url", &node.url()]);
    assert!(succeeds(&["restore", &file, "--force", "--url", &node.url()]).contains("now requires authentication"));
}

#[test]
fn unfinished_restores_are_independent_and_visible_and_protect_their_keys() {
    const INCOMPLETE: &str = "run the same command again";
    let (source, from) = single_node(&[]);
    for (key, size) in [("a/large", 2000), ("a/small", 500), ("b/large", 2000), ("b/small", 1), ("c/small", 1)] {
        send(&from, Request::put(key.as_bytes(), vec![0; size]));
    }
    set_namespace(&from, "a/", r#"{"max_bytes": 100}"#);
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &from.url()]);
    let [file, fragment] = ["backup", "fragment"].map(|name| path(&source, name));
    succeeds(&["backup", "--to", &file, "--token", token.trim(), "--url", &from.url()]);

    let (_target, node) = single_node(&["--limits-max-value-bytes", "1KiB"]);
    let url = node.url();
    for prefix in ["a/", "b/", "a/", "b/"] {
        fails(&["restore", &file, "--prefix", prefix, "--url", &url], INCOMPLETE);
    }
    succeeds(&["restore", &file, "--prefix", "c/", "--url", &url]);
    assert_eq!([b"a/small", b"c/small"].map(|key| node.send(Request::get(key)).status), [503, 200]);
    let ids = wait_for("two unfinished restores", || {
        node.get_json("/cluster")["unfinished_restores"].as_array().filter(|ids| ids.len() == 2).cloned()
    });
    wait_for_metric(&node, "dunlin_unfinished_restores 2");
    succeeds(&["backup", "--to", &fragment, "--prefix", "c/", "--url", &url]);
    wait_for_metric(&node, r#"dunlin_last_backup_timestamp_seconds{kind="file",prefix="c/"}"#);
    let record = serde_json::json!({"kind": "file", "prefix": "c/"});
    assert_eq!(node.send(Request::raw(Method::POST, "/admin/backups/forget").json(&record)).status, 204);
    wait_for("the removal of the record", || node.get_json("/cluster")["last_backups"].is_null().then_some(()));
    let back_up = ["backup", "--force", "--to", &fragment, "--url", &url];
    for id in ids.iter().map(|id| id.as_str().unwrap()) {
        assert!(run(&["cluster", "status", "--url", &url]).1.contains(&format!("restore --abandon {id}")));
        fails(&back_up, "a restore is unfinished");
        succeeds(&["restore", "--abandon", id, "--url", &url]);
    }
    assert_eq!(node.send(Request::get(b"a/small")).status, 200);
    assert_eq!(node.send(Request::put(b"a/new", "x")).status, 507);
    let batch =
        serde_json::json!({"ops": [{"op": "get", "key": "a/new"}, {"op": "put", "key": "a/new", "value": "x"}]});
    assert_eq!(node.send(Request::raw(Method::POST, "/batch").json(&batch)).status, 200);
    wait_for_metric(&node, r#"dunlin_server_errors_total{operation="put",code="quota_exceeded"} 1"#);
    wait_for_metric(&node, r#"dunlin_server_errors_total{operation="batch_write",code="quota_exceeded"} 1"#);
    succeeds(&back_up);
    fails(&["restore", &file, "--prefix", "a/", "--url", &url], "the prefix is not empty");

    // The first attempt ends anonymous access, but the same command can continue.
    for _ in 0..2 {
        fails(&["restore", &file, "--force", "--url", &url], INCOMPLETE);
        assert_eq!(node.send(Request::get(b"a/small")).status, 401);
    }
    fails(&["restore", &file, "--url", &url], "the cluster is not empty");
    // The backup alone gives no access to a restore that was started with credentials.
    fails(&["restore", &file, "--force", "--token", token.trim(), "--url", &url], INCOMPLETE);
    fails(&["restore", &file, "--force", "--url", &url], "401");

    let revoked = succeeds(&["token", "create", "--role", "admin", "--token", token.trim(), "--url", &url]);
    let restore = ["restore", &file, "--force", "--token", revoked.trim(), "--url", &url];
    fails(&restore, INCOMPLETE);
    succeeds(&["token", "revoke", revoked.split('_').nth(1).unwrap(), "--token", token.trim(), "--url", &url]);
    fails(&restore, "401");
}

#[test]
fn restore_ends_with_the_password_of_its_creator_unless_it_replaces_that_password() {
    let (source, from) = single_node(&[]);
    let (_target, node) = single_node(&["--limits-max-value-bytes", "1KiB"]);
    let set_password = |password: &str| {
        let user = serde_json::json!({"password": password, "grants": [{"role": "admin"}]});
        Request::raw(Method::PUT, "/admin/users/ada").json(&user)
    };
    send(&from, Request::put(b"large", vec![0; 2000]));
    send(&from, set_password("in the backup"));
    send(&node, set_password("in the target"));
    let (file, url) = (path(&source, "backup"), node.url());
    succeeds(&["backup", "--to", &file, "--user", "ada:in the backup", "--url", &from.url()]);
    let restore = |user| ["restore", &file, "--force", "--user", user, "--url", &url];
    for user in ["ada:in the target", "ada:in the target", "ada:in the backup"] {
        fails(&restore(user), "1 failed");
    }
    send(&node, with_header(set_password("changed later"), "authorization", "Basic YWRhOmluIHRoZSBiYWNrdXA="));
    fails(&restore("ada:in the backup"), "401");
}

#[test]
fn backup_is_not_replaced_by_one_that_lacks_most_of_its_keys() {
    let (cluster, node) = single_node(&[]);
    let url = node.url();
    let [full, part, encrypted, key] = ["full", "part", "encrypted", "key"].map(|name| path(&cluster, name));
    fs::write(&key, "0f".repeat(32)).unwrap();
    let back_up = |file| ["backup", "--force", "--to", file, "--url", &url];
    write_samples(&node, "a/");
    let large: String = (0..2000).map(|number: u32| (number * number).to_string()).collect();
    send(&node, Request::put(b"a/large", large));
    send(&node, Request::put(b"flag/1", "on"));
    succeeds(&back_up(&full));
    succeeds(&[&back_up(&part)[..], &["--prefix", "a/"]].concat());
    succeeds(&[&back_up(&encrypted)[..], &["--encryption-key-file", &key]].concat());
    send(&node, Request::delete(b"a/plain"));
    succeeds(&back_up(&full));

    let files = || [&full, &part, &encrypted].map(|file| fs::read(file).unwrap());
    let before = files();
    succeeds(&["delete", "--prefix", "a/", "--yes", "--url", &url]);
    fails(&back_up(&encrypted), "it is encrypted");
    fs::write(&key, "1e".repeat(32)).unwrap();
    let later_key = ["--encryption-key-file", key.as_str()];
    for (file, flags, reason) in
        [(&full, &[][..], "backup has 1."), (&part, &[], "backup has 0."), (&encrypted, &later_key, "bytes")]
    {
        fails(&[&back_up(file), flags].concat(), reason);
        fails(&[&back_up(file), flags, &["--prefix", "flag/"]].concat(), "outside this prefix");
    }
    for number in 0..20 {
        send(&node, Request::put(format!("cache/{number}").as_bytes(), "x").query("ttl", "1h"));
    }
    fails(&back_up(&full), "keys without a TTL");
    fails(&["backup", "--to", &path(&cluster, "pattern"), "--prefix", "flag/*", "--url", &url], "no wildcards");
    assert!(files() == before);
}

#[test]
fn backup_replaces_the_target_of_a_symbolic_link() {
    let (cluster, node) = single_node(&[]);
    let [link, target] = ["link", "target"].map(|name| path(&cluster, name));
    fs::write(&target, "").unwrap();
    std::os::unix::fs::symlink(&target, &link).unwrap();
    succeeds(&["backup", "--force", "--to", &link, "--url", &node.url()]);
    succeeds(&["restore", "--check", &target]);
}

#[test]
fn empty_prefix_does_not_select_all_keys_by_accident() {
    let (cluster, node) = single_node(&[]);
    let url = node.url();
    send(&node, Request::put(b"key", "value"));
    fails(&["token", "create", "--role", "write:", "--url", &url], "the prefix is empty");
    fails(&["backup", "--prefix", "", "--to", &path(&cluster, "backup"), "--url", &url], "the prefix is empty");
    fails(&["namespace", "set", "", "--ttl", "1h", "--url", &url], "the prefix is empty");
    succeeds(&["namespace", "set", "", "--ttl", "1h", "--force", "--url", &url]);
    succeeds(&["namespace", "set", "", "--ttl", "1h", "--url", &url]);
    fails(&["namespace", "set", "", "--ttl", "1m", "--url", &url], "the prefix is empty");
}

#[test]
fn node_backup_is_verified_and_never_silently_replaces_data() {
    let (cluster, node) = single_node(&[]);
    let [data, backup, altered] = ["cluster/a/data", "backup", "altered"].map(|name| path(&cluster, name));
    send(&node, Request::put(b"key", "before"));
    succeeds(&["backup", &data, "--to", &backup]);
    succeeds(&["backup", &data, "--to", &altered]);
    send(&node, Request::put(b"key", "after"));
    fails(&["restore", &backup, "--to", &data, "--force"], "a node is running");
    drop(node);

    let mut files = fs::read_dir(&altered).unwrap().map(|entry| entry.unwrap().path());
    let segment = files.find(|path| path.extension().is_some_and(|extension| extension == "log")).unwrap();
    let bytes = fs::read(&segment).unwrap();
    fs::remove_file(&segment).unwrap();
    fs::write(&segment, &bytes[..bytes.len() - 16]).unwrap();
    fails(&["restore", &altered, "--to", &data, "--force"], "corrupt");
    fails(&["restore", &backup], "pass --to");
    fails(&["restore", &backup, "--to", &data], "not empty");
    assert!(succeeds(&["restore", &backup, "--to", &data, "--force"]).contains("the previous files are in"));
    // This is the state after an interruption during the copy.
    fs::write(format!("{data}/backup-unfinished"), "restore\n").unwrap();
    fs::write(format!("{data}/manifest"), "").unwrap();
    succeeds(&["restore", &backup, "--to", &data]);
    let node = cluster.serve("a", &[]);
    assert_eq!(node.wait_ready().send(Request::get(b"key")).body, "before");
}

#[test]
fn layouts_and_policies_survive_the_loss_of_one_file_and_a_node_backup() {
    let (cluster, node) = single_node(&[]);
    let [data, backup, unusable] = ["cluster/a/data", "backup", "unusable"].map(|name| path(&cluster, name));
    let file = |name: &str| format!("{data}/{name}");
    set_namespace(&node, "orders/", r#"{"partition_segments": 1}"#);
    let keys = Vec::from_iter((0..10).map(|number| format!("orders/ada/{number}")));
    keys.iter().for_each(|key| send(&node, Request::put(key.as_bytes(), "value")));
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &node.url()]);
    let check = |node: &Node| {
        assert_eq!(node.wait_ready().send(Request::get(b"orders/ada/0")).status, 401);
        for key in &keys {
            send(node, with_header(Request::get(key.as_bytes()), "authorization", &format!("Bearer {}", token.trim())));
        }
    };
    drop(node);

    fs::remove_file(file("layouts.json")).unwrap();
    fs::write(file("policies.json"), "{").unwrap();
    let node = cluster.serve("a", &[]);
    check(&node);
    drop(node);

    // The node has repaired the first file, so the second is no longer needed.
    fs::remove_file(file("layouts.json.copy")).unwrap();
    fs::remove_file(file("policies.json")).unwrap();
    succeeds(&["backup", &data, "--to", &backup]);
    fs::write(file("policies.json.copy"), "{").unwrap();
    fails(&["backup", &data, "--to", &unusable], "policies.json.copy is corrupt");
    fs::write(file("layout.json"), "{").unwrap();
    fs::remove_file(file("layout.json.copy")).unwrap();
    fails(&["backup", &data, "--to", &unusable], "layout.json is corrupt");
    succeeds(&["restore", &backup, "--to", &data, "--force"]);
    let node = cluster.serve("a", &[]);
    check(&node);
    drop(node);

    fs::remove_file(format!("{backup}/policies.json.copy")).unwrap();
    fails(&["restore", &backup, "--to", &data, "--force"], "policies.json.copy is missing");
    fs::remove_file(file("policies.json")).unwrap();
    fs::remove_file(file("policies.json.copy")).unwrap();
    assert_eq!(cluster.serve("a", &[]).wait_ready().send(Request::get(b"orders/ada/0")).status, 401);
}
