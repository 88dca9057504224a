//! Watches under the server's connection limit and timeouts, and during a shutdown.

use super::fixture::{Stream, succeed, wait_for_watchers};
use crate::support::manual_cluster::{Cluster, free_port_pair};
use crate::support::process::BlockingClient;
use dunlin_client::Request;
use hyper::header::IF_NONE_MATCH;

#[test]
fn watchers_neither_block_other_clients_nor_a_shutdown() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let node = cluster.serve("a", &["--limits-max-connections", "16", "--limits-write-timeout", "1s"]);
    let url = node.wait_ready().url();
    let send = |request| node.send(request);

    // The node drops a watcher that stops reading, and the writes succeed meanwhile.
    let stalled = Stream::open(&url, "values=true", &[]);
    for key in 0..32u8 {
        succeed(send, &Request::put(&[b'A' + key], vec![b'x'; 256 << 10]));
    }
    wait_for_watchers(send, 0);
    drop(stalled);

    // At the connection limit, the oldest watchers make room.
    let mut streams: Vec<Stream> = (0..20).map(|_| Stream::open(&url, "prefix=k", &[])).collect();
    let id = streams[0].until("synced", "").id;
    assert!(streams[0].next().is_none());
    let mut newest = streams.pop().unwrap();
    drop(streams);
    succeed(send, &Request::put(b"k", "1"));
    newest.until("put", "k");

    let request = Request::get(b"k").query("wait", "10m").header(IF_NONE_MATCH, "*");
    wait_for_watchers(send, 1);
    let polling = std::thread::spawn(move || BlockingClient::new([url]).send(request));
    wait_for_watchers(send, 2);
    node.stop();
    assert_eq!(polling.join().unwrap().status, 304);
    assert!(newest.next().is_none());

    // The change log continues after a clean shutdown.
    let node = cluster.serve("a", &[]);
    let mut resumed = Stream::open(&node.wait_ready().url(), "prefix=k", &[format!("Last-Event-ID: {id}")]);
    assert_eq!([(); 2].map(|()| resumed.next().unwrap().name), ["put", "synced"]);
    drop(node);

    // The only replica was killed, so nothing proves that the cursor missed no change.
    let node = cluster.serve("a", &[]);
    let mut resumed = Stream::open(&node.wait_ready().url(), "prefix=k", &[format!("Last-Event-ID: {id}")]);
    assert_eq!([(); 3].map(|()| resumed.next().unwrap().name), ["reset", "put", "synced"]);
}
