//! Plain reads, plain writes and transactions through etcd's JSON gateway.

use super::error::RequestError;
use super::socket::Socket;
use super::{Endpoint, Outcome, Request, Response, http};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::io::Write;

/// The gateway omits fields that are false or empty.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Body {
    succeeded: bool,
    kvs: Vec<IgnoredAny>,
}

pub(super) async fn send(
    socket: &mut Socket,
    endpoint: &Endpoint,
    request: Request<'_>,
) -> Result<Response, RequestError> {
    let (method, body) = encode(request).ok_or(RequestError::Unsupported)?;
    let out = socket.output();
    write!(out, "POST /v3/kv/{method} HTTP/1.1\r\n")?;
    out.extend(&endpoint.headers);
    write!(out, "Content-Length: {}\r\n\r\n{body}", body.len())?;
    let (head, body) = http::exchange(socket).await?;
    if head.status != 200 {
        return Err(RequestError::Status(head.status));
    }
    let Body { succeeded, kvs } = serde_json::from_slice(&body).map_err(|_| RequestError::InvalidResponse)?;
    match request {
        Request::Transaction { .. } if !succeeded => Err(RequestError::Comparison),
        Request::Get { .. } if kvs.is_empty() => Ok(Response { outcome: Outcome::Miss, version: None }),
        _ => Ok(Response::default()),
    }
}

/// Returns the method and the body of a supported request.
fn encode(request: Request<'_>) -> Option<(&'static str, String)> {
    let field = |key: &str| format!(r#""key":"{}""#, STANDARD.encode(key));
    let put = |key: &str, value: &[u8]| format!(r#"{{{},"value":"{}"}}"#, field(key), STANDARD.encode(value));
    match request {
        Request::Get { key } => Some(("range", format!("{{{}}}", field(key)))),
        Request::Put { key, value, .. } => Some(("put", put(key, value))),
        Request::Transaction { compares, reads, writes } => {
            let exists = compares.iter().map(|key| format!(r#"{{{},"result":"GREATER","version":0}}"#, field(key)));
            let reads = reads.iter().map(|key| format!(r#"{{"request_range":{{{}}}}}"#, field(key)));
            let writes = writes.iter().map(|(key, value)| format!(r#"{{"request_put":{}}}"#, put(key, value)));
            let compare = Vec::from_iter(exists).join(",");
            let success = Vec::from_iter(reads.chain(writes)).join(",");
            Some(("txn", format!(r#"{{"compare":[{compare}],"success":[{success}]}}"#)))
        }
        _ => None,
    }
}
