//! Reads and writes of internal objects. They use strict quorums, so no hint ever holds one.

use super::entry::Entry;
use crate::client::NodeClient;
use crate::replication::{
    Command, Condition, Failure, ListCommand, NewContent, Operation, Options, Outcome, Quorum, Sloppiness,
};
use bytes::Bytes;
use dunlin_model::base::limits::MAX_UPLOAD_PARTS;
use dunlin_model::base::{Key, successor};
use dunlin_model::causal::{DotSet, Filled, UploadId, Version};
use dunlin_store::{KeyPage, KeyQuery};
use futures_util::future::try_join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The timeout of one attempt, in milliseconds. It is long, because a chunk may queue behind others.
const TIMEOUT_MS: u64 = 10_000;

/// The pause before the first retry. It doubles up to the maximum.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Number of deletes in flight for one upload. A delete may read its chunk.
const CONCURRENT_DELETES: usize = 4;

/// Why a request for an upload or a chunk failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UploadError {
    /// The upload is not open.
    #[error(
        "the upload does not exist, or it was completed, aborted, idle for too long, or idle while its quota was needed"
    )]
    NotFound,
    /// The part with this number is missing, although a later one exists or the upload has none.
    #[error("part {0} is missing; parts must be numbered from 1 without gaps")]
    PartMissing(u16),
    /// The upload already has [`MAX_UPLOAD_PARTS`] parts.
    #[error("an upload may have at most {MAX_UPLOAD_PARTS} parts")]
    TooManyParts,
    /// Another request has started to complete the upload, and its outcome is not known.
    #[error("an earlier request to complete this upload may or may not have written the value")]
    InDoubt,
    /// No replica has a chunk of the value.
    #[error("no replica has all chunks of this value; write the key again, or restore it from a backup")]
    Incomplete,
    /// The replicas could not be reached, or refused the request. The key was not written.
    #[error("the request failed: {0:?}")]
    Failed(Failure),
}

/// How many attempts an operation gets.
#[derive(Debug, Clone, Copy)]
pub(super) enum Attempts {
    /// For the start of a request, which the client can repeat cheaply.
    Few = 3,
    /// For the middle of a transfer. The pauses add up to nine seconds, which outlasts the detection of a failed node.
    Many = 10,
}

/// Converts the failure of an internal operation. Even if that took effect, the client's write did not.
impl From<Failure> for UploadError {
    fn from(failure: Failure) -> UploadError {
        UploadError::Failed(match failure {
            Failure::OutcomeUnknown { required, acks, .. } | Failure::ReadTimeout { required, responses: acks } => {
                Failure::TooFewReplicas { required, reachable: acks }
            }
            failure => failure,
        })
    }
}

pub(super) fn options(quorum: Quorum) -> Options {
    Options { r: quorum, w: quorum, sloppiness: Sloppiness::Strict, timeout_ms: TIMEOUT_MS, ..Options::default() }
}

/// Returns an unconditional write. Without `seen`, it supersedes every version that the quorum has.
pub(super) fn write(key: Key, content: Option<NewContent>, seen: Option<DotSet>, quorum: Quorum) -> Command {
    let operation = Operation::Write { content, seen, condition: Condition::Always };
    Command { key, operation, options: options(quorum) }
}

pub(super) fn content(value: Bytes) -> NewContent {
    NewContent { value, ..NewContent::default() }
}

pub(super) fn encode(record: &impl Serialize) -> NewContent {
    content(rmp_serde::to_vec(record).expect("records have no field that fails to serialize").into())
}

pub(super) fn decode<T: DeserializeOwned>(version: &Version) -> Result<T, UploadError> {
    rmp_serde::from_slice(&version.content.value).map_err(|_| UploadError::Incomplete)
}

pub(super) fn newest(state: &Filled) -> Option<&Version> {
    state.versions.iter().max_by_key(|version| (version.content.written_at, version.dot))
}

/// Executes the commands that `command` builds from the number of the attempt, until one does not fail.
pub(super) async fn retry(
    store: &impl NodeClient,
    attempts: Attempts,
    mut command: impl FnMut(u32) -> Command + Send,
) -> Result<Outcome, UploadError> {
    let mut attempt = 0;
    loop {
        let failure = match store.execute(command(attempt)).await {
            Outcome::Failed(failure) => failure,
            outcome => return Ok(outcome),
        };
        if attempt + 1 >= attempts as u32 || matches!(failure, Failure::DiskFull | Failure::QuorumTooLarge { .. }) {
            return Err(failure.into());
        }
        store.sleep((MIN_RETRY_PAUSE * (1 << attempt)).min(MAX_RETRY_PAUSE)).await;
        attempt += 1;
    }
}

/// Executes a write that may take effect more than once.
pub(super) async fn apply(store: &impl NodeClient, attempts: Attempts, command: Command) -> Result<(), UploadError> {
    retry(store, attempts, move |_| command.clone()).await.map(drop)
}

pub(super) async fn delete_all(store: &impl NodeClient, keys: &[Key]) -> Result<(), UploadError> {
    for keys in keys.chunks(CONCURRENT_DELETES) {
        let delete = |key: &Key| apply(store, Attempts::Few, write(key.clone(), None, None, Quorum::Majority));
        let deletes: Vec<_> = keys.iter().map(delete).collect();
        try_join_all(deletes).await?;
    }
    Ok(())
}

/// Fails with [`UploadError::NotFound`] if an upload has been closed.
pub(super) async fn check_open(store: &impl NodeClient, upload: UploadId) -> Result<(), UploadError> {
    let open = read(store, Attempts::Many, Entry::Open.key(upload), Quorum::Majority).await?;
    if open.versions.is_empty() { Err(UploadError::NotFound) } else { Ok(()) }
}

pub(super) async fn read(
    store: &impl NodeClient,
    attempts: Attempts,
    key: Key,
    quorum: Quorum,
) -> Result<Filled, UploadError> {
    let command = Command { key, operation: Operation::Get, options: options(quorum) };
    match retry(store, attempts, move |_| command.clone()).await? {
        Outcome::Read(result) => Ok(result.state),
        other => Err(other.into_failure().into()),
    }
}

/// Lists up to `limit` keys with `prefix` that come after `after`.
pub(super) async fn list(
    store: &impl NodeClient,
    prefix: Vec<u8>,
    after: Option<Vec<u8>>,
    limit: usize,
) -> Result<KeyPage, UploadError> {
    let from = after.as_deref().map(successor).unwrap_or_default();
    list_page(store, KeyQuery { prefix: prefix.into(), from, limit, ..KeyQuery::default() }).await
}

pub(super) async fn list_page(store: &impl NodeClient, query: KeyQuery) -> Result<KeyPage, UploadError> {
    match store.list(ListCommand { query, options: options(Quorum::Majority) }).await {
        Outcome::Listed(page) => Ok(*page),
        other => Err(other.into_failure().into()),
    }
}
