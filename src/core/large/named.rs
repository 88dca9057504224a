//! Uploads for clients that keep no id and send their parts one after another.

use super::entry::UploadSettings;
use super::objects::{Attempts, UploadError, apply, decode, encode, newest, read, write};
use super::upload::{Upload, UploadState};
use crate::client::NodeClient;
use crate::replication::{NewContent, Quorum};
use dunlin_model::base::limits::MAX_UPLOAD_PARTS;
use dunlin_model::base::{Key, Keyspace};
use dunlin_model::causal::{Part, UploadId};

/// The open upload that a name and a key address on every node.
#[derive(Debug)]
pub struct NamedUpload<S> {
    store: S,
    record: Key,
    upload: Upload<S>,
    parts: u16,
}

impl<S: NodeClient> NamedUpload<S> {
    /// Returns the upload of `key` that has this `name`, unless it has been completed or closed.
    pub async fn find(store: S, name: &[u8], key: &Key) -> Result<Option<NamedUpload<S>>, UploadError> {
        let record = record_key(name, key);
        let state = read(&store, Attempts::Few, record.clone(), Quorum::Majority).await?;
        let Some((id, parts)) = newest(&state).map(decode::<(UploadId, u16)>).transpose()? else { return Ok(None) };
        match Upload::find(store.clone(), id).await {
            Ok(UploadState::Open(upload)) => Ok(Some(NamedUpload { store, record, upload, parts })),
            Ok(UploadState::Completed(..)) | Err(UploadError::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Begins an upload. It takes over the name with its first part.
    pub async fn begin(store: S, name: &[u8], settings: UploadSettings) -> Result<NamedUpload<S>, UploadError> {
        let record = record_key(name, &settings.key);
        Ok(NamedUpload { upload: Upload::begin(store.clone(), settings).await?, store, record, parts: 0 })
    }

    /// Returns the upload.
    pub fn upload(&self) -> &Upload<S> {
        &self.upload
    }

    /// Returns the number of parts that have been appended.
    pub fn parts(&self) -> u16 {
        self.parts
    }

    /// Adds a written part after all earlier ones.
    pub async fn append(&self, part: Part) -> Result<(), UploadError> {
        if self.parts >= MAX_UPLOAD_PARTS {
            return Err(UploadError::TooManyParts);
        }
        self.upload.add_part(self.parts + 1, part).await?;
        let ttl_ms = Some(self.upload.settings().idle_ms);
        let record = NewContent { expiry: ttl_ms.into(), ..encode(&(self.upload.id(), self.parts + 1)) };
        apply(&self.store, Attempts::Many, write(self.record.clone(), Some(record), None, Quorum::Majority)).await
    }

    /// Closes the upload and frees its name.
    pub async fn close(&self) -> Result<(), UploadError> {
        self.upload.discard().await?;
        apply(&self.store, Attempts::Few, write(self.record.clone(), None, None, Quorum::Majority)).await
    }
}

fn record_key(name: &[u8], key: &Key) -> Key {
    Keyspace::UploadNames.key(blake3::keyed_hash(blake3::hash(name).as_bytes(), key.as_bytes()).as_bytes())
}
