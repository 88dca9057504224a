//! The requests, errors and clients of queries, on one node.

use super::fixture::*;
use crate::support::dev_cluster::Cluster;
use crate::support::process::{runtime, wait_for};
use crate::support::requests::{keys, set_namespace};
use dunlin_client::{self as client, Condition, Method, Operator, Query, Request, Transaction, TransactionOptions};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use serde_json::{Value, json};

#[test]
fn queries_follow_the_rules_of_reads_and_listings() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    check_errors(&cluster);
    check_unusual_json(&cluster);
    check_siblings_and_expiry(&cluster);
    runtime().block_on(check_client(&cluster.urls[0]));
    check_access(&cluster);
}

fn check_errors(cluster: &Cluster) {
    let second = |condition: Value| json!({"where": [{"ge": "a", "lt": "b"}, condition]});
    for (query, field_path, reason) in [
        (second(json!({"field": "city", "eq": 1})), "where[1].field", "must start with a slash"),
        (second(json!({"field": "/a~2", "eq": 1})), "where[1].field", "offset 2"),
        (second(json!({"field": "/a"})), "where[1]", "no operator"),
        (second(json!({"like": "a"})), "where[1].like", "starts_with"),
        (second(json!({"lt": [1]})), "where[1].lt", "a number or a string"),
        (second(json!({"matches": "ab(c"})), "where[1].matches", "unclosed group at offset 2"),
        (second(json!({"matches": "(a{99}){99}"})), "where[1].matches", "at most 1000"),
        (json!({"where": vec![json!({"eq": "a"}); 33]}), "where", "at most 32"),
        (json!({"where": {"eq": "a"}}), "where", "list"),
        (json!({"limit": 0}), "limit", "1..1000"),
        (json!({"prefix": "a".repeat(1025)}), "prefix", "length"),
        (json!({"value": "a", "value_b64": "YQ=="}), "value", "value_b64"),
        (json!({"were": []}), "were", "unknown field"),
    ] {
        let problem = cluster.send(post("/query", &query)).json().unwrap();
        assert_eq!((&problem["status"], &problem["parameter"]), (&json!(400), &json!(field_path)), "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(reason), "{problem}");
    }
    for indexes in [json!(["", "city"]), json!(["/a", "/a"])] {
        let problem = cluster.send(set_namespace("x/", &json!({"indexes": indexes}))).json().unwrap();
        assert!(problem["status"] == 400 && problem["detail"].as_str().unwrap().contains("indexes[1]"), "{problem}");
    }
}

fn check_unusual_json(cluster: &Cluster) {
    cluster.put(b"u/a", "\u{feff}{\"n\": 89014103311118510730}".as_bytes());
    cluster.put(b"u/b", br#"{"\ud83d": 1e999, "n": 89014103311118510738}"#);
    for (indexes, plan) in [(json!([]), "scan"), (json!(["/n"]), "index")] {
        ok(&cluster.send(set_namespace("u/", &json!({"indexes": indexes}))));
        for (condition, key) in [("/n=89014103311118510730", "u/a"), ("/n=89014103311118510738", "u/b")] {
            let request = Query::default().prefix(b"u/").condition(condition.parse().unwrap()).request();
            assert_eq!(keys(&ok(&cluster.send(request.clone()))), [key]);
            let number = condition.trim_start_matches("/n=");
            let with_byte_order_mark =
                format!(r#"{}{{"prefix": "u/", "where": [{{"field": "/n", "eq": {number}}}]}}"#, '\u{feff}');
            let page = ok(&cluster.send(request.body(with_byte_order_mark)));
            assert!(keys(&page) == [key] && page["plan"] == plan, "{page}");
        }
    }
}

fn check_siblings_and_expiry(cluster: &Cluster) {
    for (prefix, conflicts) in [("s/all/", "siblings"), ("s/newest/", "newest")] {
        ok(&cluster.send(set_namespace(prefix, &json!({"conflicts": conflicts, "blind_writes": "sibling"}))));
        for value in [json!({"a": 1, "b": 1}), json!({"a": 2, "b": 2})] {
            ok(&cluster.send(put(&format!("{prefix}k"), &value)));
        }
    }
    cluster.put(b"s/binary", b"\xff");
    cluster.put(b"s/chunked", &vec![b'2'; (1 << 20) + 1]);
    ok(&cluster.send(Request::put(b"s/invalid", "NaN").header(CONTENT_TYPE, "application/json")));
    cluster.put(b"s/array", b"[1,NaN]");
    cluster.put(b"s/utf-16", b"\xff\xfe{\0}\0");
    cluster.put(b"s/untyped", br#"{"a":1,"b":NaN}"#);
    ok(&cluster.send(put("s/expired", &json!({"a": 1, "b": 1})).query("ttl", "1ms")));
    wait_for("the value to expire", || (cluster.send(Request::get(b"s/expired")).status == 404).then_some(()));
    for (indexes, plan) in [(json!([]), "scan"), (json!(["", "/a"]), "index")] {
        ok(&cluster.send(set_namespace("s/", &json!({"indexes": indexes}))));
        let find = |a: u8, b: u8| {
            let conditions = json!([{"field": "/b", "eq": b}, {"field": "/a", "eq": a}]);
            let query = json!({"prefix": "s/", "where": conditions, "allow_skipped": true});
            let page = ok(&cluster.send(post("/query", &query)));
            assert_eq!(page["plan"], plan);
            assert_eq!(page["skipped"], 5, "the chunked value and the invalid JSON");
            keys(&page)
        };
        assert_eq!(find(1, 1), ["s/all/k"], "a read shows the older sibling only under `siblings`");
        assert_eq!(find(2, 2), ["s/all/k", "s/newest/k"]);
        assert!(find(1, 2).is_empty(), "one value must satisfy all conditions");
        let empty = ok(&cluster.send(Request::raw(Method::GET, "/kv?prefix=s/&value=")));
        assert!(keys(&empty).is_empty(), "a chunked value never matches");
        let page = ok(&cluster.send(Request::raw(Method::GET, "/kv?prefix=s/&value=%FF&values=true")));
        assert_eq!(
            (keys(&page).len(), &page["items"][0]["value_b64"], &page["plan"]),
            (1, &json!("/w=="), &json!(plan))
        );
    }
    let lines = cluster.send(
        post("/query", &json!({"where": [{"contains": "2"}], "allow_skipped": true}))
            .header(ACCEPT, "application/x-ndjson"),
    );
    assert_eq!(String::from_utf8_lossy(&lines.body).lines().skip(2).collect::<String>(), r#"{"skipped":5}"#);
}

async fn check_client(url: &str) {
    let cluster = client::Cluster::connect([url]).await.unwrap();
    for key in ["strong/kept", "strong/changed", "strong/deleted"] {
        cluster.put(key.as_bytes(), r#"{"n":1}"#).await.unwrap();
    }
    let names = |found: Vec<client::Found>| found.into_iter().map(|found| found.key).collect::<Vec<_>>();
    let query = Query::default().prefix(b"strong/").condition(Condition::on_field("/n", Operator::Eq, 1)).page_size(1);
    let options = TransactionOptions { ttl: None, exclusive: Some(b"strong/".into()) };
    let transaction = Transaction::begin(&cluster, &options).await.unwrap();
    transaction.put(b"strong/added", r#"{"n":1.0}"#).await.unwrap();
    transaction.put(b"strong/changed", r#"{"n":2}"#).await.unwrap();
    transaction.delete(b"strong/deleted").await.unwrap();
    assert_eq!(names(transaction.find(&query).await.unwrap()), ["strong/added", "strong/kept"]);
    assert_eq!(names(cluster.find(&query).await.unwrap()), ["strong/changed", "strong/deleted", "strong/kept"]);
    let outside = transaction.find(&query.clone().prefix(b"s")).await.unwrap_err();
    assert!(matches!(outside, client::RequestError::Refused(problem) if problem.status == 400));
    transaction.commit().await.unwrap();
    let page = cluster.find_page(&query.with_values()).await.unwrap();
    assert!(page.plan == "scan" && page.next.is_some() && page.items[0].values == [r#"{"n":1.0}"#], "{page:?}");
}

fn check_access(cluster: &Cluster) {
    let create =
        |grant: Value| Request::raw(Method::POST, "/admin/tokens").body(json!({"grants": [grant]}).to_string());
    let with = |request: Request, token: &Value| {
        request.header(AUTHORIZATION, &format!("Bearer {}", token["token"].as_str().unwrap()))
    };
    let admin = ok(&cluster.send(create(json!({"role": "admin"}))));
    let reader = ok(&cluster.send(with(create(json!({"role": "read", "prefix": "s/all/"})), &admin)));
    let query =
        |prefix: &str| post("/query", &json!({"prefix": prefix, "start": "a", "where": [{"field": "/a", "eq": 2}]}));
    assert_eq!(keys(&ok(&cluster.send(with(query("s/all/"), &reader)))), ["s/all/k"]);
    assert_eq!(cluster.send(with(query("s/"), &reader)).status, 403);
    assert_eq!(cluster.send(with(Request::raw(Method::GET, "/kv?value=%FF"), &reader)).status, 403);
    assert_eq!(cluster.send(query("s/all/")).status, 401);
}

#[test]
fn conditions_are_parsed_from_text() {
    let on = Condition::on_field;
    for (text, expected) in [
        ("/age>=18", on("/age", Operator::Ge, json!(18))),
        ("/zip == \"0150\"", on("/zip", Operator::Eq, json!("0150"))),
        ("/full name=a = b", on("/full name", Operator::Eq, json!("a = b"))),
        ("/page contains red", on("/page", Operator::Contains, json!("red"))),
        ("/a~1b=~^1", on("/a~1b", Operator::Matches, json!("^1"))),
        ("/version^=1.2", on("/version", Operator::StartsWith, json!("1.2"))),
        ("/email exists", on("/email", Operator::Exists, json!(true))),
        ("/email exists false", on("/email", Operator::Exists, json!(false))),
        ("contains 42", Condition::on_text(Operator::Contains, "42")),
    ] {
        assert_eq!(text.parse(), Ok(expected), "{text}");
    }
    assert!(["/age", "age>1", "/a<[1]", "/a exists maybe"].iter().all(|text| text.parse::<Condition>().is_err()));
}
