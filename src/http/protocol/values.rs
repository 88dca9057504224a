//! Converts the values that the service returns to their JSON types.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::{Item, Sibling, Siblings, Timestamp, text_or_base64};
use dunlin_model::base::Key;
use dunlin_model::causal::{Actor, Content};
use dunlin_service::kv::{self, ListedValues, stored_headers, user_metadata};
use std::collections::BTreeMap;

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

/// Returns the fields `value` and `value_b64`. Neither is set for a value that is stored in chunks.
pub(crate) fn inline_value(content: &Content) -> (Option<String>, Option<String>) {
    if content.is_chunked() { (None, None) } else { text_or_base64(&content.value) }
}

/// Returns the metadata of a version, or `None` if it has none.
pub(crate) fn metadata_of(content: &Content) -> Option<BTreeMap<String, String>> {
    object_of(user_metadata(content))
}

/// Returns the stored headers of a version, or `None` if it has none.
pub(crate) fn headers_of(content: &Content) -> Option<BTreeMap<String, String>> {
    object_of(stored_headers(content))
}

fn object_of<'a>(entries: impl Iterator<Item = (&'a str, &'a str)>) -> Option<BTreeMap<String, String>> {
    let object: BTreeMap<_, _> = entries.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    if object.is_empty() { None } else { Some(object) }
}

fn sibling_of(sibling: &kv::Sibling, encoding: ValueEncoding, nodes: &NodeNames) -> Sibling {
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
        headers: headers_of(content),
    }
}

/// Describes `all` siblings, with values only for those in `included`.
pub(crate) fn siblings_of(
    key: &Key,
    context: String,
    all: &[kv::Sibling],
    included: &[&kv::Sibling],
    encoding: ValueEncoding,
    nodes: &NodeNames,
) -> Siblings {
    let siblings = all.iter().map(|sibling| {
        let is_included = included.iter().any(|included| included.dot == sibling.dot);
        sibling_of(sibling, if is_included { encoding } else { ValueEncoding::Omitted }, nodes)
    });
    let (key, key_b64) = text_or_base64(key.as_bytes());
    let truncated = (included.len() < all.len()).then_some(true);
    Siblings { key, key_b64, context, siblings: siblings.collect(), truncated }
}

/// Returns the item for an event of a watch, which has the expiry time also without values.
pub(crate) fn item_with_expiry(item: kv::ListItem, nodes: &NodeNames) -> Item {
    Item { expires_at: item.expires_at.map(Timestamp), ..item_of(item, nodes) }
}

pub(crate) fn item_of(item: kv::ListItem, nodes: &NodeNames) -> Item {
    let (context, siblings, newest_wins) = match item.values {
        Some(ListedValues { context, siblings, newest_wins }) => (Some(context), siblings, newest_wins),
        None => (None, Vec::new(), false),
    };
    let only = siblings.first().filter(|_| newest_wins || siblings.len() == 1).map(|newest| &*newest.content);
    let versions = if siblings.len() > 1 {
        Some(siblings.iter().map(|one| sibling_of(one, ValueEncoding::TextOrBase64, nodes)).collect())
    } else {
        None
    };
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
        headers: only.and_then(headers_of),
        versions,
    }
}
