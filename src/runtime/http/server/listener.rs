//! Listening, and what a connection may use up.

use super::dispatch;
use super::wake_queue::WakeQueue;
use crate::runtime::http::limits::MAX_HEADERS;
use crate::runtime::http::peer::Peer;
use crate::runtime::http::state::HttpState;
use crate::runtime::http::tls::{HttpTls, common_name};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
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

/// How long open requests may go on after the shutdown. Longer than the default time-out of a request.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Pause after a failed accept (out of descriptors, as a rule): connections close meanwhile.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Connections that the system holds until they are accepted: Linux's usual most (`net.core.somaxconn`). Whoever comes beyond
/// them is not answered and tries again a second later; tokio's own 128 are one burst of clients.
const BACKLOG: u32 = 4096;

/// Read buffer of a connection, unless a head may be longer.
const BUFFER_BYTES: usize = 64 << 10;

/// Bytes of answers that the system takes before it can send them. By itself it takes megabytes for a client that reads nothing,
/// and all of them have to be made first. A value of a mebibyte still goes out as fast as the line allows.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// What a connection beyond the limit is told. It costs no task and no parsing.
const OVERLOADED_RESPONSE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\n\
    retry-after: 1\r\nconnection: close\r\ncontent-length: 168\r\n\r\n\
    {\"type\":\"urn:dunlin:problem:overloaded\",\"title\":\"Node is overloaded\",\"status\":503,\
    \"detail\":\"too many connections\",\"code\":\"overloaded\",\"in_doubt\":false,\"retryable\":true}";

/// A listener with room for a burst of clients. Must be called within a tokio runtime.
pub fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // A node that starts again must not wait for the connections of its last life to be forgotten.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves clients on `listener` until `shutdown` resolves; then they are sent away, and open requests finished, for a
/// while. Runs on the runtime that calls it, a current-thread one as a rule.
pub async fn serve(listener: TcpListener, state: Arc<HttpState>, shutdown: impl Future<Output = ()>) {
    serve_shared(listener, state, Vec::new(), shutdown).await;
}

/// The same with the connections dealt out in turn to this thread and to `others`, each of which runs [`serve_dealt`].
/// A listening socket for each thread (`SO_REUSEPORT`) would let two nodes have one address without either's knowing.
pub async fn serve_shared(
    listener: TcpListener,
    state: Arc<HttpState>,
    others: Vec<mpsc::Sender<AssignedConnection>>,
    shutdown: impl Future<Output = ()>,
) {
    limit_unsent(&listener);
    let upkeep = tokio::spawn(run_maintenance(Arc::clone(&state)));
    let mut reception = Acceptor { admission: ConnectionLimit::of(&state), others, turn: 0 };
    let mut connections = Connections::new(Arc::clone(&state));
    tokio::pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            () = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => reception.admit(stream, &mut connections).await,
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }
    state.start_draining();
    reception.drain(listener, &mut connections).await;
    drop(reception);
    connections.finish().await;
    upkeep.abort();
}

/// Serves one client over any stream, by plain HTTP, until either side has enough: for a program with a transport of its own.
/// [`serve`] does the same for each connection of a listener, and counts them.
pub async fn serve_stream<S: AsyncRead + AsyncWrite + Unpin>(stream: S, state: &Arc<HttpState>) {
    let peer = Peer { connected_while_draining: state.is_draining(), ..Peer::default() };
    // Held until the end: a receiver without its sender takes that for a shutdown.
    let (_running, stopped) = watch::channel(false);
    serve_requests(with_write_timeout(stream, state.limits.write_timeout), &peer, state, stopped).await;
}

/// Connections have it from their listener.
fn limit_unsent(listener: &TcpListener) {
    if let Err(error) = socket2::SockRef::from(listener).set_tcp_notsent_lowat(MAX_UNSENT_BYTES) {
        tracing::warn!(%error, "clients that do not read their answers may take more memory");
    }
}

/// Where connections come in.
struct Acceptor {
    admission: ConnectionLimit,
    others: Vec<mpsc::Sender<AssignedConnection>>,
    turn: usize,
}

/// Room for so many connections; each holds a permit.
struct ConnectionLimit {
    permits: Arc<Semaphore>,
    capacity: u32,
}

impl ConnectionLimit {
    fn of(state: &HttpState) -> ConnectionLimit {
        let places = u32::try_from(state.limits.max_connections).unwrap_or(u32::MAX);
        ConnectionLimit { permits: Arc::new(Semaphore::new(places as usize)), capacity: places }
    }

    /// Until nobody is left, but no longer than `patience`.
    async fn wait_until_idle(&self, patience: Duration) {
        // Nobody closes it, and who is left then is cut off later.
        let _ = tokio::time::timeout(patience, self.permits.acquire_many(self.capacity)).await;
    }
}

impl Acceptor {
    /// Finds the thread that serves it.
    async fn admit(&mut self, stream: TcpStream, connections: &mut Connections) {
        let Ok(permit) = Arc::clone(&self.admission.permits).try_acquire_owned() else { return refuse(&stream) };
        self.turn = (self.turn + 1) % (self.others.len() + 1);
        match self.others.get(self.turn) {
            Some(other) => assign(stream, permit, other).await,
            None => connections.spawn(stream, permit),
        }
    }

