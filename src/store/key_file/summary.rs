//! The part of a record that a listing shows. A key file has it for larger values, so that listings need not read them.

use bytes::Bytes;
use dunlin_model::causal::{Content, Version};
use std::sync::Arc;

/// Smaller values have no stored summary. It would enlarge the key files by several percent of their size, and neighboring
/// records share one read.
const MIN_VALUE_BYTES: u64 = 4 << 10;

/// The encoded result of [`summarize`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Summary(Arc<[u8]>);

/// Returns the only version without its value and metadata, and the size of that value. Returns `None` for siblings and
/// counters, whose values readers merge.
pub(crate) fn summarize(versions: &[Version]) -> Option<(Version, u64)> {
    let [Version { dot, content }] = versions else { return None };
    if content.is_counter() {
        return None;
    }
    let content_type = content.content_type.clone();
    let rest = Content { value: Bytes::new(), content_type, metadata: Vec::new(), chunks: None, ..**content };
    Some((Version { dot: *dot, content: Arc::new(rest) }, content.size()))
}

impl Summary {
    /// Returns the summary of a record with `versions`, if it is worth storing.
    pub(crate) fn of(versions: &[Version]) -> Option<Summary> {
        if versions.first()?.content.size() < MIN_VALUE_BYTES {
            return None;
        }
        rmp_serde::to_vec(&summarize(versions)?).ok().map(|bytes| Summary(bytes.into()))
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Summary {
        Summary(bytes.into())
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns what [`summarize`] returns for the record, or `None` if the summary is malformed.
    pub(crate) fn decode(&self) -> Option<(Version, u64)> {
        rmp_serde::from_slice(&self.0).ok()
    }
}
