//! The accept loop, the connection limit and graceful shutdown.
//!
//! After the drain period, shutdown proceeds in this order, so that no accepted request fails:
//!
//! 1. `/readyz` returns 503. Each existing connection gets one more response, with `Connection: close`. Requests on new
//!    connections get a 503.
//! 2. The socket closes once clients have stopped connecting.
//! 3. Requests in progress are given time to finish. Idle connections get a 503, in case a request is on its way.

use super::connection::{refuse, serve_socket};
use super::wake_queue::WakeQueue;
use crate::connections::{Connection, ConnectionTable};
use crate::state::HttpState;
use dunlin_host::platform::platform;
use dunlin_host::process::aligned_timer::next_tick;
use dunlin_host::process::error::kind_of;
use dunlin_host::process::listener::BACKLOG;
use dunlin_host::process::log_throttle::LogThrottle;
use dunlin_model::base::Tenant;
use dunlin_runtime::fairness::{Pacer, as_tenant};
use dunlin_service::auth::ACCESS_CHECK_INTERVAL;
use dunlin_service::kv::abort_revoked_transactions;
use dunlin_store::DiskErrorKind;
use futures_util::future::BoxFuture;
use socket2::SockRef;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long a stopping server waits for existing connections to close. An active client sends another request within this
/// time, and the response closes its connection. Connections that stay idle are closed afterward.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A stopping server closes its socket once no new connection has arrived for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(100);

/// Delay after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Limit on the unsent bytes that the kernel buffers per connection. Without it, a client that does not read
/// makes the node generate and buffer megabytes of responses.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// Serves clients until `shutdown` resolves, and then shuts down gracefully. The connections are distributed round-robin
/// over this thread and `others`, each of which must run [`serve_assigned`].
///
/// `SO_REUSEPORT` with one socket per thread is not used, because two nodes could then bind the same address without an
/// error.
pub fn serve(
    listener: TcpListener,
    state: Arc<HttpState>,
    others: Vec<mpsc::Sender<AssignedConnection>>,
    mut shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    // Boxing compiles this large future once, instead of in each calling crate.
    Box::pin(async move {
        limit_unsent(&listener);
        let mut acceptor =
            Acceptor { table: new_table(&state), others, next_thread: 0, warnings: LogThrottle::default() };
        let maintenance = tokio::spawn(run_maintenance(Arc::clone(&state), Arc::clone(&acceptor.table)));
        let mut connections = Connections::new(Arc::clone(&state));
        loop {
            tokio::select! {
                () = &mut shutdown => break,
                () = connections.join_next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => acceptor.start_connection(stream, &mut connections).await,
                    Err(error) => acceptor.on_accept_failed(&error).await,
                }
            }
        }
        state.start_closing();
        acceptor.close(listener, &mut connections).await;
        drop(acceptor);
        connections.finish().await;
        maintenance.abort();
    })
}

fn new_table(state: &HttpState) -> Arc<ConnectionTable> {
    ConnectionTable::new(state.limits.max_connections, state.limits.max_buffered_response_bytes)
}

/// Accepted connections inherit the option from the listener.
fn limit_unsent(listener: &TcpListener) {
    if let Err(error) = platform().limit_unsent(&SockRef::from(listener), MAX_UNSENT_BYTES) {
        tracing::warn!(%error, "cannot limit unsent data; clients that read slowly may use more memory");
    }
}

/// Enforces the connection limit and assigns connections to threads.
struct Acceptor {
    table: Arc<ConnectionTable>,
    others: Vec<mpsc::Sender<AssignedConnection>>,
    next_thread: usize,
    warnings: LogThrottle,
}

impl Acceptor {
    /// Assigns a connection to the next thread. At the limit it displaces another connection, or is refused if all
    /// others are in the middle of long requests.
    async fn start_connection(&mut self, stream: TcpStream, connections: &mut Connections) {
        if self.table.is_full() && self.warnings.allows(Instant::now().into_std()) {
            let limit = connections.state.limits.max_connections;
            tracing::warn!(limit, "too many client connections; closing idle and slow ones to accept new ones");
        }
        let Some(connection) = self.table.register(stream.peer_addr().ok().map(|address| address.ip())).await else {
            connections.state.service.metrics().connection_shed();
            return refuse(&stream);
        };
        self.next_thread = (self.next_thread + 1) % (self.others.len() + 1);
        match self.others.get(self.next_thread) {
            Some(other) => assign(stream, connection, other).await,
            None => connections.spawn(stream, connection),
        }
    }

    /// Descriptors can run out despite the connection limit, if the whole system has none left or the limit was
    /// lowered after the start. Shedding connections then frees some for storage and for new clients.
    async fn on_accept_failed(&mut self, error: &std::io::Error) {
        if kind_of(error) == DiskErrorKind::TooManyOpenFiles {
            if self.warnings.allows(Instant::now().into_std()) {
                tracing::warn!(%error, "cannot accept a client connection; closing idle and slow ones");
            }
            self.table.shed();
        }
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
    }

