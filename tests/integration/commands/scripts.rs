//! What scripts and service managers rely on: exit statuses, readiness, units and limits.

use crate::support::commands::{fails, run, succeeds};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, single_node};
use crate::support::process::{dunlin, wait_for};
use dunlin_client::{Method, Request};
use hyper::header::{ACCEPT, IF_MATCH, IF_NONE_MATCH};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;

#[test]
fn readiness_reaches_the_service_manager_and_the_health_check_notices_a_stopped_node() {
    let cluster = Cluster::init(&[("a", free_port_pair()), ("b", free_port_pair())]);
    let manager = UnixDatagram::bind(cluster.path("notify")).unwrap();
    manager.set_nonblocking(true).unwrap();
    let next_message = || {
        let mut buffer = [0; 4096];
        let length = manager.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    };
    let mut command = cluster.command("a");
    command.args(["--node-http-address", "127.0.0.1:0"]).env("NOTIFY_SOCKET", cluster.path("notify"));
    let a = Node::start(command);
    assert!(wait_for("a status", next_message).starts_with("STATUS=not ready: "));
    let b = cluster.serve("b", &[]);
    wait_for("readiness", || next_message().filter(|message| message.starts_with("READY=1")));

    let check = ["cluster", "status", "--check", "--url", &a.url()];
    wait_for("a healthy cluster", || (run(&check).0 == Some(0)).then_some(()));
    b.stop();
    let (status, output) = run(&check);
    assert!(status == Some(1) && output.contains("the cluster is not healthy"), "{output}");
}

#[cfg(target_os = "linux")]
#[test]
fn readiness_reaches_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt;
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let name = cluster.path("notify").display().to_string();
    let manager = UnixDatagram::bind_addr(&std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    manager.set_nonblocking(true).unwrap();
    let mut command = cluster.command("a");
    command.args(["--node-http-address", "127.0.0.1:0"]).env("NOTIFY_SOCKET", format!("@{name}"));
    let _node = Node::start(command);
    let mut buffer = [0; 4096];
    wait_for("readiness", || manager.recv(&mut buffer).ok().filter(|_| buffer.starts_with(b"READY=1")));
}

#[test]
fn options_share_one_syntax_of_durations() {
    let (_cluster, node) = single_node(&[]);
    let url = node.url();
    let words = |line: &'static str| Vec::from_iter(line.split(' ').chain(["--url", url.as_str()]));
    for line in [
        "put k v --ttl 30M",
        "get k --timeout 1M",
        "namespace set otp/ --ttl 30M",
        "token create --role read --expires 30M",
        "cluster invite --expires 30M",
        "cluster apply --wait --timeout 30M",
        "backup --follow directory --keep 30M",
        "restore directory --at 30Mago",
    ] {
        fails(&words(line), "M can mean minutes or months");
    }
    succeeds(&words("put k v --ttl 1h30m --timeout 30"));
    fails(&words("get k --timeout 500"), "a bare number is seconds");
    assert!(succeeds(&words("namespace set otp/ --ttl 1.5h --json")).contains("5400000"));
}

#[test]
fn standard_input_is_decoded_and_limited() {
    let (cluster, node) = single_node(&[]);
    let with_input = |arguments: &[&str], input: &[u8]| {
        fs::write(cluster.path("input"), input).unwrap();
        let input = File::open(cluster.path("input")).unwrap();
        dunlin().args(arguments).args(["--url", &node.url()]).stdin(input).output().unwrap()
    };
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    assert!(with_input(&["shell"], &utf16("\u{feff}# first\rput k {\"a\":\"é\"}\r")).status.success());
    assert_eq!(with_input(&["patch", "k"], &utf16("\u{feff}{\"b\":1}\r\n")).stdout, r#"{"a":"é","b":1}"#.as_bytes());
    let refused = with_input(&["patch", "k"], &vec![b' '; 2 << 20]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("exceeds the limit of 1048576 bytes"));

    let long_name = Value::Object([("x".repeat(1 << 20), json!(1))].into_iter().collect());
    for path in ["/batch", "/query", "/txn"] {
        let response = node.send(Request::raw(Method::POST, path).json(&long_name));
        assert!(response.status == 400 && response.body.len() < 8 << 10, "{path}: {} bytes", response.body.len());
    }
}

#[test]
fn each_representation_has_its_own_entity_tag() {
    let (_cluster, node) = single_node(&[]);
    node.send(Request::put(b"k", "v"));
    let get = |accept| Request::get(b"k").header(ACCEPT, accept);
    let types = ["*/*", dunlin_api::SIBLINGS_JSON, "multipart/mixed"];
    let tags = types.map(|accept| node.send(get(accept)).header("etag").unwrap().to_owned());
    for (accept, own) in types.into_iter().zip(&tags) {
        let statuses = tags.each_ref().map(|tag| node.send(get(accept).header(IF_NONE_MATCH, tag)).status.as_u16());
        assert_eq!(statuses, types.map(|other| if other == accept { 304 } else { 200 }), "{accept}");
        assert_eq!(node.send(get(accept).header(IF_NONE_MATCH, own)).header("etag"), Some(own.as_str()));
        assert_eq!(node.send(get(accept).header(IF_NONE_MATCH, &tags[0]).query("wait", "1ms")).status, 304);
    }
    assert_eq!(node.send(Request::put(b"k", "w").header(IF_MATCH, &tags[1])).status, 204);
}

#[test]
#[ignore = "slow tier"]
fn open_uploads_are_limited() {
    let (_cluster, node) = single_node(&[]);
    let begin = || node.send(Request::raw(Method::POST, "/uploads").json(&json!({"key": "k"})));
    let first = begin();
    assert!((1..dunlin_service::large::MAX_OPEN_UPLOADS).all(|_| begin().status == 201));
    wait_for("a refusal", || (begin().status == 429).then_some(()));
    assert_eq!(node.send(Request::put(b"k", vec![0; 2 << 20])).status, 201);
    assert_eq!(node.send(Request::raw(Method::DELETE, first.header("location").unwrap())).status, 204);
}

#[test]
fn url_is_refused_wherever_a_path_is_expected() {
    let directory = tempfile::tempdir().unwrap();
    for (command, remedy) in [
        ("backup --to s3://bucket/x", "--to -"),
        ("backup --follow --to remote:bucket/x", "rclone"),
        ("backup data --to ada@host:x", "rsync"),
        ("backup --to b2:bucket", "rclone"),
        ("restore backup --to s3://bucket/x", "local path"),
        ("get key --output gs://bucket/x", "local path"),
        ("import s3://bucket/x", "local path"),
        ("cluster init --nodes a=127.0.0.1:7600 --dir s3://bucket/x", "local path"),
        ("serve --init --node-data-dir s3://bucket/x", "expected a path"),
    ] {
        let output = dunlin().args(command.split(' ')).current_dir(&directory).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(remedy), "{command}: {error}");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0, "{command}");
    }
}
