//! Reads HTTP/1.1 responses.

use super::Version;
use super::error::RequestError;
use super::socket::Socket;
use std::borrow::Cow;
use std::ops::Range;

/// Maximum number of response headers. A node sends about a dozen.
const MAX_HEADERS: usize = 64;

/// A parsed response head.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) status: u16,
    pub(super) context: Option<Version>,
    pub(super) is_from_dunlin: bool,
    /// Position of the body in the response.
    body: Range<usize>,
    is_chunked: bool,
    closes: bool,
}

/// Maximum size of a chunked body, in bytes.
const MAX_CHUNKED_BYTES: usize = 16 << 20;

/// Sends the socket's output, and returns the head and the body of the response.
pub(super) async fn exchange(socket: &mut Socket) -> Result<(Head, Cow<'_, [u8]>), RequestError> {
    let head = loop {
        socket.fill().await?;
        if let Some(head) = parse(socket.input())? {
            break head;
        }
    };
    if head.closes {
        socket.close();
    }
    let body = if head.is_chunked {
        socket.take(head.body.start).await?;
        read_chunks(socket).await?.into()
    } else {
        socket.take(head.body.end).await?.get(head.body.clone()).unwrap_or_default().into()
    };
    Ok((head, body))
}

async fn read_chunks(socket: &mut Socket) -> Result<Vec<u8>, RequestError> {
    let mut body = Vec::new();
    loop {
        match httparse::parse_chunk_size(socket.input()) {
            Ok(httparse::Status::Partial) => socket.fill().await?,
            Ok(httparse::Status::Complete((at, size))) if size <= (MAX_CHUNKED_BYTES - body.len()) as u64 => {
                socket.take(at).await?;
                let chunk = socket.take(size as usize + 2).await?;
                body.extend(chunk.strip_suffix(b"\r\n").ok_or(RequestError::InvalidResponse)?);
                if size == 0 {
                    return Ok(body);
                }
            }
            _ => return Err(RequestError::InvalidResponse),
        }
    }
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
    let mut head =
        Head { status, context: None, is_from_dunlin: false, body: at..at, is_chunked: false, closes: false };
    let mut length = (status == 204 || status == 304).then_some(0);
    for header in response.headers {
        if header.name.eq_ignore_ascii_case("content-length") {
            length = std::str::from_utf8(header.value).ok().and_then(|text| text.parse::<usize>().ok());
        } else if header.name.eq_ignore_ascii_case("dunlin-context") {
            head.context = Some(Version(header.value.to_vec()));
        } else if header.name.eq_ignore_ascii_case("dunlin-node") {
            head.is_from_dunlin = true;
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            head.is_chunked = true;
            length = Some(0);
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
