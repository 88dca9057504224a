//! One-shot and interactive transactions.

use super::fixture::*;
use crate::support::manual_cluster::{Node, make_strong};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, revision, set_namespace, with_header};
use dunlin_client::{Method, Request, Response};
use serde_json::{Value, json};

#[test]
fn transactions_are_atomic_isolated_and_usable_through_every_node() {
    let (_cluster, nodes) = start(&["--node-shards", "2"]);
    expect(200, make_strong(&nodes[0], "bank/"));
    check_one_shot(&nodes);
    check_invalid_requests(&nodes[1]);
    check_nesting(&nodes);
    check_conflict_and_expiry(&nodes);
    check_exclusive(&nodes);
    check_expiry_of_listed_key(&nodes);
    check_increment_and_touch(&nodes);
    check_prefetch_and_validation(&nodes);
    check_idempotency_keys(&nodes);
    check_order_of_repeated_batch(&nodes);
    check_identity_of_a_repeat(&nodes);
    check_quota_of_outcomes(&nodes[0]);
    let admin = check_access(&nodes[0]);
    check_commit_after_lost_access(&nodes[0], &admin);
    check_exclusive_after_revocation(&nodes[0], &admin);
}

fn write(key: &str, value: &str) -> Value {
    json!({"op": "put", "key": key, "value": value})
}

fn begin(node: &Node, settings: &Value) -> String {
    expect(201, node.send(post("/transactions", settings))).json().unwrap()["id"].as_str().unwrap().to_owned()
}

fn within(id: &str, request: Request) -> Request {
    with_header(request, "dunlin-transaction", id)
}

fn step(id: &str, name: &str) -> Request {
    post(&format!("/transactions/{id}/{name}"), &Value::Null)
}

#[track_caller]
fn depth(response: Response) -> u64 {
    expect(200, response).json().unwrap()["depth"].as_u64().unwrap()
}

fn once(key: &str, request: Request) -> Request {
    with_header(request, "idempotency-key", key)
}

fn check_idempotency_keys([a, b, c]: &[Node; 3]) {
    const KEY: &str = "bank/once/key";
    let increment = json!({"op": "increment", "key": "bank/once/sum"});
    let id = begin(a, &Value::Null);
    expect(201, a.send(within(&id, put("bank/once/committed", "x"))));
    let large = "x".repeat(1 << 20);
    let requests = [
        (404, Request::patch(KEY.as_bytes(), "{}")),
        (412, with_header(put(KEY, "lost"), "if-match", "*")),
        (201, put(KEY, "{}")),
        (200, Request::patch(KEY.as_bytes(), r#"{"a":1}"#)),
        (200, post("/txn", &json!({"then": [write(KEY, &large), {"op": "get", "key": KEY}]}))),
        (204, delete(KEY)),
        (200, post("/txn", &json!({"then": [increment, write(KEY, "last")]}))),
        (200, post("/batch", &json!({"ops": [increment, increment]}))),
        (200, step(&id, "commit")),
    ];
    let mut responses = Vec::new();
    for (number, (status, request)) in requests.iter().enumerate() {
        responses.push(expect(*status, a.send(once(&number.to_string(), request.clone()))));
    }
    // Neither a full quota nor another default changes the outcome of a repeat.
    expect(200, a.send(set_namespace("bank/once/", &json!({"max_bytes": 1, "ttl_ms": 3_600_000}))));
    for (number, ((status, request), first)) in requests.into_iter().zip(responses).enumerate() {
        let repeat = expect(status, b.send(once(&format!("\"{number}\""), request.query("timeout", "10s"))));
        assert!(repeat.body == first.body, "request {number}");
        for name in ["etag", "dunlin-revision", "dunlin-expires-at"] {
            assert_eq!(repeat.header(name), first.header(name), "request {number}");
        }
    }
    expect_problem(422, "idempotency_key_reused", c.send(once("2", put(KEY, "other"))));
    let longer = json!({"ops": [increment, increment, increment]});
    expect_problem(422, "idempotency_key_reused", c.send(once("7", post("/batch", &longer))));
    assert_eq!([KEY, "bank/once/sum"].map(|key| value(c.send(get(key)))), ["last", "3"]);
    assert_eq!(listed_keys(c.send(list(""))), listed_keys(c.send(list("bank/"))));
    expect(201, a.send(put("bank/document", &large)));
    let read = json!({"then": [{"op": "get", "key": "bank/document"}, {"op": "delete", "key": KEY}]});
    expect_problem(400, "parameter_invalid", a.send(once("read", post("/txn", &read))));
    assert_eq!(value(c.send(get(KEY))), "last");
    let eventual = json!([write("eventual", "x")]);
    expect_problem(400, "not_strong", c.send(once("eventual", post("/txn", &json!({"then": eventual})))));
    let refusal = expect_problem(400, "parameter_invalid", c.send(once("a", within(&id, delete(KEY)))));
    assert_eq!(refusal["parameter"], "Idempotency-Key");
}

fn check_identity_of_a_repeat([a, b, c]: &[Node; 3]) {
    let txn = |body: &str| once("job", Request::raw(Method::POST, "/txn").body(body.to_owned()));
    expect(201, a.send(put("bank/job/order", "{}")));
    let first = r#"{"then":[{"op":"increment","key":"bank/job/sum","by":5},{"op":"put","key":"bank/job/ledger/1","value":"é"},
        {"op":"patch","key":"bank/job/order","value":"{\"a\":1,\"b\":2}"}]}"#;
    let reordered = r#"{"then": [{"by": 5, "key": "bank/job/sum", "op": "increment"},
        {"value": "\u00e9", "op": "put", "key": "bank/job/ledger/1"},
        {"key": "bank/job/order", "op": "patch", "value": {"b": 2, "a": 1}}]}"#;
    assert_eq!(expect(200, a.send(txn(first))).body, expect(200, b.send(txn(reordered))).body);
    let batch = post("/batch", &json!({"ops": [write("bank/job/other", "x")]}));
    for other in
        [txn(&first.replace("ledger/1", "ledger/2")), once("job", put("bank/job/other", "x")), once("job", batch)]
    {
        expect_problem(422, "idempotency_key_reused", c.send(other));
    }
    expect(201, a.send(once("entry", put("bank/job/entry/1", "x"))));
    expect_problem(422, "idempotency_key_reused", b.send(once("entry", put("bank/job/entry/2", "x"))));
    assert_eq!(value(c.send(get("bank/job/sum"))), "5");
    for key in ["bank/job/ledger/2", "bank/job/other", "bank/job/entry/2"] {
        expect(404, c.send(get(key)));
    }
}

