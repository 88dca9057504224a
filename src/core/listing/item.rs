//! The items of a listing.

use crate::replication::{KeyView, Sibling};
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::TokenSecret;
use dunlin_model::filter::json_bytes;

/// What a listing returns for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ListDetail {
    /// Size, content type, modification time and sibling count.
    #[default]
    Summary,
    /// The summary, the values and a context token.
    Values,
}

/// A key that has at least one value.
#[derive(Debug)]
pub struct ListItem {
    /// The key.
    pub key: Key,
    /// The size of the newest value in bytes.
    pub size: u64,
    /// The content type of the newest value.
    pub content_type: String,
    /// The write time of the newest value.
    pub modified: WallTime,
    /// The expiry time of the newest value.
    pub expires_at: Option<WallTime>,
    /// The number of siblings.
    pub sibling_count: usize,
    /// The revision of a strong key, unless its value is not committed.
    pub revision: Option<u64>,
    /// The values, with [`ListDetail::Values`].
    pub values: Option<ListedValues>,
}

/// The values of a listed key.
#[derive(Debug)]
pub struct ListedValues {
    /// All siblings, newest first.
    pub siblings: Vec<Sibling>,
    /// A context token that covers all of them.
    pub context: String,
    /// Whether a read returns the newest sibling instead of a conflict.
    pub newest_wins: bool,
}

impl ListItem {
    /// Returns the item for a key, or `None` if the key has no visible value. `secret` signs its context token.
    /// Only a key under one of the `strong` prefixes has a revision.
    pub fn new(
        key: Key,
        view: KeyView,
        detail: ListDetail,
        secret: &TokenSecret,
        strong: &[KeyPrefix],
    ) -> Option<ListItem> {
        let newest = view.values.first()?;
        let is_strong = strong.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()));
        Some(ListItem {
            size: newest.content.size().saturating_add(view.omitted_bytes),
            content_type: newest.content.content_type.clone(),
            modified: newest.content.written_at.wall(),
            expires_at: newest.content.expires_at,
            sibling_count: view.values.len(),
            revision: newest.revision().filter(|_| is_strong),
            values: match detail {
                ListDetail::Summary => None,
                ListDetail::Values => Some(ListedValues::new(&key, view, secret)),
            },
            key,
        })
    }

    /// Returns the size in bytes of the values that the item holds in memory.
    pub(super) fn value_bytes(&self) -> usize {
        let Some(values) = &self.values else { return 0 };
        values.siblings.iter().map(|sibling| json_bytes(&sibling.content.value)).sum()
    }
}

impl ListedValues {
    fn new(key: &Key, view: KeyView, secret: &TokenSecret) -> ListedValues {
        // Conflicting values are covered only if the item includes them (write-context rule).
        let is_resolved = view.newest_wins || view.values.len() == 1;
        let covered = view.values.iter().filter(|sibling| is_resolved || !sibling.content.is_chunked());
        ListedValues { context: view.token(secret, key, covered), newest_wins: view.newest_wins, siblings: view.values }
    }
}
