//! The accept loop, per-connection limits and graceful shutdown.
//!
//! Shutdown proceeds in this order, so that no accepted request fails:
//!
//! 1. `/readyz` returns 503. Each existing connection gets one more response, with `Connection: close`. Requests on new
//!    connections get a 503.
//! 2. The socket closes once clients have stopped connecting.
//! 3. Requests in progress are given time to finish.

use super::dispatch;
use super::wake_queue::WakeQueue;
use crate::runtime::http::limits::MAX_HEADERS;
use crate::runtime::http::peer::Peer;
use crate::runtime::http::state::HttpState;
use crate::runtime::http::tls::{HttpTls, common_name};
use crate::runtime::platform::platform;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::SockRef;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_io_timeout::TimeoutWriter;

/// How long a draining server waits for existing connections to close. An active client sends another request within this
/// time, and the response closes its connection. Connections that stay idle are closed afterward.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A draining server closes its socket once no new connection has arrived for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(100);

/// How long requests in progress may continue after the socket has closed. Longer than the default request timeout.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Delay after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The listen backlog, equal to Linux's default `net.core.somaxconn`. A burst of clients overflows Tokio's default of
/// 128, and each dropped connection attempt is retried only after a second.
const BACKLOG: u32 = 4096;

/// Size of a connection's read buffer, unless `max_header_bytes` is larger.
const BUFFER_BYTES: usize = 64 << 10;

/// Limit on the unsent bytes that the kernel buffers per connection. Without it, a client that does not read
/// makes the node generate and buffer megabytes of responses.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// The response to a connection over the limit. Sending it needs no task and no parsing.
const OVERLOADED_RESPONSE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\n\
    retry-after: 1\r\nconnection: close\r\ncontent-length: 168\r\n\r\n\
    {\"type\":\"urn:dunlin:problem:overloaded\",\"title\":\"Node is overloaded\",\"status\":503,\
    \"detail\":\"too many connections\",\"code\":\"overloaded\",\"in_doubt\":false,\"retryable\":true}";

/// Binds a listener with a large backlog. Must be called within a Tokio runtime.
pub fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Lets a restarted node bind while its previous connections are in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves clients on the current runtime until `shutdown` resolves, and then shuts down gracefully.
pub async fn serve(listener: TcpListener, state: Arc<HttpState>, shutdown: impl Future<Output = ()>) {
    serve_shared(listener, state, Vec::new(), shutdown).await;
}

/// Like [`serve`], but distributes the connections round-robin over this thread and `others`, each of which must run
/// [`serve_assigned`].
///
/// `SO_REUSEPORT` with one socket per thread is not used, because two nodes could then bind the same address without an
/// error.
pub async fn serve_shared(
    listener: TcpListener,
    state: Arc<HttpState>,
    others: Vec<mpsc::Sender<AssignedConnection>>,
    shutdown: impl Future<Output = ()>,
) {
    limit_unsent(&listener);
    let maintenance = tokio::spawn(run_maintenance(Arc::clone(&state)));
    let mut acceptor = Acceptor { limit: ConnectionLimit::of(&state), others, next_thread: 0 };
    let mut connections = Connections::new(Arc::clone(&state));
    tokio::pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            () = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => acceptor.admit(stream, &mut connections).await,
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }
    state.start_draining();
    acceptor.drain(listener, &mut connections).await;
    drop(acceptor);
    connections.finish().await;
    maintenance.abort();
}

/// Serves plain HTTP on an arbitrary stream until either side closes it. The stream does not count toward
/// `max_connections`.
pub async fn serve_stream<S: AsyncRead + AsyncWrite + Unpin>(stream: S, state: &Arc<HttpState>) {
    let peer = Peer { connected_while_draining: state.is_draining(), ..Peer::default() };
    // The sender must stay alive, because dropping it signals shutdown.
    let (_running, stopped) = watch::channel(false);
    serve_requests(with_write_timeout(stream, state.limits.write_timeout), &peer, state, stopped).await;
}

/// Accepted connections inherit the option from the listener.
fn limit_unsent(listener: &TcpListener) {
    if let Err(error) = platform().limit_unsent(&SockRef::from(listener), MAX_UNSENT_BYTES) {
        tracing::warn!(%error, "cannot limit unsent data; clients that read slowly may use more memory");
    }
}

/// Enforces the connection limit and assigns connections to threads.
struct Acceptor {
    limit: ConnectionLimit,
    others: Vec<mpsc::Sender<AssignedConnection>>,
    next_thread: usize,
}

/// Each open connection holds one permit.
struct ConnectionLimit {
    permits: Arc<Semaphore>,
    capacity: u32,
}

