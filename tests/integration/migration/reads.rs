//! Compares the answers of every node with the recorded ones.

use super::expected::{Answer, Expected, History};
use super::recorded::Running;
use crate::support::requests::{expect, keys, with_header};
use base64::prelude::{BASE64_STANDARD, Engine};
use dunlin_client::{Method, Request, escaped};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) fn check_key(cluster: &Running, node: usize, answer: &Answer) {
    let key = &answer.key;
    let get = Request::raw(Method::GET, answer.path());
    if answer.headers.get("content-type").is_some_and(|found| found == dunlin_api::LOCK_TYPE) {
        // Only a listing shows a lock, although release 0.4.0 returned it as a value.
        expect(422, cluster.send(node, get));
        let listed = cluster.get_json(node, &format!("/kv?prefix={key}&values=true"))["items"][0].take();
        assert_eq!(listed["revision"].to_string(), answer.headers["dunlin-revision"]);
        for field in ["value", "content_type", "modified", "expires_at"] {
            assert_eq!(listed[field], answer.siblings[0][field], "{field} of {key}");
        }
        return;
    }
    let mut siblings = answer.siblings.clone();
    for sibling in &mut siblings {
        sibling.as_object_mut().unwrap().remove("runs");
    }
    let envelope = with_header(get.clone(), "accept", "application/vnd.dunlin.siblings+json");
    let found = expect(200, cluster.send(node, envelope)).json().unwrap();
    assert_includes(&found["siblings"], &json!(siblings), key);

    let response = cluster.send(node, get);
    assert_eq!(response.status, answer.status, "{key}");
    for (name, value) in &answer.headers {
        assert_eq!(response.header(name), Some(value.as_str()), "{name} of {key}");
    }
    if let Some(value) = answer.large_value() {
        assert!(response.body == value, "the large value of {key} differs");
    }
}

/// Checks that a listing has exactly the keys with a value, and that a query uses the recorded index.
pub(super) fn check_listing_and_index(cluster: &Running, expected: &Expected) {
    let present = || expected.keys.iter().filter(|answer| !answer.siblings.is_empty());
    let decode = |answer: &Answer| escaped(&percent_encoding::percent_decode_str(&answer.key).collect::<Vec<u8>>());
    let in_oslo = present().filter(|answer| answer.siblings[0]["value"] == r#"{"city": "Oslo"}"#);
    let in_oslo: Vec<&str> = in_oslo.map(|answer| answer.key.as_str()).collect();
    let has_index = expected.namespaces.as_array().unwrap().iter().any(|one| one["prefix"] == "indexed/");
    let query = json!({"prefix": "indexed/", "where": [{"field": "/city", "eq": "Oslo"}]});
    for node in cluster.nodes() {
        assert_eq!(list(cluster, node), present().map(decode).collect());
        let page = expect(200, cluster.send(node, Request::raw(Method::POST, "/query").json(&query))).json().unwrap();
        assert_eq!(keys(&page), in_oslo);
        assert_eq!(page["plan"], if has_index { "index" } else { "scan" });
    }
}

/// Returns all keys, percent-encoded.
fn list(cluster: &Running, node: usize) -> BTreeSet<String> {
    let mut listed = BTreeSet::new();
    let mut path = "/kv?limit=1000".to_owned();
    loop {
        let page = cluster.get_json(node, &path);
        for item in page["items"].as_array().unwrap() {
            listed.insert(match item["key"].as_str() {
                Some(key) => escaped(key.as_bytes()),
                None => escaped(&BASE64_STANDARD.decode(item["key_b64"].as_str().unwrap()).unwrap()),
            });
        }
        let Some(cursor) = page["next"].as_str() else { return listed };
        path = format!("/kv?limit=1000&cursor={cursor}");
    }
}

pub(super) fn check_credentials(cluster: &Running, expected: &Expected) {
    let basic = |name: &str, password: &str| format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}")));
    let user = |name: &str| basic(name, &format!("password of {name}"));
    let [readable, other] = [&b"plain/sealed/text"[..], b"lz4/sealed"].map(Request::get);
    let cases = [
        (user("root"), [200, 200]),
        (user("reader"), [200, 403]),
        (user("removed"), [401, 401]),
        (format!("Bearer {}", expected.tokens.reader), [200, 403]),
        (format!("Bearer {}", expected.tokens.revoked), [401, 401]),
    ];
    for node in cluster.nodes() {
        assert_includes(&cluster.get_json(node, "/admin/users")["users"], &expected.users, "the users");
        assert_includes(&cluster.get_json(node, "/admin/tokens")["tokens"], &expected.listed_tokens, "the tokens");
        for (credential, statuses) in &cases {
            let found = [&readable, &other].map(|get| cluster.send_as(node, credential, get.clone()).status.as_u16());
            assert_eq!(found, *statuses, "{credential}");
        }
        expect(401, cluster.send_as(node, &basic("root", "wrong"), readable.clone()));
        expect(401, cluster.send_anonymously(node, readable.clone()));
    }
}

pub(super) fn check_namespaces(cluster: &Running, expected: &Expected) {
    for node in cluster.nodes() {
        let found = cluster.get_json(node, "/admin/namespaces");
        assert_includes(&found["namespaces"], &expected.namespaces, "the namespaces");
    }
}

pub(super) fn check_history(cluster: &Running, history: &History) {
    for node in cluster.nodes() {
        assert_includes(&changes(cluster, node, ""), &history.changes, "the history");
        let resumed = changes(cluster, node, &format!("&cursor={}", history.cursor));
        assert_includes(&resumed, &history.changes_after_cursor, "the history after the cursor");
    }
}

fn changes(cluster: &Running, node: usize, query: &str) -> Value {
    let mut changes = Vec::new();
    let mut query = query.to_owned();
    loop {
        let page = cluster.get_json(node, &format!("/changes?prefix=logged/{query}"));
        changes.extend_from_slice(page["changes"].as_array().unwrap());
        if page["more"] == false {
            changes.sort_by_key(|change| change["key"].to_string());
            return changes.into();
        }
        query = format!("&cursor={}", page["next"].as_str().unwrap());
    }
}

/// Asserts that `found` equals `recorded`, except for the fields that later releases have added to objects.
#[track_caller]
fn assert_includes(found: &Value, recorded: &Value, what: &str) {
    assert!(includes(found, recorded), "{what}:\n   found {found}\nrecorded {recorded}");
}

fn includes(found: &Value, recorded: &Value) -> bool {
    match (found, recorded) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, field)| includes(&found[name], field)),
        (Value::Array(found), Value::Array(recorded)) => {
            found.len() == recorded.len() && found.iter().zip(recorded).all(|(one, other)| includes(one, other))
        }
        _ => found == recorded,
    }
}
