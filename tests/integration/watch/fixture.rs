//! A watcher that reads the raw event stream, and shorthands for the requests of these tests.

use crate::support::process::{TIMEOUT, wait_for};
use dunlin_client::{Method, Request, Response};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

/// One event of a stream.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) data: Value,
}

/// A response of `/watch`. It uses HTTP/1.0, as nginx does, so the body has no chunk framing.
pub(super) struct Stream {
    reader: BufReader<TcpStream>,
    /// The status line and the headers.
    pub(super) head: String,
    /// The result of applying the events so far.
    pub(super) map: BTreeMap<String, Value>,
}

impl Stream {
    /// Requests `/watch?query` with further header lines, retrying while the nodes are still connecting.
    pub(super) fn open(url: &str, query: &str, headers: &[String]) -> Stream {
        wait_for("a node to accept a watch", || {
            let mut socket = TcpStream::connect(url.strip_prefix("http://").unwrap()).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            let headers: String = headers.iter().map(|header| header.clone() + "\r\n").collect();
            write!(socket, "GET /watch?{query} HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n").unwrap();
            let (mut reader, mut head) = (BufReader::new(socket), String::new());
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(reader.read_line(&mut head).unwrap(), 0);
            }
            Some(Stream { reader, head, map: BTreeMap::new() }).filter(|stream| stream.status() != 503)
        })
    }

    pub(super) fn status(&self) -> u16 {
        self.head.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// Returns the next event, or `None` if the node has ended the stream.
    pub(super) fn next(&mut self) -> Option<Event> {
        let (mut fields, started) = (BTreeMap::new(), std::time::Instant::now());
        while !fields.contains_key("data") {
            assert!(started.elapsed() < TIMEOUT, "only heartbeats arrived");
            let mut line = String::new();
            if self.reader.read_line(&mut line).unwrap() == 0 {
                return None;
            }
            fields.extend(line.trim_end().split_once(": ").map(|(name, text)| (name.to_owned(), text.to_owned())));
        }
        let data: Value = serde_json::from_str(&fields["data"]).unwrap();
        let key = data["key"].as_str().or(data["key_b64"].as_str()).unwrap_or_default().to_owned();
        match fields["event"].as_str() {
            "put" => _ = self.map.insert(key, data["value"].clone()),
            "delete" => _ = self.map.remove(&key),
            "reset" => self.map.clear(),
            name => assert_eq!(name, "synced"),
        }
        Some(Event { name: fields["event"].clone(), id: fields["id"].clone(), data })
    }

    /// Skips to the next event called `name`, for `key` unless that is empty.
    #[track_caller]
    pub(super) fn until(&mut self, name: &str, key: &str) -> Event {
        let is_wanted = |event: &Event| event.name == name && (key.is_empty() || event.data["key"] == key);
        std::iter::from_fn(|| self.next()).find(is_wanted).unwrap()
    }
}

/// Sends a request until it succeeds, so that neither a busy machine nor a fault fails a test.
#[track_caller]
pub(super) fn succeed(send: impl Fn(Request) -> Response, request: &Request) -> Response {
    let response = wait_for("a request to succeed", || {
        Some(send(request.clone())).filter(|response| !response.status.is_server_error())
    });
    assert!(response.status.is_success(), "{request:?}: {response:?}");
    response
}

/// Waits until the metrics of a node show `count` watchers.
#[track_caller]
pub(super) fn wait_for_watchers(send: impl Fn(Request) -> Response, count: usize) {
    wait_for("the number of watchers", || {
        let metrics = send(Request::raw(Method::GET, "/metrics"));
        String::from_utf8_lossy(&metrics.body).contains(&format!("\ndunlin_watchers {count}\n")).then_some(())
    });
}
