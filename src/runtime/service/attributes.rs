//! The content type, metadata and time to live that are stored with a value.

use super::core_handle::CoreHandle;
use super::error::ServiceError;
use bytes::Bytes;
use dunlin_core::replication::{IfAbsent, NewContent, NewExpiry};
use dunlin_model::base::ClusterVersion;
use std::collections::BTreeMap;

/// Maximum length of a content type in bytes. The content type is stored in every record.
pub const MAX_CONTENT_TYPE_BYTES: usize = 255;

/// Maximum total size of the metadata names and values of one version, in bytes. Metadata is returned in response headers,
/// and many clients and proxies reject more than 8 KiB of headers.
pub const MAX_METADATA_BYTES: usize = 4096;

/// Maximum time to live in milliseconds (100 years). Keeps expiry times far from overflow.
pub const MAX_TTL_MS: u64 = 100 * 365 * 86_400_000;

/// The content type of a value that was written without one.
pub const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// curl sends this content type by default with `-d` and `--data-binary`, so it is treated as unspecified.
const CURL_DEFAULT_TYPE: &str = "application/x-www-form-urlencoded";

/// The validated attributes of a new value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueAttributes {
    content_type: String,
    metadata: Vec<(String, String)>,
    ttl: Option<Ttl>,
}

/// The time to live that a request sets. It overrides the default of the namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// The value expires after this many milliseconds.
    Millis(u64),
    /// The value does not expire.
    Unlimited,
    /// The value has the expiry of the value that it supersedes. Without one, the default of the namespace applies.
    Keep,
}

/// The reason that the attributes of a value are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AttributeError {
    /// The content type is too long or has a forbidden character.
    #[error("must be printable ASCII of at most {MAX_CONTENT_TYPE_BYTES} bytes")]
    ContentType,
    /// A metadata name is not a token as defined by RFC 9110, section 5.6.2.
    #[error("has a name that is not a valid header name")]
    MetadataName,
    /// A metadata value has a forbidden character.
    #[error("has a value that is not printable ASCII")]
    MetadataValue,
    /// The metadata exceeds [`MAX_METADATA_BYTES`].
    #[error("exceeds the limit of {MAX_METADATA_BYTES} bytes")]
    MetadataTooLarge,
}

impl Ttl {
    /// Returns the time to live in milliseconds of a key that has no value yet, or `None` if it is unlimited.
    pub(super) fn of_new_key(self, default_ttl_ms: Option<u64>) -> Option<u64> {
        match self {
            Ttl::Millis(ttl_ms) => Some(ttl_ms),
            Ttl::Unlimited => None,
            Ttl::Keep => default_ttl_ms,
        }
    }

    /// Converts the time to live for the core. Fails if older nodes could not decode the result.
    pub(super) fn expiry(self, default_ttl_ms: Option<u64>, core: &CoreHandle) -> Result<NewExpiry, ServiceError> {
        let ttl_ms = self.of_new_key(default_ttl_ms);
        if self != Ttl::Keep {
            return Ok(NewExpiry::Ttl(ttl_ms));
        }
        let version = ClusterVersion::V3;
        if !has_version(core, version) {
            return Err(ServiceError::UpgradeRequired {
                parameter: "ttl".into(),
                feature: "keeping the expiry",
                version,
            });
        }
        Ok(NewExpiry::Keep(IfAbsent { ttl_ms }))
    }
}

impl ValueAttributes {
    /// Validates the attributes. Metadata names are converted to lower case, and entries with an empty name are dropped.
    /// Without `ttl` the default of the namespace applies.
    pub fn new(
        content_type: Option<&str>,
        metadata: BTreeMap<String, String>,
        ttl: Option<Ttl>,
    ) -> Result<ValueAttributes, AttributeError> {
        let content_type = content_type.unwrap_or_default();
        if !is_printable(content_type) || content_type.trim().len() > MAX_CONTENT_TYPE_BYTES {
            return Err(AttributeError::ContentType);
        }
        let content_type = Some(content_type.trim())
            .filter(|given| !given.is_empty() && !given.eq_ignore_ascii_case(CURL_DEFAULT_TYPE))
            .unwrap_or(DEFAULT_CONTENT_TYPE);
        Ok(ValueAttributes { content_type: content_type.into(), metadata: normalize_metadata(metadata)?, ttl })
    }

    pub(super) fn into_content(
        self,
        value: Bytes,
        default_ttl_ms: Option<u64>,
        core: &CoreHandle,
    ) -> Result<NewContent, ServiceError> {
        let ValueAttributes { content_type, metadata, ttl } = self;
        let expiry = match ttl {
            Some(ttl) => ttl.expiry(default_ttl_ms, core)?,
            None => NewExpiry::Ttl(default_ttl_ms),
        };
        Ok(NewContent { value, content_type, metadata, expiry, chunks: None })
    }
}

/// Returns whether the cluster version has reached `version` (version rule).
fn has_version(core: &CoreHandle, version: ClusterVersion) -> bool {
    ClusterVersion(core.status().cluster_version) >= version
}

fn normalize_metadata(metadata: BTreeMap<String, String>) -> Result<Vec<(String, String)>, AttributeError> {
    let (mut normalized, mut bytes) = (BTreeMap::new(), 0);
    for (mut name, value) in metadata.into_iter().filter(|(name, _)| !name.is_empty()) {
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)) {
            return Err(AttributeError::MetadataName);
        }
        if !is_printable(&value) {
            return Err(AttributeError::MetadataValue);
        }
        bytes += name.len() + value.len();
        if bytes > MAX_METADATA_BYTES {
            return Err(AttributeError::MetadataTooLarge);
        }
        name.make_ascii_lowercase();
        normalized.insert(name, value);
    }
    Ok(normalized.into_iter().collect())
}

fn is_printable(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\t'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_type(content_type: Option<&str>) -> Result<String, AttributeError> {
        ValueAttributes::new(content_type, BTreeMap::new(), None).map(|attributes| attributes.content_type)
    }

    fn with_metadata(name: &str, value: &str) -> Result<Vec<(String, String)>, AttributeError> {
        ValueAttributes::new(None, [(name.into(), value.into())].into(), None).map(|attributes| attributes.metadata)
    }

    #[test]
    fn missing_content_type_and_curl_default_become_octet_stream() {
        for content_type in [None, Some(CURL_DEFAULT_TYPE), Some("")] {
            assert_eq!(with_type(content_type).unwrap(), DEFAULT_CONTENT_TYPE);
        }
        assert_eq!(with_type(Some("text/plain; a=b")).unwrap(), "text/plain; a=b");
    }

    #[test]
    fn content_type_and_metadata_lengths_are_limited() {
        for (extra, fits) in [(0, true), (1, false)] {
            assert_eq!(with_type(Some(&"x".repeat(MAX_CONTENT_TYPE_BYTES + extra))).is_ok(), fits);
            assert_eq!(with_metadata("a", &"x".repeat(MAX_METADATA_BYTES - 1 + extra)).is_ok(), fits);
        }
    }

    #[test]
    fn attributes_must_be_valid_in_a_header() {
        assert_eq!(with_type(Some("a\nb")), Err(AttributeError::ContentType));
        assert_eq!(with_metadata("a b", "x"), Err(AttributeError::MetadataName));
        assert_eq!(with_metadata("a", "\u{e9}"), Err(AttributeError::MetadataValue));
        assert_eq!(with_metadata("A", "x"), Ok(vec![("a".into(), "x".into())]));
    }
}
