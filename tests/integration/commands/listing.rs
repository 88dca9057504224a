//! `dunlin list`, `export` and `import` against real nodes.

use crate::support::dev_cluster::Cluster;
use crate::support::process::{BlockingClient, dunlin};
use dunlin_client::{Method, Request};
use hyper::header::HeaderName;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Starts a cluster in a temporary directory.
fn cluster(nodes: usize) -> Cluster {
    Cluster::start(nodes, |_| {})
}

/// Sends SIGKILL to the node whose directory is `node`.
fn kill(node: &Path) {
    let pid = std::fs::read_to_string(node.join("pid")).unwrap();
    assert!(Command::new("kill").args(["-KILL", pid.trim()]).status().unwrap().success());
}

fn run(cluster: &Cluster, node: usize, arguments: &[&str], input: &[u8]) -> Output {
    let mut child = dunlin()
        .args(arguments)
        .args(["--url", &cluster.urls[node]])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    let writing = std::thread::spawn(move || stdin.write_all(&input));
    let output = child.wait_with_output().unwrap();
    // The write fails if the command exits without reading its input.
    let _ = writing.join().unwrap();
    output
}

fn listed(cluster: &Cluster, node: usize, arguments: &[&str]) -> Vec<String> {
    let output = run(cluster, node, &[&["list"], arguments].concat(), b"");
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

/// Runs `dunlin export`. Returns the raw output, and the siblings of each key with timestamps normalized.
fn export(cluster: &Cluster) -> (Vec<u8>, BTreeMap<String, Vec<Value>>) {
    let output = run(cluster, 0, &["export"], b"");
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    let mut keys = BTreeMap::new();
    for line in output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let mut line: Value = serde_json::from_slice(line).unwrap();
        let siblings = line.as_object_mut().unwrap().remove("siblings").unwrap();
        let mut siblings = siblings.as_array().unwrap().clone();
        for sibling in &mut siblings {
            let fields = sibling.as_object_mut().unwrap();
            assert!(fields.remove("modified").is_some());
            if fields.contains_key("expires_at") {
                fields.insert("expires_at".into(), json!("some time"));
            }
        }
        siblings.sort_by_key(Value::to_string);
        keys.insert(line.to_string(), siblings);
    }
    (output.stdout, keys)
}

#[test]
fn every_node_lists_the_same_keys_without_deleted_ones() {
    let cluster = cluster(3);
    let keys: Vec<String> = (0..300).map(|number| format!("user/{number:03}")).collect();
    cluster.write_all(keys.iter().map(|key| Request::put(key.as_bytes(), key.clone())));
    cluster.put(b"other", b"x");
    for key in &keys[100..110] {
        assert_eq!(cluster.send(Request::delete(key.as_bytes())).status, 204);
    }
    let expected: Vec<String> = keys[..100].iter().chain(&keys[110..]).cloned().collect();
    for node in 0..3 {
        assert_eq!(listed(&cluster, node, &["user/"]), expected);
    }
    assert_eq!(listed(&cluster, 1, &["--start", "user/299"]), ["user/299"]);
    assert!(
        String::from_utf8_lossy(&run(&cluster, 1, &["list", "--end", ""], b"").stderr).contains("the key is empty")
    );
    assert_eq!(listed(&cluster, 2, &["user/", "--limit", "3"]), expected[..3]);
    let item: Value = serde_json::from_str(&listed(&cluster, 0, &["other", "--json"])[0]).unwrap();
    assert_eq!((&item["key"], &item["size"], &item["siblings"]), (&json!("other"), &json!(1), &json!(1)));
    let (mut found, mut cursor) = (0, None);
    loop {
        let request = Request::raw(Method::GET, "/kv").query("prefix", "user/").query("limit", "7");
        let request = request.query("values", "true");
        let request = cursor.iter().fold(request, |request, cursor: &String| request.query("cursor", cursor));
        let page = cluster.send(request).json().unwrap();
        for item in page["items"].as_array().unwrap() {
            assert_eq!((&item["key"], &item["value"]), (&json!(expected[found]), &json!(expected[found])));
            found += 1;
        }
        match page["next"].as_str() {
            Some(next) => cursor = Some(next.to_owned()),
            None => break,
        }
    }
    assert_eq!(found, expected.len());
}

