//! The changes in the history of a namespace.

use super::timestamp::Timestamp;
use super::value::bytes_of;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// One page of changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangePage {
    /// The changes, oldest first.
    pub changes: Vec<Change>,
    /// The `cursor` of the next request.
    pub next: String,
    /// Whether the page has ended before the last change. Such a page can even be empty.
    pub more: bool,
    /// How far the reader is behind: the age of the oldest change after this page in milliseconds, or 0 without `more`.
    #[serde(default)]
    #[schema(required)]
    pub lag_ms: u64,
}

/// The body of `POST /changes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeCursor {
    /// `next` of an earlier page. It is ignored if it is empty.
    pub cursor: String,
}

/// The cause of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// A write has stored a value, or has changed its expiry.
    Put,
    /// A write has removed the value.
    Delete,
    /// The value has expired.
    Expire,
}

/// One committed write. The fields of the value are present for a `put`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = HistoryChange)]
pub struct Change {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The cause.
    pub kind: ChangeKind,
    /// The revision of the write. A touch keeps that of the value.
    pub revision: u64,
    /// True if the write has changed only the expiry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub touched: bool,
    /// When the write was recorded.
    pub time: Timestamp,
    /// Who has written, such as `user alice`. Absent for an expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caller: Option<String>,
    /// An id that the writes of one transaction share. Absent for an expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<String>,
    /// The number of changes that the transaction has in this history, in all its shards. Absent for an expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction_changes: Option<u16>,
    /// The new value.
    #[serde(flatten)]
    pub new: ChangedValue,
    /// The value that was replaced, unless the key had none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousValue>,
}

/// The value that a change has replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreviousValue {
    /// Its revision.
    pub revision: u64,
    /// The value.
    #[serde(flatten)]
    pub old: ChangedValue,
}

/// A value with the fields that it has in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct ChangedValue {
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Replaces `value` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<String>,
    /// True if the history does not keep the value because it is too large.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<bool>,
    /// Size of the value in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The media type of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The expiry time, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// User metadata by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
    /// Stored headers by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
}

impl Change {
    /// Returns the key, or `None` if the change is malformed.
    pub fn key_bytes(&self) -> Option<Vec<u8>> {
        bytes_of(self.key.as_deref(), self.key_b64.as_deref())
    }
}

impl ChangedValue {
    /// Returns the value, unless there is none or it is truncated.
    pub fn value_bytes(&self) -> Option<Vec<u8>> {
        bytes_of(self.value.as_deref(), self.value_b64.as_deref())
    }
}