impl ConnectionLimit {
    fn of(state: &HttpState) -> ConnectionLimit {
        let capacity = u32::try_from(state.limits.max_connections).unwrap_or(u32::MAX);
        ConnectionLimit { permits: Arc::new(Semaphore::new(capacity as usize)), capacity }
    }

    /// Waits until all connections have closed or `timeout` has passed.
    async fn wait_until_idle(&self, timeout: Duration) {
        // Connections that are still open after the timeout are closed later.
        let _ = tokio::time::timeout(timeout, self.permits.acquire_many(self.capacity)).await;
    }
}

impl Acceptor {
    /// Assigns a connection to the next thread, or refuses it if the limit is reached.
    async fn admit(&mut self, stream: TcpStream, connections: &mut Connections) {
        let Ok(permit) = Arc::clone(&self.limit.permits).try_acquire_owned() else { return refuse(&stream) };
        self.next_thread = (self.next_thread + 1) % (self.others.len() + 1);
        match self.others.get(self.next_thread) {
            Some(other) => assign(stream, permit, other).await,
            None => connections.spawn(stream, permit),
        }
    }

    /// Keeps accepting until the existing connections have closed and no new one has arrived for [`QUIET_PERIOD`], but
    /// for at most [`DRAIN_TIMEOUT`]. Then closes the listener.
    async fn drain(&mut self, listener: TcpListener, connections: &mut Connections) {
        let existing = std::mem::replace(&mut self.limit, ConnectionLimit::of(&connections.state));
        let end = Instant::now() + DRAIN_TIMEOUT;
        let mut quiet_at = end;
        let existing_closed = existing.wait_until_idle(DRAIN_TIMEOUT);
        tokio::pin!(existing_closed);
        let mut is_idle = false;
        loop {
            tokio::select! {
                () = &mut existing_closed, if !is_idle => {
                    is_idle = true;
                    quiet_at = end.min(Instant::now() + QUIET_PERIOD);
                }
                () = connections.join_next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        self.admit(stream, connections).await;
                        if is_idle {
                            quiet_at = end.min(Instant::now() + QUIET_PERIOD);
                        }
                    }
                    Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
                },
                () = tokio::time::sleep_until(quiet_at) => break,
            }
        }
        // Connections that are still in the kernel's backlog would be reset when the listener closes, so accept them
        // first.
        if let Ok(listener) = listener.into_std() {
            for _ in 0..BACKLOG {
                let Ok((stream, _)) = listener.accept() else { break };
                if stream.set_nonblocking(true).is_ok()
                    && let Ok(stream) = TcpStream::from_std(stream)
                {
                    self.admit(stream, connections).await;
                }
            }
        }
        self.limit.wait_until_idle(QUIET_PERIOD).await;
    }
}

/// Reloads certificates and removes expired tokens. Runs until it is aborted.
async fn run_maintenance(state: Arc<HttpState>) {
    let reload_certificates = async {
        if let Some(tls) = &state.tls {
            Arc::clone(tls).watch_files().await;
        }
    };
    let sweep_tokens = async {
        if let Some(access) = &state.access {
            access.sweep_expired_tokens(state.service.clock()).await;
        }
    };
    tokio::join!(reload_certificates, sweep_tokens);
}

/// Serves the connections that [`serve_shared`] assigns to this thread. When the channel closes, waits up to five
/// seconds for requests in progress.
pub async fn serve_assigned(mut assigned: mpsc::Receiver<AssignedConnection>, state: Arc<HttpState>) {
    let mut connections = Connections::new(state);
    loop {
        tokio::select! {
            () = connections.join_next() => {}
            next = assigned.recv() => match next {
                Some(AssignedConnection { stream, permit }) => {
                    // If the socket cannot be registered with this thread's runtime, dropping it closes the connection.
                    if let Ok(stream) = TcpStream::from_std(stream) {
                        connections.spawn(stream, permit);
                    }
                }
                None => break,
            }
        }
    }
    connections.finish().await;
}

/// An accepted connection that is being handed to another thread.
#[derive(Debug)]
pub struct AssignedConnection {
    stream: std::net::TcpStream,
    permit: OwnedSemaphorePermit,
}

/// Capacity of a thread's queue of assigned connections. When the queue is full, the accept loop waits.
pub const MAX_ASSIGNED_CONNECTIONS: usize = 64;

async fn assign(stream: TcpStream, permit: OwnedSemaphorePermit, other: &mpsc::Sender<AssignedConnection>) {
    // The send fails only if the process is exiting. The connection is then closed.
    if let Ok(stream) = stream.into_std() {
        let _ = other.send(AssignedConnection { stream, permit }).await;
    }
}

/// The open connections of one thread.
struct Connections {
    state: Arc<HttpState>,
    open: JoinSet<()>,
    stop: watch::Sender<bool>,
    wakes: Arc<WakeQueue>,
    /// Dropping this aborts the task that runs `wakes`.
    _waking: JoinSet<()>,
}

