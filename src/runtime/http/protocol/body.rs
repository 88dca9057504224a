//! Reads request bodies within size, time and memory limits.

use super::body_budget::{BodyBudget, PartialBodyGuard};
use super::problem::{Code, Problem};
use crate::runtime::http::connections::{Stage, in_stage};
use crate::runtime::service::ServiceError;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use std::time::Duration;
use tokio::sync::SemaphorePermit;

/// Bodies up to this size are copied. Otherwise they would pin the connection's read buffer during the write, and the
/// next request would have to allocate a new buffer.
const COPIED_BYTES: usize = 4 << 10;

/// Maximum number of unread body bytes to discard before responding. Closing a socket with unread data resets the
/// connection, which can destroy the response before the client reads it.
const DRAIN_BYTES: usize = 4 << 20;

/// Maximum time to spend discarding an unread body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimits {
    pub(crate) max_bytes: usize,
    /// Applies to the whole body.
    pub(crate) timeout: Duration,
}

/// A complete body. It holds its share of the [`BodyBudget`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Received<'a> {
    pub(crate) value: Bytes,
    _held: SemaphorePermit<'a>,
}

/// Reads a whole body. Fails with 411 if the request declares none, 413 if it is too large, 408 if it is too slow, and
/// 503 if the budget is exhausted.
pub(crate) async fn read<'a>(
    headers: &HeaderMap,
    body: &mut Incoming,
    limits: BodyLimits,
    budget: &'a BodyBudget,
) -> Result<Received<'a>, Problem> {
    if !headers.contains_key(CONTENT_LENGTH) && !headers.contains_key(TRANSFER_ENCODING) {
        let detail = "send Content-Length (0 for an empty value) or Transfer-Encoding: chunked";
        return Err(Problem::new(Code::LengthRequired, detail));
    }
    if usize::try_from(body.size_hint().lower()).is_ok_and(|declared| declared > limits.max_bytes) {
        return Err(too_large(limits.max_bytes));
    }
    let _stage = in_stage(Stage::ReceivingBody);
    let collected = tokio::time::timeout(limits.timeout, collect(body, limits.max_bytes, budget)).await;
    collected.unwrap_or_else(|_| {
        let detail = format!("the request body was not received within {} s", limits.timeout.as_secs_f32());
        Err(Problem::transient(Code::RequestTimeout, detail))
    })
}

async fn collect<'a>(body: &mut Incoming, max_bytes: usize, budget: &'a BodyBudget) -> Result<Received<'a>, Problem> {
    let Some(first) = next_chunk(body, 0, max_bytes).await? else {
        return Ok(Received { value: Bytes::new(), _held: budget.acquire(0).await? });
    };
    let held = budget.acquire(first.len()).await?;
    if body.is_end_stream() {
        let value = if first.len() <= COPIED_BYTES { Bytes::copy_from_slice(&first) } else { first };
        return Ok(Received { value, _held: held });
    }
    let partial = budget.track(first.len());
    tokio::select! {
        biased;
        problem = partial.evicted() => Err(problem),
        whole = collect_rest(body, max_bytes, (BytesMut::from(&*first), held), partial) => whole,
    }
}

/// Appends the remaining chunks to `collected`.
async fn collect_rest<'a>(
    body: &mut Incoming,
    max_bytes: usize,
    (mut collected, mut held): (BytesMut, SemaphorePermit<'a>),
    mut partial: PartialBodyGuard<'a>,
) -> Result<Received<'a>, Problem> {
    while let Some(data) = next_chunk(body, collected.len(), max_bytes).await? {
        held.merge(partial.grow(data.len()).await?);
        collected.extend_from_slice(&data);
    }
    Ok(Received { value: collected.freeze(), _held: held })
}

/// Returns the next data chunk, or `None` at the end of the body. `received` is the size so far.
async fn next_chunk(body: &mut Incoming, received: usize, max_bytes: usize) -> Result<Option<Bytes>, Problem> {
    while let Some(frame) = body.frame().await {
        let malformed =
            |_| Problem::new(Code::RequestMalformed, "the request body is truncated or has invalid chunked encoding");
        match frame.map_err(malformed)?.into_data() {
            Ok(data) if received + data.len() > max_bytes => return Err(too_large(max_bytes)),
            Ok(data) => return Ok(Some(data)),
            // Trailers are ignored.
            Err(_) => {}
        }
    }
    Ok(None)
}

/// Discards the unread part of a body, so that the response reaches the client. Does nothing for a request with
/// `Expect`, because that client waits for `100 Continue` before it sends the body.
pub(crate) async fn drain(headers: &HeaderMap, body: &mut Incoming) {
    if body.is_end_stream() || headers.contains_key(EXPECT) {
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
