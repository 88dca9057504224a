//! The watches and other requests of browsers, with scoped tokens from another node.

use super::fixture::Stream;
use crate::support::dev_cluster::Cluster;
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, with_header};
use dunlin_client::{Method, Request, Response};
use serde_json::{Value, json};

fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).json(body)
}

fn bearer(token: &str, request: Request) -> Request {
    with_header(request, "authorization", &format!("Bearer {token}"))
}

#[track_caller]
fn created(response: Response, field: &str) -> String {
    expect(201, response).json().unwrap()[field].as_str().unwrap().to_owned()
}

#[test]
fn visitors_are_confined_and_separated_until_their_creator_is_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(2, |dev| _ = dev.arg("--data").arg(directory.path()));
    let new_token = |role| post("/admin/tokens", &json!({"grants": [{"role": role}]})).at(0);
    let admin = created(cluster.send(new_token("admin")), "token");
    let backend = created(cluster.send(bearer(&admin, new_token("write"))), "token");
    let create = |token: &str, role: &str, ttl: Value| {
        let body = json!({"prefix": ["a%/", "z/"], "role": role, "ttl": ttl});
        cluster.send(bearer(token, post("/auth/scoped-tokens", &body).at(0)))
    };
    let ada = created(create(&backend, "write", json!("1h")), "token");
    let eve = created(create(&backend, "write", json!(3600)), "token");
    for (role, ttl) in [("admin", "1h"), ("read", "none"), ("read", "0"), ("read", "31d")] {
        expect(400, create(&admin, role, json!(ttl)));
    }
    expect(403, create(&ada, "read", json!(1)));

    let visit = |token: &str, request: Request| cluster.send(request.query("access_token", token).at(1));
    wait_for("the creator to replicate", || (visit(&ada, Request::get(b"a%/k")).status == 404).then_some(()));
    let watch = |query: &str| Stream::open(&cluster.urls[1], &format!("{query}&access_token={ada}"), &[]);
    assert_eq!(watch("prefix=a%25/&prefix=b").status(), 403);
    let mut stream = watch("prefix=z/&prefix=a%25/k");
    expect(201, visit(&ada, with_header(Request::put(b"a%/k", "v"), "cache-control", "public, max-age=600")));
    stream.until("put", "a%/k");
    expect(201, visit(&ada, Request::put(b"a%/hasty", vec![0; 100_000]).query("timeout", "1ms")));
    let link = expect(200, visit(&ada, Request::get(b"a%/k")));
    assert_eq!(link.header("cache-control"), Some("private, no-store, no-transform"));
    assert_eq!(link.header("referrer-policy"), Some("no-referrer"));
    expect(403, visit(&ada, Request::get(ada.as_bytes())));
    let pause = json!({"exclusive": "a%/", "pause_writers": true});
    expect(403, visit(&ada, Request::raw(Method::POST, "/transactions").json(&pause)));
    for (status, is_last) in [(403, false), (200, true)] {
        let part = json!({"key": "a%/parts", "value": "x", "finish_value": is_last});
        expect(status, cluster.send(bearer(&ada, post("/compat/add_value", &part).at(1))));
    }
    expect(401, visit(&backend, Request::get(b"a%/k")));
    expect(400, visit(&ada, bearer(&backend, Request::get(b"a%/k"))));

    for (path, body) in [("/transactions", json!({"ttl": "1h"})), ("/uploads", json!({"key": "a%/k"}))] {
        let id = created(visit(&ada, post(path, &body)), "id");
        let listed = expect(200, visit(&eve, Request::raw(Method::GET, "/transactions")));
        assert_eq!(listed.json().unwrap()["transactions"], json!([]));
        let abort = Request::raw(Method::DELETE, format!("{path}/{id}"));
        expect(404, visit(&eve, abort.clone()));
        assert!(visit(&ada, abort).status.is_success());
    }

    let path = format!("/admin/tokens/{}", backend.split('_').nth(1).unwrap());
    expect(204, cluster.send(bearer(&admin, Request::raw(Method::DELETE, path).at(0))));
    assert!(stream.next().is_none());
    let ended = expect(401, visit(&ada, Request::get(b"a%/k")));
    assert_eq!(ended.header("www-authenticate"), Some("Bearer realm=\"dunlin\""));
    let log = wait_for("the audit entry", || {
        std::fs::read_to_string(directory.path().join("node2/log"))
            .ok()
            .filter(|log| log.contains("/kv/dunlin_scoped_"))
    });
    assert!(!log.contains(&ada[ada.len() - 20..]) && !log.contains(&backend), "{log}");
}

