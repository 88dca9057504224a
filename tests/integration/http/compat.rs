//! The compatibility routes on a real cluster.

use crate::support::dev_cluster::Cluster;
use crate::support::guide::run_examples;
use dunlin_client::{Method, Request, Response};
use serde_json::{Value, json};

fn with_body(method: Method, route: &str, body: &Value) -> Request {
    Request::raw(method, format!("/compat/{route}")).body(body.to_string())
}

fn get(route: &str) -> Request {
    Request::raw(Method::GET, format!("/compat/{route}"))
}

#[track_caller]
fn ok(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{response:?}");
    response.json().unwrap()
}

#[test]
fn compatibility_routes_read_write_and_check_access() {
    let cluster = Cluster::start(2, |_| {});
    run_examples(include_str!("../../../docs/guide/compatibility-routes.md"), &cluster.urls[0]);
    check_invalid_requests(&cluster);
    check_reads(&cluster);
    check_parts(&cluster);
    check_users(&cluster);
}

fn check_invalid_requests(cluster: &Cluster) {
    let in_transaction = get("get?key=a").header("dunlin-transaction".parse().unwrap(), "1");
    for (request, code) in [
        (get("get"), "key_empty"),
        (get("kv?key="), "key_empty"),
        (get("get?key=%zz"), "parameter_invalid"),
        (get("get?key=a&value=b"), "parameter_unknown"),
        (get("get?key=absent"), "not_found"),
        (get("set?key=a&value=b"), "method_not_allowed"),
        (Request::raw(Method::PUT, "/compat/set?key=absent"), "parameter_invalid"),
        (Request::raw(Method::POST, "/compat/update?key=absent&value=b"), "not_found"),
        (with_body(Method::PUT, "kv", &json!({"key": "absent", "value": 1})), "request_malformed"),
        (with_body(Method::POST, "get_value", &json!({"key": "absent"})), "not_found"),
        (in_transaction, "parameter_invalid"),
    ] {
        assert_eq!(cluster.send(request.clone()).code().as_deref(), Some(code), "{request:?}");
    }
}

fn check_reads(cluster: &Cluster) {
    let context = cluster.send(Request::get(b"conflict")).context().unwrap().to_owned();
    for value in ["old", "new"] {
        assert!(cluster.send(Request::put(b"conflict", value).context(&context).at(0)).status.is_success());
    }
    assert_eq!(ok(&cluster.send(get("get?key=conflict")))["value"], "new");
    cluster.put(b"\xff", b"\xfe");
    assert_eq!(ok(&cluster.send(get("get?key=%FF"))), json!({"key_b64": "/w==", "value_b64": "/g=="}));

    // More keys than one page of the stream has.
    let puts: Vec<Value> = (0..300).map(|n| json!({"op": "put", "key": format!("n{n}"), "value": "\""})).collect();
    ok(&cluster.send(Request::raw(Method::POST, "/batch").body(json!({"ops": puts}).to_string())));
    let all = ok(&cluster.send(get("kv")));
    assert!((0..300).all(|n| all[format!("n{n}")] == "\""), "{all}");
    assert_eq!((&all["conflict"], &all["%FF"]), (&json!("new"), &json!({"value_b64": "/g=="})));
}

fn check_parts(cluster: &Cluster) {
    let call = |route: &str, user: &str, value: &str, is_last: bool| {
        let body = json!({"key": "p", "value": value, "finish_value": is_last, "user": {"user_id": user}});
        cluster.send(with_body(Method::POST, route, &body))
    };
    // The three-byte characters cross the end of the first chunk.
    let long = "€".repeat(360_000);
    for (user, part) in [("ann", "\"a"), ("bob", "b"), ("ann", ""), ("ann", &long)] {
        ok(&call("add_value", user, part, false));
    }
    assert_eq!(call("get_value", "ann", "", false).status, 404);
    ok(&call("add_value", "ann", "z", true));
    let pieces = ok(&call("get_value", "bob", "", false))["value"].take();
    let joined: String = pieces.as_array().unwrap().iter().map(|piece| piece.as_str().unwrap()).collect();
    assert!(joined == format!("\"a{long}z") && ok(&cluster.send(get("get?key=p")))["value"] == joined);
    assert_eq!(ok(&cluster.send(get("kv")))["p"], json!({"size": joined.len(), "truncated": true}));
    cluster.put(b"p", &[long.as_bytes(), b"\xff"].concat());
    assert_eq!(ok(&call("get_value", "bob", "", false))["truncated"], true, "binary data can start as text");
    ok(&call("clear_key", "bob", "", false));
    for user in ["ann", "bob"] {
        ok(&call("add_value", user, "new", true));
        assert_eq!(ok(&call("get_value", user, "", false))["value"], json!(["new"]));
    }
}

fn check_users(cluster: &Cluster) {
    let send = |request: Request| cluster.send(request.at(0));
    let settings = json!({"password": "secret-hash", "grants": [{"role": "write", "prefix": "n1"}]});
    let administer = |name: &str, settings: &Value| {
        Request::raw(Method::PUT, format!("/admin/users/{name}")).body(settings.to_string())
    };
    let admin = json!({"password": "long-password", "grants": [{"role": "admin"}]});
    assert!(send(administer("root", &admin)).status.is_success());
    let as_root = administer("ann", &settings).header(hyper::header::AUTHORIZATION, "Basic cm9vdDpsb25nLXBhc3N3b3Jk");
    assert!(send(as_root).status.is_success());
    for route in ["add_value", "get_value", "clear_key"] {
        let status = |key: &str, user: Value| {
            send(with_body(Method::POST, route, &json!({"key": key, "value": "x", "user": user}))).status
        };
        let ann = |password: &str| json!({"user_id": "ann", "password_hash": password});
        assert_eq!(status("n1", Value::Null), 401, "{route}");
        assert_eq!(status("n1", ann("wrong")), 401, "{route}");
        assert_eq!(status("n2", ann("secret-hash")), 403, "{route}");
        assert_eq!(status("n1", ann("secret-hash")), 200, "{route}");
    }
}

#[test]
fn lock_has_one_holder_until_that_holder_releases_it() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let send = |method, key, id: usize| {
        cluster.send(Request::raw(method, "/compat/lock").query("key", key).json(&json!({"ID": id.to_string()})))
    };
    let statuses = std::thread::scope(|scope| {
        [0, 1, 2, 3]
            .map(|id| scope.spawn(move || send(Method::PUT, "strong/l", id).status))
            .map(|one| one.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 409).count(), 3);
    let holder = statuses.iter().position(|status| *status == 200).unwrap();
    let refused = send(Method::DELETE, "strong/l", 9);
    assert_eq!((refused.status.as_u16(), refused.json().unwrap()), (409, json!({"ID": holder.to_string()})));
    for (method, id) in [(Method::PUT, holder), (Method::DELETE, holder), (Method::DELETE, holder), (Method::PUT, 9)] {
        assert_eq!(send(method, "strong/l", id).status, 200);
    }
    for state in ["{}", r#"{"ID": "9"}"#, r#"{"ID": "8"}"#] {
        assert!(cluster.send(Request::put(b"strong/state", state).query("ID", "9")).status.is_success());
        for method in [Method::PUT, Method::DELETE] {
            assert_eq!(send(method, "strong/state", 9).code().unwrap(), "parameter_invalid");
        }
        assert_eq!(cluster.send(Request::get(b"strong/state")).body, state);
    }
    assert_eq!(send(Method::PUT, "eventual", 9).code().unwrap(), "not_strong");
}
