//! Bounds, directions, folders, counts and `order_by` over HTTP.

use super::fixture::*;
use crate::support::dev_cluster::Cluster;
use crate::support::process::dunlin;
use crate::support::requests::{expect_problem, keys, set_namespace, with_header};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

/// Returns the keys and folders of all pages, each of which has at most one.
fn names(cluster: &Cluster, mut query: Value) -> String {
    let mut names = Vec::new();
    query["limit"] = json!(1);
    loop {
        let page = ok(&cluster.send(post("/query", &query)));
        names.extend(keys(&page));
        names.extend(page["prefixes"].as_array().into_iter().flatten().map(|name| name.as_str().unwrap().to_owned()));
        if page["next"].is_null() {
            return names.join(" ");
        }
        query["cursor"] = page["next"].clone();
    }
}

#[test]
fn listings_take_bounds_a_direction_a_delimiter_and_an_order() {
    let cluster = Cluster::start(1, |_| {});
    let scores = [("k/a", json!(10)), ("k/b/1", json!(-2.5)), ("k/b/2", json!("x")), ("k/c", json!(9))];
    cluster.write_all(scores.iter().map(|(key, score)| put(key, &json!({"score": score}))));
    cluster.put(b"l\xff/1", b"");
    assert_eq!(names(&cluster, json!({"start": "k/b", "end": "k/c"})), "k/b/1 k/b/2");
    assert_eq!(names(&cluster, json!({"start": "k/b", "end": "k/c", "reverse": true})), "k/b/2 k/b/1");
    assert_eq!(names(&cluster, json!({"start": "k/c", "end": "k/b"})), "");
    assert_eq!(names(&cluster, json!({"prefix": "k/", "delimiter": "/"})), "k/a k/b/ k/c");

    let list = || Request::raw(Method::GET, "/kv");
    assert_eq!(ok(&cluster.send(list().query("count", "true"))), json!({"count": 5}));
    expect_problem(400, "request_malformed", cluster.send(list().body(r#"{"prefix": "k/"}"#)));
    let counted = ok(&cluster.send(list().query("count", "true").query("limit", "2")));
    assert!(counted["count"] == 2 && counted["next"].is_string());
    let folders = list().query("delimiter", "/");
    assert_eq!(ok(&cluster.send(folders.clone())), json!({"items": [], "prefixes": ["k/"], "prefixes_b64": ["bP8v"]}));
    let stream = with_header(folders.query("prefix", "k/").query("reverse", "true"), "accept", "application/x-ndjson");
    let body = cluster.send(stream).body;
    let lines: Vec<Value> = serde_json::Deserializer::from_slice(&body).into_iter().map(Result::unwrap).collect();
    assert_eq!([&lines[0]["key"], &lines[1]["prefix"], &lines[2]["key"]], ["k/c", "k/b/", "k/a"]);

    let top = json!({"prefix": "k/", "order_by": "/score", "reverse": true});
    ok(&cluster.send(set_namespace("k", &json!({"indexes": [""]}))));
    let problem = expect_problem(400, "parameter_invalid", cluster.send(post("/query", &top)));
    assert!(problem["detail"].as_str().unwrap().contains("`dunlin namespace set k --index /score`"));
    ok(&cluster.send(set_namespace("k", &json!({"indexes": ["/score"]}))));
    assert_eq!(names(&cluster, top), "k/b/2 k/a k/c k/b/1");
    let positive = json!({"prefix": "k/", "order_by": "/score", "where": [{"field": "/score", "gt": 0}]});
    assert_eq!(names(&cluster, positive), "k/c k/a");
}

#[test]
fn queries_report_the_values_that_they_cannot_examine() {
    let cluster = Cluster::start(1, |_| {});
    let large = put("k/b", &json!({"n": 1, "text": "x".repeat(1 << 20)}));
    let encoded = with_header(Request::put(b"k/d", "compressed"), "content-encoding", "gzip");
    cluster.write_all([put("k/a", &json!({"n": 1})), large, put("k/c", &json!({"n": 1})), encoded]);
    let skipped = |mut query: Value| {
        query["prefix"] = json!("k/");
        query["allow_skipped"] = json!(true);
        let mut sum = 0;
        loop {
            let page = ok(&cluster.send(post("/query", &query)));
            sum += page["skipped"].as_u64().unwrap_or(0);
            if page["next"].is_null() {
                return sum;
            }
            query["cursor"] = page["next"].clone();
        }
    };
    for indexes in [json!([]), json!(["/n"])] {
        ok(&cluster.send(set_namespace("k/", &json!({"indexes": indexes}))));
        assert_eq!(skipped(json!({"where": [{"field": "/n", "eq": 1}], "limit": 1})), 2);
        assert_eq!(skipped(json!({"where": [{"field": "/n", "gt": 0}], "count": true, "reverse": true})), 2);
        assert_eq!(skipped(json!({"where": [{"field": "/n", "eq": 2}], "start": "k/c"})), 1);
        assert_eq!(skipped(json!({"value": "x"})), 0);
    }
    assert_eq!(skipped(json!({"order_by": "/n", "limit": 1})), 2);
    let ones = json!([{"field": "/n", "eq": 1}]);
    for query in
        [json!({"where": ones}), json!({"where": ones, "count": true}), json!({"prefix": "k/", "order_by": "/n"})]
    {
        for accept in ["application/json", "application/x-ndjson"] {
            expect_problem(422, "values_skipped", cluster.send(with_header(post("/query", &query), "accept", accept)));
        }
    }
    for (more, status, keys) in [(None, 3, ""), (Some("--allow-skipped"), 0, "k/a\nk/c\n")] {
        let find = ["find", "--where", "/n!=null", "--url", &cluster.urls[0]];
        let output = dunlin().args(find).args(more).output().unwrap();
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(status), keys.as_bytes()));
        assert!(String::from_utf8_lossy(&output.stderr).contains("at least 2"), "{output:?}");
    }
    cluster.write_all([put("k/b", &json!({})), Request::delete(b"k/d")]);
    assert_eq!(skipped(json!({"order_by": "/n"})), 0);
}
