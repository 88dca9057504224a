//! What a version holds in place of a large value.

use crate::base::Key;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroU32;

/// Identifies an upload. Its top 16 bits are those of its key's hash, and the rest is random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UploadId(pub u128);

/// A run of immutable chunks, written by one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Part {
    /// A random number. A part that is sent again gets a new id, so its chunks never replace others.
    pub id: u64,
    /// The size in bytes.
    pub size: u64,
}

/// The chunks of one value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChunkList {
    /// The upload that wrote the chunks.
    pub upload: UploadId,
    /// The size of each chunk in bytes, except for the last chunk of each part.
    pub chunk_bytes: NonZeroU32,
    /// The parts, in the order of the value's bytes.
    pub parts: Vec<Part>,
}

impl UploadId {
    /// Returns an id that places the upload in the partition of `key`.
    pub fn new(key: &Key, [high, low]: [u64; 2]) -> UploadId {
        UploadId(u128::from((key.hash64() >> 48) << 48 | high >> 16) << 64 | u128::from(low))
    }

    /// Parses the 32 hexadecimal digits that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<UploadId> {
        let is_valid = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        u128::from_str_radix(text, 16).ok().filter(|_| is_valid).map(UploadId)
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Part {
    /// Returns the total size of `parts` in bytes.
    pub fn total(parts: &[Part]) -> u64 {
        parts.iter().fold(0, |total, part| total.saturating_add(part.size))
    }
}

impl ChunkList {
    /// Returns the size of the value in bytes.
    pub fn size(&self) -> u64 {
        Part::total(&self.parts)
    }

    /// Returns the size of the list itself in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<ChunkList>() + size_of_val(self.parts.as_slice())
    }
}
