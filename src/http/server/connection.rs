//! Serves one connection: the TLS handshake, its requests, and closing it when it is shed.

use super::dispatch;
use crate::connections::{Connection, ConnectionTable, Eviction, Stage, TrackedBody, TrackedStream, on_connection};
use crate::limits::{MAX_HEADER_BYTES, MAX_HEADERS};
use crate::peer::Peer;
use crate::state::HttpState;
use crate::tls::HttpTls;
use dunlin_host::tls::client_certificate::ClientCertificate;
use dunlin_service::auth::LoginOrigin;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_io_timeout::TimeoutWriter;

/// Size of a connection's read buffer. The headers of a request must fit in it.
const BUFFER_BYTES: usize = 64 << 10;

/// The response to a connection that is refused or shed. Sending it needs no task and no parsing.
const OVERLOADED_RESPONSE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\n\
    retry-after: 1\r\nconnection: close\r\ncontent-length: 168\r\n\r\n\
    {\"type\":\"urn:dunlin:problem:overloaded\",\"title\":\"Node is overloaded\",\"status\":503,\
    \"detail\":\"too many connections\",\"code\":\"overloaded\",\"in_doubt\":false,\"retryable\":true}";

/// The last bytes on an idle connection of a node that stops. The client may be sending a request at that moment.
const STOPPING_RESPONSE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\n\
retry-after: 1\r\nconnection: close\r\ncontent-length: 170\r\n\r\n\
{\"type\":\"urn:dunlin:problem:not_ready\",\"title\":\"Node is not ready\",\"status\":503,\
\"detail\":\"the node is shutting down\",\"code\":\"not_ready\",\"in_doubt\":false,\"retryable\":true}";

/// The time that a request gets to finish after its caller has lost a permission. It may be the request that did that.
const REVOKED_GRACE: Duration = Duration::from_secs(1);

/// The time that a request gets to finish while another tenant waits for its connection.
const OVER_SHARE_GRACE: Duration = Duration::from_millis(20);

/// The state in which a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    BetweenResponses,
    WithinResponse,
}

/// A reason to close a connection.
#[derive(Debug, Clone, Copy)]
enum Interruption {
    HeaderTimeout,
    Stopping,
    Shed,
}

/// Serves plain HTTP on an arbitrary stream until either side closes it. The stream does not count toward
/// `max_connections`.
pub async fn serve_stream<S: AsyncRead + AsyncWrite + Unpin>(stream: S, state: &Arc<HttpState>) {
    let Some(connection) = ConnectionTable::new(1, state.limits.max_buffered_response_bytes).register(None).await
    else {
        return;
    };
    let peer = Peer { connected_while_closing: state.is_closing(), ..Peer::default() };
    // The sender must stay alive, because dropping it signals shutdown.
    let (_running, stopped) = watch::channel(false);
    serve_requests(with_write_timeout(stream, state.limits.write_timeout), &peer, &connection, state, stopped).await;
}

/// Serves an accepted socket until either side closes it, it is shed, or the server stops.
pub(super) async fn serve_socket(
    mut socket: TcpStream,
    connection: &Arc<Connection>,
    state: &Arc<HttpState>,
    stopped: watch::Receiver<bool>,
) {
    // Responses are written whole, so Nagle's algorithm would only add latency. A failure here is harmless.
    let _ = socket.set_nodelay(true);
    state.service.metrics().connection_opened();
    // A dual-stack listener reports IPv4 clients as IPv4-mapped IPv6 addresses.
    let address = socket.peer_addr().ok().map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
    let origin = Arc::new(LoginOrigin::new(address.map(|address| address.ip())));
    let peer = Peer { address, origin, connected_while_closing: state.is_closing(), ..Peer::default() };
    let stream = with_write_timeout(&mut socket, state.limits.write_timeout);
    let ending = match &state.tls {
        None => serve_requests(stream, &peer, connection, state, stopped).await,
        Some(tls) => match tls_handshake(stream, tls, connection, state).await {
            Some((stream, certificate)) => {
                serve_requests(stream, &Peer { certificate, ..peer }, connection, state, stopped).await
            }
            None => Ending::BetweenResponses,
        },
    };
    if ending == Ending::WithinResponse {
        // A reset frees the kernel's buffers. It is also the only way to tell an HTTP/1.0 client, such as a proxy, that
        // a streamed response is incomplete. This fails only if the connection is already gone.
        let _ = SockRef::from(&socket).set_linger(Some(Duration::ZERO));
    }
    state.service.metrics().connection_closed();
}

/// Best effort. The response fits into the send buffer of a new socket.
pub(super) fn refuse(socket: &TcpStream) {
    let _ = SockRef::from(socket).send(OVERLOADED_RESPONSE);
}

/// Makes writes fail after `timeout` without progress, so that a client that does not read cannot pin memory.
fn with_write_timeout<S: AsyncWrite>(stream: S, timeout: Duration) -> Pin<Box<TimeoutWriter<S>>> {
    let mut stream = TimeoutWriter::new(stream);
    stream.set_timeout(Some(timeout));
    Box::pin(stream)
}

/// Returns the TLS stream and the client certificate, if any. Returns `None` if the handshake fails
/// or times out, or if the connection is shed.
async fn tls_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    tls: &HttpTls,
    connection: &Connection,
    state: &HttpState,
) -> Option<(tokio_rustls::server::TlsStream<S>, Option<ClientCertificate>)> {
    let stream = tokio::select! {
        accepted = tokio::time::timeout(state.limits.header_timeout, tls.acceptor().accept(stream)) => accepted.ok()?.ok()?,
        () = connection.shed() => {
            state.service.metrics().connection_shed();
            return None;
        }
    };
    let (_, session) = stream.get_ref();
    let certificate = session.peer_certificates().and_then(ClientCertificate::from_chain);
    Some((stream, certificate))
}

