//! Dunlin's API over HTTP/1.1.

use super::error::RequestError;
use super::socket::Socket;
use super::{Endpoint, Outcome, Request, Response, Version, http};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::TxnResults;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::io::{self, Write};

/// A page whose items are only counted.
#[derive(Deserialize)]
struct Page {
    items: Vec<IgnoredAny>,
}

pub(super) async fn send(
    socket: &mut Socket,
    endpoint: &Endpoint,
    request: Request<'_>,
) -> Result<Response, RequestError> {
    encode(socket.output(), endpoint, request)?;
    let (head, body) = http::exchange(socket).await?;
    let outcome = match (request, head.status) {
        (_, ..500) if !head.is_from_dunlin => return Err(RequestError::InvalidResponse),
        (Request::Transaction { .. }, 200) => match serde_json::from_slice(&body) {
            Ok(TxnResults { succeeded: true, .. }) => Outcome::Done,
            Ok(_) => return Err(RequestError::Comparison),
            Err(_) => return Err(RequestError::InvalidResponse),
        },
        (Request::Scan { expected, .. }, 200) => match serde_json::from_slice(&body) {
            Ok(Page { items }) if items.len() >= expected => Outcome::Done,
            Ok(_) => return Err(RequestError::TooFewKeys),
            Err(_) => return Err(RequestError::InvalidResponse),
        },
        (_, 200 | 201 | 204) => Outcome::Done,
        (Request::Get { .. }, 404) if head.context.is_some() => Outcome::Miss,
        (Request::Get { .. }, 409) => Outcome::Siblings,
        (_, status) => return Err(RequestError::Status(status)),
    };
    Ok(Response { outcome, version: head.context })
}

fn encode(out: &mut Vec<u8>, Endpoint { headers, query, .. }: &Endpoint, request: Request<'_>) -> io::Result<()> {
    match request {
        Request::Get { key } => write!(out, "GET /kv/{key}{query}")?,
        Request::Put { key, .. } | Request::Create { key, .. } => write!(out, "PUT /kv/{key}{query}")?,
        Request::Delete { key } => write!(out, "DELETE /kv/{key}{query}")?,
        Request::Scan { prefix, start, limit, .. } => {
            write!(out, "GET /kv?prefix={prefix}&start={start}&limit={limit}")?
        }
        Request::Increment { .. } => write!(out, "POST /txn{query}")?,
        Request::Transaction { .. } => write!(out, "POST /txn")?,
    }
    out.extend(b" HTTP/1.1\r\n");
    out.extend(headers);
    if let Request::Put { version: Some(Version(context)), .. } = request {
        write!(out, "Dunlin-Context: {}\r\n", String::from_utf8_lossy(context))?;
    }
    if let Request::Create { .. } = request {
        out.extend(b"If-None-Match: *\r\n");
    }
    let body = match request {
        Request::Put { value, .. } | Request::Create { value, .. } => value,
        Request::Transaction { compares, reads, writes } => &transaction(compares, reads, writes),
        Request::Increment { key } => &format!(r#"{{"then":[{{"op":"increment","key":"{key}"}}]}}"#).into_bytes(),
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
