//! The Redis protocol (RESP 2), which Dynomite uses.

use super::error::RequestError;
use super::socket::Socket;
use super::{Outcome, Request, Response};
use std::io::Write;

pub(super) async fn send(socket: &mut Socket, request: Request<'_>) -> Result<Response, RequestError> {
    let command: &[&[u8]] = match request {
        Request::Get { key } => &[b"GET", key.as_bytes()],
        Request::Put { key, value, .. } => &[b"SET", key.as_bytes(), value],
        Request::Delete { key } => &[b"DEL", key.as_bytes()],
        Request::Scan { .. } | Request::Increment { .. } | Request::Create { .. } | Request::Transaction { .. } => {
            return Err(RequestError::Unsupported);
        }
    };
    let out = socket.output();
    write!(out, "*{}\r\n", command.len())?;
    for argument in command {
        write!(out, "${}\r\n", argument.len())?;
        out.extend(*argument);
        out.extend(b"\r\n");
    }
    let line_end = loop {
        socket.fill().await?;
        if let Some(at) = socket.input().iter().position(|byte| *byte == b'\n') {
            break at + 1;
        }
    };
    match socket.take(line_end).await?.trim_ascii_end() {
        b"$-1" => return Ok(Response { outcome: Outcome::Miss, version: None }),
        [b'$', length @ ..] => {
            let length: usize = String::from_utf8_lossy(length).parse().map_err(|_| RequestError::InvalidResponse)?;
            socket.take(length.saturating_add(2)).await?;
        }
        [b'+' | b':', ..] => {}
        [b'-', ..] => return Err(RequestError::ErrorResponse),
        _ => return Err(RequestError::InvalidResponse),
    }
    Ok(Response::default())
}