impl Connections {
    fn new(state: Arc<HttpState>) -> Connections {
        let (wakes, mut waking) = (WakeQueue::new(), JoinSet::new());
        waking.spawn(Arc::clone(&wakes).run());
        Connections { state, open: JoinSet::new(), stop: watch::Sender::new(false), wakes, _waking: waking }
    }

    fn spawn(&mut self, stream: TcpStream, permit: OwnedSemaphorePermit) {
        let (state, stopped, wakes) = (Arc::clone(&self.state), self.stop.subscribe(), Arc::clone(&self.wakes));
        self.open.spawn(async move {
            wakes.drive(pin!(connection(stream, state, stopped))).await;
            drop(permit);
        });
    }

    /// Waits until a connection closes. Never resolves if there is none.
    async fn join_next(&mut self) {
        if self.open.join_next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Asks all connections to close, and aborts those that are still open after [`SHUTDOWN_GRACE`].
    async fn finish(mut self) {
        self.stop.send_replace(true);
        let finished = async { while self.open.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, finished).await;
    }
}

async fn connection(stream: TcpStream, state: Arc<HttpState>, stopped: watch::Receiver<bool>) {
    // Responses are written whole, so Nagle's algorithm would only add latency. A failure here is harmless.
    let _ = stream.set_nodelay(true);
    state.service.metrics().connection_opened();
    let peer =
        Peer { address: stream.peer_addr().ok(), certificate: None, connected_while_draining: state.is_draining() };
    let stream = with_write_timeout(stream, state.limits.write_timeout);
    match &state.tls {
        None => serve_requests(stream, &peer, &state, stopped).await,
        Some(tls) => {
            if let Some((stream, certificate)) = tls_handshake(stream, tls, state.limits.header_timeout).await {
                serve_requests(stream, &Peer { certificate, ..peer }, &state, stopped).await;
            }
        }
    }
    state.service.metrics().connection_closed();
}

/// Makes writes fail after `timeout` without progress, so that a client that does not read cannot pin memory.
fn with_write_timeout<S: AsyncWrite>(stream: S, timeout: Duration) -> Pin<Box<TimeoutWriter<S>>> {
    let mut stream = TimeoutWriter::new(stream);
    stream.set_timeout(Some(timeout));
    Box::pin(stream)
}

/// Returns the TLS stream and the common name of the client certificate, if any. Returns `None` if the handshake fails
/// or times out.
async fn tls_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    tls: &HttpTls,
    timeout: Duration,
) -> Option<(tokio_rustls::server::TlsStream<S>, Option<String>)> {
    let stream = tokio::time::timeout(timeout, tls.acceptor().accept(stream)).await.ok()?.ok()?;
    let (_, session) = stream.get_ref();
    let name = session.peer_certificates().and_then(|chain| chain.first()).and_then(common_name);
    Some((stream, name))
}

/// Serves requests until either side closes the connection or the server stops.
async fn serve_requests<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    peer: &Peer,
    state: &Arc<HttpState>,
    mut stopped: watch::Receiver<bool>,
) {
    let io = TokioIo::new(stream);
    let service = service_fn(|request| async { Ok::<_, Infallible>(dispatch::handle(state, request, peer).await) });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(state.limits.header_timeout)
        .max_headers(MAX_HEADERS)
        .max_header_size(state.limits.max_header_bytes)
        .max_buf_size(BUFFER_BYTES.max(state.limits.max_header_bytes))
        .serve_connection(io, service);
    tokio::pin!(served);
    // Connection errors are ignored: hyper has already sent an error response where that was possible.
    let ended = tokio::select! {
        _ = &mut served => true,
        _ = stopped.wait_for(|stopped| *stopped) => false,
    };
    if !ended {
        served.as_mut().graceful_shutdown();
        let _ = served.await;
    }
}

/// Best effort. The response fits into the send buffer of a new socket.
fn refuse(stream: &TcpStream) {
    let _ = stream.try_write(OVERLOADED_RESPONSE);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overloaded_response_has_the_correct_content_length() {
        let text = std::str::from_utf8(OVERLOADED_RESPONSE).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.ends_with(&format!("content-length: {}", body.len())), "{}", body.len());
        assert_eq!(serde_json::from_str::<serde_json::Value>(body).unwrap()["code"], "overloaded");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn backlog_holds_a_burst_of_connections() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        for _ in 0..allowed.trim().parse::<u32>().unwrap().min(300) {
            // A closed connection stays in the backlog. If the backlog were full, this would time out.
            std::net::TcpStream::connect_timeout(&address, Duration::from_secs(30)).unwrap();
        }
    }
}
