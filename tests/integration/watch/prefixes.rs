//! One watch of several prefixes, and the `cursor` parameter.

use super::fixture::{Stream, succeed};
use crate::support::dev_cluster::Cluster;
use crate::support::requests::set_namespace;
use dunlin_client::Request;
use dunlin_core::replication::MAX_WATCHED_PREFIXES;
use serde_json::json;

/// Returns the keys in sorted order. A watch promises no order: a strong key that is stored after its commit can arrive
/// as a change between two pages of the initial listing.
fn keys_until_synced(stream: &mut Stream) -> Vec<String> {
    let events = std::iter::from_fn(|| stream.next()).take_while(|event| event.name != "synced");
    let mut keys: Vec<String> = events.map(|event| event.data["key"].as_str().unwrap().to_owned()).collect();
    keys.sort();
    keys
}

#[test]
fn watch_reports_the_keys_of_its_prefixes_once_and_resumes_only_with_them() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let send = |request| succeed(|request| cluster.send(request), &request);
    let put = |key: &str| send(Request::put(key.as_bytes(), "v"));
    let open = |query: &str, headers: &[String]| Stream::open(&cluster.urls[0], query, headers);
    send(set_namespace("p/", &json!({"partition_segments": 1})));
    for key in ["a/", "a/b/1", "b", "p/x/1", "p/y/1", "p/z/1", "strong/1"] {
        put(key);
    }
    let mut all = open("prefix=strong/&prefix=a/b/&prefix=a/&prefix=none&prefix=p/x/&prefix=a/&initial=true", &[]);
    assert_eq!(keys_until_synced(&mut all), ["a/", "a/b/1", "p/x/1", "strong/1"]);
    let mut groups = open("prefix=p/x/&prefix=p/z/&initial=true&cursor=", &[]);
    assert_eq!(keys_until_synced(&mut groups), ["p/x/1", "p/z/1"]);

    let [first, second, _] = ["p/z/2", "p/x/2", "p/z/3"].map(|key| {
        put("p/y/2");
        put(key);
        let event = groups.next().unwrap();
        assert_eq!(event.data["key"], key);
        event.id
    });
    let resumed = format!("prefix=p/z/&prefix=p/x/&initial=true&cursor={first}");
    assert_eq!(keys_until_synced(&mut open(&resumed, &[])), ["p/x/2", "p/z/3"]);
    assert_eq!(keys_until_synced(&mut open(&resumed, &[format!("Last-Event-ID: {second}")])), ["p/z/3"]);
    assert_eq!(open(&format!("{resumed}&prefix=p/y/"), &[]).status(), 400);

    let statuses = [0, 1].map(|excess| open(&"prefix=a&".repeat(MAX_WATCHED_PREFIXES + excess), &[]).status());
    assert_eq!(statuses, [200, 400]);
}