async fn serve_requests<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    peer: &Peer,
    connection: &Arc<Connection>,
    state: &Arc<HttpState>,
    mut stopped: watch::Receiver<bool>,
) -> Ending {
    let service = service_fn(|request| async {
        connection.on_request(&request);
        let response = dispatch::handle(state, request, peer).await;
        Ok::<_, Infallible>(response.map(|body| TrackedBody::new(body, Arc::clone(connection))))
    });
    let until_closed = async {
        let tracked = TokioIo::new(TrackedStream::new(&mut stream, connection));
        let mut served = pin!(http_options().serve_connection(tracked, service));
        let start = Instant::now();
        let mut is_stopping = false;
        let mut is_shed = false;
        let grace = loop {
            let stopped = if is_stopping { None } else { Some(&mut stopped) };
            // The set polls its future only when that has been woken, and not for every request.
            let mut interrupted = FuturesUnordered::from_iter([next_interruption(connection, start, state, stopped)]);
            let interruption = tokio::select! {
                // A request that has just arrived is served before the connection is shed.
                biased;
                // On an error, hyper has already sent an error response where that was possible.
                result = &mut served => return (result.is_ok(), None),
                Some(interruption) = interrupted.next() => interruption,
            };
            match interruption {
                Interruption::HeaderTimeout => return (false, None),
                Interruption::Stopping => {
                    if connection.stage() == Stage::AwaitingRequest && connection.can_refuse() {
                        return (false, Some(STOPPING_RESPONSE));
                    }
                    is_stopping = true;
                }
                Interruption::Shed => {
                    if connection.eviction() == Some(Eviction::Revoked) {
                        break REVOKED_GRACE;
                    }
                    if !std::mem::replace(&mut is_shed, true) {
                        state.service.metrics().connection_shed();
                    }
                    if connection.is_waiting_for_client() {
                        return (false, connection.can_refuse().then_some(OVERLOADED_RESPONSE));
                    }
                    if connection.eviction().is_some() {
                        break OVER_SHARE_GRACE;
                    }
                }
            }
            served.as_mut().graceful_shutdown();
        };
        served.as_mut().graceful_shutdown();
        (matches!(tokio::time::timeout(grace, served).await, Ok(Ok(()))), None)
    };
    let (is_complete, refusal) = on_connection(connection, until_closed).await;
    if let Some(response) = refusal {
        // A request that is on its way then gets a definite 503 instead of an unknown outcome. Best effort.
        let _ = stream.write_all(response).now_or_never();
    }
    if !is_complete && connection.stage() == Stage::Flushing {
        Ending::WithinResponse
    } else {
        Ending::BetweenResponses
    }
}

fn http_options() -> http1::Builder {
    let mut options = http1::Builder::new();
    // `next_interruption` enforces the header timeout.
    options.header_read_timeout(None);
    options.max_headers(MAX_HEADERS).max_header_size(MAX_HEADER_BYTES).max_buf_size(BUFFER_BYTES);
    options
}

/// Waits for a reason to close a connection that has been ready for requests since `start`. `stopped` is `None` if the
/// connection already knows that the server stops.
async fn next_interruption(
    connection: &Connection,
    start: Instant,
    state: &HttpState,
    stopped: Option<&mut watch::Receiver<bool>>,
) -> Interruption {
    let stopping = async {
        match stopped {
            Some(stopped) => drop(stopped.wait_for(|stopped| *stopped).await),
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = connection.header_timeout(start, state.limits.header_timeout) => Interruption::HeaderTimeout,
        () = stopping => Interruption::Stopping,
        () = connection.shed() => Interruption::Shed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_responses_have_the_correct_content_length() {
        for (response, code) in [(OVERLOADED_RESPONSE, "overloaded"), (STOPPING_RESPONSE, "not_ready")] {
            let text = std::str::from_utf8(response).unwrap();
            let (head, body) = text.split_once("\r\n\r\n").unwrap();
            assert!(head.ends_with(&format!("content-length: {}", body.len())), "{}", body.len());
            assert_eq!(serde_json::from_str::<serde_json::Value>(body).unwrap()["code"], code);
        }
    }
}
