//! The current binary on the data directories and the backups that earlier binaries have written.
//!
//! With `DUNLIN_GOLDEN=vN`, the test first replaces `node`, `node.json` and `backup` in that version's golden directory.
//! It writes them with the binary `DUNLIN_BINARY`, or with the current one.

use crate::support::commands::{fails, send, set_namespace, succeeds, write_siblings};
use crate::support::manual_cluster::{Node, create_cluster, free_port_pair, make_strong, single_node};
use crate::support::process::{dunlin, status_and_last_line, wait_for};
use crate::support::requests::{expect, keys, revision, with_header};
use dunlin_client::{Method, Request, Response};
use dunlin_host::data_dir::state_files::Owner;
use dunlin_host::tls::certificates::Authority;
use dunlin_model::base::VersionRange;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The credentials `root:golden`.
const ROOT: &str = "Basic cm9vdDpnb2xkZW4=";

/// Nearly the longest allowed TTL, so that the golden values do not expire.
const TTL: &str = "36000d";

/// The number of documents, each in a segment of its own. Four sealed segments start a merge.
const DOCUMENTS: usize = 4;

/// Keys with a partition key.
const PARTITIONED: [&str; 2] = ["user/1/general", "user/1/packed"];

#[test]
fn backups_and_directories_of_all_versions_are_readable() {
    if let Ok(version) = env::var("DUNLIN_GOLDEN") {
        create(&golden(&version));
    }
    for version in 1..=VersionRange::SUPPORTED.newest.0 {
        eprintln!("checking cluster version {version}");
        let golden = golden(&format!("v{version}"));
        let saved = read_json(&golden.join("node.json"));
        // The migration tests have the directories of the first versions.
        if version >= 3 {
            check_data_directory(&golden.join("node"), version.into(), &saved);
        }
        let (_cluster, node) = single_node(&[]);
        succeeds(&["restore", golden.join("backup").to_str().unwrap(), "--url", &node.url()]);
        check_contents(&node, &saved);
    }
}

#[test]
fn nested_namespace_inherits_after_a_backup_that_does_not_record_it() {
    let backup = golden("backup-without-inheritance");
    for (version, inherits) in [("4", true), ("3", false)] {
        let (_cluster, node) = single_node(&[]);
        let restore = ["restore", backup.to_str().unwrap(), "--url", &node.url()];
        fails(&restore, "--cluster-version 4");
        succeeds(&[&restore[..], &["--cluster-version", version]].concat());
        assert_eq!(node.send(Request::get(b"logs/app/1")).body, "line");
        send(&node, Request::put(b"logs/app/2", "line"));
        assert_eq!(node.send(Request::get(b"logs/app/2")).header("dunlin-expires-at").is_some(), inherits);
    }
}

#[test]
fn upgraded_directory_with_the_files_of_version_1_is_readable() {
    check_data_directory(&golden("upgraded/node"), 3, &read_json(&golden("upgraded/node.json")));
}

#[test]
fn directory_of_an_unsupported_version_is_refused_unchanged() {
    for version in 1..=2 {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        unpack(&golden("upgraded/node"), &read_json(&golden("upgraded/node.json"))["lengths"], data);
        // A start would create the lock file, and the copy of the layouts.
        for name in file_names(data).filter(|name| name.starts_with("layout") || name == "process-lock") {
            if name != "layout.json" {
                fs::remove_file(data.join(name)).unwrap();
            }
        }
        fs::copy(golden(&format!("v{version}/layouts.json")), data.join("layouts.json")).unwrap();
        let files = || {
            let modified = |name: &str| fs::metadata(data.join(name)).unwrap().modified().unwrap();
            let file = |name: String| (name.clone(), (modified(&name), fs::read(data.join(name)).unwrap()));
            (modified("."), BTreeMap::from_iter(file_names(data).map(file)))
        };
        let before = files();
        let (status, message) = status_and_last_line(serve_command(dunlin(), data).output().unwrap());
        assert_eq!(status, Some(2), "{message}");
        assert!(message.contains(&format!("dunlin migrate --node-data-dir {}", data.display())), "{message}");
        assert!(files() == before, "the directory has changed");
    }
}