    /// Goes on until those that stand are through with their last request, and nobody has come for a while; or, in the
    /// end, whatever they do. Whoever has connected by then is answered.
    async fn drain(&mut self, listener: TcpListener, connections: &mut Connections) {
        let standing = std::mem::replace(&mut self.admission, ConnectionLimit::of(&connections.state));
        let end = Instant::now() + DRAIN_TIMEOUT;
        let mut quiet_at = end;
        let gone = standing.wait_until_idle(DRAIN_TIMEOUT);
        tokio::pin!(gone);
        let mut are_gone = false;
        loop {
            tokio::select! {
                () = &mut gone, if !are_gone => {
                    are_gone = true;
                    quiet_at = end.min(Instant::now() + QUIET_PERIOD);
                }
                () = connections.join_next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        self.admit(stream, connections).await;
                        if are_gone {
                            quiet_at = end.min(Instant::now() + QUIET_PERIOD);
                        }
                    }
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                },
                () = tokio::time::sleep_until(quiet_at) => break,
            }
        }
        // The system has taken in some for us, perhaps: closed with the listener they would be reset.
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
        self.admission.wait_until_idle(QUIET_PERIOD).await;
    }
}

/// Certificates and tokens, as time goes by.
async fn run_maintenance(state: Arc<HttpState>) {
    let reload_certificates = async {
        if let Some(tls) = &state.tls {
            Arc::clone(tls).watch_files().await;
        }
    };
    let sweep_tokens = async {
        if let Some(access) = &state.access {
            access.sweep_expired_tokens(|| state.service.now()).await;
        }
    };
    tokio::join!(reload_certificates, sweep_tokens);
}

/// Serves the connections that another thread accepts, until it deals no more; then open requests are finished, for a
/// while.
pub async fn serve_assigned(mut dealt: mpsc::Receiver<AssignedConnection>, state: Arc<HttpState>) {
    let mut connections = Connections::new(state);
    loop {
        tokio::select! {
            () = connections.join_next() => {}
            next = dealt.recv() => match next {
                Some(AssignedConnection { stream, permit }) => {
                    // A socket that this thread cannot watch is closed, and its client sees that.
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

/// A connection on its way to the thread that will serve it.
#[derive(Debug)]
pub struct AssignedConnection {
    stream: std::net::TcpStream,
    permit: OwnedSemaphorePermit,
}

/// Connections that may wait for one thread. It takes them at once unless it is far behind; then accepting waits.
pub const MAX_ASSIGNED_CONNECTIONS: usize = 64;

async fn assign(stream: TcpStream, permit: OwnedSemaphorePermit, other: &mpsc::Sender<AssignedConnection>) {
    // A thread that is gone has ended with the process; the socket closes.
    if let Ok(stream) = stream.into_std() {
        let _ = other.send(AssignedConnection { stream, permit }).await;
    }
}

/// The connections of one thread.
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

    /// Waits for ever if there is none.
    async fn join_next(&mut self) {
        if self.open.join_next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Open requests go on for a while; whoever is not done by then is cut off.
    async fn finish(mut self) {
        self.stop.send_replace(true);
        let finished = async { while self.open.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, finished).await;
    }
}

async fn connection(stream: TcpStream, state: Arc<HttpState>, stopped: watch::Receiver<bool>) {
    // Answers are written whole; waiting to fill a segment only delays them. Failure costs just that.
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

/// The stream under TLS, and the name in the client's certificate if it has shown one; none if it took too long, or speaks no
/// TLS.
async fn tls_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    tls: &HttpTls,
    patience: Duration,
) -> Option<(tokio_rustls::server::TlsStream<S>, Option<String>)> {
    let stream = tokio::time::timeout(patience, tls.acceptor().accept(stream)).await.ok()?.ok()?;
    let (_, session) = stream.get_ref();
    let name = session.peer_certificates().and_then(|chain| chain.first()).and_then(common_name);
    Some((stream, name))
}

/// One request after the other, until either side has enough.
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
    // A connection that ends badly has told its client what it could.
    let ended = tokio::select! {
        _ = &mut served => true,
        _ = stopped.wait_for(|stopped| *stopped) => false,
    };
    if !ended {
        served.as_mut().graceful_shutdown();
        let _ = served.await;
    }
}

/// Best effort: whatever fits into a fresh socket's buffer, which this does.
fn refuse(stream: &TcpStream) {
    let _ = stream.try_write(OVERLOADED_RESPONSE);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_says_its_own_length() {
        let text = std::str::from_utf8(OVERLOADED_RESPONSE).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.ends_with(&format!("content-length: {}", body.len())), "{}", body.len());
        assert_eq!(serde_json::from_str::<serde_json::Value>(body).unwrap()["code"], "overloaded");
    }

    #[tokio::test]
    async fn a_burst_of_clients_is_connected_before_any_is_accepted() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        for _ in 0..allowed.trim().parse::<u32>().unwrap().min(300) {
            // It keeps its place in the queue when it is closed. Without a place it would never be connected.
            std::net::TcpStream::connect_timeout(&address, Duration::from_secs(30)).unwrap();
        }
    }
}