fn check_quota_of_outcomes(node: &Node) {
    expect(201, node.send(put("bank/tenant/value", &"x".repeat(30_000))));
    expect(200, node.send(set_namespace("bank/tenant/", &json!({"max_bytes": 1 << 20}))));
    let read =
        json!({"then": [{"op": "get", "key": "bank/tenant/value"}, {"op": "delete", "key": "bank/tenant/none"}]});
    let send = |number: usize| node.send(once(&format!("tenant-{number}"), post("/txn", &read)));
    let accepted = (0..40).take_while(|number| send(*number).status == 200).count();
    assert!((10..40).contains(&accepted), "{accepted}");
    assert_eq!(expect_problem(507, "quota_exceeded", send(accepted))["parameter"], "Idempotency-Key");
    expect(200, send(0));
    expect(200, node.send(post("/txn", &read)));
    let deleting = begin(node, &json!({}));
    expect(204, node.send(within(&deleting, delete("bank/tenant/none"))));
    expect_problem(507, "quota_exceeded", node.send(once("commit", step(&deleting, "commit"))));
    assert_eq!(depth(node.send(step(&deleting, "commit"))), 0);
    expect(201, node.send(once("neighbor", put("bank/neighbor", "x"))));
}

fn check_order_of_repeated_batch([a, b, _]: &[Node; 3]) {
    const KEY: &str = "bank/order/key";
    let absent = json!({"op": "delete", "key": KEY, "if_match": "*"});
    let batch = json!({"ops": [absent, write(KEY, "first"), {"op": "delete", "key": KEY, "if_none_match": "*"}]});
    let statuses = |node: &Node| {
        let body = expect(200, node.send(once("order", post("/batch", &batch)))).json().unwrap();
        Vec::from_iter(body["results"].as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()))
    };
    expect(200, a.send(set_namespace("bank/order/", &json!({"blind_writes": "reject"}))));
    assert_eq!(statuses(a), [412, 428, 428]);
    expect(200, a.send(set_namespace("bank/order/", &json!({"blind_writes": "overwrite"}))));
    assert_eq!(statuses(b), [412, 201, 412]);
}

