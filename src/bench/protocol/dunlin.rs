//! Dunlin's API over HTTP/1.1.

use super::error::RequestError;
use super::socket::Socket;
use super::{Endpoint, Outcome, Request, Response, Version, http};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::TxnResults;
use dunlin_api::header::AUTOMATIC_KEY_PREFIX;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::io::{self, Write};

/// A page whose items are only counted.
#[derive(Deserialize)]
struct Page {
    items: Vec<IgnoredAny>,
}

/// The results of a batch, without their values.
#[derive(Deserialize)]
struct Statuses {
    results: Vec<Status>,
}

#[derive(Deserialize)]
struct Status {
    status: u16,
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
        (Request::Batch(requests), 200) => batch_outcome(requests, &body)?,
        (_, 200 | 201 | 204) => Outcome::Done,
        (Request::Get { .. }, 404) if head.context.is_some() => Outcome::Miss,
        (Request::Get { .. }, 409) => Outcome::Siblings,
        (_, status) => return Err(RequestError::Status(status)),
    };
    Ok(Response { outcome, version: head.context })
}

fn batch_outcome(requests: &[Request<'_>], body: &[u8]) -> Result<Outcome, RequestError> {
    let parsed = serde_json::from_slice(body).ok().filter(|Statuses { results }| results.len() == requests.len());
    let mut outcome = Outcome::Done;
    for (request, Status { status }) in requests.iter().zip(parsed.ok_or(RequestError::InvalidResponse)?.results) {
        match (request, status) {
            (_, 200 | 201 | 204) => {}
            (Request::Get { .. }, 404) => outcome = Outcome::Miss,
            (Request::Get { .. }, 409) => outcome = Outcome::Siblings,
            _ => return Err(RequestError::Status(status)),
        }
    }
    Ok(outcome)
}

fn encode(out: &mut Vec<u8>, endpoint: &Endpoint, request: Request<'_>) -> io::Result<()> {
    let Endpoint { headers, query, is_idempotent, .. } = endpoint;
    match request {
        Request::Get { key } => write!(out, "GET /kv/{key}{query}")?,
        Request::Put { key, .. } | Request::Create { key, .. } => write!(out, "PUT /kv/{key}{query}")?,
        Request::Delete { key } => write!(out, "DELETE /kv/{key}{query}")?,
        Request::Scan { prefix, start, limit, .. } => {
            write!(out, "GET /kv?prefix={prefix}&start={start}&limit={limit}")?
        }
        Request::Increment { .. } => write!(out, "POST /txn{query}")?,
        Request::Transaction { .. } => write!(out, "POST /txn")?,
        Request::Batch(_) => write!(out, "POST /batch{query}")?,
    }
    out.extend(b" HTTP/1.1\r\n");
    out.extend(headers);
    if let Request::Put { version: Some(Version(context)), .. } = request {
        write!(out, "Dunlin-Context: {}\r\n", String::from_utf8_lossy(context))?;
    }
    if let Request::Create { .. } = request {
        out.extend(b"If-None-Match: *\r\n");
    }
    if *is_idempotent && !request.is_read() {
        write!(out, "Idempotency-Key: {AUTOMATIC_KEY_PREFIX}{:032x}\r\n", rand::random::<u128>())?;
    }
    let body = match request {
        Request::Batch(requests) => &batch(requests)?,
        Request::Put { value, .. } | Request::Create { value, .. } => value,
        Request::Transaction { compares, reads, writes } => &transaction(compares, reads, writes),
        Request::Increment { key } => &format!(r#"{{"then":[{{"op":"increment","key":"{key}"}}]}}"#).into_bytes(),
        _ => return out.write_all(b"\r\n"),
    };
    write!(out, "Content-Length: {}\r\n\r\n", body.len())?;
    out.write_all(body)
}

fn batch(requests: &[Request<'_>]) -> io::Result<Vec<u8>> {
    let mut body = br#"{"ops":["#.to_vec();
    for request in requests {
        match request {
            Request::Get { key } => write!(body, r#"{{"op":"get","key":"{key}"}},"#)?,
            Request::Delete { key } => write!(body, r#"{{"op":"delete","key":"{key}"}},"#)?,
            Request::Put { key, value, .. } => {
                write!(body, r#"{{"op":"put","key":"{key}","value_b64":"{}"}},"#, STANDARD.encode(value))?
            }
            _ => return Err(io::ErrorKind::Unsupported.into()),
        }
    }
    body.pop_if(|last| *last == b',');
    body.extend(b"]}");
    Ok(body)
}

fn transaction(compares: &[String], reads: &[String], writes: &[(String, &[u8])]) -> Vec<u8> {
    let compares = Vec::from_iter(compares.iter().map(|key| format!(r#"{{"key":"{key}","exists":true}}"#)));
    let mut operations = Vec::from_iter(reads.iter().map(|key| format!(r#"{{"op":"get","key":"{key}"}}"#)));
    for (key, value) in writes {
        operations.push(format!(r#"{{"op":"put","key":"{key}","value_b64":"{}"}}"#, STANDARD.encode(value)));
    }
    format!(r#"{{"if":[{}],"then":[{}]}}"#, compares.join(","), operations.join(",")).into_bytes()
}