/// Returns requests that succeed in this order, and need the permission for only the strong `key`.
fn requests_for_key(key: &str) -> Vec<Request> {
    let raw = |method: Method, start: &str| Request::raw(method, format!("{start}{key}"));
    vec![
        with_header(raw(Method::PUT, "/kv/").body("{}"), "content-type", "application/json"),
        raw(Method::GET, "/kv/"),
        raw(Method::HEAD, "/kv/"),
        with_header(Request::get(key.as_bytes()).query("wait", "1ms"), "if-none-match", "*"),
        with_header(raw(Method::PATCH, "/kv/").body("{}"), "content-type", "application/merge-patch+json"),
        raw(Method::DELETE, "/kv/"),
        post("/txn", &json!({"if": [{"key": key, "exists": true}]})),
        post("/txn", &json!({"then": [{"op": "put", "key": key, "value": "v"}]})),
        post("/uploads", &json!({"key": key})),
        raw(Method::PUT, "/compat/set?value=v&key="),
        raw(Method::GET, "/compat/get?key="),
        post("/compat/add_value", &json!({"key": key, "value": "v", "finish_value": true})),
        post("/compat/clear_key", &json!({"key": key})),
        raw(Method::PUT, "/compat/lock?key=").json(&json!({"ID": "a"})),
    ]
}

#[test]
fn token_for_a_key_reaches_exactly_that_key() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let create = |mut body: Value| {
        body["role"] = json!("write");
        body["ttl"] = json!("1h");
        cluster.send(post("/auth/scoped-tokens", &body))
    };
    for invalid in [
        json!({"prefix": ""}),
        json!({"prefix": ["a/", ""]}),
        json!({"prefix_b64": ""}),
        json!({"key": ""}),
        json!({"key": "a", "subject": ""}),
        json!({"key": null}),
        json!({"key": ["a"]}),
        json!({"key": "a".repeat(1025)}),
        json!({"key": "a", "prefix": ""}),
        json!({"key": "a", "key_b64": "YQ=="}),
    ] {
        expect(400, create(invalid));
    }
    let token = created(create(json!({"key": "strong/1"})), "token");
    let send = |request: Request| cluster.send(bearer(&token, request));
    for request in requests_for_key("strong/1") {
        let response = send(request.clone());
        assert!(response.status.as_u16() < 400, "{request:?}: {response:?}");
    }
    let ranges = [
        Request::raw(Method::GET, "/kv?prefix=strong/1"),
        Request::raw(Method::GET, "/watch?prefix=strong/1"),
        Request::raw(Method::GET, "/compat/kv"),
        Request::raw(Method::POST, "/kv?prefix=strong/1").body("v"),
        post("/query", &json!({"prefix": "strong/1"})),
        post("/transactions", &json!({"exclusive": "strong/1"})),
    ];
    for request in ["strong/10", "strong/1/", "strong/"].into_iter().flat_map(requests_for_key).chain(ranges) {
        assert_eq!(send(request.clone()).status, 403, "{request:?}");
    }
    // The key is still a lock, which cannot be read.
    expect(204, send(Request::delete(b"strong/1")));
    expect(201, send(Request::put(b"strong/1", "v")));
    let ops = ["strong/1", "strong/10"].map(|key| json!({"op": "get", "key": key}));
    let batch = send(post("/batch", &json!({"ops": ops}))).json().unwrap();
    assert_eq!(batch["results"][0]["status"], 200);
    assert_eq!(batch["results"][1]["status"], 403);

    let id = created(send(post("/transactions", &json!({}))), "id");
    expect(403, send(with_header(Request::put(b"strong/10", "new"), "dunlin-transaction", &id)));
    assert!(send(with_header(Request::put(b"strong/1", "new"), "dunlin-transaction", &id)).status.is_success());
    assert!(send(Request::raw(Method::POST, format!("/transactions/{id}/commit"))).status.is_success());
    assert_eq!(&send(Request::get(b"strong/1")).body[..], b"new");

    let caller = send(Request::raw(Method::GET, "/whoami")).json().unwrap();
    assert_eq!(caller["grants"], json!([]));
    assert_eq!(caller["key_grant"], json!({"role": "write", "key": "strong/1"}));
}

