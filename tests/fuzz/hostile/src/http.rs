//! Fuzz target: arbitrary bytes sent to the HTTP server.

use super::Target;
use crate::support::conversation::{converse, converse_again};
use dunlin_model::base::Key;
use dunlin_model::causal::{DotSet, Token, TokenSecret};
use httparse::{EMPTY_HEADER, Response, Status};
use hyper::Uri;
use serde_json::Value;
use std::sync::OnceLock;

/// Maximum number of headers in a response.
const MAX_HEADERS: usize = 64;

/// hyper rejects a malformed or oversized request with one of these statuses and no problem body, before routing.
const PARSE_ERROR_STATUSES: [u16; 3] = [400, 414, 431];

/// Every complete request gets a status that `/openapi.json` declares for its route, or is rejected as malformed. An
/// incomplete request may get no response.
pub const HTTP: Target = Target { name: "http", check, seeds };

fn check(bytes: &[u8]) {
    check_response(bytes, &converse(bytes).bytes);
}

/// Checks the response to the first request in `bytes`.
pub(crate) fn check_response(bytes: &[u8], response: &[u8]) {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS * 2];
    let mut request = httparse::Request::new(&mut headers);
    let parsed = request.parse(bytes);
    if response.is_empty() {
        // hyper closes the connection without a response when it receives the HTTP/2 preface.
        let is_http2 = bytes.starts_with(b"PRI * HTTP/2.0");
        assert!(parsed == Ok(Status::Partial) || is_http2, "no response to a complete request");
        return;
    }
    let (status, content) = first(response, request.method);
    if PARSE_ERROR_STATUSES.contains(&status) && content.is_none() {
        return;
    }
    let (Ok(Status::Complete(_)), Some(method), Some(target)) = (parsed, request.method, request.path) else {
        panic!("status {status} for a malformed request");
    };
    let target: Uri = target.parse().expect("the server accepted this target");
    let declared = declared(method, target.path());
    assert!(declared.contains(&status), "{method} {target}: status {status} is not among the declared {declared:?}");
    if let Some(problem) = content {
        assert_eq!(problem["status"], status, "{problem}");
        assert!(problem["code"].is_string() && problem["detail"].is_string(), "{problem}");
    }
}

/// Returns the status of the first final response, and its body if that is a problem. `method` is that of the request.
fn first(bytes: &[u8], method: Option<&str>) -> (u16, Option<Value>) {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut response = Response::new(&mut headers);
    let Ok(Status::Complete(head)) = response.parse(bytes) else {
        panic!("the response is not HTTP: {}", bytes.escape_ascii())
    };
    let status = response.code.unwrap();
    if status == 100 {
        return first(&bytes[head..], method);
    }
    if method == Some("HEAD") {
        // A HEAD response has a Content-Length but no body, so the next response must follow immediately.
        let rest = &bytes[head..];
        assert!(
            rest.is_empty() || rest.starts_with(b"HTTP/"),
            "the response to HEAD has a body: {}",
            rest.escape_ascii()
        );
        return (status, None);
    }
    let header = |name: &str| response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
    let length = header("content-length").and_then(|header| std::str::from_utf8(header.value).ok()?.parse().ok());
    let is_problem = header("content-type").is_some_and(|header| header.value == b"application/problem+json");
    let body = bytes[head..].get(..length.unwrap_or(0)).unwrap_or_default();
    let problem = is_problem.then(|| serde_json::from_slice(body).expect("the problem body should be JSON"));
    (status, problem)
}