#[test]
fn listing_tolerates_a_dead_node_unless_it_needs_all_replicas() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, |dev| {
        dev.arg("--data").arg(directory.path());
    });
    let keys: Vec<String> = (0..120).map(|number| format!("k/{number:03}")).collect();
    keys[..100].iter().for_each(|key| cluster.put(key.as_bytes(), b"before"));
    kill(&directory.path().join("node3"));
    let client = BlockingClient::new(vec![cluster.urls[0].clone()]);
    let send = |request| client.send(request);
    keys[100..].iter().for_each(|key| assert!(send(Request::put(key.as_bytes(), "after")).status.is_success()));
    for node in 0..2 {
        assert_eq!(listed(&cluster, node, &["k/"]), keys);
    }
    let of_all = send(Request::raw(Method::GET, "/kv").query("prefix", "k/").query("r", "all"));
    assert_eq!(of_all.status, 503, "{:?}", of_all.json());
    assert_eq!(listed(&cluster, 0, &["k/", "--r", "2"]), keys);
    assert_eq!(run(&cluster, 0, &["list", "--r", "4"], b"").status.code(), Some(3));
}

#[test]
fn null_option_prints_exact_keys() {
    let cluster = cluster(1);
    let keys: [&[u8]; 4] = [b"f/a b", b"f/dir\\a", b"f/two\nlines", b"f/\xff"];
    keys.iter().for_each(|key| cluster.put(key, b"x"));
    let expected = keys.map(|key| [key, b"\0"].concat()).concat();
    assert_eq!(run(&cluster, 0, &["list", "--null", "f/"], b"").stdout, expected);
    assert_eq!(run(&cluster, 0, &["find", "-z", "x"], b"").stdout, expected);
    cluster.put(b"g/a\0other", b"x");
    let refused = run(&cluster, 0, &["list", "--null", "g/"], b"");
    assert_eq!((refused.status.code(), refused.stdout), (Some(3), Vec::new()));
}

#[test]
fn export_and_import_round_trip() {
    let from = cluster(3);
    (0..50).for_each(|number| from.put(format!("k/{number:02}").as_bytes(), format!("value {number}").as_bytes()));
    from.put(b"\xff\x00 \xfe", b"\x00\xff");
    from.put(b"empty", b"");
    let meta = HeaderName::from_static("dunlin-meta-colour");
    let typed = HeaderName::from_static("content-type");
    let described = Request::put(b"described", "{}").header(meta, "red").header(typed, "application/json");
    assert!(from.send(described.query("ttl", "1h")).status.is_success());
    let context = from.send(Request::get(b"siblings")).context().unwrap().to_owned();
    for value in ["one", "two", "three"] {
        assert!(from.send(Request::put(b"siblings", value).context(&context)).status.is_success());
    }
    let (lines, exported) = export(&from);
    assert_eq!((exported.len(), exported[r#"{"key":"siblings"}"#].len()), (54, 3));
    assert_eq!(exported[r#"{"key":"described"}"#][0]["expires_at"], json!("some time"));
    drop(from);

    let into = cluster(1);
    let imported = run(&into, 0, &["import"], &lines);
    let text = String::from_utf8_lossy(&imported.stderr).into_owned();
    assert_eq!((imported.status.code(), text.as_str()), (Some(0), "54 keys written, 0 expired, 0 failed\n"));
    assert_eq!(export(&into).1, exported);
    // A second import replaces the existing values and adds no siblings.
    let again = run(&into, 0, &["import", "-", "--json"], &lines);
    let text: Value = serde_json::from_slice(&again.stdout).unwrap();
    assert_eq!((again.status.code(), text), (Some(0), json!({"written": 54, "expired": 0, "failed": 0})));
    assert_eq!(export(&into).1, exported);

    let broken =
        run(&into, 0, &["import", "-"], b"{\"key\":\"a\",\"siblings\":[{\"value_b64\":\"eA==\"}]}\nnonsense\n");
    let text = String::from_utf8_lossy(&broken.stderr).into_owned();
    assert_eq!(broken.status.code(), Some(3));
    assert!(text.contains("line 2: invalid JSON") && text.contains("1 keys written, 0 expired, 1 failed"), "{text}");
}