#[test]
fn renewed_token_continues_the_work_of_the_expired_one() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let create = |prefixes: [&str; 2], role: &str, ttl: &str| {
        let body = json!({"prefix": prefixes, "role": role, "ttl": ttl, "subject": "ada"});
        created(cluster.send(post("/auth/scoped-tokens", &body)), "token")
    };
    let send = |token: &str, request: &Request| cluster.send(bearer(token, request.clone()));
    let increment = post("/txn", &json!({"then": [{"op": "increment", "key": "strong/ada/sum", "by": 100}]}));
    let increment = with_header(increment, "idempotency-key", "deposit");
    let starts = [
        increment.clone(),
        post("/transactions", &json!({"ttl": "1h"})),
        post("/uploads", &json!({"key": "ada/file"})),
        post("/transactions", &json!({"ttl": "1h", "exclusive": "strong/ada/held/"})),
    ];
    // On a slow machine, the token can expire too early.
    let [_, transaction, upload, _] = wait_for("a token to start everything", || {
        let first = create(["strong/ada/", "ada/"], "write", "2s");
        let responses = starts.each_ref().map(|request| send(&first, request));
        responses.iter().all(|response| response.status.is_success()).then_some(responses)
    });
    wait_for("the lock to end", || (cluster.send(Request::put(b"strong/ada/held/k", "v")).status == 201).then_some(()));

    let renewed = create(["ada/", "strong/ada/"], "write", "1h");
    expect(200, send(&renewed, &increment));
    assert_eq!(cluster.send(Request::get(b"strong/ada/sum")).body, "100");
    let validate = Request::raw(Method::POST, format!("/transactions/{}/validate", created(transaction, "id")));
    expect(404, send(&create(["ada/", "strong/ada/"], "read", "1h"), &validate));
    expect(200, send(&renewed, &validate));
    let abort = Request::raw(Method::DELETE, format!("/uploads/{}", created(upload, "id")));
    expect(204, send(&renewed, &abort));
}

#[test]
fn every_acknowledged_vote_counts_once() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let create = |prefixes: &[&str], subject: Option<&str>| {
        let body = json!({"prefix": prefixes, "role": "write", "ttl": "1h", "subject": subject});
        created(cluster.send(post("/auth/scoped-tokens", &body)), "token")
    };
    let vote = |token: &str, key: &str| {
        let increment = post("/txn", &json!({"then": [{"op": "increment", "key": "strong/room/votes"}]}));
        cluster.send(bearer(token, with_header(increment, "idempotency-key", key)))
    };
    let votes = || cluster.send(Request::get(b"strong/room/votes")).body;
    let room = ["strong/room/"];
    let ada = create(&room, Some("ada"));
    let bob = create(&room, Some("bob"));
    for token in [&ada, &bob, &create(&room, Some("ada")), &create(&["strong/room/", "hall/"], Some("bob"))] {
        expect(200, vote(token, "vote"));
    }
    assert_eq!(votes(), "2");

    let [one, other] = [(); 2].map(|()| create(&room, None));
    for _ in 0..2 {
        expect(200, vote(&one, "vote"));
        expect_problem(422, "idempotency_key_reused", vote(&other, "vote"));
    }
    assert_eq!(votes(), "3");
    for token in [&one, &other] {
        expect(200, vote(token, "auto:5be007c3d1e5a9b2"));
    }
    assert_eq!(votes(), "4");

    for (owner, stranger) in [(&ada, &bob), (&one, &other)] {
        let id = created(cluster.send(bearer(owner, post("/transactions", &json!({"ttl": "1h"})))), "id");
        let within = |token, request| cluster.send(bearer(token, with_header(request, "dunlin-transaction", &id)));
        assert!(within(owner, Request::put(b"strong/room/draft", "secret")).status.is_success());
        expect_problem(404, "transaction_not_found", within(stranger, Request::get(b"strong/room/draft")));
        let commit =
            with_header(Request::raw(Method::POST, format!("/transactions/{id}/commit")), "idempotency-key", "c");
        expect(200, cluster.send(bearer(owner, commit.clone())));
        // A 404 would tell a renewed token to run the transaction again.
        expect(504, cluster.send(bearer(stranger, commit)));
    }
}

#[test]
fn renewed_token_is_not_told_that_a_running_commit_has_failed() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let scope = json!({"prefix": "strong/", "role": "write", "ttl": "1h"});
    let [first, renewed] = [(); 2].map(|()| created(cluster.send(post("/auth/scoped-tokens", &scope)), "token"));
    let id = created(cluster.send(bearer(&first, post("/transactions", &json!({"ttl": "1h"})))), "id");
    let write = with_header(Request::put(b"strong/votes", "1"), "dunlin-transaction", &id);
    assert!(cluster.send(bearer(&first, write)).status.is_success());
    let pause = json!({"exclusive": "strong/", "pause_writers": true, "ttl": "1h"});
    let pause = created(cluster.send(post("/transactions", &pause)), "id");
    let commit = |token: &str| {
        let request = Request::raw(Method::POST, format!("/transactions/{id}/commit")).query("timeout", "50s");
        cluster.send(bearer(token, request)).status.as_u16()
    };
    assert_eq!(commit(&renewed), 404);
    std::thread::scope(|scope| {
        let running = scope.spawn(|| commit(&first));
        wait_for("the commit to begin", || (commit(&renewed) == 504).then_some(()));
        expect(204, cluster.send(Request::raw(Method::DELETE, format!("/transactions/{pause}"))));
        assert_eq!(running.join().unwrap(), 200);
    });
}
