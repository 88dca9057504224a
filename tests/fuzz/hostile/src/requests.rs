//! Fuzz target for the bodies, headers and parameters of well-formed HTTP requests.
//!
//! A mutation of a raw request nearly always breaks its framing or its route, so the `http` target rarely reaches these
//! parsers. Here the first line of the input selects a template, and the rest fills the template's placeholder.

use super::Target;
use crate::frames::message;
use crate::http::check_response;
use crate::support::conversation::{Transcript, converse, converse_again};
use crate::support::messages::{cursor, transaction_id};
use dunlin_core::replication::{Command, Forwarding, ListMessage, Message, Options, Overlap, WatchedPrefixes};
use httparse::{EMPTY_HEADER, Status};
use serde_json::Value;

/// The value of the key `a` before each request.
const STORED: &str = r#"{"n":1,"tags":["x"]}"#;

/// Marks the place of the input in a template. If a template has none, the input is the body.
const PLACEHOLDER: &str = "{input}";

/// Stands for the id of an open upload of the key `a`.
const UPLOAD: &str = "{upload}";

/// Checks that the status is declared, that a refused request changes nothing, that peers can decode everything that an
/// accepted request makes the node send, and that ranges and `/compat` writes return the right bytes.
pub const REQUESTS: Target = Target { name: "requests", check, seeds };

struct Template {
    name: &'static str,
    /// The method and the target.
    line: &'static str,
    header: Option<&'static str>,
    /// A valid input.
    example: String,
}

struct Response {
    status: u16,
    content_range: Option<String>,
    body: Vec<u8>,
}

fn templates() -> Vec<Template> {
    let template = |name, line, header, example: &str| Template { name, line, header, example: example.into() };
    let txn = r#"{"if": [{"key": "a", "revision": 1}, {"key_b64": "YQ==", "value": "1"}, {"key": "b", "exists": true}],
        "then": [{"op": "put", "key": "a", "value_b64": "YQ==", "ttl": "5s"}], "else": [{"op": "get", "key": "a"}]}"#;
    let batch = r#"{"ops": [{"op": "put", "key": "a", "value": "1", "metadata": {"b": "c"}, "if_match": "*"}]}"#;
    let query = r#"{"prefix": "a", "limit": 5, "values": true, "where": [{"field": "/n", "ge": 1, "lt": 2.5},
        {"field": "/tags", "contains": "x", "ne": [[{"a": null}]]}, {"matches": "^.+n"}]}"#;
    let patch = r#"[{"op": "test", "path": "/n", "value": 1.0}, {"op": "copy", "from": "/n", "path": "/tags/0"}]"#;
    let upload = r#"{"key": "a", "content_type": "text/plain", "ttl": 5, "metadata": {"b": "c"}}"#;
    let pair =
        r#"{"key": "b", "value": "\u00e4", "finish_value": true, "user": {"user_id": "c", "password_hash": "d"}}"#;
    let id = transaction_id().to_string();
    vec![
        template("txn", "POST /txn", None, txn),
        template("begin", "POST /transactions", None, r#"{"ttl": "1m", "exclusive_b64": "YQ=="}"#),
        template("step", "POST /transactions/{input}", None, &format!("{id}/commit?timeout=1s")),
        template("transaction", "GET /kv/a", Some("dunlin-transaction: {input}"), &id),
        template("batch", "POST /batch", None, batch),
        template(
            "merge-patch",
            "PATCH /kv/a",
            Some("content-type: application/merge-patch+json"),
            r#"{"n": {"m": null}}"#,
        ),
        template("json-patch", "PATCH /kv/a", Some("content-type: application/json-patch+json"), patch),
        template("query", "POST /query", None, query),
        template("list", "GET /kv?{input}", None, "value=%7B%7D&start=a&limit=2"),
        template("read", "GET /kv/a?{input}", None, "wait=1s&resolve=newest&explain=true"),
        template("watch", "GET /watch?{input}", None, "prefix=a%2F&prefix=b&values=true&initial=true&cursor="),
        template(
            "resume",
            "GET /watch?prefix=k",
            Some("last-event-id: {input}"),
            &cursor().encode(&WatchedPrefixes::new(["k"])),
        ),
        template("range", "GET /kv/a", Some("range: {input}"), "bytes=2-5"),
        template(
            "if-range",
            "GET /kv/a",
            Some("range: bytes=-3\r\nif-range: {input}"),
            "Sun, 09 Sep 2001 01:46:41 GMT",
        ),
        template("upload", "POST /uploads", None, upload),
        template("part", "PUT /uploads/{upload}/{input}", None, "1?timeout=1s"),
        template("complete", "POST /uploads/{upload}/complete?{input}", None, "w=all&ttl=5s"),
        template("upload-id", "GET /uploads/{input}", None, "0123456789abcdef0123456789ABCDEF"),
        template("compat-set", "PUT /compat/set?{input}", None, "key=a+b&value=%ff"),
        template("compat-put", "PUT /compat/kv", None, pair),
        template("compat-delete", "DELETE /compat/kv", None, pair),
        template("compat-add", "POST /compat/add_value", None, pair),
        template("compat-get", "POST /compat/get_value", None, r#"{"key": "a"}"#),
        template("compat-clear", "POST /compat/clear_key", None, pair),
    ]
}

fn check(bytes: &[u8]) {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return };
    let (name, input) = (&bytes[..end], &bytes[end + 1..]);
    let Some(template) = templates().into_iter().find(|template| template.name.as_bytes() == name) else { return };
    converse(&request("PUT /kv/a", None, STORED.as_bytes()));
    let Some(request) = fill(&template, input) else { return };
    let transcript = converse_again(&request);
    check_response(&request, &transcript.bytes);
    check_forwardable(&transcript);
    let response = parse(&transcript.bytes);
    if response.status >= 400 {
        assert_eq!(send("GET /kv/a", b"").body, STORED.as_bytes(), "a refused request changed the key");
    }
    match template.name {
        "range" | "if-range" => check_range(&response),
        "compat-put" if response.status == 200 => check_stored_pair(input),
        _ => {}
    }
}

