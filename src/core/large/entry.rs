//! The internal keys of an upload, and the records stored under them.

use crate::replication::{NewContent, WriteResult};
use dunlin_model::base::{Key, Keyspace, WallTime};
use dunlin_model::causal::{UploadId, Version};
use dunlin_model::policy::PolicyVersion;
use dunlin_model::ring::{PartitionId, Partitioning};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;
use std::time::Duration;

/// One object of an upload. All of them are in the partition of the upload's key, and they sort in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    /// Holds the [`UploadSettings`] and the start time. It is written once, before all others. Deleting it
    /// closes the upload permanently.
    Open,
    /// Holds the time at which the upload last received data.
    Activity,
    /// Is written before the value, and tells the collector which key may refer to the chunks.
    Completion,
    /// Holds the [`dunlin_model::causal::Part`] with this number.
    Part(u16),
    /// A piece of the value.
    Chunk {
        /// The id of the part.
        part: u64,
        /// The position within the part, from 0.
        index: u32,
    },
    /// Marks an upload that has exceeded a quota in order to replace a value.
    OverQuota,
    /// Holds the time at which a collector found garbage, and a hash of the objects that were still in use.
    Grace,
}

/// What is fixed when an upload begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadSettings {
    /// The key that the upload writes.
    pub key: Key,
    /// The content type, metadata and time to live of the value.
    pub attributes: NewContent,
    /// The size of a chunk in bytes. A value that is no larger is stored inline.
    pub chunk_bytes: NonZeroU32,
    /// The collector closes the upload after this many milliseconds without new data.
    pub idle_ms: u64,
    /// For how many milliseconds a repeated completion returns the first outcome.
    pub retention_ms: u64,
    /// The credential that began the upload.
    pub owner: UploadOwner,
}

/// Identifies a credential, so that the driver can discard its uploads after a revocation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadOwner {
    /// The driver's name for the credential. It contains no secret.
    pub credential: String,
    /// The version of its user or token when the upload began, if it has one.
    pub version: Option<PolicyVersion>,
}

/// The record under [`Entry::Completion`]. Requests that compete to complete the upload write siblings.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Completion {
    pub(super) key: Key,
    /// A random number that identifies the request.
    pub(super) request: u64,
    pub(super) started_at: WallTime,
    pub(super) retention_ms: u64,
    /// `None` until the write of the value is known to have succeeded.
    pub(super) result: Option<WriteResult>,
}

const OPEN: u8 = 0;
const ACTIVITY: u8 = 1;
const COMPLETION: u8 = 2;
const PART: u8 = 3;
const CHUNK: u8 = 4;
const OVER_QUOTA: u8 = 5;
const GRACE: u8 = 6;

impl Entry {
    /// Returns the key of this entry of `upload`.
    pub fn key(self, upload: UploadId) -> Key {
        let rest = match self {
            Entry::Open => vec![OPEN],
            Entry::Activity => vec![ACTIVITY],
            Entry::Completion => vec![COMPLETION],
            Entry::OverQuota => vec![OVER_QUOTA],
            Entry::Grace => vec![GRACE],
            Entry::Part(number) => [&[PART][..], &number.to_be_bytes()].concat(),
            Entry::Chunk { part, index } => [&[CHUNK][..], &part.to_be_bytes(), &index.to_be_bytes()].concat(),
        };
        Keyspace::Uploads.key(&[&upload.0.to_be_bytes()[..], &rest].concat())
    }

    /// Returns whether `key` names a chunk.
    pub fn is_chunk(key: &Key) -> bool {
        matches!(Entry::parse(key), Some((_, Entry::Chunk { .. })))
    }

    /// Returns the upload and the entry that `key` names, if any.
    pub fn parse(key: &Key) -> Option<(UploadId, Entry)> {
        let (upload, rest) = Keyspace::Uploads.name_of(key)?.split_first_chunk()?;
        let entry = match rest {
            [OPEN] => Entry::Open,
            [ACTIVITY] => Entry::Activity,
            [COMPLETION] => Entry::Completion,
            [OVER_QUOTA] => Entry::OverQuota,
            [GRACE] => Entry::Grace,
            [PART, high, low] => Entry::Part(u16::from_be_bytes([*high, *low])),
            [CHUNK, rest @ ..] => {
                let (part, index) = rest.split_first_chunk()?;
                Entry::Chunk { part: u64::from_be_bytes(*part), index: u32::from_be_bytes(index.try_into().ok()?) }
            }
            _ => return None,
        };
        Some((UploadId(u128::from_be_bytes(*upload)), entry))
    }
}

impl UploadSettings {
    /// Decodes a version of [`Entry::Open`].
    pub(crate) fn of(version: &Version) -> Option<UploadSettings> {
        rmp_serde::from_slice(&version.content.value).ok().map(|(settings, _): (_, WallTime)| settings)
    }
}

