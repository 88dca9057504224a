//! An HTTP client that uses exactly one connection, for tests that count a node's connections.

use bytes::Bytes;
use dunlin_client::{Method, Response};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use tokio::net::TcpStream;

/// One HTTP/1.1 connection. A pooled client would open further connections whenever none is idle.
pub(crate) struct SingleConnection(SendRequest<Full<Bytes>>);

impl SingleConnection {
    pub(crate) async fn open(address: SocketAddr) -> SingleConnection {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (sender, connection) = handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        SingleConnection(sender)
    }

    /// Sends a request and reads the whole response. Panics if the connection is closed.
    pub(crate) async fn send(&mut self, method: Method, path: &str, body: impl Into<Bytes>) -> Response {
        let request = hyper::Request::builder().method(method).uri(path).header("host", "localhost");
        self.0.ready().await.unwrap();
        let response = self.0.send_request(request.body(Full::new(body.into())).unwrap()).await.unwrap();
        let (head, body) = response.into_parts();
        Response { status: head.status, headers: head.headers, body: body.collect().await.unwrap().to_bytes() }
    }
}