fn golden(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(path)
}

/// Checks the contents, and the state that a backup does not have.
fn check_data_directory(golden: &Path, version: u64, saved: &Value) {
    let directory = tempfile::tempdir().unwrap();
    unpack(golden, &saved["lengths"], directory.path());
    succeeds(&["migrate", "--node-data-dir", directory.path().to_str().unwrap()]);
    let version = version.max(VersionRange::SUPPORTED.oldest.0.into());
    let node = serve(dunlin(), directory.path());
    assert_eq!(get_json(&node, "/cluster")["cluster_version"], version);
    check_contents(&node, saved);
    assert_eq!(get_json(&node, "/admin/layout")["staged"]["changes"][0]["zone"]["zone"], "east");
    let [before, after] = [golden, directory.path()].map(|path| read_json(&path.join("runs.json"))["history"].take());
    assert_eq!(
        after["ended"].as_array().unwrap().last().unwrap()["boot_id"].as_u64().unwrap(),
        before["current"]["boot_id"]
    );

    let text = |name: &str| saved[name].as_str().unwrap();
    let page = as_root(&node, get("/kv?prefix=doc/").query("cursor", text("cursor")));
    assert_eq!(keys(&expect(200, page).json().unwrap()), ["doc/2", "doc/3", "doc/tail"]);
    expect(204, as_root(&node, Request::put(b"siblings", "merged").context(text("context"))));
    assert_eq!(value(&node, "siblings").body, "merged");
    assert_eq!(value(&node, "described").header("dunlin-expires-at"), Some(text("expires_at")));

    assert_eq!(revision(&value(&node, "strong/lock")), saved["lock_revision"]);
    let handover = expect(204, as_root(&node, Request::put(b"strong/lock", "next").context(text("lock_context"))));
    assert!(revision(&handover) > saved["lock_revision"].as_u64().unwrap());
    let write =
        || Some(as_root(&node, Request::put(b"strong/held/key", "x"))).filter(|response| response.status != 423);
    expect(201, wait_for("the exclusive transaction to expire", write));
    let newest = VersionRange::SUPPORTED.newest.0;
    for previous in [version, newest.into()] {
        let upgraded = expect(200, as_root(&node, Request::raw(Method::POST, "/admin/upgrade"))).json().unwrap();
        assert_eq!(upgraded, json!({"previous": previous, "cluster_version": newest}));
    }
    expect(
        200,
        as_root(&node, Request::raw(Method::PUT, "/admin/namespaces/new/").json(&json!({"partition_segments": 1}))),
    );
    expect(201, as_root(&node, Request::put(b"new/group/key", "x")));
    assert_eq!(keys(&get_json(&node, "/kv?prefix=new/group/")), ["new/group/key"]);
    let has_event = || get_json(&node, "/cluster/events").to_string().contains("upgraded");
    wait_for("the event of the upgrade", || (has_event() == (version < newest.into())).then_some(()));
    // The node replaces some unreadable files instead of failing.
    let log = node.log();
    assert!(!["corrupt", "cannot read", "cannot load", "unknown"].iter().any(|text| log.contains(text)), "{log}");
}

