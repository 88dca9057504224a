//! An open upload.

use super::collector;
use super::completion::{self, Completions};
use super::entry::{Entry, UploadSettings, parts_prefix};
use super::objects::{self, Attempts, UploadError, apply, decode, encode, newest, read, write};
use super::reader::ChunkRanges;
use super::writer::{PartWriter, record_activity};
use crate::client::NodeClient;
use crate::replication::{KeyRequest, MAX_PAGE_KEYS, NewContent, Operation, Outcome, Quorum, Sloppiness, WriteResult};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::{ChunkList, DotSet, Part, UploadId};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;

/// Number of small records that are read at once.
const READ_CONCURRENCY: usize = 16;

/// An upload that was open when it was last read.
#[derive(Debug, Clone)]
pub struct Upload<S> {
    store: S,
    id: UploadId,
    settings: UploadSettings,
}

/// What a request to complete an upload finds.
#[derive(Debug)]
pub enum UploadState<S> {
    /// The upload can be completed.
    Open(Upload<S>),
    /// An earlier request has completed the upload of this key. Holds its result, unless that is unknown.
    Completed(Key, Option<WriteResult>),
}

impl<S: NodeClient> Upload<S> {
    /// Begins an upload.
    pub async fn begin(store: S, settings: UploadSettings) -> Result<Upload<S>, UploadError> {
        let mut id = UploadId(0);
        // Each attempt has its own id. Otherwise a delayed one could reopen the upload.
        let open = |_| {
            id = UploadId::new(&settings.key, [store.random(), store.random()]);
            write(
                Entry::Open.key(id),
                Some(encode(&(&settings, store.now().wall))),
                Some(DotSet::EMPTY),
                Quorum::Majority,
            )
        };
        objects::retry(&store, Attempts::Few, open).await?;
        Ok(Upload { store, id, settings })
    }

    /// Returns an upload, or fails with [`UploadError::NotFound`] if it is not open.
    pub async fn open(store: S, id: UploadId) -> Result<Upload<S>, UploadError> {
        let state = read(&store, Attempts::Few, Entry::Open.key(id), Quorum::Majority).await?;
        let (settings, _): (UploadSettings, WallTime) = decode(newest(&state).ok_or(UploadError::NotFound)?)?;
        Ok(Upload { store, id, settings })
    }

    /// Like [`Upload::open`], but also finds an upload that was completed.
    pub async fn find(store: S, id: UploadId) -> Result<UploadState<S>, UploadError> {
        // In the opposite order, both records could be missed while another request completes the upload.
        let open = match Upload::open(store.clone(), id).await {
            Err(UploadError::NotFound) => None,
            found => Some(found?),
        };
        let completions = Completions::read(&store, Attempts::Few, id, Quorum::Majority).await?;
        match (open, completions.result()) {
            (Some(upload), None) => Ok(UploadState::Open(upload)),
            (_, result) => Ok(UploadState::Completed(completions.key().ok_or(UploadError::NotFound)?, result)),
        }
    }

    /// Returns the id.
    pub fn id(&self) -> UploadId {
        self.id
    }

    /// Returns the settings with which the upload began.
    pub fn settings(&self) -> &UploadSettings {
        &self.settings
    }

    /// Starts a new part. Its chunks wait for `w` copies, and at least for a majority.
    pub fn writer(&self, w: Quorum) -> PartWriter<S> {
        PartWriter::new(
            self.store.clone(),
            self.id,
            &self.settings,
            w.at_least_majority(self.store.view().layout().copies()),
        )
    }

    /// Gives a written part its `number`, replacing any part that had it. Fails if the upload has been closed.
    pub async fn add_part(&self, number: u16, part: Part) -> Result<(), UploadError> {
        let record = write(Entry::Part(number).key(self.id), Some(encode(&part)), None, Quorum::Majority);
        apply(&self.store, Attempts::Many, record).await?;
        record_activity(self.store.clone(), self.id).await
    }

    /// Writes [`Entry::OverQuota`].
    pub async fn mark_over_quota(&self) -> Result<(), UploadError> {
        let record = write(Entry::OverQuota.key(self.id), Some(encode(&())), None, Quorum::Majority);
        apply(&self.store, Attempts::Few, record).await
    }

    /// Returns whether the upload has [`Entry::OverQuota`].
    pub async fn is_over_quota(&self) -> Result<bool, UploadError> {
        let state = read(&self.store, Attempts::Few, Entry::OverQuota.key(self.id), Quorum::Majority).await?;
        Ok(!state.versions.is_empty())
    }

