//! The Redis protocol (RESP 2), which Dynomite and Valkey use.

use super::error::RequestError;
use super::socket::Socket;
use super::{Outcome, Protocol, Request, Response};
use std::io::Write;

/// Waits up to 5 ms for the primary and one replica to sync. A replica reports its progress only on request and once a
/// second, so clients that all wait without a limit can stall until then.
const WAIT_FOR_SYNC: &[&[u8]] = &[b"WAITAOF", b"1", b"1", b"5"];

pub(super) async fn send(
    socket: &mut Socket,
    protocol: Protocol,
    request: Request<'_>,
) -> Result<Response, RequestError> {
    let requests = if let Request::Batch(requests) = request { requests } else { &[request] };
    for request in requests {
        match *request {
            Request::Get { key } => encode(socket, &[b"GET", key.as_bytes()])?,
            Request::Put { key, value, .. } => encode(socket, &[b"SET", key.as_bytes(), value])?,
            Request::Delete { key } => encode(socket, &[b"DEL", key.as_bytes()])?,
            _ => return Err(RequestError::Unsupported),
        }
    }
    let waits = protocol == Protocol::Valkey && !request.is_read();
    if waits {
        encode(socket, WAIT_FOR_SYNC)?;
    }
    let mut outcome = Ok(Outcome::Done);
    // After an error, the other responses must still be read.
    for _ in requests {
        match next_line(socket).await?.trim_ascii_end() {
            b"$-1" => outcome = outcome.and(Ok(Outcome::Miss)),
            [b'$', length @ ..] => {
                let length: usize =
                    String::from_utf8_lossy(length).parse().map_err(|_| RequestError::InvalidResponse)?;
                socket.take(length.saturating_add(2)).await?;
            }
            [b'+' | b':', ..] => {}
            [b'-', ..] => outcome = Err(RequestError::ErrorResponse),
            _ => return Err(RequestError::InvalidResponse),
        }
    }
    // The timeout of the request ends this loop.
    while waits && !is_synced(socket).await? {
        encode(socket, WAIT_FOR_SYNC)?;
    }
    Ok(Response { outcome: outcome?, version: None })
}

/// Reads the response to [`WAIT_FOR_SYNC`], which counts the primaries and the replicas that have synced.
async fn is_synced(socket: &mut Socket) -> Result<bool, RequestError> {
    if next_line(socket).await? != b"*2\r\n" {
        return Err(RequestError::InvalidResponse);
    }
    let has_primary = next_line(socket).await? != b":0\r\n";
    let has_replica = next_line(socket).await? != b":0\r\n";
    Ok(has_primary && has_replica)
}

fn encode(socket: &mut Socket, command: &[&[u8]]) -> std::io::Result<()> {
    let out = socket.output();
    write!(out, "*{}\r\n", command.len())?;
    for argument in command {
        write!(out, "${}\r\n", argument.len())?;
        out.extend(*argument);
        out.extend(b"\r\n");
    }
    Ok(())
}

async fn next_line(socket: &mut Socket) -> std::io::Result<&[u8]> {
    loop {
        if let Some(at) = socket.input().iter().position(|byte| *byte == b'\n') {
            return socket.take(at + 1).await;
        }
        socket.fill().await?;
    }
}