fn check_contents(node: &Node, saved: &Value) {
    let all = "described doc/0 doc/1 doc/2 doc/3 doc/tail large siblings strong/a strong/b strong/lock";
    let mut all = Vec::from_iter(all.split(' '));
    for key in saved["partitioned"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        assert_eq!(value(node, key).body, key);
        assert_eq!(get_json(node, "/cluster/ring")["partition_keys"], json!([{"prefix": "user/", "segments": 1}]));
        all.push(key);
    }
    assert_eq!(keys(&get_json(node, "/kv")), all);
    let described = value(node, "described");
    assert_eq!(["content-type", "dunlin-meta-color"].map(|name| described.header(name).unwrap()), ["text/csv", "red"]);
    // A restore may shift the expiry time slightly.
    let times = [described.header("dunlin-expires-at"), saved["expires_at"].as_str()];
    let [found, written] = times.map(|time| humantime::parse_rfc3339(time.unwrap()).unwrap());
    assert!(found.max(written).duration_since(found.min(written)).unwrap().as_secs() < 3600, "{times:?}");
    assert!(value(node, "large").body == large_value());
    let conflict = expect(409, as_root(node, Request::get(b"siblings"))).json().unwrap();
    let mut siblings =
        Vec::from_iter(conflict["siblings"].as_array().unwrap().iter().map(|one| one["value_b64"].as_str()));
    siblings.sort_unstable();
    assert_eq!(siblings, [Some("MA=="), Some("MQ==")]);
    for key in ["strong/a", "strong/b", "strong/lock"] {
        let response = value(node, key);
        assert_eq!((&response.body[..], response.header("dunlin-consistency")), (key.as_bytes(), Some("strong")));
    }

    let query = post("/query", &json!({"prefix": "doc/", "where": [{"field": "/parity", "eq": 1}]}));
    let page = expect(200, as_root(node, query)).json().unwrap();
    assert_eq!(keys(&page), ["doc/1", "doc/3", "doc/tail"]);
    assert_eq!(page["plan"], "index");

    let bearer = format!("Bearer {}", saved["token"].as_str().unwrap());
    expect(200, node.send(with_header(Request::get(b"doc/0"), "authorization", &bearer)));
    expect(403, node.send(with_header(Request::get(b"described"), "authorization", &bearer)));
    expect(401, node.send(Request::get(b"doc/0")));
}

