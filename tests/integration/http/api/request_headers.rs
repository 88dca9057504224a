//! Headers that change the meaning of a request are honored or refused on every route.

use super::fixture::with_api;
use crate::support::requests::{expect, expect_problem, with_header};
use dunlin_client::{Method, Request};
use serde_json::json;

const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

/// Each header with a value, and the status of its refusal.
const IN_ANY_REQUEST: &[(&str, &str, u16)] = &[
    ("content-range", "bytes 2-3/4", 400),
    ("expect", "200-ok", 417),
    ("if-match", "*", 400),
    ("if-none-match", "*", 400),
    ("if-unmodified-since", DATE, 400),
    ("x-http-method-override", "MOVE", 400),
    ("dunlin-context", "a", 400),
    ("dunlin-contex", "a", 400),
    ("dunlin-meta-*", "a", 400),
    ("dunlin-transaction", "a", 400),
    ("dunlin-ttl", "1", 400),
];
const IN_WRITES: &[(&str, &str, u16)] = &[
    ("cache-control", "max-age=60", 400),
    ("content-disposition", "inline", 400),
    ("content-encoding", "gzip", 415),
    ("content-language", "en", 400),
    ("expires", DATE, 400),
    ("idempotency-key", "a", 400),
    ("if-modified-since", DATE, 400),
    ("if-range", DATE, 400),
    ("range", "bytes=0-1", 400),
];

#[test]
fn every_route_refuses_the_headers_that_it_does_not_document() {
    with_api(async |api| {
        let document = api.get("/openapi.json").await.json().unwrap();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap().iter().filter(|(method, _)| *method != "head") {
                let method: Method = method.to_uppercase().parse().unwrap();
                let in_writes = if method.is_safe() { &[] } else { IN_WRITES };
                for (name, value, status) in IN_ANY_REQUEST.iter().chain(in_writes) {
                    let is_name = |text: &serde_json::Value| text.as_str().unwrap().eq_ignore_ascii_case(name);
                    let is_documented =
                        operation["parameters"].as_array().unwrap().iter().any(|one| is_name(&one["name"]));
                    if is_documented || (path == "/kv" && *name == "dunlin-transaction") {
                        continue;
                    }
                    let request = Request::raw(method.clone(), path.replace(['{', '}'], ""));
                    let response = api.client.send(with_header(request, name, value)).await.unwrap();
                    assert_eq!(response.status, *status, "{method} {path} with {name}");
                    assert!(is_name(&response.json().unwrap()["parameter"]), "{method} {path} with {name}");
                    assert!(operation["responses"].get(status.to_string()).is_some());
                }
            }
        }
        assert_eq!(api.commands(), 0);
    });
}

#[test]
fn features_that_older_nodes_lack_are_refused_before_cluster_version_3() {
    with_api(async |api| {
        let put = |bytes| Request::put(b"k", vec![0; bytes]);
        let post = |path, body| Request::raw(Method::POST, path).json(&body);
        let headers = json!({"content-encoding": "gzip"});
        for request in [
            put(1).query("ttl", "keep"),
            with_header(put(1), "content-encoding", "gzip"),
            with_header(put(2 << 20), "cache-control", "max-age=60"),
            post("/uploads", json!({"key": "k", "headers": headers})),
            post("/txn", json!({"then": [{"op": "put", "key": "k", "value": "", "ttl": "keep"}]})),
        ] {
            let problem = expect_problem(400, "parameter_invalid", api.send(request).await);
            assert!(problem["detail"].as_str().unwrap().contains("dunlin cluster upgrade"), "{problem}");
        }
        assert_eq!(api.commands(), 0);
        // A browser adds this header to a conditional write.
        expect(201, api.send(with_header(put(1), "cache-control", "no-cache, no-store")).await);
        assert_eq!(api.get("/kv/k").await.header("vary"), Some("accept"), "the header must not be stored");
    });
}
