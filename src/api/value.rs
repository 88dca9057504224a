//! Values, siblings and listing pages.

use super::timestamp::Timestamp;
use crate::base::Key;
use crate::causal::{Actor, Content};
use crate::runtime::service::{self, ListedValues};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The name of the node that uses each actor.
pub(crate) type NodeNames = BTreeMap<Actor, String>;

/// How the value of a sibling is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueEncoding {
    /// `value` if the bytes are UTF-8, otherwise `value_b64`.
    TextOrBase64,
    /// Always `value_b64`.
    Base64,
    /// The value is left out because of a size limit.
    Omitted,
}

/// One of the concurrent values of a key.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub(crate) struct Sibling {
    /// Selects this sibling in the `sibling` query parameter.
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    /// True if the value is omitted because of the response size limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    truncated: Option<bool>,
    /// Size of the value in bytes.
    size: u64,
    content_type: String,
    modified: Timestamp,
    #[schema(required)]
    expires_at: Option<Timestamp>,
    /// Name of the node that coordinated the write, if known.
    #[schema(required)]
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<BTreeMap<String, String>>,
}

/// The values of a key, newest first.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Siblings {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_b64: Option<String>,
    /// Context token that covers the included values. Send it with the next write.
    pub(crate) context: String,
    pub(crate) siblings: Vec<Sibling>,
    /// True if any value is omitted because of the response size limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) truncated: Option<bool>,
}

/// One page of a listing.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Page {
    pub(crate) items: Vec<Item>,
    /// Cursor for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// When finding keys by value: whether the replicas use an `index` or `scan` all values in the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^(index|scan)$")]
    pub(crate) plan: Option<&'static str>,
}

/// A listed key. `size`, `content_type` and `modified` describe its newest value.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Item {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    size: u64,
    content_type: String,
    modified: Timestamp,
    /// Number of concurrent values.
    siblings: usize,
    /// Revision of a strong key.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    /// With `values=true`: a context token that covers all values, except for truncated ones in a conflict.
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    /// With `values=true`: the value that a GET returns. Absent if a GET reports a conflict.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    /// With `values=true`: true if that value is omitted because it is larger than 1 MiB. Read it with a GET.
    #[serde(skip_serializing_if = "Option::is_none")]
    truncated: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<BTreeMap<String, String>>,
    /// With `values=true`: all values, if the key has more than one.
    #[serde(skip_serializing_if = "Option::is_none")]
    versions: Option<Vec<Sibling>>,
}

/// Returns the contents of a pair of fields `x` and `x_b64`. Exactly one of them is set.
pub(crate) fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

/// Returns the fields `value` and `value_b64`. Neither is set for a value that is stored in chunks.
pub(crate) fn inline_value(content: &Content) -> (Option<String>, Option<String>) {
    if content.is_chunked() { (None, None) } else { text_or_base64(&content.value) }
}

/// Returns the metadata of a version, or `None` if it has none.
pub(crate) fn metadata_of(content: &Content) -> Option<BTreeMap<String, String>> {
    (!content.metadata.is_empty()).then(|| content.metadata.iter().cloned().collect())
}

impl Sibling {
    fn new(sibling: &service::Sibling, encoding: ValueEncoding, nodes: &NodeNames) -> Sibling {
        let content = &sibling.content;
        let encoding = if content.is_chunked() { ValueEncoding::Omitted } else { encoding };
        let (value, value_b64) = match encoding {
            ValueEncoding::TextOrBase64 => text_or_base64(&content.value),
            ValueEncoding::Base64 => (None, Some(STANDARD.encode(&content.value))),
            ValueEncoding::Omitted => (None, None),
        };
        Sibling {
            id: sibling.dot.to_string(),
            value,
            value_b64,
            truncated: (encoding == ValueEncoding::Omitted).then_some(true),
            size: content.size(),
            content_type: content.content_type.clone(),
            modified: Timestamp(content.written_at.wall()),
            expires_at: content.expires_at.map(Timestamp),
            node: nodes.get(&sibling.dot.actor).cloned(),
            metadata: metadata_of(content),
        }
    }
}

impl Siblings {
    /// Describes `all` siblings, with values only for those in `included`.
    pub(crate) fn new(
        key: &Key,
        context: String,
        all: &[service::Sibling],
        included: &[&service::Sibling],
        encoding: ValueEncoding,
        nodes: &NodeNames,
    ) -> Siblings {
        let siblings = all.iter().map(|sibling| {
            let is_included = included.iter().any(|included| included.dot == sibling.dot);
            Sibling::new(sibling, if is_included { encoding } else { ValueEncoding::Omitted }, nodes)
        });
        let (key, key_b64) = text_or_base64(key.as_bytes());
        let truncated = (included.len() < all.len()).then_some(true);
        Siblings { key, key_b64, context, siblings: siblings.collect(), truncated }
    }
}

impl Item {
    /// Returns the item for an event of a watch, which has the expiry time also without values.
    pub(crate) fn with_expiry(item: service::ListItem, nodes: &NodeNames) -> Item {
        Item { expires_at: item.expires_at.map(Timestamp), ..Item::new(item, nodes) }
    }

    pub(crate) fn new(item: service::ListItem, nodes: &NodeNames) -> Item {
        let (context, siblings, newest_wins) = match item.values {
            Some(ListedValues { context, siblings, newest_wins }) => (Some(context), siblings, newest_wins),
            None => (None, Vec::new(), false),
        };
        let only = siblings.first().filter(|_| newest_wins || siblings.len() == 1).map(|newest| &*newest.content);
        let versions = (siblings.len() > 1)
            .then(|| siblings.iter().map(|one| Sibling::new(one, ValueEncoding::TextOrBase64, nodes)).collect());
        let (key, key_b64) = text_or_base64(item.key.as_bytes());
        let (value, value_b64) = only.map(inline_value).unwrap_or_default();
        Item {
            key,
            key_b64,
            size: item.size,
            content_type: item.content_type,
            modified: Timestamp(item.modified),
            siblings: item.sibling_count,
            revision: item.revision,
            context,
            value,
            value_b64,
            truncated: only.is_some_and(Content::is_chunked).then_some(true),
            expires_at: only.and_then(|content| content.expires_at).map(Timestamp),
            metadata: only.and_then(metadata_of),
            versions,
        }
    }
}
