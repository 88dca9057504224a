//! Sample values, and shorthands for the requests of these tests.

use crate::support::process::{TIMEOUT, wait_for};
use crate::support::requests::expect;
use bytes::Bytes;
use dunlin_client::{Method, Request, Response};
use dunlin_model::base::Random;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;

pub(super) const MIB: usize = 1 << 20;

/// Returns `size` bytes that differ for each `seed` and do not repeat.
pub(super) fn sample(seed: u64, size: usize) -> Bytes {
    let (mut random, mut bytes) = (Random::from_seed(seed), Vec::with_capacity(size + 8));
    while bytes.len() < size {
        bytes.extend_from_slice(&random.u64().to_le_bytes());
    }
    Bytes::from(bytes).slice(..size)
}

pub(super) fn get(key: &str) -> Request {
    Request::get(key.as_bytes())
}

pub(super) fn put(key: &str, value: impl Into<Bytes>) -> Request {
    Request::put(key.as_bytes(), value)
}

pub(super) fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).body(body.to_string())
}

/// Asserts the status and the body, without printing megabytes on failure.
#[track_caller]
pub(super) fn expect_bytes(status: u16, bytes: &[u8], response: Response) -> Response {
    let response = expect(status, response);
    assert!(response.body == bytes, "got {} bytes that differ from the {} expected", response.body.len(), bytes.len());
    response
}

/// Returns a metric without labels.
pub(super) fn metric(send: impl Fn(Request) -> Response, name: &str) -> u64 {
    let text = String::from_utf8(send(Request::raw(Method::GET, "/metrics")).body.to_vec()).unwrap();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap().parse().unwrap()
}

/// Waits until a node stores exactly `count` chunks and upload records.
#[track_caller]
pub(super) fn wait_for_internal_objects(send: impl Fn(Request) -> Response, count: u64) {
    wait_for(&format!("{count} internal objects"), || {
        (metric(&send, "dunlin_internal_objects") == count).then_some(())
    });
}

/// A request whose body and response are transferred step by step.
pub(super) struct Transfer(TcpStream);

impl Transfer {
    /// Sends the request line `request` and the header line `header`.
    pub(super) fn begin(url: &str, request: &str, header: &str) -> Transfer {
        let mut stream = TcpStream::connect(url.strip_prefix("http://").unwrap()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{header}\r\n\r\n").unwrap();
        Transfer(stream)
    }

    pub(super) fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).unwrap();
    }

    /// Reads the head of the response, and returns the status.
    pub(super) fn status(&mut self) -> u16 {
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            self.0.read_exact(&mut byte).unwrap();
            head.extend(byte);
        }
        String::from_utf8(head).unwrap().split(' ').nth(1).unwrap().parse().unwrap()
    }

    pub(super) fn body(mut self) -> Vec<u8> {
        let mut body = Vec::new();
        self.0.read_to_end(&mut body).unwrap();
        body
    }
}

/// Writes `value` with chunked transfer encoding, and returns the status.
pub(super) fn put_without_length(url: &str, key: &str, value: &[u8]) -> u16 {
    let mut transfer = Transfer::begin(url, &format!("PUT /kv/{key}"), "Transfer-Encoding: chunked");
    transfer.send(&[format!("{:x}\r\n", value.len()).as_bytes(), value, b"\r\n0\r\n\r\n"].concat());
    transfer.status()
}