/// Returns the statuses that the OpenAPI document declares for a request.
fn declared(method: &str, path: &str) -> Vec<u16> {
    static DOCUMENT: OnceLock<Value> = OnceLock::new();
    let document = DOCUMENT.get_or_init(|| {
        let response = converse_again(b"GET /openapi.json HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").bytes;
        let body = response.windows(4).position(|window| window == b"\r\n\r\n").unwrap() + 4;
        serde_json::from_slice(&response[body..]).unwrap()
    });
    // The document omits the pages for browsers, and HEAD.
    if ["/ui", "/docs", "/redoc"].iter().any(|page| path.starts_with(page)) {
        return [declared("GET", "/"), vec![304, 404, 405]].concat();
    }
    let method = if method == "HEAD" { "GET" } else { method };
    let paths = document["paths"].as_object().unwrap();
    let fits = |template: &str| match template.split_once('{') {
        // Where several templates share the prefix, each parameter is one segment. Otherwise it is the rest of the path.
        Some((prefix, _)) if paths.keys().filter(|other| other.starts_with(&format!("{prefix}{{"))).count() > 1 => {
            let fits = |(expected, given): (&str, &str)| {
                expected == given || (expected.starts_with('{') && !path.ends_with('/'))
            };
            template.matches('/').count() == path.matches('/').count()
                && template.split('/').zip(path.split('/')).all(fits)
        }
        Some((prefix, _)) => path.starts_with(prefix),
        None => path == template,
    };
    // A fixed segment takes precedence over a parameter.
    let parameters = |template: &str| template.matches('{').count();
    let min_parameters = paths.keys().filter(|template| fits(template)).map(|template| parameters(template)).min();
    let routes = paths.iter().filter(|(template, _)| fits(template) && Some(parameters(template)) == min_parameters);
    let routes: Vec<&Value> = routes.map(|(_, route)| route).collect();
    // A cross-site write gets a 403 even if no route matches.
    let forbidden = 403;
    let Some(operation) =
        routes.iter().find_map(|route| route.get(method.to_lowercase()).filter(|_| method.to_uppercase() == method))
    else {
        // With an empty parameter, the path exists only for the methods that have a handler.
        if path.contains("//") {
            return vec![404, 405, forbidden];
        }
        return if routes.is_empty() { vec![404, forbidden] } else { vec![405, forbidden] };
    };
    let declared = operation["responses"].as_object().unwrap().keys().map(|status| status.parse().unwrap());
    declared.collect()
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let token = Token { context: crate::support::messages::dot(1, 1).into(), live_hash: 5 };
    let token = token.sign(&TokenSecret::new([1; 32]), &Key::new("a").unwrap(), &DotSet::EMPTY);
    let put = "PUT /kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\nb";
    let get = "GET /kv/a HTTP/1.1\r\nhost: a\r\n";
    let batch = r#"{"ops": [{"op": "put", "key": "a", "value": "1"}, {"op": "get", "key_b64": "YQ=="}, {"op": "delete", "key": "a"}]}"#;
    let requests = [
        ("put-get", format!("{put}{get}\r\n")),
        ("post", "POST /kv HTTP/1.1\r\nhost: a\r\ncontent-type: text/plain\r\ncontent-length: 2\r\n\r\nab".into()),
        ("delete", format!("{put}DELETE /kv/a?w=all&timeout=1s HTTP/1.1\r\nhost: a\r\n\r\n")),
        ("chunked", "PUT /kv/a HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n".into()),
        ("continue", "PUT /kv/a HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\na".into()),
        (
            "siblings",
            format!(
                "{put}PUT /kv/a HTTP/1.1\r\nhost: a\r\ndunlin-context: {token}\r\ncontent-length: 1\r\n\r\nc{get}accept: multipart/mixed\r\n\r\n"
            ),
        ),
        (
            "conditions",
            format!(
                "{put}{get}if-none-match: \"{token}\"\r\n\r\nPUT /kv/a HTTP/1.1\r\nhost: a\r\nif-match: \"{token}\"\r\ndunlin-ttl: 5\r\ndunlin-meta-a: b\r\ncontent-length: 0\r\n\r\n"
            ),
        ),
        ("batch", format!("POST /batch HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{batch}", batch.len())),
        ("list", format!("{put}GET /kv?prefix=a&limit=5&values=true HTTP/1.1\r\nhost: a\r\n\r\n")),
        ("lines", format!("{put}GET /kv HTTP/1.1\r\nhost: a\r\naccept: application/x-ndjson\r\n\r\n")),
        ("ring", "GET /cluster/ring/a HTTP/1.1\r\nhost: a\r\n\r\n".into()),
        ("metrics", "GET /metrics HTTP/1.0\r\nauthorization: Basic YTpi\r\n\r\n".into()),
        (
            "namespace",
            "PUT /admin/namespaces/a HTTP/1.1\r\nhost: a\r\norigin: http://b\r\ncontent-length: 2\r\n\r\n{}".into(),
        ),
        (
            "smuggled",
            format!(
                "PUT /kv/a HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n{get}\r\n"
            ),
        ),
    ];
    requests.into_iter().map(|(name, request)| (name.to_owned(), request.into_bytes())).collect()
}
