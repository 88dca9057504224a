//! The Rust client's watch when its node fails. The live scenario `watch` covers partitions and layout changes.

use super::fixture::succeed;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::{TIMEOUT, runtime};
use dunlin_client::{Method, Request, Watch, WatchEvent, WatchOptions};
use std::collections::BTreeSet;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn has_watcher(node: &Node) -> bool {
    String::from_utf8_lossy(&node.send(Request::raw(Method::GET, "/metrics")).body).contains("\ndunlin_watchers 1\n")
}

#[test]
fn watch_continues_at_another_node_after_a_kill() {
    let files = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let mut nodes = Vec::from(NAMES.map(|name| files.serve(name, &[])));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    succeed(|request| nodes[0].send(request), &Request::put(b"before", "1"));
    let runtime = runtime();
    let urls: Vec<String> = nodes.iter().map(Node::url).collect();
    let mut watch = runtime.block_on(async {
        let options = WatchOptions { values: true, initial: true, after: None };
        Watch::start(&dunlin_client::Cluster::connect(urls).await.unwrap(), b"", options).await.unwrap()
    });
    let mut keys = BTreeSet::<Vec<u8>>::new();
    let mut wait_for_only = |expected: &[u8]| {
        while !keys.iter().map(Vec::as_slice).eq([expected]) {
            match runtime.block_on(async { tokio::time::timeout(TIMEOUT, watch.next()).await }).unwrap().unwrap() {
                WatchEvent::Put { key, value, .. } => {
                    assert_eq!(value.unwrap(), "1");
                    keys.insert(key.to_vec());
                }
                WatchEvent::Delete { key } => _ = keys.remove(&key[..]),
                WatchEvent::Reset => keys.clear(),
                WatchEvent::Synced | WatchEvent::Disconnected => {}
            }
        }
    };
    wait_for_only(b"before");
    drop(nodes.remove(nodes.iter().position(has_watcher).unwrap()));
    for request in [Request::delete(b"before"), Request::put(b"\xffafter", "1")] {
        succeed(|request| nodes[0].send(request), &request);
    }
    wait_for_only(b"\xffafter");
}
