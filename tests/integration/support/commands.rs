//! Runs `dunlin` commands, and fills and reads clusters.

use crate::support::manual_cluster::{Cluster, Node};
use crate::support::process::dunlin;
use dunlin_client::{Method, Request};
use hyper::header::{CONTENT_TYPE, HeaderName};
use serde_json::Value;
use std::collections::BTreeMap;

/// Runs a command. Returns its exit status, and its standard output followed by its standard error.
pub(crate) fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let output = dunlin().args(arguments).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(crate) fn succeeds(arguments: &[&str]) -> String {
    let (status, output) = run(arguments);
    assert_eq!(status, Some(0), "{arguments:?}: {output}");
    output
}

/// Runs a command that must fail with a message that contains `reason`, and returns its output.
#[track_caller]
pub(crate) fn fails(arguments: &[&str], reason: &str) -> String {
    let (status, output) = run(arguments);
    assert!(status != Some(0) && output.contains(reason), "{arguments:?}: {status:?}: {output}");
    output
}

/// Returns the path of `name` in the cluster's temporary directory.
pub(crate) fn path(cluster: &Cluster, name: &str) -> String {
    cluster.path(name).to_str().unwrap().to_owned()
}

#[track_caller]
pub(crate) fn send(node: &Node, request: Request) {
    let response = node.send(request);
    assert!(response.status.is_success(), "{response:?}");
}

pub(crate) fn set_namespace(node: &Node, prefix: &str, settings: &str) {
    send(node, Request::raw(Method::PUT, format!("/admin/namespaces/{prefix}")).body(settings.to_owned()));
}

/// Adds `count` siblings to a key that has no value.
pub(crate) fn write_siblings(node: &Node, key: &[u8], count: usize, value: impl Fn(usize) -> String) {
    let context = node.send(Request::get(key)).context().unwrap().to_owned();
    (0..count).for_each(|number| send(node, Request::put(key, value(number)).context(&context)));
}

/// Writes five kinds of key under `prefix`.
pub(crate) fn write_samples(node: &Node, prefix: &str) {
    let key = |name: &[u8]| [prefix.as_bytes(), name].concat();
    send(node, Request::put(&key(b"plain"), "value"));
    send(node, Request::put(&key(b"empty"), ""));
    send(node, Request::put(&key(b"\xff\x00/../%\n"), &b"\x00\xff"[..]));
    let described = Request::put(&key(b"described"), "{}").header(CONTENT_TYPE, "application/json");
    let described = described.header(HeaderName::from_static("content-encoding"), "gzip");
    send(node, described.header(HeaderName::from_static("dunlin-meta-color"), "red").query("ttl", "1000h"));
    write_siblings(node, &key(b"siblings"), 3, |number| number.to_string());
}

/// Returns the standard output of an export that must succeed.
#[track_caller]
pub(crate) fn exported(arguments: &[&str]) -> String {
    let output = dunlin().arg("export").args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Exports a cluster. Returns the values of each key, newest first, without the modification time and with the expiry time
/// replaced by the number of days left.
pub(crate) fn contents(connection: &[&str]) -> BTreeMap<String, Value> {
    let lines = exported(connection);
    let entry = |line: &str| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        line.as_object_mut().unwrap().remove("namespaces");
        if line.get("part").is_some() {
            return (line.to_string(), Value::Null);
        }
        let mut siblings = line.as_object_mut().unwrap().remove("siblings").unwrap();
        for sibling in siblings.as_array_mut().unwrap() {
            sibling.as_object_mut().unwrap().remove("modified");
            if let Some(expires_at) = sibling.get_mut("expires_at") {
                let time = humantime::parse_rfc3339(expires_at.as_str().unwrap()).unwrap();
                *expires_at = (time.duration_since(std::time::SystemTime::now()).unwrap().as_secs() / 86_400).into();
            }
        }
        (line.to_string(), siblings)
    };
    lines.lines().map(entry).collect()
}