fn check_one_shot([a, b, c]: &[Node; 3]) {
    let before = revision(&a.send(put("bank/a", "10")));
    let transfer = json!({
        "if": [{"key": "bank/a", "value": "10"}, {"key": "bank/a", "revision": before}, {"key": "bank/b", "exists": false}],
        "then": [write("bank/a", "7"), write("bank/b", "3")],
        "else": [{"op": "get", "key": "bank/a"}, {"op": "get", "key": "bank/none"}],
    });
    let first = expect(200, b.send(post("/txn", &transfer))).json().unwrap();
    assert_eq!(
        [&first["succeeded"], &first["results"][0]["status"], &first["results"][1]["status"]],
        [&json!(true), &json!(204), &json!(201)]
    );
    let read = c.send(get("bank/b"));
    assert_eq!(first["results"][1]["revision"], revision(&read));
    assert_eq!(value(read), "3");
    let second = expect(200, c.send(post("/txn", &transfer))).json().unwrap();
    assert_eq!(
        [&second["succeeded"], &second["results"][0]["value"], &second["results"][1]["status"]],
        [&json!(false), &json!("7"), &json!(404)]
    );
}

fn check_invalid_requests(node: &Node) {
    let with = |operation: Value| post("/txn", &json!({"then": [write("bank/a", "lost"), operation]}));
    let detail = expect_problem(400, "not_strong", node.send(with(write("other/key", "x"))))["detail"].to_string();
    assert!(detail.contains("dunlin namespace set 'other/' --consistency strong"), "{detail}");
    expect_problem(400, "request_malformed", node.send(with(json!({"op": "put", "key": "bank/b"}))));
    expect_problem(
        400,
        "request_malformed",
        node.send(with(json!({"op": "delete", "key": "bank/b", "if_match": "*"}))),
    );
    expect_problem(413, "value_too_large", node.send(with(write("bank/b", &"x".repeat((1 << 20) + 1)))));
    let many: Vec<Value> = (0..129).map(|number| write(&format!("bank/{number}"), "x")).collect();
    expect_problem(413, "transaction_too_large", node.send(post("/txn", &json!({"then": many}))));
    expect_problem(400, "request_malformed", node.send(post("/txn", &json!({"if": [{"key": "bank/a"}]}))));
    expect_problem(400, "request_malformed", node.send(post("/transactions", &json!({"tll": "1s"}))));
    expect_problem(404, "transaction_not_found", node.send(within("unknown", put("bank/a", "lost"))));
    expect(405, node.send(Request::raw(Method::GET, "/transactions/x/commit")));
    assert_eq!(value(node.send(get("bank/a"))), "7");
}

fn check_nesting([a, b, c]: &[Node; 3]) {
    let id = &begin(a, &Value::Null);
    expect(204, b.send(within(id, put("bank/a", "outer"))));
    assert_eq!(depth(c.send(step(id, "begin"))), 2);
    expect(204, c.send(within(id, delete("bank/a"))));
    expect(404, a.send(within(id, get("bank/a"))));
    assert_eq!(depth(b.send(step(id, "rollback"))), 1);
    assert_eq!(value(c.send(within(id, get("bank/a")))), "outer");
    assert_eq!(depth(c.send(step(id, "begin"))), 2);
    expect(200, b.send(within(id, post("/batch", &json!({"ops": [write("bank/b", "inner")]})))));
    assert_eq!([value(a.send(get("bank/a"))), value(a.send(get("bank/b")))], ["7", "3"]);
    expect_problem(400, "not_strong", a.send(within(id, put("other", "x"))));
    expect(400, a.send(within(id, list("bank/"))));
    let open = b.get_json("/transactions");
    assert_eq!([&open["transactions"][0]["id"], &open["transactions"][0]["depth"]], [&json!(id), &json!(2)]);
    assert_eq!([depth(b.send(step(id, "commit"))), depth(c.send(step(id, "commit")))], [0, 0]);
    assert_eq!([value(c.send(get("bank/a"))), value(c.send(get("bank/b")))], ["outer", "inner"]);
    expect_problem(404, "transaction_not_found", a.send(within(id, get("bank/a"))));
}

fn check_conflict_and_expiry([a, b, c]: &[Node; 3]) {
    let id = &begin(b, &Value::Null);
    expect(200, a.send(within(id, get("bank/a"))));
    expect(204, a.send(within(id, put("bank/b", "lost"))));
    expect(204, c.send(put("bank/a", "changed")));
    for node in [a, c] {
        expect_problem(409, "transaction_conflict", node.send(step(id, "commit")));
    }
    assert_eq!(value(b.send(get("bank/b"))), "inner");
    let brief = begin(c, &json!({"ttl": "50ms"}));
    let open = || a.get_json("/transactions")["transactions"].clone();
    wait_for("the transaction to expire", || (open() == json!([])).then_some(()));
    expect_problem(404, "transaction_not_found", a.send(step(&brief, "commit")));
}

