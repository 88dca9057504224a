//! A buffered TCP or TLS connection.

use dunlin_client::{ClientError, MAX_RESPONSE_BYTES, Security};
use hyper::Uri;
use hyper::service::Service;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use std::error::Error;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Size of one socket read. The response for a small value fits in it.
const READ_BYTES: usize = 16 << 10;

/// Opens [`Socket`]s with or without TLS.
#[derive(Debug, Clone)]
pub(crate) struct Connector(TowerToHyperService<HttpsConnector<HttpConnector>>);

impl Connector {
    /// Creates a connector with the TLS settings of `security`. Callers must add credentials to each request.
    pub(crate) fn new(urls: &[String], security: &Security) -> Result<Connector, ClientError> {
        Ok(Connector(TowerToHyperService::new(security.connector(urls)?)))
    }

    /// Connects to the node at `url`.
    pub(crate) async fn open(&self, url: &Uri) -> io::Result<Socket> {
        let stream = self.0.call(url.clone()).await.map_err(|error| io::Error::new(kind_of(&*error), error))?;
        Ok(Socket {
            stream: TokioIo::new(stream),
            output: Vec::new(),
            input: Vec::new(),
            consumed: 0,
            stream_id: 1,
            closing: false,
        })
    }
}

/// Returns the kind of the first I/O error in the chain of causes.
fn kind_of(error: &(dyn Error + 'static)) -> io::ErrorKind {
    let causes = std::iter::successors(Some(error), |error| (**error).source());
    let mut io_errors = causes.filter_map(|error| error.downcast_ref::<io::Error>());
    io_errors.next().map_or(io::ErrorKind::Other, io::Error::kind)
}

/// A connection that carries one request at a time. It has no timeout.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: TokioIo<MaybeHttpsStream<TokioIo<TcpStream>>>,
    output: Vec<u8>,
    input: Vec<u8>,
    /// Number of bytes at the start of `input` that were already taken.
    consumed: usize,
    stream_id: u32,
    closing: bool,
}

impl Socket {
    /// Returns whether another request can be sent.
    pub(crate) fn is_open(&self) -> bool {
        !self.closing
    }

    /// Makes the current request the last one.
    pub(super) fn close(&mut self) {
        self.closing = true;
    }

    /// Allocates an HTTP/2 stream id. The first is 1.
    pub(super) fn next_stream_id(&mut self) -> u32 {
        self.stream_id += 2;
        if self.stream_id > i32::MAX.cast_unsigned() {
            self.closing = true;
        }
        self.stream_id - 2
    }

    /// Returns the buffer that is sent before the next read.
    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Returns the bytes that were received but not yet taken.
    pub(super) fn input(&self) -> &[u8] {
        self.input.get(self.consumed..).unwrap_or_default()
    }

    /// Waits for `length` bytes of input and consumes them.
    pub(super) async fn take(&mut self, length: usize) -> io::Result<&[u8]> {
        while self.input().len() < length {
            self.fill().await?;
        }
        self.consumed += length;
        Ok(self.input.get(self.consumed - length..self.consumed).unwrap_or_default())
    }

    /// Sends the buffered output, and then waits for more input.
    pub(super) async fn fill(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output).await?;
        // TLS may buffer data that the socket did not accept immediately.
        self.stream.flush().await?;
        self.output.clear();
        self.input.drain(..std::mem::take(&mut self.consumed));
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ if self.input.len() > MAX_RESPONSE_BYTES => Err(io::ErrorKind::InvalidData.into()),
            _ => Ok(()),
        }
    }
}
