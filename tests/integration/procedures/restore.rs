//! What the nodes enforce during a restore, and what a restore must leave alone.

use crate::support::commands::{contents, exported, fails, path, send, set_namespace, succeeds, write_siblings};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, expect_problem, revision, with_header};
use dunlin_client::{Method, Request};
use dunlin_service::auth::BearerToken;
use serde_json::{Map, Value, json};
use std::fs;

const STRONG: &str = r#"{"consistency":"strong"}"#;

fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).json(body)
}

fn begin_restore(id: &str, prefix: &str) -> Request {
    let marker = json!({"prefix": prefix, "forced": true, "token_hash": BearerToken::parse("dunlin_id_secret").unwrap().hash().to_string()});
    Request::raw(Method::PUT, format!("/admin/restores/{id}")).json(&marker)
}

#[test]
fn unfinished_restore_excludes_other_clients_and_restores_from_its_prefix() {
    let (cluster, node) = single_node(&[]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    set_namespace(&node, "a/s/", STRONG);
    set_namespace(&node, "a/c/", r#"{"type":"counter"}"#);
    [b"a/k", b"b/k"].into_iter().for_each(|key| send(&node, Request::put(key, "old")));
    succeeds(&["backup", "--to", &file, "--url", &url]);
    let id = |request| expect(201, node.send(request)).json().unwrap()["id"].as_str().unwrap().to_owned();
    let transaction = id(post("/transactions", &json!({"ttl": "10m"})));
    send(&node, with_header(Request::put(b"a/s/k", "buffered"), "dunlin-transaction", &transaction));
    let deleting = id(post("/transactions", &json!({"ttl": "10m"})));
    send(&node, with_header(Request::delete(b"a/s/k"), "dunlin-transaction", &deleting));
    let upload = id(post("/uploads", &json!({"key": "a/large"})));
    send(&node, Request::raw(Method::PUT, format!("/uploads/{upload}/1")).body("part"));

    send(&node, begin_restore("one", "a/"));
    for request in [
        Request::get(b"a/k"),
        Request::put(b"a/k", "new"),
        Request::delete(b"a/k"),
        Request::put(b"a/c/n", "1").query("reset", "true"),
        Request::raw(Method::GET, "/kv"),
        Request::raw(Method::GET, "/kv?prefix=a/k"),
        Request::raw(Method::GET, "/watch?prefix=a"),
        post("/txn", &json!({"then": [{"op": "get", "key": "a/s/k"}]})),
        post("/transactions", &json!({"exclusive": "a/s/"})),
        Request::raw(Method::POST, format!("/transactions/{transaction}/commit")),
        Request::raw(Method::POST, format!("/transactions/{deleting}/commit")),
        Request::raw(Method::POST, format!("/uploads/{upload}/complete")),
        with_header(Request::put(b"a/k", "new"), "prefer", "dunlin-read-restores"),
    ] {
        let problem = expect_problem(503, "not_ready", node.send(request));
        assert!(problem["detail"].as_str().unwrap().contains("a restore of the prefix \"a/\""), "{problem}");
    }
    expect(200, node.send(Request::raw(Method::GET, "/kv?prefix=b/")));
    expect(200, node.send(with_header(Request::get(b"a/k"), "prefer", "dunlin-read-restores")));
    let own = || with_header(Request::get(b"a/k"), "authorization", "Bearer dunlin_restore-one_secret");
    expect(200, node.send(own()));

    expect(412, node.send(begin_restore("two", "a/k")));
    fails(&["restore", &file, "--force", "--url", &url], "dunlin restore --abandon one");
    succeeds(&["restore", &file, "--force", "--prefix", "b/", "--url", &url]);
    succeeds(&["restore", "--abandon", "one", "--url", &url]);
    expect(401, node.send(own()));
    assert_eq!(node.send(Request::get(b"a/k")).body, "old");
}

#[test]
fn restore_begins_only_after_the_writes_that_another_node_is_executing() {
    let names = ["a", "b"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let [a, b] = names.map(|name| cluster.serve(name, &[]));
    [&a, &b].iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    set_namespace(&a, "s/", STRONG);
    let pause = json!({"exclusive": "s/", "pause_writers": true, "ttl": "1m"});
    let pause = expect(201, a.send(post("/transactions", &pause))).json().unwrap()["id"].as_str().unwrap().to_owned();
    std::thread::scope(|scope| {
        let write = scope.spawn(|| b.send(Request::put(b"s/k", "earlier").query("timeout", "30s")));
        wait_for("the write to be in progress", || {
            let reports = a.get_json("/cluster/nodes");
            let of_b = reports["nodes"].as_array()?.iter().find(|report| report["name"] == "b")?;
            (of_b["oldest_write_ms"].as_u64()? > 1_000).then_some(())
        });
        let restore = scope.spawn(|| {
            send(&a, begin_restore("one", "s/"));
            a.send(with_header(Request::get(b"s/k"), "prefer", "dunlin-read-restores"))
        });
        wait_for("the marker", || (b.send(Request::get(b"s/k")).status == 503).then_some(()));
        send(&a, Request::raw(Method::DELETE, format!("/transactions/{pause}")));
        expect(201, write.join().unwrap());
        assert_eq!(expect(200, restore.join().unwrap()).body, "earlier");
    });
}

#[test]
fn strong_keys_are_restored_with_the_siblings_from_before_their_conversion() {
    let (cluster, from) = single_node(&[]);
    let file = path(&cluster, "backup");
    write_siblings(&from, b"s/cart", 3, |number| number.to_string());
    send(&from, Request::put(b"s/stock", "10"));
    set_namespace(&from, "s/", STRONG);
    let expected = contents(&["--url", &from.url()]);
    succeeds(&["backup", "--to", &file, "--url", &from.url()]);
    let (_target, to) = single_node(&[]);
    for node in [&to, &from] {
        succeeds(&["restore", &file, "--force", "--url", &node.url()]);
        assert_eq!(contents(&["--url", &node.url()]), expected);
        assert!(revision(&node.send(Request::get(b"s/stock"))) > 1);
    }
}

#[test]
fn restore_in_place_takes_siblings_into_a_strong_prefix() {
    let (cluster, node) = single_node(&[]);
    let (url, before, after) = (node.url(), path(&cluster, "before"), path(&cluster, "after"));
    write_siblings(&node, b"s/deleted", 64, |number| number.to_string());
    write_siblings(&node, b"s/resolved", 3, |number| number.to_string().repeat(1 + number % 2 * (1 << 20)));
    let expected = contents(&["--url", &url]);
    succeeds(&["backup", "--to", &before, "--url", &url]);
    set_namespace(&node, "s/", r#"{"consistency":"strong","history_ms":3600000}"#);
    succeeds(&["backup", "--to", &after, "--url", &url]);
    let converted = contents(&["--url", &url]);
    assert_eq!(expected.len(), converted.len());
    for file in [&before, &after] {
        send(&node, Request::delete(b"s/deleted"));
        send(&node, Request::put(b"s/resolved", "resolved"));
        succeeds(&["restore", file, "--force", "--url", &url]);
        assert_eq!(node.send(Request::get(b"s/resolved")).status, 409);
        assert_eq!(contents(&["--url", &url]), converted);
    }
    send(&node, Request::put(b"s/resolved", "again"));
    assert_eq!(node.send(Request::get(b"s/resolved")).body, "again");
}

#[test]
fn restore_keeps_the_longer_history_and_the_quota_that_it_needs() {
    let (cluster, node) = single_node(&[]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    set_namespace(&node, "later/", r#"{"consistency":"strong","max_bytes":1000}"#);
    set_namespace(&node, "shortened/", r#"{"consistency":"strong","history_ms":7200000}"#);
    succeeds(&["backup", "--to", &file, "--url", &url]);
    succeeds(&["namespace", "set", "later/", "--history", "1h", "--max-bytes", "9000", "--url", &url]);
    succeeds(&["namespace", "set", "shortened/", "--history", "1h", "--force", "--url", &url]);
    succeeds(&["restore", &file, "--force", "--url", &url]);
    let listed = expect(200, node.send(Request::raw(Method::GET, "/admin/namespaces"))).json().unwrap();
    let settings = |at: usize| ["history_ms", "max_bytes"].map(|name| listed["namespaces"][at][name].as_u64());
    assert_eq!([settings(0), settings(1)], [[Some(3_600_000), Some(9000)], [Some(7_200_000), None]], "{listed}");
}

#[test]
fn only_an_admin_adds_a_sibling_and_only_to_a_strong_value() {
    let (_cluster, node) = single_node(&[]);
    let url = node.url();
    set_namespace(&node, "s/", STRONG);
    let sibling = |key: &[u8]| Request::put(key, "older").query("as_sibling", "true");
    assert_eq!(node.send(sibling(b"eventual")).status, 400);
    assert_eq!(node.send(sibling(b"s/k")).status, 412);
    send(&node, Request::put(b"s/k", "newer"));
    assert_eq!(node.send(with_header(sibling(b"s/k"), "idempotency-key", "1")).status, 412);
    let admin = succeeds(&["token", "create", "--role", "admin", "--url", &url]);
    let writer = succeeds(&["token", "create", "--role", "write", "--token", admin.trim(), "--url", &url]);
    let by =
        |token: &str, request| node.send(with_header(request, "authorization", &format!("Bearer {}", token.trim())));
    assert_eq!(by(&writer, sibling(b"s/k")).status, 403);
    assert_eq!(by(&admin, sibling(b"s/k")).status, 204);
    assert_eq!(by(&writer, Request::get(b"s/k")).status, 409);
    assert_eq!(by(&writer, Request::get(b"s/k").query("resolve", "newest")).body, "newer");
}

#[test]
fn removals_of_users_are_restored_and_outlast_their_records() {
    let (cluster, node) = single_node(&[]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &url]);
    let as_admin = |url: &str, words: &[&str]| succeeds(&[words, &["--token", token.trim(), "--url", url]].concat());
    let authorized = |request| with_header(request, "authorization", &format!("Bearer {}", token.trim()));
    let credentials =
        |node: &Node| node.send(authorized(Request::raw(Method::GET, "/admin/credentials"))).json().unwrap();
    for name in ["earlier", "later"] {
        as_admin(&url, &["user", "add", name, "--role", "read", "--password", "old"]);
    }
    as_admin(&url, &["user", "remove", "earlier"]);
    as_admin(&url, &["backup", "--to", &file]);
    let removed_at = credentials(&node)["removed_users"]["earlier"].as_u64().unwrap();

    let (_target, other) = single_node(&[]);
    succeeds(&["restore", &file, "--url", &other.url()]);
    as_admin(&other.url(), &["user", "add", "earlier", "--role", "read", "--password", "new"]);
    assert_eq!(credentials(&other)["users"]["earlier"]["certificates_from"], removed_at);

    // These removals displace the record of `later`, and the revocations its tombstone.
    as_admin(&url, &["user", "remove", "later"]);
    let removals = Map::from_iter((0..4096).map(|number| (format!("u{number}"), json!(removed_at + 3_600_000))));
    for part in 0..2 {
        for revoked in [false, true] {
            let certificate = json!({"user": "u", "created_at": 0, "expires_at": u64::MAX, "revoked": revoked});
            let numbers = part * 2100..(part + 1) * 2100;
            let certificates = Map::from_iter(numbers.map(|number| (format!("{number:064x}"), certificate.clone())));
            let body = json!({"users": {}, "tokens": {}, "certificates": certificates, "removed_users": removals});
            send(&node, authorized(post("/admin/credentials", &body)));
        }
    }
    assert!(as_admin(&url, &["restore", &file, "--force"]).contains("user \"later\" was left out"));
    fails(&["list", "--user", "later:old", "--url", &url], "401");
}

#[test]
fn restore_neither_takes_a_held_lock_nor_brings_back_a_released_one() {
    let (cluster, node) = single_node(&[]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    set_namespace(&node, "s/", STRONG);
    let lock = |method, id: &str| node.send(Request::raw(method, "/compat/lock?key=s/tofu").json(&json!({"ID": id})));
    let under_lock = |script: &str| {
        let mut command = dunlin();
        command.args(["lock", "s/job", "--ttl", "10m", "--", "sh", "-ec", script]);
        let output = command.env("DUNLIN_URL", &url).env("D", env!("CARGO_BIN_EXE_dunlin")).env("FILE", &file).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    };
    // This value only resembles a lock.
    send(&node, Request::put(b"s/session", "0f".repeat(16)).query("ttl", "4m"));
    expect(200, lock(Method::PUT, "first"));
    under_lock(r#""$D" backup --to "$FILE"; test "$("$D" export | wc -l)" -eq 1"#);
    expect(200, lock(Method::DELETE, "first"));
    send(&node, Request::put(b"s/session", "1e".repeat(16)).query("ttl", "4m"));
    under_lock(r#""$D" restore "$FILE" --force; "$D" list s/job --json | grep "\"revision\": *$DUNLIN_LOCK_REVISION""#);
    assert_eq!(node.send(Request::get(b"s/session")).body, "0f".repeat(16));
    expect(404, node.send(Request::get(b"s/job")));

    // A value that the lock's key had earlier must not replace the lock.
    send(&node, Request::put(b"s/tofu", "data"));
    succeeds(&["backup", "--to", &file, "--force", "--url", &url]);
    let export = path(&cluster, "export");
    fs::write(&export, exported(&["--url", &url])).unwrap();
    send(&node, Request::delete(b"s/tofu"));
    expect(200, lock(Method::PUT, "second"));
    for option in ["--dry-run", "--force"] {
        fails(&["restore", &file, option, "--url", &url], "\"s/tofu\" has data in the backup, but is now a held lock");
    }
    fails(&["import", &export, "--url", &url], "it is a held lock");
    assert_eq!(expect(409, lock(Method::PUT, "third")).json().unwrap()["ID"], "second");
    expect(200, lock(Method::DELETE, "second"));
    succeeds(&["restore", &file, "--force", "--url", &url]);
    assert_eq!(node.send(Request::get(b"s/tofu")).body, "data");
}

#[test]
fn backup_has_an_eventual_value_with_the_content_type_of_locks() {
    let (cluster, node) = single_node(&[]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    send(
        &node,
        Request::put(b"k", "data").header(hyper::header::CONTENT_TYPE, dunlin_api::LOCK_TYPE).query("ttl", "1h"),
    );
    succeeds(&["backup", "--to", &file, "--url", &url]);
    send(&node, Request::delete(b"k"));
    succeeds(&["restore", &file, "--force", "--url", &url]);
    assert_eq!(node.send(Request::get(b"k")).body, "data");
}

#[test]
fn restore_gives_no_access_back_that_the_cluster_has_ended() {
    let (cluster, node) = single_node(&[]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &url]);
    let as_admin = |words: &[&str]| succeeds(&[words, &["--token", token.trim(), "--url", &url]].concat());
    for name in ["removed", "leaked"] {
        as_admin(&["user", "add", name, "--role", "read", "--password", "old"]);
    }
    as_admin(&["backup", "--to", &file]);
    as_admin(&["user", "remove", "removed"]);
    as_admin(&["user", "password", "leaked", "--password", "new"]);
    assert!(as_admin(&["restore", &file, "--force"]).contains("user \"removed\" was left out"));
    for user in ["removed:old", "leaked:old"] {
        fails(&["list", "--user", user, "--url", &url], "401");
    }
}

#[test]
fn backup_file_alone_gives_no_access_to_its_unfinished_restore() {
    let (source, from) = single_node(&[]);
    let file = path(&source, "backup");
    send(&from, Request::put(b"large", vec![0; 2000]));
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &from.url()]);
    succeeds(&["backup", "--to", &file, "--token", token.trim(), "--url", &from.url()]);
    let (_target, node) = single_node(&["--limits-max-value-bytes", "1KiB"]);
    for (machine, message) in [("operator", "1 failed"), ("reader", "401"), ("operator", "1 failed")] {
        let mut command = dunlin();
        let output = command.args(["restore", &file, "--url", &node.url()]).env("XDG_STATE_HOME", source.path(machine));
        let errors = String::from_utf8(output.output().unwrap().stderr).unwrap();
        assert!(errors.contains(message), "{machine}: {errors}");
    }
}

#[test]
fn revisions_rise_after_the_restore_of_a_prefix_beside_other_strong_keys() {
    let (_target, node) = single_node(&[]);
    set_namespace(&node, "other/", STRONG);
    send(&node, Request::put(b"other/k", "kept"));
    let (source, from) = single_node(&[]);
    let file = path(&source, "backup");
    set_namespace(&from, "s/", STRONG);
    send(&from, post("/admin/recover", &json!({"accept_data_loss": true})));
    let before = revision(&from.send(Request::put(b"s/k", "value")));
    succeeds(&["backup", "--to", &file, "--url", &from.url()]);
    succeeds(&["restore", &file, "--prefix", "s/", "--url", &node.url()]);
    assert!(revision(&node.send(Request::get(b"s/k"))) > before);
    assert_eq!(node.send(Request::get(b"other/k")).body, "kept");
}

#[test]
#[ignore = "slow tier"]
fn counters_are_not_restored_while_a_replica_is_down() {
    let cluster = Cluster::init(&["a", "b", "c"].map(|name| (name, free_port_pair())));
    let [a, _b, c] = ["a", "b", "c"].map(|name| cluster.serve(name, &[]));
    a.wait_ready().wait_for_members(&["a", "b", "c"]);
    let (url, file) = (a.url(), path(&cluster, "backup"));
    set_namespace(&a, "c/", r#"{"type":"counter"}"#);
    succeeds(&["increment", "c/n", "--url", &url]);
    succeeds(&["backup", "--to", &file, "--url", &url]);
    c.stop();
    wait_for("c to be down", || a.members().iter().any(|(_, _, state)| state != "alive").then_some(()));
    fails(&["restore", &file, "--force", "--url", &url], "c is not running");
    assert_eq!(a.send(Request::get(b"c/n")).body, "1");
}

#[test]
fn metadata_is_limited_for_new_values_but_not_for_stored_ones() {
    let fields = |count: usize| Map::from_iter((0..count).map(|number| (format!("{number:x}"), json!(""))));
    let (source, from) = single_node(&[]);
    let put = |key: &str, metadata: Map<String, Value>| {
        let batch = json!({"ops": [{"op": "put", "key": key, "value": "v", "metadata": metadata}]});
        from.send(post("/batch", &batch)).json().unwrap()["results"][0]["status"].take()
    };
    assert_eq!([64, 65].map(|count| put("new", fields(count))), [201, 400]);
    expect(400, from.send(post("/uploads", &json!({"key": "new", "metadata": fields(65)}))));
    assert_eq!(put("spaces", Map::from_iter([("a".into(), json!(" b "))])), 201);
    // Release 0.3.0 accepted these as ordinary writes.
    for (key, size, count) in [("small", 1, 1400), ("large", (1 << 20) + 1, 90)] {
        let request = Request::put(key.as_bytes(), vec![0; size]);
        send(&from, with_header(request, "dunlin-exported-metadata", &Value::from(fields(count)).to_string()));
    }
    assert_eq!(from.send(Request::get(b"small")).header("dunlin-meta-ff"), Some(""));
    let [backup, export] = ["backup", "export"].map(|name| path(&source, name));
    succeeds(&["backup", "--to", &backup, "--url", &from.url()]);
    fs::write(&export, exported(&["--url", &from.url()])).unwrap();
    let expected = contents(&["--url", &from.url()]);
    let has_same_keys = |node: &Node| contents(&["--url", &node.url()]) == expected;
    for (command, file) in [("restore", &backup), ("import", &export)] {
        let (_target, node) = single_node(&[]);
        succeeds(&[command, file, "--url", &node.url()]);
        assert!(has_same_keys(&node), "{command}");
    }
}

#[test]
fn repeat_is_refused_after_a_restore_of_its_key() {
    let (cluster, node) = single_node(&[]);
    let (url, file) = (node.url(), path(&cluster, "backup"));
    set_namespace(&node, "s/", STRONG);
    send(&node, Request::put(b"s/a/n", "100"));
    succeeds(&["backup", "--to", &file, "--url", &url]);
    let increment = |key: &str, id: &str| {
        let body = json!({"then": [{"op": "increment", "key": key, "by": 10}]});
        node.send(with_header(post("/txn", &body), "idempotency-key", id))
    };
    expect(200, increment("s/a/n", "undone"));
    expect(200, increment("s/b/n", "kept"));
    succeeds(&["restore", &file, "--prefix", "s/a/", "--force", "--url", &url]);
    expect(422, increment("s/a/n", "undone"));
    for _ in 0..2 {
        expect(200, increment("s/a/n", "new"));
        expect(200, increment("s/b/n", "kept"));
    }
    assert_eq!(node.send(Request::get(b"s/a/n")).body, "110");
    assert_eq!(node.send(Request::get(b"s/b/n")).body, "10");
}
