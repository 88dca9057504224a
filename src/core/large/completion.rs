//! Writes the value of an upload at most once (single-completion rule).

use super::entry::{Completion, Entry};
use super::objects::{Attempts, UploadError, apply, check_open, decode, encode, read, write};
use crate::client::NodeClient;
use crate::replication::{ClientRequest, KeyRequest, NewContent, Outcome, Quorum, WriteResult};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::{Dot, DotSet, UploadId};
use std::time::Duration;

/// Number of times that a request tries to become the only one that completes an upload.
const MAX_ROUNDS: u64 = 10;

/// The random pause after a round is at most this many milliseconds, times the number of the round.
const ROUND_PAUSE_MS: u64 = 50;

/// The versions of an upload's completion record.
#[derive(Debug)]
pub(super) struct Completions(Vec<(Dot, Completion)>);

impl Completions {
    pub(super) async fn read(
        store: &impl NodeClient,
        attempts: Attempts,
        id: UploadId,
        quorum: Quorum,
    ) -> Result<Completions, UploadError> {
        let state = read(store, attempts, Entry::Completion.key(id), quorum).await?;
        let decoded = state.versions.into_iter().map(|version| decode(&version).map(|record| (version.dot, record)));
        decoded.collect::<Result<_, _>>().map(Completions)
    }

    /// Returns the key of the upload, unless no request may have written it.
    pub(super) fn key(&self) -> Option<Key> {
        self.0.first().map(|(_, record)| record.key.clone())
    }

    pub(super) fn result(&self) -> Option<WriteResult> {
        self.0.iter().find_map(|(_, record)| record.result.clone())
    }

    /// Returns whether a client may still repeat its request and expect the first outcome.
    pub(super) fn is_retained(&self, now: WallTime) -> bool {
        self.0.iter().any(|(_, record)| now.0.abs_diff(record.started_at.0) < record.retention_ms)
    }

    fn dots_of(&self, request: u64) -> DotSet {
        self.0.iter().filter(|(_, record)| record.request == request).map(|(dot, _)| *dot).collect()
    }
}

/// Executes `command` if this request is the only one that has written a completion record.
///
/// A request writes its record to a majority and then reads a majority, so of two requests at least one sees the other.
pub(super) async fn write_once(
    store: &impl NodeClient,
    id: UploadId,
    retention_ms: u64,
    command: KeyRequest,
) -> Result<Outcome, UploadError> {
    let record = Completion {
        key: command.key.clone(),
        request: store.random(),
        started_at: store.now().wall,
        retention_ms,
        result: None,
    };
    for round in 1..=MAX_ROUNDS {
        let earlier = Completions::read(store, Attempts::Many, id, Quorum::Majority).await?;
        if let Some(result) = earlier.result() {
            return Ok(Outcome::Written(result));
        }
        if earlier.0.iter().all(|(_, other)| other.request == record.request) {
            replace(store, id, DotSet::EMPTY, Some(encode(&record))).await?;
            let found = Completions::read(store, Attempts::Many, id, Quorum::Majority).await?;
            let own = found.dots_of(record.request);
            if !own.is_empty() && found.0.iter().all(|(_, other)| other.request == record.request) {
                // A request that discards the upload either finds the record, or has closed the upload by now.
                if let Err(error) = check_open(store, id).await {
                    return replace(store, id, own, None).await.and(Err(error));
                }
                return Ok(write_value(store, id, (record, own), command).await);
            }
            replace(store, id, own, None).await?;
        }
        store.sleep(Duration::from_millis(1 + store.random() % (round * ROUND_PAUSE_MS))).await;
    }
    Err(UploadError::InDoubt)
}

/// Executes `command`, and updates the request's record, which has the dots `own`.
async fn write_value(
    store: &impl NodeClient,
    id: UploadId,
    (record, own): (Completion, DotSet),
    command: KeyRequest,
) -> Outcome {
    let outcome = store.submit(ClientRequest::Command(command.into())).await;
    let update = match outcome.clone().split_explanation().0 {
        Outcome::Written(result) => Some(encode(&Completion { result: Some(result), ..record })),
        Outcome::Failed(failure) if !failure.nothing_written() => return outcome,
        _ => None,
    };
    // After a failure the record stays in doubt. That is safe, and the client still gets the outcome of its write.
    let _ = replace(store, id, own, update).await;
    outcome
}

async fn replace(
    store: &impl NodeClient,
    id: UploadId,
    seen: DotSet,
    record: Option<NewContent>,
) -> Result<(), UploadError> {
    apply(store, Attempts::Many, write(Entry::Completion.key(id), record, Some(seen), Quorum::Majority)).await
}
