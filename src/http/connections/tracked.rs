//! Wrappers that report the progress of requests and responses to their [`Connection`].

use super::activity::Stage;
use super::table::Connection;
use bytes::Bytes;
use dunlin_runtime::fairness::{as_tenant, current_tenant, set_tenant};
use dunlin_service::auth::Caller;
use hyper::body::{Body, Frame, SizeHint};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;

tokio::task_local! {
    /// The connection that the current task serves.
    static CONNECTION: Arc<Connection>;
}

/// Runs `work`, within which [`in_stage`] refers to `connection`.
pub(crate) fn on_connection<F: Future>(connection: &Arc<Connection>, work: F) -> impl Future<Output = F::Output> {
    CONNECTION.scope(Arc::clone(connection), work)
}

/// Runs `work` for the current request, also after its connection has closed. It keeps the connection's place in the
/// table until then, which limits the number of these tasks.
pub(crate) fn spawn_for_request<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let work = as_tenant(current_tenant(), work);
    match CONNECTION.try_with(Arc::clone) {
        Ok(connection) => tokio::spawn(CONNECTION.scope(connection, work)),
        Err(_) => tokio::spawn(work),
    }
}

/// Completes once the current connection has been asked to close. Outside a connection's task it never completes.
pub(crate) async fn current_is_shed() {
    match CONNECTION.try_with(Arc::clone) {
        Ok(connection) => connection.until_shed().await,
        Err(_) => std::future::pending().await,
    }
}

/// Records the sender of the current request. The connection's work is charged to it, and ends with its access.
pub(crate) fn set_caller(caller: &Caller) {
    set_tenant(caller.tenant());
    // Outside a connection's task there is nothing to track.
    let _ = CONNECTION.try_with(|connection| connection.set_caller(caller));
}

/// Returns the sender of the current request.
pub(crate) fn current_caller() -> Caller {
    CONNECTION.try_with(|connection| connection.caller()).unwrap_or(Caller::Unauthenticated)
}

/// Puts the current connection into `stage` until the result is dropped. The handler then continues.
pub(crate) fn in_stage(stage: Stage) -> StageGuard {
    set_stage(stage);
    StageGuard(())
}

/// Returns the current connection to [`Stage::Processing`] when it is dropped.
#[must_use]
pub(crate) struct StageGuard(());

impl Drop for StageGuard {
    fn drop(&mut self) {
        set_stage(Stage::Processing);
    }
}

fn set_stage(stage: Stage) {
    // Outside a connection's task there is nothing to track.
    let _ = CONNECTION.try_with(|connection| connection.set_stage(stage));
}

/// A response body that reports the size of each chunk, and its end.
pub(crate) struct TrackedBody {
    body: axum::body::Body,
    connection: Arc<Connection>,
}

impl TrackedBody {
    pub(crate) fn new(body: axum::body::Body, connection: Arc<Connection>) -> TrackedBody {
        connection.set_stage(Stage::Responding);
        TrackedBody { body, connection }
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            self.connection.on_chunk(frame.data_ref().map_or(0, Bytes::len));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        self.connection.set_stage(Stage::Flushing);
    }
}

/// A stream that reports whether its writes have to wait for the client.
pub(crate) struct TrackedStream<'a, S> {
    stream: &'a mut S,
    connection: &'a Connection,
}

impl<'a, S> TrackedStream<'a, S> {
    pub(crate) fn new(stream: &'a mut S, connection: &'a Connection) -> Self {
        TrackedStream { stream, connection }
    }

    fn track<T>(&self, poll: Poll<io::Result<T>>, on_success: fn(&Connection)) -> Poll<io::Result<T>> {
        match &poll {
            Poll::Pending => self.connection.on_blocked(),
            Poll::Ready(Ok(_)) => on_success(self.connection),
            Poll::Ready(Err(_)) => {}
        }
        poll
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<'_, S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut *self.stream).poll_write(context, bytes);
        self.track(poll, Connection::on_written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut *self.stream).poll_write_vectored(context, slices);
        self.track(poll, Connection::on_written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut *self.stream).poll_flush(context);
        self.track(poll, Connection::on_flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_shutdown(context)
    }
}
