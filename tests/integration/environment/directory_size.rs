//! The reported size of the data directory, compared with `du`.

use crate::support::commands::succeeds;
use crate::support::manual_cluster::single_node;
use crate::support::process::wait_for;
use crate::support::requests::expect;
use dunlin_api::DirectoryBytes;
use dunlin_client::{Method, Request};
use std::process::Command;

const VALUE_BYTES: u64 = 500_000;

#[test]
fn size_of_the_directory_agrees_with_du_and_is_explained() {
    let (cluster, node) = single_node(&[]);
    let data = cluster.home().join("a/data");
    // Half of the values are overwritten. Together they fill more than half of the first segment, so the next is allocated.
    for number in 0..10_u8 {
        let value = Vec::from_iter((0..VALUE_BYTES).map(|_| rand::random::<u8>()));
        expect(if number < 5 { 201 } else { 204 }, node.send(Request::put(&[b'a' + number % 5], value)));
    }
    let bytes = wait_for("the size that du reports", || {
        let du = String::from_utf8(Command::new("du").arg("-sk").arg(&data).output().unwrap().stdout).unwrap();
        let du = du.split_whitespace().next()?.parse::<u64>().unwrap() << 10;
        let bytes: DirectoryBytes =
            serde_json::from_value(node.get_json("/cluster")["directory_bytes"].take()).unwrap();
        // `du` also counts the directory itself.
        (du > 64 << 20 && du.abs_diff(bytes.total) < 64 << 10 && bytes.reclaimable > VALUE_BYTES).then_some(bytes)
    });
    assert_eq!(bytes.by_kind().iter().map(|(_, bytes)| bytes).sum::<u64>(), bytes.total);
    assert!((5 * VALUE_BYTES..7 * VALUE_BYTES).contains(&bytes.live_records), "{bytes:?}");
    assert!(bytes.live_records + bytes.reclaimable < 11 * VALUE_BYTES, "{bytes:?}");
    assert!(bytes.preallocated > 64 << 20 && bytes.other > 0, "{bytes:?}");

    let status = succeeds(&["cluster", "status", "--url", &node.url()]);
    assert!(
        status.lines().any(|line| line.starts_with("data directory: ") && line.contains("preallocated")),
        "{status}"
    );
    let metrics = node.send(Request::raw(Method::GET, "/metrics")).body;
    let metrics = String::from_utf8_lossy(&metrics);
    let preallocated =
        metrics.lines().find_map(|line| line.strip_prefix("dunlin_directory_bytes{kind=\"preallocated\"} "));
    assert!(preallocated.unwrap().parse::<u64>().unwrap() > 64 << 20);
}
