//! Reads request bodies within size, time and memory limits, and verifies their digests.

use super::body_budget::{BodyBudget, PartialBodyGuard};
use super::digest::Verifier;
use super::problem::Problem;
use super::request_headers::RareHeaders;
use crate::connections::{Stage, current_caller, current_is_shed, in_stage};
use bytes::{Bytes, BytesMut};
use dunlin_api::Code;
use dunlin_runtime::fairness::Permit;
use dunlin_service::kv::{KeyValueService, ServiceError};
use futures_util::FutureExt;
use futures_util::future::poll_immediate;
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::sync::Notify;

/// Bodies up to this size are copied. Otherwise they would pin the connection's read buffer during the write, and the
/// next request would have to allocate a new buffer.
const COPIED_BYTES: usize = 4 << 10;

/// Maximum number of unread body bytes to discard before responding. Closing a socket with unread data resets the
/// connection, which can destroy the response before the client reads it.
const DRAIN_BYTES: usize = 4 << 20;

/// The timeout of a body restarts after this many bytes. A client cannot hold its buffer by sending single bytes.
const PROGRESS_BYTES: usize = 16 << 10;

/// Maximum size in bytes of a body that [`expect_none`] may find to be empty.
pub(crate) const MAX_EMPTY_BYTES: usize = 16;

/// Maximum time to spend discarding an unread body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimits<'a> {
    /// Checks that the caller has kept its access while the body arrived.
    pub(crate) service: &'a KeyValueService,
    pub(crate) max_bytes: usize,
    /// Applies to each [`PROGRESS_BYTES`] of the body.
    pub(crate) timeout: Duration,
}

/// A complete body. It holds its share of the [`BodyBudget`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Received {
    pub value: Bytes,
    _permit: Permit,
}

/// The data of a body as it arrives. The end is reported only if the body matches its digests.
struct Frames<'a> {
    body: &'a mut Incoming,
    digests: Verifier,
    max_bytes: usize,
    received: usize,
}

impl<'a> Frames<'a> {
    fn new(headers: &HeaderMap, body: &'a mut Incoming, limits: BodyLimits<'_>) -> Result<Frames<'a>, Problem> {
        check_length(headers, body, limits)?;
        Ok(Frames { body, digests: Verifier::new(headers)?, max_bytes: limits.max_bytes, received: 0 })
    }

    /// Returns the next data chunk, or `None` at the end of the body.
    async fn next(&mut self, progress: &Notify) -> Result<Option<Bytes>, Problem> {
        while let Some(frame) = self.body.frame().await {
            let malformed = |_| {
                Problem::new(Code::RequestMalformed, "the request body is truncated or has invalid chunked encoding")
            };
            let frame = frame.map_err(malformed)?;
            if let Some(trailers) = frame.trailers_ref() {
                self.digests.add_trailers(trailers)?;
            }
            let Ok(data) = frame.into_data() else { continue };
            if self.received + data.len() > self.max_bytes {
                return Err(too_large(self.max_bytes));
            }
            if self.received % PROGRESS_BYTES + data.len() >= PROGRESS_BYTES {
                progress.notify_one();
            }
            self.received += data.len();
            self.digests.update(&data);
            return Ok(Some(data));
        }
        self.digests.verify()?;
        Ok(None)
    }
}

/// Fails with 400 if a request that takes no body has one, which would otherwise be ignored. The empty JSON values that
/// some HTTP libraries send are allowed.
pub(crate) async fn expect_none(
    headers: &HeaderMap,
    body: &mut Incoming,
    limits: BodyLimits<'_>,
    budget: &BodyBudget,
) -> Result<(), Problem> {
    if body.is_end_stream() {
        return Verifier::new(headers)?.verify();
    }
    // Boxed so that it does not enlarge the future of every request.
    match Box::pin(read(headers, body, limits, budget)).await {
        Ok(received) if matches!(received.value.trim_ascii(), b"" | b"{}" | b"null") => Ok(()),
        Err(problem) if problem.code != Code::ValueTooLarge => Err(problem),
        _ => Err(Problem::new(Code::RequestMalformed, "this request takes no body")),
    }
}

/// Reads a whole body. Fails with 411 if the request declares none, 413 if it is too large, 408 if it is too slow, 400 if
/// it differs from its digest, and 503 if the budget is exhausted.
pub(crate) async fn read(
    headers: &HeaderMap,
    body: &mut Incoming,
    limits: BodyLimits<'_>,
    budget: &BodyBudget,
) -> Result<Received, Problem> {
    let mut frames = Frames::new(headers, body, limits)?;
    let progress = Notify::new();
    let whole = pin!(collect(&mut frames, budget, &progress));
    within(limits, &progress, whole).await
}

/// Reads a body of any size in pieces. Each piece has its own share of the budget.
pub(crate) struct Pieces<'a> {
    frames: Frames<'a>,
    limits: BodyLimits<'a>,
    budget: &'a BodyBudget,
    /// Bytes that have arrived but are not in a piece yet. `None` at the end of the body.
    unused: Option<Bytes>,
}

