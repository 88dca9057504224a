//! Changes of the consistency, type and partition keys of a namespace.

use super::fixture::*;
use crate::support::manual_cluster::{Node, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, revision, with_header};
use dunlin_client::{Method, Request};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;

const KEY: &str = "t/a/b/key";

fn remove(prefix: &str) -> Request {
    Request::raw(Method::DELETE, format!("/admin/namespaces/{prefix}"))
}

fn increment(key: &str) -> Request {
    post("/txn", &json!({"then": [{"op": "increment", "key": key, "by": 7}]}))
}

#[test]
fn schema_of_an_empty_prefix_can_change_in_any_direction() {
    let (_cluster, [a, b, c]) = start(&[]);
    let mut last_revision = 0;
    let mut old_tags: Vec<String> = Vec::new();
    for (consistency, value_type, segments) in [
        ("strong", None, Some(2)),
        ("strong", None, Some(1)),
        ("eventual", Some("counter"), None),
        ("strong", None, None),
        ("eventual", None, None),
        ("strong", None, Some(2)),
    ] {
        let schema =
            json!({"consistency": consistency, "type": value_type, "partition_segments": segments, "indexes": ["#"]});
        expect(200, set(&a, "t/", &schema));
        if value_type.is_some() {
            expect(200, b.send(increment(KEY)));
        } else {
            let written = expect(201, b.send(put(KEY, "7")));
            assert_eq!(written.header("dunlin-consistency").unwrap_or("eventual"), consistency);
            if consistency == "strong" {
                assert!(revision(&written) > last_revision, "{schema}");
                last_revision = revision(&written);
            }
            for tag in &old_tags {
                let status = c.send(with_header(put(KEY, "stale"), "if-match", tag)).status.as_u16();
                assert!(matches!(status, 400 | 412), "{schema}: {status}");
            }
            old_tags.push(written.header("etag").unwrap().to_owned());
        }
        assert_eq!(value(c.send(get(KEY))), "7");
        for prefix in ["t/", "t/a/", "t/a/b/"] {
            assert_eq!(listed_keys(c.send(list(prefix))), [KEY], "{schema}");
            let query = post("/query", &json!({"prefix": prefix, "order_by": "#"}));
            assert_eq!(listed_keys(c.send(query)), [KEY], "{schema}");
        }
        expect_problem(409, "namespace_not_empty", set(&c, "t/", &json!({"partition_segments": 3})));
        expect(204, b.send(delete(KEY)));
    }
    expect(204, c.send(remove("t/")));
    assert_eq!(a.get_json("/admin/namespaces")["namespaces"], json!([]));
    assert_eq!(expect(201, a.send(put(KEY, "7"))).header("dunlin-revision"), None);
}

#[test]
fn counter_type_of_all_keys_can_be_removed() {
    let (_cluster, node) = single_node(&[]);
    run(&node, &["namespace", "set", "", "--type", "counter"]).unwrap();
    expect(200, node.send(increment(KEY)));
    assert!(run(&node, &["namespace", "set", "", "--unset", "type"]).unwrap_err().contains(KEY));
    expect_problem(409, "namespace_not_empty", node.send(remove("")));
    expect(204, node.send(delete(KEY)));
    run(&node, &["namespace", "set", "", "--unset", "type"]).unwrap();
    expect(201, node.send(with_header(put(KEY, "text"), "if-none-match", "*")));
    assert_eq!(value(node.send(get(KEY))), "text");
}

#[test]
fn change_is_completed_with_all_settings_after_its_client_has_disconnected() {
    let (_cluster, [a, b, _c]) = start(&[]);
    // This waits until the nodes are connected.
    expect(200, set(&a, "other/", &json!({"partition_segments": 1})));
    let version = |node: &Node| node.get_json("/cluster")["layout_version"].as_u64().unwrap();
    let before = version(&a);
    let body = json!({"partition_segments": 1, "ttl_ms": 600_000, "max_bytes": 1000}).to_string();
    let address = a.url().replace("http://", "");
    let mut client = TcpStream::connect(&address).unwrap();
    write!(
        client,
        "PUT /admin/namespaces/t/ HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    wait_for("the freeze", || (version(&a) > before).then_some(()));
    drop(client);
    let written =
        wait_for("the end of the freeze", || Some(a.send(put(KEY, "x"))).filter(|response| response.status != 503));
    assert!(expect(201, written).header("dunlin-expires-at").is_some());
    let expected = json!({"prefix": "t/", "partition_segments": 1, "ttl_ms": 600_000, "max_bytes": 1000});
    assert_eq!(b.get_json("/admin/namespaces")["namespaces"][1], expected);
}

#[test]
fn put_that_gets_a_new_schema_also_gets_its_ttl() {
    let (_cluster, node) = single_node(&[]);
    let address = node.url().replace("http://", "");
    let mut client = TcpStream::connect(&address).unwrap();
    let headers = "Content-Length: 1\r\nExpect: 100-continue\r\nConnection: close";
    write!(client, "PUT /kv/{KEY} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n\r\n").unwrap();
    // The node requests the value once it has checked the headers.
    client.read_exact(&mut [0]).unwrap();
    expect(200, set(&node, "t/", &json!({"consistency": "strong", "ttl_ms": 600_000})));
    client.write_all(b"x").unwrap();
    client.read_to_end(&mut Vec::new()).unwrap();
    assert!(expect(200, node.send(get(KEY))).header("dunlin-expires-at").is_some());
}

#[test]
fn removal_does_not_weaken_an_inner_namespace_that_was_set_to_strong() {
    let (_cluster, node) = single_node(&[]);
    for prefix in ["t/", "t/payments/"] {
        expect(200, set(&node, prefix, &json!({"consistency": "strong"})));
    }
    expect(200, set(&node, "t/quota/", &json!({"max_bytes": 1000})));
    assert!(run(&node, &["namespace", "remove", "t/"]).unwrap_err().contains("t/payments/"));
    expect(204, node.send(remove("t/payments/")));
    expect(204, node.send(remove("t/")));
}
