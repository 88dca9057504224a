//! Comparisons with `where`, and increments with `field`.

use super::fixture::{get, post, put, value};
use crate::support::commands::succeeds;
use crate::support::dev_cluster::Cluster;
use crate::support::requests::{expect, expect_problem, set_namespace, with_header};
use dunlin_client::{Method, OneShot, Request, Transaction, TransactionOptions};
use serde_json::{Value, json};

const STOCK: &str = "\u{feff}{\r\n  \"price\": 1.10,\r\n  \"left\" : N, \"id\": 100000000000000000001\r\n}\n";

fn stock(left: &str) -> String {
    STOCK.replace('N', left)
}

fn increment(key: &str, field: &str, by: i64) -> Value {
    json!({"op": "increment", "key": key, "field": field, "by": by})
}

fn take(key: &str) -> Value {
    json!({"if": [{"key": key, "where": [{"field": "/left", "ge": 1}]}], "then": [increment(key, "/left", -1)]})
}

fn txn(cluster: &Cluster, body: &Value) -> Value {
    expect(200, cluster.send(post("/txn", body))).json().unwrap()
}

fn racing_buyers_take_exactly_the_stock(cluster: &Cluster) {
    cluster.put(b"strong/tea", stock("10").as_bytes());
    let buy = |buyer: usize| {
        let mut body = take("strong/tea");
        let order = json!({"op": "put", "key": format!("strong/order/{buyer}"), "value": "tea"});
        body["then"].as_array_mut().unwrap().push(order);
        post("/txn?timeout=30s", &body)
    };
    let outcomes = cluster.send_all((0..16).map(buy)).into_iter().map(|sent| expect(200, sent).json().unwrap());
    let mut sums: Vec<u32> =
        Vec::from_iter(outcomes.filter_map(|outcome| outcome["results"][0]["value"].as_str()?.parse().ok()));
    sums.sort();
    assert_eq!(sums, Vec::from_iter(0..10));
    assert_eq!(value(cluster.send(get("strong/tea"))), stock("0"));
    assert_eq!(txn(cluster, &take("strong/absent"))["succeeded"], false);
}

