//! The queues of locks are in no listing and no watch, but data with the same name is.

use super::fixture::Stream;
use crate::support::commands::{send, succeeds};
use crate::support::manual_cluster::{Node, single_node};
use crate::support::requests::{expect, expect_problem, keys, set_namespace};
use dunlin_client::{Method, Request, Response};
use dunlin_model::base::Random;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn call(node: &Node, action: &str, key: &str, holder: &str) -> Response {
    let mut body = json!({"key": key, "holder": holder});
    if action == "acquire" {
        body = json!({"key": key, "holder": holder, "ttl": "1h", "wait": "50ms", "keep_place": true});
    }
    node.send(Request::raw(Method::POST, format!("/locks/{action}")).json(&body))
}

/// Takes the lock `key`, and leaves a waiter in its queue for five seconds.
fn contend(node: &Node, key: &str) {
    expect(200, call(node, "acquire", key, "holder"));
    while node.send(Request::get(format!("{key}#dunlin-queue").as_bytes())).status != 200 {
        expect(409, call(node, "acquire", key, "waiter"));
    }
}

/// Follows the cursors of a listing, and returns its keys and folders, and the sum of its counts.
fn follow(node: &Node, parameters: &[(&str, &str)]) -> (Vec<String>, u64) {
    let first = parameters.iter().fold(Request::raw(Method::GET, "/kv"), |all, (name, text)| all.query(name, text));
    let (mut names, mut count, mut request) = (Vec::new(), 0, first.clone());
    loop {
        let page = expect(200, node.send(request)).json().unwrap();
        count += page["count"].as_u64().unwrap_or(0);
        let items = page["items"].as_array().into_iter().flatten().map(|item| &item["key"]);
        let folders = page["prefixes"].as_array().into_iter().flatten();
        names.extend(items.chain(folders).map(|name| name.as_str().unwrap().to_owned()));
        let Some(cursor) = page["next"].as_str() else { return (names, count) };
        request = first.clone().query("cursor", cursor);
    }
}

#[test]
fn listings_have_all_keys_except_the_queues() {
    let (_cluster, node) = single_node(&[]);
    send(&node, set_namespace("s/", &json!({"consistency": "strong"})));
    send(&node, set_namespace("s/p/", &json!({"partition_segments": 1})));
    let mut random = Random::from_seed(1);
    for prefix in ["s/a/", "s/p/a/"] {
        let mut model = BTreeSet::new();
        for number in 0..12 {
            let key = format!("{prefix}{}/{number}", random.below(8));
            match random.below(4) {
                0 => {
                    send(&node, Request::put(format!("{key}#dunlin-queue").as_bytes(), "[]"));
                    model.insert(format!("{key}#dunlin-queue"));
                }
                1 => {
                    contend(&node, &key);
                    model.insert(key);
                }
                _ => {
                    contend(&node, &key);
                    send(&node, Request::delete(key.as_bytes()));
                }
            }
        }
        let folders = BTreeSet::from_iter(model.iter().map(|key| key[..prefix.len() + 2].to_owned()));
        let ascending = Vec::from_iter(model.iter().cloned());
        let found = node.send(Request::raw(Method::POST, "/query").json(&json!({"prefix": prefix, "where": []})));
        assert_eq!(keys(&expect(200, found).json().unwrap()), ascending);
        for limit in ["1", "2", "100"] {
            let with = |name, text| follow(&node, &[("prefix", prefix), ("limit", limit), (name, text)]);
            assert_eq!(with("values", "true").0, ascending);
            assert_eq!(with("reverse", "true").0, Vec::from_iter(model.iter().rev().cloned()));
            assert_eq!(with("count", "true").1, model.len() as u64);
            assert_eq!(with("delimiter", "/").0, Vec::from_iter(folders.iter().cloned()));
        }
    }
    send(&node, Request::put(b"e#dunlin-queue", "[]").header(hyper::header::CONTENT_TYPE, dunlin_api::LOCK_TYPE));
    assert_eq!(follow(&node, &[("prefix", "e")]).0, ["e#dunlin-queue"]);
}

/// Writes a marker, and returns the events before its own as `name key`, and its cursor.
fn events_so_far(node: &Node, stream: &mut Stream, marker: &str) -> (BTreeSet<String>, String) {
    // A commit is stored after its response, so only a later write of the same partition follows it in the change log.
    send(node, Request::put(marker.as_bytes(), ""));
    let mut events = BTreeSet::new();
    loop {
        let event = stream.next().unwrap();
        match &event.data["key"] {
            key if key == marker => return (events, event.id),
            Value::String(key) => _ = events.insert(format!("{} {key}", event.name)),
            _ => {}
        }
    }
}

#[test]
fn watch_reports_data_at_the_key_of_a_queue_but_no_queue() {
    let (_cluster, node) = single_node(&[]);
    send(&node, set_namespace("s/", &json!({"consistency": "strong", "partition_segments": 1})));
    send(&node, Request::put(b"s/a/data#dunlin-queue", "mine"));
    contend(&node, "s/a/old");
    let mut stream = Stream::open(&node.url(), "prefix=s/a/&initial=true", &[]);
    stream.until("synced", "");
    assert_eq!(Vec::from_iter(stream.map.keys()), ["s/a/data#dunlin-queue", "s/a/old"]);

    contend(&node, "s/a/new");
    expect_problem(422, "key_is_lock", node.send(Request::put(b"s/a/new#dunlin-queue", "data")));
    for key in ["s/a/old", "s/a/new"] {
        expect(200, call(&node, "release", key, "waiter"));
    }
    let (events, cursor) = events_so_far(&node, &mut stream, "s/a/first");
    assert_eq!(Vec::from_iter(events), ["put s/a/new"]);

    send(&node, Request::delete(b"s/a/data#dunlin-queue"));
    let mut resumed = Stream::open(&node.url(), "prefix=s/a/", &[format!("Last-Event-ID: {cursor}")]);
    for stream in [&mut stream, &mut resumed] {
        assert_eq!(stream.until("delete", "").data["key"], "s/a/data#dunlin-queue");
    }
}

#[test]
fn namespace_can_be_removed_once_its_listed_keys_are_deleted() {
    let (_cluster, node) = single_node(&[]);
    send(&node, set_namespace("s/", &json!({"consistency": "strong"})));
    contend(&node, "s/lock");
    succeeds(&["delete", "--prefix", "s/", "--yes", "--url", &node.url()]);
    succeeds(&["namespace", "remove", "s/", "--url", &node.url()]);
    expect(404, node.send(Request::get(b"s/lock#dunlin-queue")));
}
