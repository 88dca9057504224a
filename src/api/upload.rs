//! The requests and responses of `/uploads`.

use super::batch::{TimeToLive, not_null};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The key and the attributes of the value. Exactly one of `key` and `key_b64` is required.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadRequest {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The media type of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The time to live of the value.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ttl: Option<TimeToLive>,
    /// User metadata by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Stored headers by name: `cache-control`, `content-disposition`, `content-encoding` and `content-language`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

/// A new upload.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UploadBegun {
    /// The id for later requests.
    pub id: String,
}

/// An open upload.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UploadInfo {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The stored parts, by ascending number.
    pub parts: Vec<PartInfo>,
}

/// A stored part of an upload.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PartInfo {
    /// The part number, from 1 to 10,000.
    pub number: u16,
    /// Size in bytes.
    pub size: u64,
}