fn conditions_are_those_of_a_query(cluster: &Cluster) {
    cluster.put(b"strong/c", stock("1").as_bytes());
    let compare = |key: &str, list: &str| {
        let body = format!(r#"{{"if": [{{"key": "{key}", "where": {list}}}]}}"#);
        cluster.send(Request::raw(Method::POST, "/txn").body(body))
    };
    for (key, list, expected) in [
        ("strong/c", r#"[{"field": "/id", "eq": 100000000000000000001}, {"field": "/price", "eq": 1.1}]"#, true),
        ("strong/c", r#"[{"field": "/id", "eq": 100000000000000000000}]"#, false),
        ("strong/c", r#"[{"field": "/color", "exists": false}, {"matches": "price.: 1"}]"#, true),
        ("strong/absent", r#"[{"field": "/color", "exists": false}]"#, false),
        ("strong/absent", "[]", false),
    ] {
        assert_eq!(expect(200, compare(key, list)).json().unwrap()["succeeded"], expected, "{list}");
    }
    for (list, parameter) in [
        (r#"[{"field": "left", "ge": 1}]"#, "if[0].where[0].field"),
        (r#"[{"matches": "("}]"#, "if[0].where[0].matches"),
        (r#"{"field": "/left", "ge": 1}"#, "if[0].where"),
    ] {
        assert_eq!(expect_problem(400, "parameter_invalid", compare("strong/c", list))["parameter"], parameter);
    }
    for list in ["null", r#"[], "exists": true"#] {
        expect_problem(400, "request_malformed", compare("strong/c", list));
    }
    let large = json!({"left": 1, "text": "x".repeat(1 << 20)}).to_string();
    let encoded = with_header(put("strong/c", "{}"), "content-encoding", "br");
    for opaque in [put("strong/c", r#"{"left": 1,}"#), encoded, put("strong/c", &large)] {
        expect(204, cluster.send(opaque.query("timeout", "30s")));
        expect_problem(422, "values_skipped", cluster.send(post("/txn", &take("strong/c"))));
    }
    cluster.put(b"strong/c", &[b'x'; 600_000]);
    let many = json!(vec![json!({"contains": "x"}); 32]).to_string();
    expect_problem(413, "transaction_too_large", compare("strong/c", &many));
}

fn increment_changes_only_its_field(cluster: &Cluster, key: &str) {
    let send = |operation: Value| cluster.send(post("/txn", &json!({"then": [operation]})));
    let mut first = increment(key, "/a/b", 2);
    first["ttl"] = "1h".into();
    expect(200, send(first));
    let created = cluster.send(get(key));
    assert_eq!(created.header("content-type"), Some("application/json"));
    assert!(created.header("dunlin-expires-at").is_some());
    assert_eq!(value(created), r#"{"a":{"b":2}}"#);

    let written = with_header(put(key, &stock("9007199254740992")), "dunlin-meta-color", "red");
    let written = cluster.send(written.query("ttl", "2h"));
    let batch = json!({"ops": [increment(key, "/left", 1), increment(key, "/price", 1), increment(key, "left", 1)]});
    for _ in 0..2 {
        let results = expect(200, cluster.send(post("/batch", &batch).idempotency_key(key))).json().unwrap();
        assert_eq!(results["results"][0]["value"], "9007199254740993");
        assert_eq!(results["results"][1]["problem"]["code"], "not_incrementable");
        assert_eq!(results["results"][2]["problem"]["parameter"], "field");
    }
    for (field, by) in [("/left", i64::MAX), ("/id", 1), ("/left/a", 1)] {
        expect_problem(409, "not_incrementable", send(increment(key, field, by)));
    }
    let read = cluster.send(get(key));
    assert_eq!(read.header("dunlin-meta-color"), Some("red"));
    assert_eq!(read.header("dunlin-expires-at"), written.header("dunlin-expires-at"));
    assert_eq!(value(read), stock("9007199254740993"));
}

fn quota_limits_the_growth_but_not_the_size_of_the_document(cluster: &Cluster) {
    let document = json!({"left": 9, "text": "x".repeat(40_000)}).to_string();
    cluster.put(b"strong/q/k", document.as_bytes());
    expect(200, cluster.send(set_namespace("strong/q/", &json!({"max_bytes": 10_000_000}))));
    let recorded = post("/txn?timeout=30s", &take("strong/q/k")).idempotency_key("quota");
    assert_eq!(expect(200, cluster.send(recorded)).json().unwrap()["results"][0]["value"], "8");
    expect(200, cluster.send(set_namespace("strong/q/", &json!({"max_bytes": 1000}))));
    assert_eq!(txn(cluster, &take("strong/q/k"))["results"][0]["value"], "7");
    let growing = post("/txn", &json!({"then": [increment("strong/q/k", "/new", 1)]}));
    expect_problem(507, "quota_exceeded", cluster.send(growing));
}

async fn rust_client_takes_from_the_stock(url: &str) {
    let cluster = dunlin_client::Cluster::connect([url]).await.unwrap();
    assert_eq!(cluster.increment_field(b"strong/r", "/left", 2).await.unwrap(), 2);
    let options = TransactionOptions::default();
    let left = Transaction::run(&cluster, &options, async |open| open.increment_field(b"strong/r", "/left", -1).await);
    assert_eq!(left.await.unwrap(), 1);
    let any_left = OneShot::default().if_where(b"strong/r", &["/left>=1".parse().unwrap()]);
    let take = any_left.increment_field(b"strong/r", "/left", -1).put(b"strong/r/order", b"1").delete(b"strong/r/cart");
    assert_eq!(take.commit(&cluster).await.unwrap().results[0].value.as_deref(), Some("0"));
    assert!(!take.commit(&cluster).await.unwrap().succeeded);
}

#[test]
fn transactions_compare_and_increment_fields() {
    let cluster = Cluster::start_with_strong_namespace(3, |_| {});
    let url = cluster.urls[0].as_str();
    racing_buyers_take_exactly_the_stock(&cluster);
    conditions_are_those_of_a_query(&cluster);
    for key in ["strong/i", "eventual/i"] {
        increment_changes_only_its_field(&cluster, key);
    }
    quota_limits_the_growth_but_not_the_size_of_the_document(&cluster);
    expect(200, cluster.send(set_namespace("views/", &json!({"type": "counter"}))));
    expect_problem(409, "wrong_type", cluster.send(post("/txn", &json!({"then": [increment("views/a", "/n", 1)]}))));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(rust_client_takes_from_the_stock(url));
    assert!(succeeds(&["increment", "strong/r", "--field", "/left", "--by", "5", "--url", url]).starts_with("5\n"));
    assert_eq!(value(cluster.send(get("strong/r"))), r#"{"left":5}"#);
}
