//! Headers that change the meaning of a request are honored or refused on every route.

use super::fixture::with_api;
use crate::support::requests::with_header;
use dunlin_client::{Method, Request};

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
            for (method, operation) in methods.as_object().unwrap() {
                let method: Method = method.to_uppercase().parse().unwrap();
                let in_writes = if method.is_safe() { &[] } else { IN_WRITES };
                for (name, value, status) in IN_ANY_REQUEST.iter().chain(in_writes) {
                    let is_name = |text: &serde_json::Value| text.as_str().unwrap().eq_ignore_ascii_case(name);
                    let is_documented =
                        operation["parameters"].as_array().unwrap().iter().any(|one| is_name(&one["name"]))
                            || operation["description"]
                                .as_str()
                                .unwrap()
                                .to_lowercase()
                                .contains(&format!("headers `{name}`"));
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