fn check_exclusive([a, b, c]: &[Node; 3]) {
    let id = &begin(a, &json!({"exclusive": "bank/"}));
    let refused = b.send(put("bank/new", "lost"));
    assert_eq!(refused.header("retry-after"), Some("1"));
    expect_problem(423, "locked", refused);
    expect_problem(423, "locked", c.send(post("/txn", &json!({"then": [write("bank/a", "lost")]}))));
    assert_eq!(value(c.send(get("bank/a"))), "changed");
    expect(201, b.send(within(id, put("bank/c", "x"))));
    expect(204, b.send(within(id, delete("bank/a"))));
    assert_eq!(listed_keys(c.send(within(id, list("bank/")))), ["bank/b", "bank/c"]);
    assert_eq!(listed_keys(c.send(list("bank/"))), ["bank/a", "bank/b"]);
    assert_eq!(depth(c.send(step(id, "commit"))), 0);
    assert_eq!(listed_keys(b.send(list("bank/"))), ["bank/b", "bank/c"]);
    expect(201, b.send(put("bank/new", "x")));
}

fn check_expiry_of_listed_key([a, b, _]: &[Node; 3]) {
    // On a slow machine the key can expire before it is listed, so the attempt is repeated with a longer TTL.
    let mut ttl_ms = 500;
    let id = &wait_for("a listing with the expiring key", || {
        ttl_ms *= 2;
        expect(201, a.send(put("bank/lease/a", "x").query("ttl", &format!("{ttl_ms}ms"))));
        let id = begin(a, &json!({"exclusive": "bank/lease/", "ttl": "10m"}));
        if listed_keys(b.send(within(&id, list("bank/lease/")))).is_empty() {
            assert_eq!(depth(a.send(step(&id, "rollback"))), 0);
            return None;
        }
        Some(id)
    });
    expect(201, b.send(within(id, put("bank/lease/b", "x"))));
    wait_for("the key to expire", || (b.send(get("bank/lease/a")).status == 404).then_some(()));
    expect_problem(409, "transaction_conflict", a.send(step(id, "commit")));
}

/// Turns authentication on, and returns an admin token.
fn check_access(node: &Node) -> String {
    let by = |token: &str, request| node.send(with_header(request, "authorization", &format!("Bearer {token}")));
    let create =
        |grant: Value| Request::raw(Method::POST, "/admin/tokens").body(json!({"grants": [grant]}).to_string());
    let secret = |response| expect(201, response).json().unwrap()["token"].as_str().unwrap().to_owned();
    let admin = &secret(node.send(create(json!({"role": "admin"}))));
    let [owner, other] = &[(); 2].map(|()| secret(by(admin, create(json!({"role": "write", "prefix": "bank/own/"})))));
    for forbidden in [json!({"if": [{"key": "bank/b", "exists": true}]}), json!({"else": [write("bank/b", "lost")]})] {
        expect(403, by(owner, post("/txn", &forbidden)));
    }
    expect(201, by(owner, once("same", put("bank/own/once", "1"))));
    expect(204, by(other, once("same", delete("bank/own/once"))));
    expect(403, by(owner, post("/transactions", &json!({"exclusive": "bank/"}))));
    let begun = expect(201, by(owner, post("/transactions", &Value::Null))).json().unwrap();
    let id = begun["id"].as_str().unwrap();
    let abort = || Request::raw(Method::DELETE, format!("/transactions/{id}"));
    expect(403, by(owner, within(id, get("bank/b"))));
    for (token, request) in
        [(other, within(id, put("bank/own/key", "x"))), (other, abort()), (admin, step(id, "commit"))]
    {
        expect_problem(404, "transaction_not_found", by(token, request));
    }
    let open = |token: &String| {
        by(token, Request::raw(Method::GET, "/transactions")).json().unwrap()["transactions"].as_array().unwrap().len()
    };
    assert_eq!([owner, other, admin].map(open), [1, 0, 1]);
    expect(204, by(admin, abort()));
    expect_problem(404, "transaction_not_found", by(owner, step(id, "commit")));
    admin.clone()
}

