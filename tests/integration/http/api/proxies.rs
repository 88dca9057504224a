//! Requests that have passed through a proxy or a browser.

use super::fixture::*;
use crate::support::requests::status_and_code;
use dunlin_client::{Method, Request};
use serde_json::json;

/// The ways in which nginx, Apache, Caddy and Jetty change the ETag of a compressed response.
const REWRITES: [&str; 6] = ["W/\"@\"", "\"@-gzip\"", "W/\"@-gzip\"", "\"@-br\"", "\"@-zstd\"", "\"@--gzip\""];

#[test]
fn etag_that_a_compressing_proxy_changed_still_identifies_the_state() {
    with_api(async |api| {
        api.put("/kv/k", "first").await;
        for rewrite in REWRITES {
            let tag = rewrite.replace('@', api.get("/kv/k").await.context().unwrap());
            let status = async |request: Request, name| api.send(request.header(header(name), &tag)).await.status;
            assert_eq!(status(Request::get(b"k"), "if-none-match").await, 304, "{tag}");
            assert_eq!(status(Request::get(b"k"), "if-match").await, 200, "{tag}");
            assert_eq!(status(Request::put(b"k", "v"), "if-none-match").await, 412, "{tag}");
            assert_eq!(status(Request::put(b"k", "v"), "if-match").await, 204, "{tag}");
            assert_eq!(status(Request::put(b"k", "stale"), "if-match").await, 412, "{tag}");
            assert_eq!(status(Request::delete(b"k"), "if-match").await, 412, "{tag}");

            let read = api.get("/kv/k").await;
            assert_eq!((read.status.as_u16(), &read.body[..]), (200, &b"v"[..]), "the tag is also the context");
            let list = format!("{tag}, {}", rewrite.replace('@', read.context().unwrap()));
            let batch = json!({"ops": [{"op": "put", "key": "k", "value": "w", "if_match": list}]}).to_string();
            let results = api.send(Request::raw(Method::POST, "/batch").body(batch)).await.json().unwrap();
            assert_eq!(results["results"][0]["status"], 204, "{list}");
        }
        let unknown = format!("\"{}-other\"", api.get("/kv/k").await.context().unwrap());
        let response = api.send(Request::put(b"k", "v").header(header("if-match"), &unknown)).await;
        assert_eq!(status_and_code(&response), problem(412, "precondition_failed"));
    });
}

async fn send_to_host(api: &Api, method: &str, path: &str, host: &str) -> String {
    let headers = format!("Host: {host}\r\nOrigin: http://{host}\r\nContent-Length: 0\r\nConnection: close");
    api.raw(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n")).await
}

#[test]
fn node_without_users_rejects_a_foreign_host_on_every_route_but_the_probes() {
    with_api(async |api| {
        let routes =
            dunlin_http::api().permissions().iter().map(|(method, path, _)| (*method, path.replace(['{', '}'], "")));
        for (method, path) in routes.chain([("GET", "/unknown".into()), ("TRACE", "/kv/k".into())]) {
            let response = send_to_host(&api, method, &path, "attacker.example:8101").await;
            let expected = if ["/livez", "/readyz"].contains(&path.as_str()) { "200" } else { "403" };
            assert!(response.starts_with(&format!("HTTP/1.1 {expected} ")), "{method} {path}: {response}");
            assert!(expected == "200" || method == "HEAD" || response.contains("node.allowed_hosts"), "{response}");
        }
        assert_eq!(api.commands(), 0);
    });
}

#[test]
fn only_localhost_ip_addresses_and_own_names_are_accepted() {
    with_api(async |api| {
        let accepted = ["localhost", "LocalHost.:8101", "127.0.0.1:1", "192.0.2.7", "[::1]", "[fd00::1]:8101", "n1:80"];
        let rejected =
            ["localhost.evil", "evil.localhost", "127.0.0.1.evil:1", "[evil]", "localhost:1@evil", "n1\r\nHost: evil"];
        for (hosts, status) in [(&accepted[..], "404"), (&rejected[..], "403")] {
            for host in hosts {
                let response = send_to_host(&api, "GET", "/kv/k", host).await;
                assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {response}");
            }
        }
        assert!(api.raw("GET /kv/k HTTP/1.0\r\n\r\n").await.contains(" 404 "), "a request without Host is accepted");
    });
}

#[test]
fn allowed_host_does_not_admit_a_foreign_one_on_the_same_connection() {
    with_api(async |api| {
        let allowed = "GET /kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n";
        let foreign = "GET /kv/k HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n";
        let responses = api.raw([allowed, allowed, foreign].concat()).await;
        let statuses: Vec<&str> = responses.split("HTTP/1.1 ").skip(1).map(|response| &response[..3]).collect();
        assert_eq!(statuses, ["404", "404", "403"]);
    });
}
