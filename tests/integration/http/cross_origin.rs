//! Requests from the web pages of other origins. `tests/typescript/` repeats the main cases in a browser.

use crate::support::dev_cluster::Cluster;
use crate::support::requests::{expect, with_header};
use dunlin_client::{Method, Request};

const APP: &str = "https://app.example";
const OTHER: &str = "https://app.example.evil";
const ALLOW_ORIGIN: &str = "access-control-allow-origin";

fn start(origins: &str) -> Cluster {
    Cluster::start(1, |dev| {
        dev.env("DUNLIN_NODE_ALLOWED_ORIGINS", origins);
    })
}

fn from(origin: &str, method: Method, path: &str) -> Request {
    with_header(Request::raw(method, path), "origin", origin)
}

fn preflight(origin: &str, path: &str) -> Request {
    let request = with_header(from(origin, Method::OPTIONS, path), "access-control-request-method", "PUT");
    with_header(request, "access-control-request-headers", "authorization,dunlin-meta-a")
}

/// Returns the `Authorization` header of the new user.
fn add_user(cluster: &Cluster) -> &'static str {
    let user = r#"{"password": "secret", "grants": [{"role": "admin"}]}"#;
    assert!(cluster.send(Request::raw(Method::PUT, "/admin/users/root").body(user)).status.is_success());
    expect(401, cluster.send(Request::get(b"k")));
    "Basic cm9vdDpzZWNyZXQ="
}

#[test]
fn only_a_listed_origin_may_write_and_read_responses() {
    let cluster = start("http://localhost:5173,https://App.example/");
    let allowed = |status, request| {
        let response = expect(status, cluster.send(request));
        assert_eq!(response.header(ALLOW_ORIGIN), Some(APP));
        assert_eq!(response.header("access-control-allow-credentials"), None);
        response
    };
    allowed(201, with_header(from(APP, Method::PUT, "/kv/k").body("v"), "dunlin-meta-a", "1"));
    let read = allowed(200, from(APP, Method::GET, "/kv/k"));
    let exposed = read.header("access-control-expose-headers").unwrap();
    assert!(["etag", "dunlin-context", "dunlin-node", "dunlin-meta-a"].iter().all(|name| exposed.contains(name)));
    allowed(200, from(APP, Method::HEAD, "/watch"));
    allowed(404, from(APP, Method::GET, "/unknown"));
    allowed(403, with_header(from(APP, Method::GET, "/kv/k"), "host", "app.example"));
    assert_eq!(cluster.send(Request::get(b"k")).header("vary"), Some("accept, Origin"));
    for (status, request) in [
        (200, from(OTHER, Method::GET, "/kv/k")),
        (403, from(OTHER, Method::POST, "/kv").body("v")),
        (403, from(OTHER, Method::POST, "/kv?prefix=a/").body("v")),
        (403, preflight(OTHER, "/kv/k")),
    ] {
        assert_eq!(expect(status, cluster.send(request)).header(ALLOW_ORIGIN), None);
    }

    add_user(&cluster);
    allowed(401, from(APP, Method::GET, "/kv/k"));
    for (_, path, _) in dunlin_http::api().permissions() {
        let response = allowed(204, preflight(APP, &path.replace(['{', '}'], "")));
        assert_eq!(response.header("access-control-allow-methods"), Some("PUT"));
        assert_eq!(response.header("access-control-allow-headers"), Some("authorization,dunlin-meta-a"));
    }
}

#[test]
fn wildcard_does_not_cover_a_form_with_a_stored_password() {
    let cluster = start("*");
    let post = |content_type| with_header(from(OTHER, Method::POST, "/kv").body("1"), "content-type", content_type);
    assert_eq!(expect(201, cluster.send(post("text/plain"))).header(ALLOW_ORIGIN), Some(OTHER));
    let password = add_user(&cluster);
    expect(403, cluster.send(with_header(post("text/plain"), "authorization", password)));
    expect(201, cluster.send(with_header(post("application/json"), "authorization", password)));
}