/// Fills a new node, backs it up, kills it, and saves its files in `golden`.
fn create(golden: &Path) {
    let binary = || env::var_os("DUNLIN_BINARY").map_or_else(dunlin, Command::new);
    let directory = tempfile::tempdir().unwrap();
    let (data, backup) = (directory.path().join("data"), directory.path().join("backup"));
    create_cluster(serve_command(binary(), &data));
    let mut node = serve(binary(), &data);
    write_sealed_contents(&node);
    for number in 0..DOCUMENTS {
        send(&node, Request::put(format!("doc/{number}").as_bytes(), json!({"parity": number % 2}).to_string()));
        // Each start begins a new segment.
        node.stop();
        node = serve(binary(), &data);
    }
    send(&node, Request::put(b"doc/tail", r#"{"parity":1}"#));
    send(&node, Request::delete(b"deleted"));
    send(&node, with_header(Request::put(b"strong/lock", "strong/lock").query("ttl", TTL), "if-none-match", "*"));
    send(&node, post("/admin/layout/changes", &json!({"change": "zone", "node": "node1", "zone": "east"})));
    let count = |suffix| file_names(&data).filter(|name| name.ends_with(suffix)).count();
    wait_for("index files and merged files", || (count(".terms") > 0 && count(".keys") >= 2).then_some(()));

    let run = |words: &[&str]| {
        let output = binary().args(words).args(["--url", &node.url()]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run(&["user", "add", "root", "--role", "admin", "--password", "golden"]);
    let token = run(&["token", "create", "--role", "read:doc/", "--user", "root:golden"]);
    run(&["backup", "--to", backup.to_str().unwrap(), "--user", "root:golden"]);
    let lock = value(&node, "strong/lock");
    let mut saved = json!({
        "partitioned": PARTITIONED,
        "token": token.lines().next(),
        "context": as_root(&node, Request::get(b"siblings")).context(),
        "cursor": get_json(&node, "/kv?prefix=doc/&limit=2")["next"],
        "expires_at": value(&node, "described").header("dunlin-expires-at"),
        "lock_context": lock.context(),
        "lock_revision": revision(&lock),
    });
    // This leaves a transaction record and prefix locks in the registers.
    expect(201, as_root(&node, post("/transactions", &json!({"exclusive": "strong/held/"}))));
    drop(node);

    saved["lengths"] = pack(&data, &golden.join("node"));
    fs::write(golden.join("node.json"), format!("{saved:#}\n")).unwrap();
    fs::write(golden.join("backup"), fs::read(backup).unwrap()).unwrap();
}

fn write_sealed_contents(node: &Node) {
    expect(200, make_strong(node, "strong/"));
    set_namespace(node, "doc/", r#"{"indexes":["/parity"]}"#);
    set_namespace(node, "user/", r#"{"partition_segments":1}"#);
    let [general, packed] = PARTITIONED.map(|key| Request::put(key.as_bytes(), key));
    send(node, with_header(general, "dunlin-meta-color", "red"));
    send(node, packed);
    write_siblings(node, b"siblings", 2, |number| number.to_string());
    let described = with_header(Request::put(b"described", "a,b").query("ttl", TTL), "content-type", "text/csv");
    send(node, with_header(described, "dunlin-meta-color", "red"));
    send(node, Request::put(b"expired", "x").query("ttl", "1ms"));
    send(node, Request::put(b"deleted", "x"));
    send(node, Request::put(b"large", large_value()));
    let puts = ["strong/a", "strong/b"].map(|key| json!({"op": "put", "key": key, "value": key}));
    send(node, post("/txn", &json!({"then": puts})));
}

/// Copies a data directory without its TLS files and without the zeros that pad its segments. Returns the full lengths.
fn pack(data: &Path, golden: &Path) -> Value {
    if golden.exists() {
        fs::remove_dir_all(golden).unwrap();
    }
    fs::create_dir_all(golden).unwrap();
    let copy = |name: String| {
        let bytes = fs::read(data.join(&name)).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        fs::write(golden.join(&name), &bytes[..end]).unwrap();
        (name, bytes.len())
    };
    file_names(data).filter(|name| !name.ends_with(".pem") && name != "admin-token").map(copy).collect()
}

/// Reverses [`pack`], with a new CA and certificate.
fn unpack(golden: &Path, lengths: &Value, data: &Path) {
    for (name, length) in lengths.as_object().unwrap() {
        let mut bytes = fs::read(golden.join(name)).unwrap();
        bytes.resize(length.as_u64().unwrap() as usize, 0);
        fs::write(data.join(name), bytes).unwrap();
    }
    let owner = fs::read_to_string(data.join("node")).unwrap();
    let owner = serde_json::from_str(&owner).map_or(owner.trim().into(), |file: Value| file["owner"].clone());
    let Owner { node, cluster } = serde_json::from_value(owner).unwrap();
    let authority = Authority::generate(cluster).unwrap();
    let issued = authority.issue(node).unwrap();
    fs::write(data.join("ca.pem"), authority.certificate_pem()).unwrap();
    fs::write(data.join("ca-key.pem"), authority.key_pem()).unwrap();
    fs::write(data.join("certificate.pem"), issued.certificate_pem).unwrap();
    fs::write(data.join("key.pem"), issued.key_pem).unwrap();
}

fn serve_command(mut command: Command, data: &Path) -> Command {
    command.args(["serve", "--node-http-address", "127.0.0.1:0", "--node-data-dir"]).arg(data);
    command.args(["--node-peer-address", &format!("127.0.0.1:{}", free_port_pair()), "--cluster-partitions", "2"]);
    command.args(["--storage-segment-bytes", "1MiB", "--storage-compression", "zstd", "--storage-compaction", "0"]);
    command
}

fn serve(command: Command, data: &Path) -> Node {
    let node = Node::start(serve_command(command, data));
    node.wait_ready();
    node
}

/// Returns a compressible value of two chunks.
fn large_value() -> String {
    "chunked".repeat(150_000)
}

fn file_names(directory: &Path) -> impl Iterator<Item = String> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap())
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

fn get(path: &str) -> Request {
    Request::raw(Method::GET, path)
}

fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).json(body)
}

fn as_root(node: &Node, request: Request) -> Response {
    node.send(with_header(request, "authorization", ROOT))
}

#[track_caller]
fn get_json(node: &Node, path: &str) -> Value {
    expect(200, as_root(node, get(path))).json().unwrap()
}

#[track_caller]
fn value(node: &Node, key: &str) -> Response {
    expect(200, as_root(node, Request::get(key.as_bytes())))
}