    /// Returns the parts by number.
    pub async fn parts(&self) -> Result<BTreeMap<u16, Part>, UploadError> {
        let mut parts = BTreeMap::new();
        let mut after = None;
        loop {
            let page = objects::list(&self.store, parts_prefix(self.id), after, MAX_PAGE_KEYS).await?;
            for keys in page.keys.chunks(READ_CONCURRENCY) {
                let reads: Vec<_> = keys.iter().map(|key| self.part(key.clone())).collect();
                parts.extend(try_join_all(reads).await?.into_iter().flatten());
            }
            after = page.reach.through().map(<[u8]>::to_vec);
            if after.is_none() {
                return Ok(parts);
            }
        }
    }

    async fn part(&self, key: Key) -> Result<Option<(u16, Part)>, UploadError> {
        let Some((_, Entry::Part(number))) = Entry::parse(&key) else { return Ok(None) };
        let state = read(&self.store, Attempts::Few, key, Quorum::Majority).await?;
        newest(&state).map(|version| Ok((number, decode(version)?))).transpose()
    }

    /// Returns the parts in order. Fails unless they are numbered from 1 without gaps.
    pub async fn consecutive_parts(&self) -> Result<Vec<Part>, UploadError> {
        let parts = self.parts().await?;
        let last = parts.keys().next_back().copied().unwrap_or(1);
        let part = |number| parts.get(&number).copied().ok_or(UploadError::PartMissing(number));
        self.unless_completed((1..=last).map(part).collect()).await
    }

    /// Replaces an error by [`UploadError::InDoubt`] if another request may have written the value. The collector may
    /// have deleted parts and chunks since, and the client must not conclude that nothing was written.
    pub async fn unless_completed<T, E: From<UploadError>>(&self, result: Result<T, E>) -> Result<T, E> {
        if result.is_err() {
            let completions = Completions::read(&self.store, Attempts::Few, self.id, Quorum::Majority).await?;
            if completions.key().is_some() {
                return Err(UploadError::InDoubt.into());
            }
        }
        result
    }

    /// Returns `attributes` with the value that `parts` form. A value that fits into one chunk is read and put inline.
    pub async fn join(&self, parts: Vec<Part>, attributes: NewContent) -> Result<NewContent, UploadError> {
        let chunks = ChunkList { upload: self.id, chunk_bytes: self.settings.chunk_bytes, parts };
        let size = chunks.size();
        if size > u64::from(chunks.chunk_bytes.get()) {
            return Ok(NewContent { chunks: Some(Box::new(chunks)), ..attributes });
        }
        let mut value = Vec::new();
        let mut ranges = ChunkRanges::new(chunks, 0..size);
        loop {
            let reads: Vec<_> = ranges.by_ref().take(READ_CONCURRENCY).map(|at| at.read(self.store.clone())).collect();
            if reads.is_empty() {
                return Ok(NewContent { value: value.into(), ..attributes });
            }
            let pieces = self.unless_completed(try_join_all(reads).await).await?;
            pieces.iter().for_each(|piece| value.extend_from_slice(piece));
        }
    }

    /// Executes `command`, which writes the content from [`Upload::join`], unless another request has completed the
    /// upload. Returns the outcome of that one write. The upload stays open if nothing was written.
    pub async fn complete(&self, command: impl Into<KeyRequest>) -> Result<Outcome, UploadError> {
        let mut command: KeyRequest = command.into();
        // The key has gained a partition key since the upload began, so the chunks are in another partition.
        if command.key != self.settings.key {
            return Err(UploadError::NotFound);
        }
        if matches!(&command.operation, Operation::Write { content: Some(content), .. } if content.chunks.is_some()) {
            // The collector cannot see hints (open-upload rule).
            command.options.sloppiness = Sloppiness::Strict;
            command.options.w = command.options.w.at_least_majority(self.store.view().layout().copies());
        }
        completion::write_once(&self.store, self.id, self.settings.retention_ms, command).await
    }

    /// Closes the upload. The collector then deletes its chunks, unless a version refers to them.
    pub async fn close(&self) -> Result<(), UploadError> {
        collector::close(&self.store, self.id, Quorum::Majority).await
    }

    /// Closes the upload, and deletes its chunks at once unless a request has begun to complete it.
    pub async fn discard(&self) -> Result<(), UploadError> {
        collector::discard(&self.store, self.id).await.map(drop)
    }

    /// Returns the milliseconds since data last arrived, or since the upload began. Fails if it has been closed.
    pub async fn idle_ms(&self) -> Result<u64, UploadError> {
        let (_, idle_ms) = collector::read_idle_ms(&self.store, self.id).await?.ok_or(UploadError::NotFound)?;
        Ok(idle_ms)
    }

    /// Postpones the expiry of the upload. Fails if it has been closed.
    pub async fn keep_open(&self) -> Result<(), UploadError> {
        record_activity(self.store.clone(), self.id).await
    }
}
