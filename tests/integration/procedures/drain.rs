//! The drain period of a stopping node. `tests/proxies` runs a rolling restart behind real proxies.

use crate::support::manual_cluster::{Node, make_strong, single_node};
use crate::support::process::{TIMEOUT, wait_for};
use dunlin_client::{Method, Request};
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::TcpStream;

fn start_draining(node: &Node) {
    node.signal(Signal::TERM);
    node.wait_for_log("draining");
    assert_eq!(node.send(Request::raw(Method::GET, "/readyz")).status, 503);
}

#[test]
fn draining_node_serves_until_a_second_signal_and_then_finishes_its_requests() {
    let (_cluster, mut node) = single_node(&["--limits-drain-period", "1h", "--limits-shutdown-timeout", "1h"]);
    let address = node.url().replace("http://", "");
    start_draining(&node);
    assert_eq!(node.send(Request::raw(Method::GET, "/livez")).status, 200);
    assert_eq!(node.send(Request::put(b"k", "v")).status, 201);
    let read = node.send(Request::get(b"k"));
    assert_eq!(read.body, "v");
    assert_eq!(read.headers["connection"], "close");

    let mut upload = TcpStream::connect(&address).unwrap();
    upload.set_read_timeout(Some(TIMEOUT)).unwrap();
    let head = "PUT /kv/slow HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n";
    upload.write_all(head.as_bytes()).unwrap();
    upload.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();
    node.signal(Signal::TERM);
    wait_for("the listener to close", || TcpStream::connect(&address).err());
    upload.write_all(b"v").unwrap();
    let response = std::io::read_to_string(upload).unwrap();
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(0));
}

#[test]
fn drain_lasts_until_open_transactions_have_ended() {
    let (_cluster, mut node) = single_node(&["--limits-drain-period", "1ms", "--limits-shutdown-timeout", "1h"]);
    assert!(make_strong(&node, "s/").status.is_success());
    let begun = node.send(Request::raw(Method::POST, "/transactions").body(r#"{"ttl": "1h"}"#));
    let commit = format!("{}/commit", begun.headers["location"].to_str().unwrap());
    start_draining(&node);
    node.wait_for_log("waiting for open transactions");
    assert_eq!(node.send(Request::raw(Method::POST, &commit)).status, 200);
    assert_eq!(wait_for("the node to exit", || node.exit_status()), Some(0));
}