/// Returns the request, or `None` if the input would end its line.
fn fill(template: &Template, input: &[u8]) -> Option<Vec<u8>> {
    let mut line = template.line.to_owned();
    if line.contains(UPLOAD) {
        let begun: Value = serde_json::from_slice(&send("POST /uploads", br#"{"key": "a"}"#).body).unwrap();
        line = line.replace(UPLOAD, begun["id"].as_str().unwrap());
    }
    if template.header.is_none() && !line.contains(PLACEHOLDER) {
        return Some(request(&line, None, input));
    }
    let text = std::str::from_utf8(input).ok().filter(|text| !text.contains(['\r', '\n']))?;
    let header = template.header.map(|header| header.replace(PLACEHOLDER, text));
    Some(request(&line.replace(PLACEHOLDER, text), header.as_deref(), b""))
}

/// Uses HTTP/1.0, so that the body of the response is never chunked.
fn request(line: &str, header: Option<&str>, body: &[u8]) -> Vec<u8> {
    let header = header.map(|header| format!("{header}\r\n")).unwrap_or_default();
    [format!("{line} HTTP/1.0\r\nhost: a\r\n{header}content-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

fn send(line: &str, body: &[u8]) -> Response {
    parse(&converse_again(&request(line, None, body)).bytes)
}

fn parse(bytes: &[u8]) -> Response {
    let mut headers = [EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut headers);
    let Ok(Status::Complete(head)) = response.parse(bytes) else { panic!("not a response: {}", bytes.escape_ascii()) };
    let range = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-range"));
    let content_range = range.map(|header| String::from_utf8(header.value.into()).unwrap());
    Response { status: response.code.unwrap(), content_range, body: bytes[head..].into() }
}

/// A peer closes the connection after a frame that it cannot decode, so no client may be able to cause one.
fn check_forwardable(Transcript { commands, listings, .. }: &Transcript) {
    let forward =
        |command| Message::Forward { request: 1, command: Box::new(command), forwarding: Forwarding::default() };
    let list = |query| {
        Message::List(ListMessage::Request {
            request: 1,
            query: Box::new(query),
            partitions: Vec::new(),
            layout: 1,
            known: None,
        })
    };
    // Only the node that receives a read needs its overlap.
    let on_wire = |command: &Command| Command {
        options: Options { overlap: Overlap::Unknown, ..command.options },
        ..command.clone()
    };
    for sent in commands.iter().map(on_wire).map(forward).chain(listings.iter().cloned().map(list)) {
        assert_eq!(message(&rmp_serde::to_vec(&sent).unwrap()), Some(sent));
    }
}

fn check_range(Response { status, content_range, body }: &Response) {
    let size = STORED.len();
    match (status, content_range) {
        (200, None) => assert_eq!(body, STORED.as_bytes()),
        (206, Some(range)) => {
            let span = range.strip_prefix("bytes ").and_then(|range| range.strip_suffix(&format!("/{size}"))).unwrap();
            let (first, last) = span.split_once('-').unwrap();
            let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
            assert!(first <= last && *body == STORED.as_bytes()[first..=last], "{range}: {}", body.escape_ascii());
        }
        (416, Some(range)) => assert_eq!(*range, format!("bytes */{size}")),
        (400 | 431, None) => {}
        other => panic!("unexpected status and range: {other:?}"),
    }
}

/// Checks that the native API returns the pair that `/compat` has accepted.
fn check_stored_pair(body: &[u8]) {
    let pair: Value = serde_json::from_slice(body).unwrap_or_default();
    if let (Some(key), Some(value)) = (pair["key"].as_str(), pair["value"].as_str()) {
        assert_eq!(send(&format!("GET {}", dunlin_client::key_path(key.as_bytes())), b"").body, value.as_bytes());
    }
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let seed = |Template { name, example, .. }| (name.to_owned(), format!("{name}\n{example}").into_bytes());
    templates().into_iter().map(seed).collect()
}