impl<'a> Pieces<'a> {
    /// Fails with 411 or 413 like [`read`].
    pub(crate) fn new(
        headers: &HeaderMap,
        body: &'a mut Incoming,
        limits: BodyLimits<'a>,
        budget: &'a BodyBudget,
    ) -> Result<Pieces<'a>, Problem> {
        Ok(Pieces { frames: Frames::new(headers, body, limits)?, limits, budget, unused: Some(Bytes::new()) })
    }

    /// Returns the next `bytes` bytes, or fewer at the end of the body. Waits until it is known whether more follow.
    pub(crate) async fn next(&mut self, bytes: usize) -> Result<Received, Problem> {
        let partial = self.budget.track(0);
        let evicted = partial.evicted();
        let progress = Notify::new();
        let limits = self.limits;
        let piece = pin!(self.collect(bytes, partial, &progress));
        tokio::select! {
            biased;
            problem = evicted => Err(problem),
            piece = within(limits, &progress, piece) => piece,
        }
    }

    /// Returns whether [`Self::next`] has returned the last piece.
    pub(crate) fn has_ended(&self) -> bool {
        self.unused.is_none()
    }

    async fn collect(
        &mut self,
        bytes: usize,
        mut partial: PartialBodyGuard<'a>,
        progress: &Notify,
    ) -> Result<Received, Problem> {
        // A client that has sent nothing yet gets no buffer.
        let mut piece = BytesMut::with_capacity(self.frames.received.min(bytes));
        let mut reserved = self.budget.acquire(0).await?;
        while let Some(unused) = &mut self.unused {
            if unused.is_empty() {
                self.unused = self.frames.next(progress).await?;
            } else if piece.len() < bytes {
                let data = unused.split_to(unused.len().min(bytes - piece.len()));
                reserved.merge(partial.grow(data.len()).await?);
                piece.extend_from_slice(&data);
            } else {
                break;
            }
        }
        Ok(Received { value: piece.freeze(), _permit: reserved })
    }
}

fn check_length(headers: &HeaderMap, body: &Incoming, limits: BodyLimits<'_>) -> Result<(), Problem> {
    if !headers.has(CONTENT_LENGTH) && !headers.has(TRANSFER_ENCODING) {
        let detail = "send Content-Length (0 for an empty value) or Transfer-Encoding: chunked";
        return Err(Problem::new(Code::LengthRequired, detail));
    }
    if usize::try_from(body.size_hint().lower()).is_ok_and(|declared| declared > limits.max_bytes) {
        return Err(too_large(limits.max_bytes));
    }
    Ok(())
}

async fn within<T>(
    limits: BodyLimits<'_>,
    progress: &Notify,
    mut receive: Pin<&mut impl Future<Output = Result<T, Problem>>>,
) -> Result<T, Problem> {
    // A small body usually arrives with its headers.
    if let Some(received) = poll_immediate(receive.as_mut()).await {
        confirm_caller(limits.service)?;
        return received;
    }
    let _stage = in_stage(Stage::ReceivingBody);
    let stalled = async { while tokio::time::timeout(limits.timeout, progress.notified()).await.is_ok() {} };
    let received = tokio::select! {
        biased;
        received = receive => Some(received),
        () = stalled => None,
        Err(problem) = current_is_shed().map(|()| confirm_caller(limits.service)) => return Err(problem),
    };
    confirm_caller(limits.service)?;
    received.unwrap_or_else(|| {
        let detail = format!("the request body has stalled for {} s", limits.timeout.as_secs_f32());
        Err(Problem::transient(Code::RequestTimeout, detail))
    })
}

/// Fails with 401 or 403 if the sender of the current request has lost a permission since it was authenticated.
pub(crate) fn confirm_caller(service: &KeyValueService) -> Result<(), Problem> {
    let authenticator = service.authenticator();
    if authenticator.is_open() { Ok(()) } else { Ok(authenticator.confirm(&current_caller(), service.now())?) }
}

async fn collect(frames: &mut Frames<'_>, budget: &BodyBudget, progress: &Notify) -> Result<Received, Problem> {
    let Some(first) = frames.next(progress).await? else {
        return Ok(Received { value: Bytes::new(), _permit: budget.acquire(0).await? });
    };
    let reserved = budget.acquire(first.len()).await?;
    if frames.body.is_end_stream() {
        frames.digests.verify()?;
        let value = if first.len() <= COPIED_BYTES { Bytes::copy_from_slice(&first) } else { first };
        return Ok(Received { value, _permit: reserved });
    }
    let partial = budget.track(first.len());
    tokio::select! {
        biased;
        problem = partial.evicted() => Err(problem),
        whole = collect_rest(frames, (BytesMut::from(&*first), reserved), partial, progress) => whole,
    }
}

/// Appends the remaining chunks to `collected`.
async fn collect_rest<'a>(
    frames: &mut Frames<'_>,
    (mut collected, mut reserved): (BytesMut, Permit),
    mut partial: PartialBodyGuard<'a>,
    progress: &Notify,
) -> Result<Received, Problem> {
    while let Some(data) = frames.next(progress).await? {
        reserved.merge(partial.grow(data.len()).await?);
        collected.extend_from_slice(&data);
    }
    Ok(Received { value: collected.freeze(), _permit: reserved })
}

/// Discards the unread part of a body, so that the response reaches the client. Does nothing for a request with
/// `Expect`, because that client waits for `100 Continue` before it sends the body.
pub(crate) async fn drain(headers: &HeaderMap, body: &mut Incoming) {
    if body.is_end_stream() || headers.has(EXPECT) {
        return;
    }
    let _stage = in_stage(Stage::DiscardingBody);
    let rest = async {
        let mut left = DRAIN_BYTES;
        while let Some(Ok(frame)) = body.frame().await {
            let taken = frame.data_ref().map_or(0, Bytes::len);
            match left.checked_sub(taken) {
                Some(rest) => left = rest,
                None => return,
            }
        }
    };
    // The response is sent even if the body has not ended.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
}

fn too_large(limit: usize) -> Problem {
    ServiceError::ValueTooLarge { limit }.into()
}
