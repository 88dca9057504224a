//! etcd's gRPC API, with enough of HTTP/2 (RFC 9113) and protocol buffers for one small call at a time.
//!
//! etcd's JSON gateway would lower its throughput. The field numbers are those of etcd's `rpc.proto` and `kv.proto`.

use super::error::RequestError;
use super::socket::Socket;
use super::{Outcome, Request, Response, Version};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// The largest frame that every server accepts. A request must fit in one, so that it needs no flow control.
const MAX_FRAME_BYTES: usize = 16 << 10;

/// The flow-control window for responses, which also limits their size.
const WINDOW_BYTES: u32 = 4 << 20;

/// Length of the compression flag and the message length that precede a gRPC message.
const PREFIX_BYTES: usize = 5;

pub(super) async fn send(socket: &mut Socket, request: Request<'_>) -> Result<Response, RequestError> {
    let (method, message) = encode(request).ok_or(RequestError::Unsupported)?;
    let response = call(socket, method, &message).await?;
    // Field 2 is `kvs` in a RangeResponse. In a TxnResponse it is `succeeded`, which is omitted if false.
    match (request, field(&response, 2)) {
        (Request::Get { .. }, found) => {
            let mod_revision = found.and_then(|pair| field(pair, 3)).unwrap_or(&[0]);
            let outcome = if found.is_some() { Outcome::Done } else { Outcome::Miss };
            Ok(Response { outcome, version: Some(Version(mod_revision.to_vec())) })
        }
        (Request::Scan { expected, .. }, _) if count_fields(&response, 2) < expected => Err(RequestError::TooFewKeys),
        (_, None) if method == "Txn" => Err(RequestError::Comparison),
        _ => Ok(Response::default()),
    }
}

/// Returns the method of the KV service and its argument, or `None` if etcd has no such operation.
fn encode(request: Request<'_>) -> Option<(&'static str, Vec<u8>)> {
    let put = |key: &str, value: &[u8]| [bytes(1, key), bytes(2, value)].concat();
    Some(match request {
        Request::Increment { .. } | Request::Create { .. } | Request::Batch(_) => return None,
        Request::Get { key } => ("Range", bytes(1, key)),
        Request::Put { key, value, version: None } => ("Put", put(key, value)),
        Request::Put { key, value, version: Some(Version(revision)) } => {
            // target = MOD, key, mod_revision
            let is_unchanged = [integer(2, &[2]), bytes(3, key), integer(6, revision)].concat();
            ("Txn", [bytes(1, is_unchanged), bytes(2, bytes(2, put(key, value)))].concat())
        }
        Request::Delete { key } => ("DeleteRange", bytes(1, key)),
        // Field 8 is `keys_only`. With a limit instead of an end, etcd would count all remaining keys.
        Request::Scan { start, end, .. } => ("Range", [bytes(1, start), bytes(2, end), integer(8, &[1])].concat()),
        Request::Transaction { compares, reads, writes } => {
            // result = GREATER, key, version = 0
            let exists = |key| bytes(1, [integer(1, &[1]), bytes(3, key), integer(4, &[0])].concat());
            let reads = reads.iter().map(|key| bytes(2, bytes(1, bytes(1, key))));
            let writes = writes.iter().map(|(key, value)| bytes(2, bytes(2, put(key, value))));
            ("Txn", Vec::from_iter(compares.iter().map(exists).chain(reads).chain(writes)).concat())
        }
    })
}

async fn call(socket: &mut Socket, method: &str, message: &[u8]) -> Result<Vec<u8>, RequestError> {
    if PREFIX_BYTES + message.len() > MAX_FRAME_BYTES {
        return Err(RequestError::Unsupported);
    }
    let stream = socket.next_stream_id();
    let out = socket.output();
    if stream == 1 {
        out.extend(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        // Setting 4 is the initial window of each stream.
        frame(out, SETTINGS, 0, 0, &[&[0, 4], &WINDOW_BYTES.to_be_bytes()]);
        frame(out, WINDOW_UPDATE, 0, 0, &[&WINDOW_BYTES.to_be_bytes()]);
    }
    // HPACK (RFC 7541): POST and http by index, then the authority, the path and the content type as literals.
    let fixed = b"\x83\x86\x01\x04etcd\x04";
    let path = format!("/etcdserverpb.KV/{method}");
    frame(
        out,
        HEADERS,
        END_HEADERS,
        stream,
        &[fixed, &[path.len() as u8], path.as_bytes(), b"\x0f\x10\x10application/grpc"],
    );
    frame(out, DATA, END_STREAM, stream, &[&[0], &(message.len() as u32).to_be_bytes(), message]);
    let mut response = Vec::new();
    loop {
        let &[high, middle, low, kind, flags, ..] = socket.take(9).await? else {
            return Err(RequestError::InvalidResponse);
        };
        let payload = socket.take(u32::from_be_bytes([0, high, middle, low]) as usize).await?.to_vec();
        match kind {
            DATA if response.len() < WINDOW_BYTES as usize => response.extend(payload),
            HEADERS if flags & END_STREAM != 0 => break,
            SETTINGS if flags & ACK == 0 => frame(socket.output(), SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => frame(socket.output(), PING, ACK, 0, &[&payload]),
            DATA | RST_STREAM | GOAWAY => return Err(RequestError::InvalidResponse),
            _ => {}
        }
    }
    // A failed call has trailers but no message.
    let message = response.get(PREFIX_BYTES..).ok_or(RequestError::ErrorResponse)?;
    frame(socket.output(), WINDOW_UPDATE, 0, 0, &[&(response.len() as u32).to_be_bytes()]);
    Ok(message.to_vec())
}

fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[&[u8]]) {
    let payload = payload.concat();
    let [_, high, middle, low] = (payload.len() as u32).to_be_bytes();
    out.extend([high, middle, low, kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
}

/// Encodes an integer field whose value is already a varint. Field numbers here are below 16, so a tag is one byte.
fn integer(number: u8, varint: &[u8]) -> Vec<u8> {
    [&[number << 3], varint].concat()
}

/// Encodes a field that holds bytes or a message.
fn bytes(number: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    let mut length = value.as_ref().len();
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend(value.as_ref());
    out
}

/// Returns the contents of the first field with this number, or its varint if it is an integer.
fn field(message: &[u8], number: u8) -> Option<&[u8]> {
    split_at_field(message, number).map(|(value, _)| value)
}

fn count_fields(message: &[u8], number: u8) -> usize {
    std::iter::successors(split_at_field(message, number), |(_, rest)| split_at_field(rest, number)).count()
}

/// Like [`field`], but also returns the rest of the message.
fn split_at_field(mut message: &[u8], number: u8) -> Option<(&[u8], &[u8])> {
    loop {
        let (tag, rest) = message.split_first()?;
        let (varint, rest) = rest.split_at_checked(rest.iter().position(|byte| *byte < 0x80)? + 1)?;
        let length = varint.iter().rfold(0, |length, byte| length << 7 | usize::from(byte & 0x7f));
        let (value, rest) = if tag & 7 == 2 { rest.split_at_checked(length)? } else { (varint, rest) };
        if tag >> 3 == number {
            return Some((value, rest));
        }
        message = rest;
    }
}
