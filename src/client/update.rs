//! Replaces the siblings of a key with a value that is computed from them.

use super::cluster::{Cluster, INITIAL_BACKOFF, MAX_BACKOFF};
use super::read_result::{ReadResult, Sibling};
use super::request::Request;
use super::request_error::{Problem, RequestError};
use bytes::Bytes;
use dunlin_api::{SIBLINGS_JSON, Siblings};
use hyper::StatusCode;
use hyper::header::ACCEPT;
use std::collections::BTreeMap;
use std::time::Instant;

/// See [`Cluster::update`].
pub(super) async fn update<V: Into<Bytes>>(
    cluster: &Cluster,
    key: &[u8],
    mut change: impl FnMut(&[Sibling]) -> V,
) -> Result<(), RequestError> {
    let started = Instant::now();
    let mut backoff = INITIAL_BACKOFF;
    loop {
        match update_once(cluster, key, &mut change).await {
            Err(RequestError::Refused(Problem { status: StatusCode::PRECONDITION_FAILED, .. }))
                if started.elapsed() < cluster.retry_policy().retry_for => {}
            result => return result,
        }
        tokio::time::sleep(backoff.mul_f64(rand::random())).await;
        backoff = (2 * backoff).min(MAX_BACKOFF);
    }
}

async fn update_once<V: Into<Bytes>>(
    cluster: &Cluster,
    key: &[u8],
    change: impl FnOnce(&[Sibling]) -> V,
) -> Result<(), RequestError> {
    let response = cluster.send(Request::get(key)).await?;
    let mut read = ReadResult::parse(&response)?;
    if !read.omitted.is_empty() {
        let detail = format!("the siblings are too large for one response ({} omitted)", read.omitted.len());
        return Err(RequestError::refused(StatusCode::CONFLICT, "siblings", detail));
    }
    if let [only] = read.siblings.as_mut_slice()
        && !only.headers.is_empty()
    {
        // If the key has changed since the first read, the condition of the write fails.
        only.headers = stored_headers(cluster, key).await?;
    }
    let write = read.replacement(key, change(&read.siblings).into())?;
    let write = if read.siblings.is_empty() { write } else { write.keep_ttl() };
    cluster.send(write).await.map(drop)
}

/// Reads the stored headers of the newest value as JSON, because nodes and proxies add to the headers of a response.
async fn stored_headers(cluster: &Cluster, key: &[u8]) -> Result<BTreeMap<String, String>, RequestError> {
    let response = cluster.send(Request::get(key).query("resolve", "newest").header(ACCEPT, SIBLINGS_JSON)).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(BTreeMap::new());
    }
    let Siblings { siblings, .. } = response.parse()?;
    Ok(siblings.into_iter().next().and_then(|newest| newest.headers).unwrap_or_default())
}
