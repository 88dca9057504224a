//! A minimal HTTP/1.1 client connection that keeps the load generator's own CPU cost low.

use crate::client::{ClientError, MAX_RESPONSE_BYTES, Security};
use hyper::Uri;
use hyper::service::Service;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use std::error::Error;
use std::io;
use std::ops::Range;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum number of response headers. A node sends about a dozen.
const MAX_HEADERS: usize = 64;

/// Size of one socket read. The response for a small value fits in it.
const READ_BYTES: usize = 16 << 10;

/// Opens [`Lane`]s over HTTP or HTTPS.
#[derive(Debug, Clone)]
pub(super) struct Lanes(TowerToHyperService<HttpsConnector<HttpConnector>>);

impl Lanes {
    /// Creates a connector with the TLS settings of `security`. Callers must add credentials to each request.
    pub(super) fn new(urls: &[String], security: &Security) -> Result<Lanes, ClientError> {
        Ok(Lanes(TowerToHyperService::new(security.connector(urls)?)))
    }

    /// Connects to the node at `url`.
    pub(super) async fn open(&self, url: &Uri) -> io::Result<Lane> {
        let stream = self.0.call(url.clone()).await.map_err(|error| io::Error::new(kind_of(&*error), error))?;
        Ok(Lane { stream: TokioIo::new(stream), input: Vec::with_capacity(READ_BYTES), closing: false })
    }
}

/// Returns the kind of the first I/O error in the chain of causes.
fn kind_of(error: &(dyn Error + 'static)) -> io::ErrorKind {
    let causes = std::iter::successors(Some(error), |error| (**error).source());
    let mut io_errors = causes.filter_map(|error| error.downcast_ref::<io::Error>());
    io_errors.next().map_or(io::ErrorKind::Other, io::Error::kind)
}

/// An HTTP/1.1 connection that carries one request at a time. It has no pool or timeout and does not build requests.
#[derive(Debug)]
pub(super) struct Lane {
    stream: TokioIo<MaybeHttpsStream<TokioIo<TcpStream>>>,
    input: Vec<u8>,
    /// True if the connection cannot be reused: a request failed or the server sent `Connection: close`.
    closing: bool,
}

/// The parts of a response that the benchmark uses. The body is read and discarded.
#[derive(Debug)]
pub(super) struct LaneResponse<'a> {
    pub(super) status: u16,
    /// The `Dunlin-Context` header.
    pub(super) context: Option<&'a str>,
}

/// A parsed response head. The ranges index the input buffer.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    status: u16,
    context: Option<Range<usize>>,
    body: Range<usize>,
    closes: bool,
}

impl Lane {
    /// Returns whether another request can be sent.
    pub(super) fn is_open(&self) -> bool {
        !self.closing
    }

    /// Sends a serialized request and reads the whole response. The connection is unusable after an error or
    /// cancellation.
    pub(super) async fn send(&mut self, request: &[u8]) -> io::Result<LaneResponse<'_>> {
        self.closing = true;
        self.input.clear();
        self.stream.write_all(request).await?;
        // TLS may buffer data that the socket did not accept immediately.
        self.stream.flush().await?;
        let head = loop {
            self.fill().await?;
            if let Some(head) = parse(&self.input)? {
                break head;
            }
        };
        while self.input.len() < head.body.end {
            self.fill().await?;
        }
        self.closing = head.closes;
        let context = head.context.and_then(|range| std::str::from_utf8(self.input.get(range)?).ok());
        Ok(LaneResponse { status: head.status, context })
    }

    async fn fill(&mut self) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ if self.input.len() > MAX_RESPONSE_BYTES => Err(not_http("response is too large")),
            _ => Ok(()),
        }
    }
}

/// Parses a response head. Returns `None` if the head is incomplete.
fn parse(input: &[u8]) -> io::Result<Option<Head>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let at = match response.parse(input).map_err(|error| not_http(&error.to_string()))? {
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
            let start = (header.value.as_ptr() as usize).saturating_sub(input.as_ptr() as usize);
            head.context = Some(start..start + header.value.len());
        } else if header.name.eq_ignore_ascii_case("connection") {
            head.closes = header.value.eq_ignore_ascii_case(b"close");
        }
    }
    let length = length.ok_or_else(|| not_http("response has no Content-Length"))?;
    head.body.end = at.saturating_add(length);
    Ok(Some(head))
}

fn not_http(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    #[test]
    fn head_is_parsed_once_it_is_complete() {
        let response = b"HTTP/1.1 200 OK\r\nDunlin-Context: abc\r\nContent-Length: 3\r\n\r\nxyz";
        for cut in 0..response.len() - 3 {
            assert_eq!(parse(&response[..cut]).unwrap(), None, "{cut}");
        }
        let head = parse(response).unwrap().unwrap();
        assert_eq!(&response[head.context.unwrap()], b"abc");
        assert_eq!((head.status, &response[head.body], head.closes), (200, &b"xyz"[..], false));
        let closing = parse(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").unwrap().unwrap();
        assert!(closing.closes && closing.body.is_empty());
        assert!(parse(b"HTTP/1.1 200 OK\r\n\r\n").is_err(), "Content-Length is required");
        assert!(parse(b"SSH-2.0\r\n").is_err());
    }

    #[test]
    fn fragmented_response_is_reassembled_and_truncated_response_fails() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let node = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 4];
            for pieces in [&["HTTP/1.1 200 OK\r\nContent-Le", "ngth: 4\r\n\r\nab", "cd"][..], &["HTTP/1.1 2"][..]] {
                stream.read_exact(&mut request).unwrap();
                pieces.iter().for_each(|piece| stream.write_all(piece.as_bytes()).unwrap());
            }
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let url = format!("http://{address}");
            let lanes = Lanes::new(&[], &Security::default()).unwrap();
            let mut lane = lanes.open(&url.parse().unwrap()).await.unwrap();
            let response = lane.send(b"GET ").await.unwrap();
            assert_eq!(response.status, 200);
            assert!(lane.input.ends_with(b"\r\n\r\nabcd"));
            assert!(lane.is_open());
            assert!(lane.send(b"GET ").await.is_err());
            assert!(!lane.is_open());
        });
        node.join().unwrap();
    }

    #[test]
    fn refused_connection_keeps_its_error_kind() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            // Binding without listening reserves the port but refuses connections.
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let url = format!("http://{}", socket.local_addr().unwrap());
            let lanes = Lanes::new(&[], &Security::default()).unwrap();
            assert_eq!(lanes.open(&url.parse().unwrap()).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        });
    }
}
