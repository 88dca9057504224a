//! Values, siblings and listing pages.

use super::timestamp::Timestamp;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use utoipa::ToSchema;

pub use dunlin_model::register::LOCK_TYPE;

/// The media type of [`Siblings`], which lists zero, one or many values.
pub const SIBLINGS_JSON: &str = "application/vnd.dunlin.siblings+json";

/// One of the concurrent values of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Sibling {
    /// Selects this sibling in the `sibling` query parameter.
    pub id: String,
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Replaces `value` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<String>,
    /// True if the value is omitted because of the response size limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<bool>,
    /// Size of the value in bytes.
    pub size: u64,
    /// The media type of the value.
    pub content_type: String,
    /// When the value was written.
    pub modified: Timestamp,
    /// The expiry time, if there is one.
    #[schema(required)]
    pub expires_at: Option<Timestamp>,
    /// Name of the node that coordinated the write, if known.
    #[schema(required)]
    pub node: Option<String>,
    /// User metadata by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
    /// Stored headers by name: `cache-control`, `content-disposition`, `content-encoding` and `content-language`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
}

/// The values of a key, newest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Siblings {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// Context token that covers the included values. Send it with the next write.
    pub context: String,
    /// The concurrent values, newest first.
    pub siblings: Vec<Sibling>,
    /// True if any value is omitted because of the response size limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<bool>,
}

/// One page of a listing.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Page {
    /// The keys in the order of the listing. Absent only with `count=true`.
    #[schema(required = false)]
    pub items: Vec<Item>,
    /// With `delimiter`: the folders that are UTF-8, in the order of the listing. Each ends with the delimiter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefixes: Option<Vec<String>>,
    /// The other folders, as base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefixes_b64: Option<Vec<String>>,
    /// With `count=true`: the number of keys and folders of this page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// Cursor for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// When finding keys by value: whether the replicas use an `index` or `scan` all values in the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^(index|scan)$")]
    pub plan: Option<Cow<'static, str>>,
    /// The number of keys that may be missing because their values are above 1 MiB, compressed or invalid JSON. It is a
    /// lower bound from 100 on. Absent if the query has examined all values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<usize>,
}

/// A [`Page`] with `count=true`, which has no `items`. OpenAPI describes both with one schema.
#[derive(Debug, Serialize, Deserialize)]
pub struct Count {
    /// The number of keys and folders of this page.
    pub count: u64,
    /// Cursor for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// As in a [`Page`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Cow<'static, str>>,
    /// As in a [`Page`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<usize>,
}

/// The line of a folder in an NDJSON listing.
#[derive(Debug, Serialize, Deserialize)]
pub struct Folder {
    /// The common prefix of its keys, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Replaces `prefix` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
}

/// A listed key. `size`, `content_type` and `modified` describe its newest value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Item {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// Size of the value in bytes.
    pub size: u64,
    /// The media type of the value.
    pub content_type: String,
    /// When the value was written.
    pub modified: Timestamp,
    /// Number of concurrent values.
    pub siblings: usize,
    /// Revision of a strong key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// With `values=true`: a context token that covers all values, except for truncated ones in a conflict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// With `values=true`: the value that a GET returns. Absent if a GET reports a conflict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Replaces `value` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<String>,
    /// With `values=true`: true if that value is omitted because it is larger than 1 MiB. Read it with a GET.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<bool>,
    /// The expiry time, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// User metadata by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
    /// Stored headers by name: `cache-control`, `content-disposition`, `content-encoding` and `content-language`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// With `values=true`: all values, if the key has more than one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<Vec<Sibling>>,
}

/// The response to `POST /kv`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct GeneratedKey {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
}

/// The data of a `delete` event of a watch. A `put` event has an [`Item`].
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedKey {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
}

/// The key of a compatibility request and, after a read, its newest value.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct CompatResponse {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// A string, or for `get_value` an array of strings whose concatenation is the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<CompatValue>,
    /// Replaces `value` if the bytes are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<CompatValue>,
    /// The `Content-Encoding` with which the value was written. The value is not decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_encoding: Option<String>,
    /// The size in bytes of a value that is omitted because it is above 1 MiB and not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// True if the value is omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<bool>,
}

/// A value in a compatibility response.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub enum CompatValue {
    /// The whole value.
    Whole(String),
    /// Strings whose concatenation is the value.
    Parts(Vec<String>),
}

/// The schema of a member of the response to `GET /compat/kv`.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub enum CompatMember {
    /// A key or a value.
    Text(String),
    /// Without the `key` parameter: a value that is not text, or is omitted.
    Other(CompatResponse),
    /// With the `key` parameter: the member `size`.
    Size(u64),
    /// With the `key` parameter: the member `truncated`.
    Truncated(bool),
}

/// Returns the contents of a pair of fields `x` and `x_b64`. Exactly one of them is set.
pub fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

/// Reverses [`text_or_base64`]. Returns `None` if neither field is set, or if the base64 is invalid.
pub fn bytes_of(text: Option<&str>, base64: Option<&str>) -> Option<Vec<u8>> {
    text.map(Vec::from).or_else(|| STANDARD.decode(base64?).ok())
}

impl Item {
    /// Returns the key, or `None` if the item is malformed.
    pub fn key_bytes(&self) -> Option<Vec<u8>> {
        bytes_of(self.key.as_deref(), self.key_b64.as_deref())
    }

    /// Returns the value that a GET returns, if the item includes it.
    pub fn value_bytes(&self) -> Option<Vec<u8>> {
        bytes_of(self.value.as_deref(), self.value_b64.as_deref())
    }
}

impl Sibling {
    /// Returns the value, unless it is omitted.
    pub fn value_bytes(&self) -> Option<Vec<u8>> {
        bytes_of(self.value.as_deref(), self.value_b64.as_deref())
    }
}
