//! Dunlin's API over HTTP/1.1.

use super::error::RequestError;
use super::socket::Socket;
use super::{Endpoint, Outcome, Request, Response, Version};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::TxnResults;
use std::io::{self, Write};
use std::ops::Range;

/// Maximum number of response headers. A node sends about a dozen.
const MAX_HEADERS: usize = 64;

/// A parsed response head.
#[derive(Debug)]
struct Head {
    status: u16,
    context: Option<Version>,
    /// Position of the body in the response.
    body: Range<usize>,
    closes: bool,
}

pub(super) async fn send(
    socket: &mut Socket,
    endpoint: &Endpoint,
    request: Request<'_>,
) -> Result<Response, RequestError> {
    encode(socket.output(), endpoint, request)?;
    let head = loop {
        socket.fill().await?;
        if let Some(head) = parse(socket.input())? {
            break head;
        }
    };
    if head.closes {
        socket.close();
    }
    let body = socket.take(head.body.end).await?.get(head.body).unwrap_or_default();
    let outcome = match (request, head.status) {
        (Request::Transaction { .. }, 200) => match serde_json::from_slice(body) {
            Ok(TxnResults { succeeded, .. }) => succeeded.then_some(Outcome::Done).ok_or(RequestError::Comparison)?,
            Err(_) => return Err(RequestError::InvalidResponse),
        },
        (_, 200 | 201 | 204) => Outcome::Done,
        (Request::Get { .. }, 404) => Outcome::Miss,
        (Request::Get { .. }, 409) => Outcome::Siblings,
        (_, status) => return Err(RequestError::Status(status)),
    };
    Ok(Response { outcome, version: head.context })
}

fn encode(out: &mut Vec<u8>, Endpoint { headers, query, .. }: &Endpoint, request: Request<'_>) -> io::Result<()> {
    match request {
        Request::Get { key } => write!(out, "GET /kv/{key}{query}")?,
        Request::Put { key, .. } => write!(out, "PUT /kv/{key}{query}")?,
        Request::Delete { key } => write!(out, "DELETE /kv/{key}{query}")?,
        Request::Scan { start, limit, .. } => write!(out, "GET /kv?start={start}&limit={limit}")?,
        Request::Transaction { .. } => write!(out, "POST /txn")?,
    }
    out.extend(b" HTTP/1.1\r\n");
    out.extend(headers);
    if let Request::Put { version: Some(Version(context)), .. } = request {
        write!(out, "Dunlin-Context: {}\r\n", String::from_utf8_lossy(context))?;
    }
    let body = match request {
        Request::Put { value, .. } => value,
        Request::Transaction { compares, reads, writes } => &transaction(compares, reads, writes),
        _ => return out.write_all(b"\r\n"),
    };
    write!(out, "Content-Length: {}\r\n\r\n", body.len())?;
    out.write_all(body)
}

fn transaction(compares: &[String], reads: &[String], writes: &[(String, &[u8])]) -> Vec<u8> {
    let compares = Vec::from_iter(compares.iter().map(|key| format!(r#"{{"key":"{key}","exists":true}}"#)));
    let mut operations = Vec::from_iter(reads.iter().map(|key| format!(r#"{{"op":"get","key":"{key}"}}"#)));
    for (key, value) in writes {
        operations.push(format!(r#"{{"op":"put","key":"{key}","value_b64":"{}"}}"#, STANDARD.encode(value)));
    }
    format!(r#"{{"if":[{}],"then":[{}]}}"#, compares.join(","), operations.join(",")).into_bytes()
}

/// Parses a response head. Returns `None` if the head is incomplete.
fn parse(input: &[u8]) -> Result<Option<Head>, RequestError> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let at = match response.parse(input).map_err(|_| RequestError::InvalidResponse)? {
        httparse::Status::Complete(at) => at,
        httparse::Status::Partial => return Ok(None),
    };
    let status = response.code.unwrap_or_default();
    let mut head = Head { status, context: None, body: at..at, closes: false };
    let mut length = (status == 204 || status == 304).then_some(0);
    for header in response.headers {
        if header.name.eq_ignore_ascii_case("content-length") {
            length = std::str::from_utf8(header.value).ok().and_then(|text| text.parse::<usize>().ok());
        } else if header.name.eq_ignore_ascii_case("dunlin-context") {
            head.context = Some(Version(header.value.to_vec()));
        } else if header.name.eq_ignore_ascii_case("connection") {
            head.closes = header.value.eq_ignore_ascii_case(b"close");
        }
    }
    let length = length.ok_or(RequestError::InvalidResponse)?;
    head.body.end = at.saturating_add(length);
    Ok(Some(head))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_is_parsed_once_it_is_complete() {
        let response = b"HTTP/1.1 200 OK\r\nDunlin-Context: abc\r\nContent-Length: 3\r\n\r\nxyz";
        for cut in 0..response.len() - 3 {
            assert!(parse(&response[..cut]).unwrap().is_none(), "{cut}");
        }
        let head = parse(response).unwrap().unwrap();
        assert_eq!(head.context.unwrap().0, b"abc");
        assert_eq!((head.status, &response[head.body], head.closes), (200, &b"xyz"[..], false));
        let closing = parse(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").unwrap().unwrap();
        assert!(closing.closes && closing.body.is_empty());
        assert!(parse(b"HTTP/1.1 200 OK\r\n\r\n").is_err(), "Content-Length is required");
        assert!(parse(b"SSH-2.0\r\n").is_err());
    }
}
