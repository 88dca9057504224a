//! Reading request bodies, within limits of size and time.

use super::body_budget::{BodyBudget, PartialBodyGuard};
use super::problem::{Code, Problem};
use crate::runtime::service::ServiceError;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use std::time::Duration;
use tokio::sync::SemaphorePermit;

/// Up to so many bytes a body is copied. It is a piece of the connection's buffer, which it would keep for as long as the write
/// lasts, and the next request would need a new one.
const COPIED_BYTES: usize = 4 << 10;

/// Most bytes read and thrown away behind an early answer. A connection closed with bytes unread is
/// reset, and a reset may destroy the answer before the client has read it.
const DRAIN_BYTES: usize = 4 << 20;

/// How long such bytes are waited for.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// What may be read, and for how long.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimits {
    /// Longest body taken.
    pub(crate) max_bytes: usize,
    /// From the head to the last byte.
    pub(crate) timeout: Duration,
}

/// A body, and its share of the budget until it is dropped.
#[derive(Debug)]
pub(crate) struct Received<'a> {
    /// The bytes.
    pub(crate) value: Bytes,
    _held: SemaphorePermit<'a>,
}

/// The whole body of a request that must have one.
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
    let collected = tokio::time::timeout(limits.timeout, collect(body, limits.max_bytes, budget)).await;
    collected.unwrap_or_else(|_| {
        let detail = format!("the body did not come within {} s", limits.timeout.as_secs_f32());
        Err(Problem::transient(Code::RequestTimeout, detail))
    })
}

async fn collect<'a>(body: &mut Incoming, max_bytes: usize, budget: &'a BodyBudget) -> Result<Received<'a>, Problem> {
    let Some(first) = piece(body, 0, max_bytes).await? else {
        return Ok(Received { value: Bytes::new(), _held: budget.acquire(0).await? });
    };
    let held = budget.acquire(first.len()).await?;
    if body.is_end_stream() {
        let value = if first.len() <= COPIED_BYTES { Bytes::copy_from_slice(&first) } else { first };
        return Ok(Received { value, _held: held });
    }
    let place = budget.track(first.len());
    tokio::select! {
        biased;
        problem = place.evicted() => Err(problem),
        whole = collect_rest(body, max_bytes, (BytesMut::from(&*first), held), place) => whole,
    }
}

/// The body of which this is the beginning.
async fn collect_rest<'a>(
    body: &mut Incoming,
    max_bytes: usize,
    (mut collected, mut held): (BytesMut, SemaphorePermit<'a>),
    mut place: PartialBodyGuard<'a>,
) -> Result<Received<'a>, Problem> {
    while let Some(data) = piece(body, collected.len(), max_bytes).await? {
        held.merge(place.grow(data.len()).await?);
        collected.extend_from_slice(&data);
    }
    Ok(Received { value: collected.freeze(), _held: held })
}

/// What comes next of a body of which so many bytes are here; none at its end.
async fn piece(body: &mut Incoming, here: usize, max_bytes: usize) -> Result<Option<Bytes>, Problem> {
    while let Some(frame) = body.frame().await {
        let malformed = |_| Problem::new(Code::RequestMalformed, "the body breaks off or is badly chunked");
        match frame.map_err(malformed)?.into_data() {
            Ok(data) if here + data.len() > max_bytes => return Err(too_large(max_bytes)),
            Ok(data) => return Ok(Some(data)),
            // Trailers say nothing here.
            Err(_) => {}
        }
    }
    Ok(None)
}

/// Takes the rest of a body that nobody wanted, so that the answer arrives. A client that waits for
/// `100 Continue` has not sent it and will not.
pub(crate) async fn drain(headers: &HeaderMap, body: &mut Incoming) {
    if body.is_end_stream() || headers.contains_key(EXPECT) {
        return;
    }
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
    // Whether the rest came or not, the answer goes out now.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, rest).await;
}

fn too_large(limit: usize) -> Problem {
    ServiceError::ValueTooLarge { limit }.into()
}