fn check_commit_after_lost_access(node: &Node, admin: &str) {
    let by_admin = |request| node.send(with_header(request, "authorization", &format!("Bearer {admin}")));
    // The header holds "ann:long enough".
    let by_user = |request| node.send(with_header(request, "authorization", "Basic YW5uOmxvbmcgZW5vdWdo"));
    let allow_writes = |prefix: &str| {
        let grants = json!([{"role": "read"}, {"role": "write", "prefix": prefix}]);
        let user = json!({"password": "long enough", "grants": grants});
        expect(204, by_admin(Request::raw(Method::PUT, "/admin/users/ann").body(user.to_string())));
    };
    allow_writes("bank/ann/");
    let [kept, lost] = ["bank/ann/kept", "bank/ann/lost"].map(|key| {
        let begun = expect(201, by_user(post("/transactions", &json!({"ttl": "10m"})))).json().unwrap();
        let id = begun["id"].as_str().unwrap().to_owned();
        expect(201, by_user(within(&id, put(key, "x"))));
        id
    });
    allow_writes("bank/ann/kept");
    expect_problem(403, "forbidden", by_user(step(&lost, "commit")));
    expect(404, by_user(get("bank/ann/lost")));
    assert_eq!(depth(by_user(step(&kept, "commit"))), 0);
}

fn check_exclusive_after_revocation(node: &Node, admin: &str) {
    let by = |token: &str, request| node.send(with_header(request, "authorization", &format!("Bearer {token}")));
    let create = Request::raw(Method::POST, "/admin/tokens").body(json!({"grants": [{"role": "write"}]}).to_string());
    let created = expect(201, by(admin, create)).json().unwrap();
    let [token, id] = ["token", "id"].map(|field| created[field].as_str().unwrap());
    expect(201, by(token, post("/transactions", &json!({"exclusive": "bank/held/", "ttl": "1h"}))));
    expect_problem(423, "locked", by(admin, put("bank/held/a", "x")));
    expect(204, by(admin, Request::raw(Method::DELETE, format!("/admin/tokens/{id}"))));
    wait_for("the prefix to be released", || (by(admin, put("bank/held/a", "x")).status == 201).then_some(()));
}

fn check_increment_and_touch([a, b, c]: &[Node; 3]) {
    let batch = |operation: Value| post("/batch", &json!({"ops": [operation]}));
    let result = |response: Response| expect(200, response).json().unwrap()["results"][0].take();
    let increment = |by: i64| json!({"op": "increment", "key": "bank/count", "by": by, "ttl": "1h"});
    let touch = |ttl: &str| batch(json!({"op": "touch", "key": "bank/count", "ttl": ttl}));
    assert_eq!(result(a.send(touch("1m")))["status"], 404);
    expect(400, a.send(batch(json!({"op": "increment", "key": "bank/count", "by": null}))));
    let [created, counted] = [5, -7].map(|by| result(b.send(batch(increment(by)))));
    assert_eq!([&created["value"], &counted["value"]], ["5", "-2"]);
    assert_eq!(created["expires_at"].as_str().unwrap(), counted["expires_at"]);
    let overflow = json!({"then": [write("bank/unwritten", "x"), increment(i64::MIN)]});
    expect_problem(409, "not_incrementable", c.send(post("/txn", &overflow)));
    expect(404, c.send(get("bank/unwritten")));
    assert_eq!(result(c.send(touch("none")))["revision"], counted["revision"]);
    let read = result(a.send(batch(json!({"op": "get", "key": "bank/count"}))));
    assert_eq!([&read["context"], &read["expires_at"]], [&counted["context"], &Value::Null]);
    let id = &begin(a, &Value::Null);
    assert_eq!([1, 2].map(|by| result(b.send(within(id, batch(increment(by)))))["value"].take()), ["-1", "1"]);
    assert_eq!(value(c.send(get("bank/count"))), "-2");
    assert_eq!(depth(c.send(step(id, "commit"))), 0);
    assert_eq!(value(c.send(get("bank/count"))), "1");
    let id = &begin(a, &Value::Null);
    let eventual = within(id, batch(json!({"op": "increment", "key": "other"})));
    assert_eq!(result(a.send(eventual))["problem"]["code"], "not_strong");
    assert_eq!(depth(a.send(step(id, "rollback"))), 0);
}

fn check_prefetch_and_validation([a, b, _]: &[Node; 3]) {
    let set =
        |value| expect(200, b.send(post("/txn", &json!({"then": [write("bank/x", value), write("bank/y", value)]}))));
    for (settings, second, status) in
        [(json!({}), "2", 409), (json!({"prefetch": [{"key": "bank/x"}, {"key": "bank/y"}]}), "1", 200)]
    {
        set("1");
        let id = &begin(a, &settings);
        assert_eq!(value(a.send(within(id, get("bank/x")))), "1");
        assert_eq!(depth(a.send(step(id, "validate"))), 1);
        set("2");
        assert_eq!(value(a.send(within(id, get("bank/y")))), second);
        expect(status, a.send(step(id, "validate")));
        expect(status, a.send(step(id, "commit")));
    }
}