    /// Keeps accepting until the existing connections have closed and no new one has arrived for [`QUIET_PERIOD`], but
    /// for at most [`CLOSE_TIMEOUT`]. Then closes the listener.
    async fn close(&mut self, listener: TcpListener, connections: &mut Connections) {
        let existing = std::mem::replace(&mut self.table, new_table(&connections.state));
        let end = Instant::now() + CLOSE_TIMEOUT;
        let mut quiet_at = end;
        let existing_closed = existing.wait_until_empty(CLOSE_TIMEOUT);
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
                        self.start_connection(stream, connections).await;
                        if is_idle {
                            quiet_at = end.min(Instant::now() + QUIET_PERIOD);
                        }
                    }
                    Err(error) => self.on_accept_failed(&error).await,
                },
                () = tokio::time::sleep_until(quiet_at) => break,
            }
        }
        // Connections that are still in the kernel's backlog would be reset when the listener closes, so accept them
        // first. Their clients could not tell whether a write was executed.
        if let Err(error) = platform().ignore_new_connections(&SockRef::from(&listener)) {
            tracing::warn!(%error, "cannot stop new connections; those that arrive as the socket closes are reset");
        }
        if let Ok(listener) = listener.into_std() {
            for _ in 0..BACKLOG {
                let Ok((stream, _)) = listener.accept() else { break };
                if stream.set_nonblocking(true).is_ok()
                    && let Ok(stream) = TcpStream::from_std(stream)
                {
                    self.start_connection(stream, connections).await;
                }
            }
        }
        self.table.wait_until_empty(QUIET_PERIOD).await;
    }
}

/// Reloads certificates, removes expired tokens, and ends the work of revoked callers. Runs until it is aborted.
async fn run_maintenance(state: Arc<HttpState>, table: Arc<ConnectionTable>) {
    let reload_certificates = async {
        if let Some(tls) = &state.tls {
            Arc::clone(tls).watch_files().await;
        }
    };
    let sweep_tokens = async {
        if let Some(admin) = &state.admin {
            admin.access.sweep().await;
        }
    };
    let service = &state.service;
    let authenticator = state.service.authenticator();
    let end_requests = async {
        loop {
            next_tick(ACCESS_CHECK_INTERVAL).await;
            if !authenticator.is_open() {
                table.evict_revoked(|caller| authenticator.confirm(caller, service.now()).is_err());
            }
        }
    };
    tokio::join!(reload_certificates, sweep_tokens, end_requests, abort_revoked_transactions(service));
}

/// Serves the connections that [`serve`] assigns to this thread. When the channel closes, waits up to the
/// shutdown timeout for requests in progress.
pub fn serve_assigned(
    mut assigned: mpsc::Receiver<AssignedConnection>,
    state: Arc<HttpState>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut connections = Connections::new(state);
        loop {
            tokio::select! {
                () = connections.join_next() => {}
                next = assigned.recv() => match next {
                    Some(AssignedConnection { stream, connection }) => {
                        // If the socket cannot be registered with this thread's runtime, dropping it closes the connection.
                        if let Ok(stream) = TcpStream::from_std(stream) {
                            connections.spawn(stream, connection);
                        }
                    }
                    None => break,
                }
            }
        }
        connections.finish().await;
    })
}

/// An accepted connection that is being handed to another thread.
#[derive(Debug)]
pub struct AssignedConnection {
    stream: std::net::TcpStream,
    connection: Arc<Connection>,
}

/// Capacity of a thread's queue of assigned connections. When the queue is full, the accept loop waits.
pub const MAX_ASSIGNED_CONNECTIONS: usize = 64;

async fn assign(stream: TcpStream, connection: Arc<Connection>, other: &mpsc::Sender<AssignedConnection>) {
    // The send fails only if the process is exiting. The connection is then closed.
    if let Ok(stream) = stream.into_std() {
        let _ = other.send(AssignedConnection { stream, connection }).await;
    }
}

/// The open connections of one thread.
struct Connections {
    state: Arc<HttpState>,
    open: JoinSet<()>,
    stop: watch::Sender<bool>,
    wakes: Arc<WakeQueue>,
    pacer: Arc<Pacer>,
    /// Dropping this aborts the task that runs `wakes`.
    _waking: JoinSet<()>,
}

impl Connections {
    fn new(state: Arc<HttpState>) -> Connections {
        let wakes = WakeQueue::new();
        let mut waking = JoinSet::new();
        waking.spawn(Arc::clone(&wakes).run());
        Connections {
            state,
            open: JoinSet::new(),
            stop: watch::Sender::new(false),
            wakes,
            pacer: Arc::default(),
            _waking: waking,
        }
    }

    fn spawn(&mut self, stream: TcpStream, connection: Arc<Connection>) {
        let state = Arc::clone(&self.state);
        let stopped = self.stop.subscribe();
        let wakes = Arc::clone(&self.wakes);
        let pacer = Arc::clone(&self.pacer);
        self.open.spawn(async move {
            // The socket is closed before `connection` frees its place.
            let tenant = if state.service.authenticator().is_open() { Tenant::SYSTEM } else { Tenant::CONNECTING };
            let address = stream.peer_addr().ok().map(|address| address.ip());
            let served = pin!(serve_socket(stream, &connection, &state, stopped));
            wakes.drive(pin!(as_tenant(tenant, pacer.run(address, served)))).await;
        });
    }

    /// Waits until a connection closes. Never resolves if there is none.
    async fn join_next(&mut self) {
        if self.open.join_next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Asks all connections to close, and aborts those that are still open after the shutdown timeout.
    async fn finish(mut self) {
        self.stop.send_replace(true);
        let finished = async { while self.open.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(self.state.limits.shutdown_timeout, finished).await;
    }
}
