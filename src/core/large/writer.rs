//! Writes the chunks of one part, several at a time.

use super::entry::{Entry, UploadSettings};
use super::objects::{Attempts, UploadError, apply, check_open, content, delete_all, encode, retry, write};
use crate::client::NodeClient;
use crate::replication::Quorum;
use bytes::Bytes;
use dunlin_model::base::Time;
use dunlin_model::causal::{DotSet, Part, UploadId};
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::pin::pin;
use std::time::Duration;

/// Maximum number of chunks of one part that are being written. More would only delay the syncs of small writes.
const MAX_IN_FLIGHT: usize = 4;

/// Longest time between two records of activity while data arrives. It also bounds how long a transfer continues after
/// its upload was closed.
const MAX_ACTIVITY_INTERVAL: Duration = Duration::from_secs(5);

/// Stores the bytes of one part. The writes progress only while one of its methods is awaited.
#[derive(Debug)]
pub struct PartWriter<S> {
    store: S,
    upload: UploadId,
    quorum: Quorum,
    part: Part,
    next_index: u32,
    is_finished: bool,
    activity_interval: Duration,
    next_activity: Time,
    in_flight: FuturesUnordered<BoxFuture<'static, Result<(), UploadError>>>,
}

impl<S: NodeClient> PartWriter<S> {
    pub(super) fn new(store: S, upload: UploadId, settings: &UploadSettings, quorum: Quorum) -> PartWriter<S> {
        let activity_interval = Duration::from_millis(settings.idle_ms / 4).min(MAX_ACTIVITY_INTERVAL);
        PartWriter {
            upload,
            quorum,
            part: Part { id: store.random(), size: 0 },
            next_index: 0,
            is_finished: false,
            activity_interval,
            next_activity: store.now().time + activity_interval,
            in_flight: FuturesUnordered::new(),
            store,
        }
    }

    /// Starts to write the next chunk, and waits until there is room for another. Only the last chunk may be shorter
    /// than the chunk size of the upload. `guard` is dropped when the write has ended.
    pub async fn write(&mut self, chunk: Bytes, guard: impl Send + 'static) -> Result<(), UploadError> {
        let key = Entry::Chunk { part: self.part.id, index: self.next_index }.key(self.upload);
        self.part.size += chunk.len() as u64;
        self.next_index += 1;
        let store = self.store.clone();
        let quorum = self.quorum;
        let chunk = content(chunk);
        self.in_flight.push(Box::pin(async move {
            // The key is new, so only a retry has a version to supersede.
            let command = move |attempt: u32| {
                write(key.clone(), Some(chunk.clone()), (attempt == 0).then_some(DotSet::EMPTY), quorum)
            };
            let result = retry(&store, Attempts::Many, command).await;
            drop(guard);
            result.map(drop)
        }));
        let now = self.store.now().time;
        if now >= self.next_activity {
            self.next_activity = now + self.activity_interval;
            self.in_flight.push(Box::pin(record_activity(self.store.clone(), self.upload)));
        }
        self.wait_until_at_most(MAX_IN_FLIGHT - 1).await
    }

    /// Awaits `other`, such as the arrival of the next chunk, while the writes continue. Fails as soon as one does.
    pub async fn alongside<T>(&mut self, other: impl Future<Output = T>) -> Result<T, UploadError> {
        let mut other = pin!(other);
        loop {
            match select(self.in_flight.next(), other.as_mut()).await {
                Either::Left((Some(result), _)) => result?,
                Either::Left((None, _)) => break,
                Either::Right((output, _)) => return Ok(output),
            }
        }
        Ok(other.await)
    }

    /// Waits until all chunks are durable.
    pub async fn finish(&mut self) -> Result<Part, UploadError> {
        self.wait_until_at_most(0).await?;
        self.is_finished = true;
        Ok(self.part)
    }

    /// Returns the task that deletes the chunks of a part that was not finished. No version can refer to them.
    pub fn abandon(&mut self) -> Option<BoxFuture<'static, Result<(), UploadError>>> {
        let store = self.store.clone();
        let in_flight = std::mem::take(&mut self.in_flight);
        let upload = self.upload;
        let part = self.part.id;
        let chunks = self.next_index;
        (!self.is_finished).then_some(Box::pin(async move {
            in_flight.count().await;
            let keys: Vec<_> = (0..chunks).map(|index| Entry::Chunk { part, index }.key(upload)).collect();
            delete_all(&store, &keys).await
        }))
    }

    async fn wait_until_at_most(&mut self, writes: usize) -> Result<(), UploadError> {
        while self.in_flight.len() > writes {
            self.in_flight.next().await.transpose()?;
        }
        Ok(())
    }
}

/// Postpones the expiry of an upload. Fails if it has been closed.
pub(super) async fn record_activity(store: impl NodeClient, upload: UploadId) -> Result<(), UploadError> {
    apply(
        &store,
        Attempts::Many,
        write(Entry::Activity.key(upload), Some(encode(&store.now().wall)), None, Quorum::Majority),
    )
    .await?;
    check_open(&store, upload).await
}
