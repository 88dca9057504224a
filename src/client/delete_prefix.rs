//! Deletes the keys with a prefix, one page of a listing at a time.

use super::cluster::{Cluster, MAX_BACKOFF};
use super::operation::{delete_if_present, successful};
use super::request::{InvalidResponse, Request};
use super::request_error::{Problem, RequestError};
use super::retry::{InDoubt, RetryPolicy};
use dunlin_api::{BatchResults, Item, MAX_BATCH_OPERATIONS, Page};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::{Method, StatusCode};
use serde_json::json;
use std::time::Instant;

/// Number of keys in one batch of [`Cluster::delete_prefix`]. A node runs 32 deletes of a batch at a time, and
/// needs less CPU time for each if the batches of a page run together.
const DELETE_BATCH_KEYS: usize = 64;

/// The batches that run together have values of about this many bytes. A node reads each value, and a history copies it.
const DELETE_BYTES: u64 = 4 << 20;

/// Such a batch may take this many times as long as one operation.
const DELETE_BATCH_TIMEOUTS: u32 = 4;

/// See [`Cluster::delete_prefix_with`].
pub(super) async fn delete_prefix(
    cluster: &Cluster,
    prefix: &[u8],
    parameters: &[(&str, &str)],
    mut progress: impl FnMut(u64),
) -> Result<u64, RequestError> {
    if prefix.is_empty() {
        return Err(RequestError::invalid_argument("an empty prefix would delete all keys"));
    }
    let given = || parameters.iter().copied();
    let batch = Request::raw(Method::POST, "/batch").queries(given());
    let strong_batch = Request::raw(Method::POST, "/batch").queries(given().filter(|(name, _)| *name == "timeout"));
    let list = Request::raw(Method::GET, "/kv").queries(given().filter(|(name, _)| *name != "w"));
    let list = list.query_bytes("prefix", prefix).query("limit", &MAX_BATCH_OPERATIONS.to_string());
    let attempt_timeout = cluster.retry_policy().attempt_timeout.saturating_mul(DELETE_BATCH_TIMEOUTS);
    let retry_for = cluster.retry_policy().retry_for.saturating_mul(DELETE_BATCH_TIMEOUTS);
    let cluster = cluster.with_retry_policy(RetryPolicy { attempt_timeout, retry_for, in_doubt: InDoubt::Retry });
    let mut deleted = 0;
    let mut cursor = Some(String::new());
    while let Some(position) = cursor {
        let Page { items, next, .. } = cluster.send(list.clone().query("cursor", &position)).await?.parse()?;
        let mut remaining = items.as_slice();
        while !remaining.is_empty() {
            let mut batches = FuturesUnordered::new();
            for items in take_group(&mut remaining).chunks(DELETE_BATCH_KEYS) {
                batches.push(async {
                    let (strong, eventual): (Vec<&Item>, _) = items.iter().partition(|item| item.revision.is_some());
                    delete_listed(&cluster, &batch, &eventual).await?;
                    delete_listed(&cluster, &strong_batch, &strong).await.map(|()| items.len() as u64)
                });
            }
            while let Some(count) = batches.next().await {
                deleted += count?;
                progress(deleted);
            }
        }
        cursor = next;
    }
    Ok(deleted)
}

/// Removes and returns the first items, up to [`DELETE_BYTES`].
fn take_group<'a>(items: &mut &'a [Item]) -> &'a [Item] {
    let mut bytes = 0;
    let fitting = items.iter().take_while(|item| {
        // The chunks of a larger value are not read.
        bytes += item.size.min(MAX_INLINE_VALUE_BYTES as u64);
        bytes <= DELETE_BYTES
    });
    items.split_off(..fitting.count()).unwrap_or_default()
}

/// Deletes keys with the request `batch`, and repeats the operations that fail transiently.
async fn delete_listed(cluster: &Cluster, batch: &Request, items: &[&Item]) -> Result<(), RequestError> {
    if items.is_empty() {
        return Ok(());
    }
    let started = Instant::now();
    let mut pending = Vec::from_iter(items.iter().copied().map(delete_if_present));
    loop {
        let BatchResults { results } = cluster.send(batch.clone().json(&json!({"ops": pending}))).await?.parse()?;
        if results.len() != pending.len() {
            return Err(InvalidResponse::Field("results").into());
        }
        for (operation, result) in std::mem::take(&mut pending).into_iter().zip(results) {
            match successful(result) {
                Ok(_) | Err(RequestError::Refused(Problem { status: StatusCode::PRECONDITION_FAILED, .. })) => {}
                Err(RequestError::Unavailable(_) | RequestError::OutcomeUnknown(_))
                    if started.elapsed() < cluster.retry_policy().retry_for =>
                {
                    pending.push(operation)
                }
                Err(error) => return Err(error),
            }
        }
        if pending.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(MAX_BACKOFF).await;
    }
}
