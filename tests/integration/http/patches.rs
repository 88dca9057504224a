//! JSON Merge Patch and JSON Patch on three real nodes.

use crate::support::dev_cluster::Cluster;
use crate::support::process::{BlockingClient, dunlin, wait_for};
use crate::support::requests::{expect, expect_problem, set_namespace, with_header};
use dunlin_client::{Method, Request, Response};
use serde_json::{Value, json};

const CLIENTS: usize = 64;

fn put(key: &str, value: &str) -> Request {
    Request::put(key.as_bytes(), value.to_owned())
}

fn patch(key: &str, patch: &str) -> Request {
    Request::patch(key.as_bytes(), patch.to_owned())
}

fn post(path: &str, body: &str) -> Request {
    Request::raw(Method::POST, path).body(body.to_owned())
}

fn read(cluster: &Cluster, key: &str) -> Response {
    expect(200, cluster.send(Request::get(key.as_bytes())))
}

fn patch_keeps_everything_else(cluster: &Cluster, key: &str) {
    expect_problem(404, "not_found", cluster.send(patch(key, "{}")));
    let first = with_header(put(key, r#"{"z":1.10,"a":[]}"#), "dunlin-meta-color", "red");
    let first = cluster.send(with_header(first, "content-type", "a/b").query("ttl", "1h"));
    let patched = expect(200, cluster.send(patch(key, r#"[{"op": "add", "path": "/a/-", "value": 1e400}]"#)));
    for response in [&patched, &read(cluster, key)] {
        assert_eq!(response.body, r#"{"z":1.10,"a":[1e400]}"#);
        assert_eq!(["content-type", "dunlin-meta-color"].map(|name| response.header(name).unwrap()), ["a/b", "red"]);
        assert_eq!(response.header("dunlin-expires-at").unwrap(), first.header("dunlin-expires-at").unwrap());
    }
    let if_match = |seen: &Response| with_header(patch(key, "{}"), "if-match", seen.header("etag").unwrap());
    expect(412, cluster.send(if_match(&first)));
    assert_eq!(expect(200, cluster.send(if_match(&patched).query("ttl", "none"))).header("dunlin-expires-at"), None);
    // The response has the value even if it has expired since.
    expect(200, cluster.send(patch(key, "{}").query("ttl", "1ms")));
    wait_for("the expiry", || (cluster.send(patch(key, "{}")).status == 404).then_some(()));
}

fn refused_patch_writes_nothing(cluster: &Cluster, key: &str) {
    // Unoptimized nodes on a busy machine need longer than the default timeout for the large values.
    let send = |request: Request| cluster.send(request.query("timeout", "30s"));
    let array_of = |bytes| json!(["x".repeat(bytes)]).to_string();
    let failing_test = r#"[{"op": "remove", "path": "/0"}, {"op": "test", "path": "/0", "value": 1}]"#;
    for (value, change, status, code) in [
        (put(key, "text"), "{}", 409, "patch_failed"),
        (with_header(put(key, "{}"), "content-encoding", "br"), "{}", 409, "patch_failed"),
        (put(key, "[1,2]"), failing_test, 409, "test_failed"),
        (put(key, "{}"), "{", 400, "request_malformed"),
        (put(key, &array_of(1 << 19)), r#"[{"op": "copy", "from": "/0", "path": "/-"}]"#, 413, "value_too_large"),
        (put(key, &array_of(1 << 20)), "{}", 413, "value_too_large"),
    ] {
        let written = send(value);
        expect_problem(status, code, send(patch(key, change)));
        let get = Request::get(key.as_bytes());
        expect(304, send(with_header(get, "if-none-match", written.header("etag").unwrap())));
    }
}

fn concurrent_patches_lose_nothing(cluster: &Cluster, key: &str) {
    expect(201, cluster.send(put(key, "{}")));
    std::thread::scope(|scope| {
        for (number, url) in cluster.urls.iter().cycle().take(CLIENTS).enumerate() {
            let request = patch(key, &format!(r#"{{"{number}": true}}"#));
            scope.spawn(move || expect(200, BlockingClient::new([url]).send(request)));
        }
    });
    assert_eq!(read(cluster, key).json().unwrap().as_object().unwrap().len(), CLIENTS);
}

fn batch_takes_json_or_its_text(cluster: &Cluster, key: &str) {
    let batch = r#"{"ops": [{"op": "put", "key": "KEY", "value": "{}"},
        {"op": "patch", "key": "KEY", "value": {"b": 1e400}},
        {"op": "patch", "key": "KEY", "value": {"b": 0}, "if_none_match": "*"},
        {"op": "patch", "key": "KEY", "patch": [{"op": "add", "path": "/a", "value": 1.10}]},
        {"op": "patch", "key": "KEY", "value": "[1]", "content_type": "application/merge-patch+json"}]}"#;
    let results = &expect(200, cluster.send(post("/batch", &batch.replace("KEY", key)))).json().unwrap()["results"];
    assert_eq!(results[2]["status"], 412);
    assert_eq!([&results[3]["value"], &results[4]["value"]], [r#"{"b":1e400,"a":1.10}"#, "[1]"]);
}

fn transaction_applies_all_patches_or_none(cluster: &Cluster) {
    cluster.write_all([put("strong/a", "[]").query("ttl", "1h"), put("strong/b", "[]")]);
    let expiry = || read(cluster, "strong/a").header("dunlin-expires-at").unwrap().to_owned();
    let first_expiry = expiry();
    let append = r#"[{"op": "add", "path": "/-", "value": 1}]"#;
    let txn = |keys: [&str; 2]| {
        let then = keys.map(|key| json!({"op": "patch", "key": key, "value": append.parse::<Value>().unwrap()}));
        cluster.send(post("/txn", &json!({"then": then}).to_string()))
    };
    expect_problem(404, "not_found", txn(["strong/a", "strong/absent"]));
    assert_eq!(expect(200, txn(["strong/a", "strong/b"])).json().unwrap()["results"][0]["value"], "[1]");
    let begin = |_| cluster.send(post("/transactions", "")).json().unwrap()["id"].as_str().unwrap().to_owned();
    let [winner, loser] = [(); 2].map(begin);
    for (id, value) in [(&winner, "[1,1]"), (&winner, "[1,1,1]"), (&loser, "[1,1]")] {
        assert_eq!(cluster.send(with_header(patch("strong/a", append), "dunlin-transaction", id)).body, value);
    }
    expect(200, cluster.send(post(&format!("/transactions/{winner}/commit"), "")));
    expect_problem(409, "transaction_conflict", cluster.send(post(&format!("/transactions/{loser}/commit"), "")));
    assert_eq!(read(cluster, "strong/a").body, "[1,1,1]");
    assert_eq!(expiry(), first_expiry);
}

fn command_has_the_exit_statuses_of_get(cluster: &Cluster) {
    let run = |change| {
        let arguments = ["patch", "command", change, "--timeout", "30s", "--url", &cluster.urls[0]];
        let output = dunlin().args(arguments).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(run("{}").0, 1);
    let first = cluster.send(put("command", "{}"));
    assert_eq!(run(r#"{"a": 1}"#), (0, r#"{"a":1}"#.into()));
    assert_eq!(run(r#"[{"op": "test", "path": "/a", "value": 2}]"#).0, 3);
    cluster.write_all([put("command", "{}").context(first.context().unwrap())]);
    assert_eq!(run("{}").0, 2);
}

fn namespace_settings_apply(cluster: &Cluster) {
    let send = |request: Request| cluster.send(request.at(0));
    cluster.write_all([put("small/k", &json!(["x".repeat(600)]).to_string())]);
    expect(200, send(set_namespace("small/", &json!({"max_bytes": 1000, "blind_writes": "reject"}))));
    let copy = || send(patch("small/k", r#"[{"op": "copy", "from": "/0", "path": "/-"}]"#));
    expect(200, copy());
    expect_problem(507, "quota_exceeded", copy());
    expect(200, send(set_namespace("counter/", &json!({"type": "counter"}))));
    expect_problem(409, "wrong_type", send(patch("counter/k", "{}")));
}

#[test]
fn patches_change_eventual_and_strong_values() {
    let cluster = Cluster::start_with_strong_namespace(3, |_| {});
    let plain_json = with_header(Request::raw(Method::PATCH, "/kv/k").body("{}"), "content-type", "application/json");
    let refused = expect(415, cluster.send(plain_json));
    assert_eq!(refused.header("accept-patch"), Some("application/merge-patch+json, application/json-patch+json"));
    for prefix in ["strong/", ""] {
        patch_keeps_everything_else(&cluster, &format!("{prefix}kept"));
        refused_patch_writes_nothing(&cluster, &format!("{prefix}refused"));
        concurrent_patches_lose_nothing(&cluster, &format!("{prefix}shared"));
        batch_takes_json_or_its_text(&cluster, &format!("{prefix}batch"));
    }
    transaction_applies_all_patches_or_none(&cluster);
    command_has_the_exit_statuses_of_get(&cluster);
    namespace_settings_apply(&cluster);
}