/// Returns whether a version of [`Entry::Completion`] shows that the value was written.
pub(crate) fn has_result(version: &Version) -> bool {
    rmp_serde::from_slice(&version.content.value).is_ok_and(|record: Completion| record.result.is_some())
}

/// A version of [`Entry::Completion`] that is kept for repeated requests.
#[derive(Debug, Clone)]
pub(crate) struct RetainedCompletion {
    /// The client's key.
    pub(crate) key: Key,
    pub(crate) started_at: WallTime,
    pub(crate) retention: Duration,
}

impl RetainedCompletion {
    /// Returns `None` for an upload whose id no client knows.
    pub(crate) fn of(version: &Version) -> Option<RetainedCompletion> {
        let Completion { key, started_at, retention_ms, .. } = rmp_serde::from_slice(&version.content.value).ok()?;
        if retention_ms == 0 {
            return None;
        }
        Some(RetainedCompletion { key, started_at, retention: Duration::from_millis(retention_ms) })
    }

    /// Returns the time since the completion began. A time in the future comes from a wrong clock, and counts as past.
    pub(crate) fn age(&self, now: WallTime) -> Duration {
        Duration::from_millis(now.0.abs_diff(self.started_at.0))
    }
}

/// Returns the prefix of all keys of an upload.
pub(super) fn upload_prefix(upload: UploadId) -> Vec<u8> {
    Keyspace::Uploads.prefix(&upload.0.to_be_bytes())
}

/// Returns two keys of `partition` that no upload uses, and between which are the keys of all its uploads.
pub(super) fn partition_bounds(partitioning: Partitioning, partition: PartitionId) -> (Key, Key) {
    let width = Partitioning::MAX_COUNT / partitioning.count();
    let first = partition.0 * width;
    let last_id = u128::from(first + width - 1) << (u128::BITS - u16::BITS) | u128::MAX >> u16::BITS;
    let end = [&last_id.to_be_bytes()[..], &[u8::MAX]].concat();
    (Keyspace::Uploads.key(&(first as u16).to_be_bytes()), Keyspace::Uploads.key(&end))
}

/// Returns the prefix of the [`Entry::Part`] keys of an upload.
pub(super) fn parts_prefix(upload: UploadId) -> Vec<u8> {
    [upload_prefix(upload), vec![PART]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_store::KeyQuery;

    #[test]
    fn listings_of_an_upload_and_of_a_partition_need_only_that_partition() {
        let all = KeyQuery { prefix: Keyspace::Uploads.prefix(&[]).into(), ..KeyQuery::default() };
        for partitioning in [2, 1024, Partitioning::MAX_COUNT].map(|count| Partitioning::new(count).unwrap()) {
            for upload in [0, u128::MAX >> 1, 1 << 127, u128::MAX].map(UploadId) {
                let key = Entry::Chunk { part: u64::MAX, index: 0 }.key(upload);
                let partition = partitioning.of(&key);
                let (start, end) = partition_bounds(partitioning, partition);
                assert!(start < Entry::Open.key(upload) && key < end);
                let [from, end] = [start, end].map(|bound| bytes::Bytes::copy_from_slice(bound.as_bytes()));
                let open_ended = KeyQuery { from, ..all.clone() };
                assert_eq!(open_ended.internal_partition(partitioning), None);
                let parts = KeyQuery { prefix: parts_prefix(upload).into(), ..all.clone() };
                for query in [KeyQuery { end, ..open_ended }, parts] {
                    assert_eq!(query.internal_partition(partitioning), Some(partition));
                }
            }
            let [from, end] = [0, u128::MAX].map(|id| bytes::Bytes::from(upload_prefix(UploadId(id))));
            assert_eq!(KeyQuery { from, end, ..all.clone() }.internal_partition(partitioning), None);
        }
    }

    #[test]
    fn entries_round_trip_in_order_and_share_the_partition_of_their_key() {
        let key = Key::new("video").unwrap();
        let upload = UploadId::new(&key, [u64::MAX, 7]);
        assert_eq!(UploadId::parse(&upload.to_string()), Some(upload));
        let chunk = |part, index| Entry::Chunk { part, index };
        let entries = [
            Entry::Open,
            Entry::Activity,
            Entry::Completion,
            Entry::Part(2),
            Entry::Part(256),
            chunk(1, 256),
            chunk(2, 0),
            Entry::OverQuota,
            Entry::Grace,
        ];
        assert!(entries.map(|entry| entry.key(upload)).is_sorted());
        let partitioning = Partitioning::new(Partitioning::MAX_COUNT).unwrap();
        for entry in entries {
            assert_eq!(Entry::parse(&entry.key(upload)), Some((upload, entry)));
            assert_eq!(partitioning.of(&entry.key(upload)), partitioning.of(&key));
        }
        assert_eq!(Entry::parse(&key), None);
    }
}
