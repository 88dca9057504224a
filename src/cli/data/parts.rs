//! Uploads the parts of imported large values, so that the write of their key can complete the uploads.

use super::entry::{Content, Entry, Expiry, Part, Sibling};
use super::input::record::NewValue;
use super::replace::{ReplaceError, take_exported_metadata};
use super::session::Session;
use dunlin_api::header::EXPORTED_METADATA;
use dunlin_client::{Request, RequestError, Upload, UploadOptions};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use std::collections::BTreeMap;
use std::io::Read;

/// The parts of one key that have been read so far.
pub(super) struct KeyParts {
    key: Vec<u8>,
    /// By the position of the sibling in the key's line.
    values: BTreeMap<usize, PartialValue>,
    /// After a failure, the remaining parts of the key are skipped.
    failure: Option<ReplaceError>,
}

struct PartialValue {
    upload: Upload,
    parts: u32,
    size: u64,
}

impl KeyParts {
    pub(super) fn new(key: Vec<u8>) -> KeyParts {
        KeyParts { key, values: BTreeMap::new(), failure: None }
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns whether no upload has begun.
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Uploads a part. A failure is reported by [`Self::attach`].
    pub(super) async fn add(&mut self, session: &Session, part: Part) {
        if self.failure.is_none() {
            self.failure = self.upload(session, part).await.err();
        }
    }

    /// Reads a value and returns its entry. A large value is uploaded part by part, so the entry holds at most 1 MiB.
    pub(super) async fn add_value(&mut self, session: &Session, value: NewValue) -> Result<Entry, ReplaceError> {
        let NewValue { key, bytes: mut reader, size, options } = value;
        let mut read_part = || {
            let mut part = Vec::new();
            match reader.by_ref().take(Upload::part_size(size)).read_to_end(&mut part) {
                Ok(_) => Ok(part),
                Err(error) => Err(ReplaceError::Key(error.to_string())),
            }
        };
        let mut bytes = read_part()?;
        let content = if bytes.len() <= MAX_INLINE_VALUE_BYTES {
            Content::Inline(bytes.into())
        } else {
            let mut offset = 0;
            while !bytes.is_empty() {
                let part = Part { key: key.clone(), sibling: 0, offset, bytes, options: options.clone() };
                offset += part.bytes.len() as u64;
                self.upload(session, part).await?;
                bytes = read_part()?;
            }
            Content::InParts { size: offset, upload: None }
        };
        let UploadOptions { content_type, metadata, headers, ttl } = options;
        let content_type = content_type.unwrap_or_default();
        let sibling = Sibling { content, content_type, metadata, headers, expiry: Expiry::Ttl(ttl) };
        Ok(Entry { key, siblings: vec![sibling] })
    }

    async fn upload(&mut self, session: &Session, part: Part) -> Result<(), ReplaceError> {
        // An export starts a value again if the key changes while it is read.
        if part.offset == 0 {
            let cluster = session.cluster().await.map_err(|error| ReplaceError::Cluster(error.to_string()))?;
            let mut options = part.options;
            let exported = take_exported_metadata(&mut options.metadata);
            let with_metadata = |request: Request| match &exported {
                Some(exported) => session.with_exemption(request).header(EXPORTED_METADATA, exported),
                None => session.with_exemption(request),
            };
            let upload = Upload::begin_with(cluster, &self.key, &options, with_metadata).await.map_err(classify)?;
            if let Some(earlier) = self.values.insert(part.sibling, PartialValue { upload, parts: 0, size: 0 }) {
                // If this fails, the upload expires.
                let _ = earlier.upload.abort().await;
            }
        }
        let value = self.values.get_mut(&part.sibling).filter(|value| value.size == part.offset);
        let value = value.ok_or_else(missing_part)?;
        value.parts += 1;
        value.size += part.bytes.len() as u64;
        value
            .upload
            .put_part_with(value.parts, part.bytes, |request| session.with_exemption(request))
            .await
            .map_err(classify)
    }

    /// Gives each large value of `entry` its upload. Fails unless all of its parts were stored.
    pub(super) fn attach(&mut self, entry: &mut Entry) -> Result<(), ReplaceError> {
        self.failure.take().map_or(Ok(()), Err)?;
        for (position, sibling) in entry.siblings.iter_mut().enumerate() {
            if let Content::InParts { size, upload } = &mut sibling.content {
                let value = self.values.get(&position).filter(|value| value.size == *size).ok_or_else(missing_part)?;
                *upload = Some(value.upload.clone());
            }
        }
        Ok(())
    }

    /// Aborts the uploads that were not completed. One that cannot be aborted expires.
    pub(super) async fn discard(self) {
        for value in self.values.into_values() {
            let _ = value.upload.abort().await;
        }
    }
}

/// Returns the error for a large value whose part lines do not add up to it.
pub(super) fn missing_part() -> ReplaceError {
    ReplaceError::Key("a part of its value is missing from the input, or the lines are out of order".into())
}

fn classify(error: RequestError) -> ReplaceError {
    match error {
        RequestError::Refused(problem) if problem.code == "wrong_type" => ReplaceError::Unfit(problem.to_string()),
        RequestError::Refused(problem) if problem.status == 413 => {
            ReplaceError::Key(format!("413: {problem}; raise limits.max_value_bytes"))
        }
        RequestError::Refused(problem) if !matches!(problem.status.as_u16(), 401 | 507) => {
            ReplaceError::Key(problem.to_string())
        }
        error => ReplaceError::Cluster(error.to_string()),
    }
}
