//! The requests and responses of `/uploads`.

use super::batch::TimeToLive;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The key and the attributes of the value. Exactly one of `key` and `key_b64` is required.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UploadRequest {
    pub(crate) key: Option<String>,
    pub(crate) key_b64: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) ttl: Option<TimeToLive>,
    #[serde(default)]
    pub(crate) metadata: BTreeMap<String, String>,
}

/// A new upload.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct UploadBegun {
    pub(crate) id: String,
}

/// An open upload.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct UploadInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_b64: Option<String>,
    /// The stored parts, by ascending number.
    pub(crate) parts: Vec<PartInfo>,
}

/// A stored part of an upload.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PartInfo {
    pub(crate) number: u16,
    /// Size in bytes.
    pub(crate) size: u64,
}
