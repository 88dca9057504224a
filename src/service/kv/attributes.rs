//! The content type, metadata, headers and time to live that are stored with a value.
//!
//! Stored headers are entries of a version's metadata, so all code that copies, compares or measures a version includes them.

use bytes::Bytes;
use dunlin_api::header::STORED;
use dunlin_core::replication::{IfAbsent, NewContent, NewExpiry};
use dunlin_model::causal::Content;
use std::collections::BTreeMap;

/// Maximum length of a content type in bytes. The content type is stored in every record.
pub const MAX_CONTENT_TYPE_BYTES: usize = 255;

/// Maximum total size of the metadata names and values of one version, in bytes. Metadata is returned in response headers,
/// and many clients and proxies reject more than 8 KiB of headers.
pub const MAX_METADATA_BYTES: usize = 4096;

/// Maximum number of metadata fields in a new value. Each is a response header, and many clients reject more than 100.
pub const MAX_METADATA_FIELDS: usize = 64;

/// Maximum total size of the names and values of one version's stored headers, in bytes.
pub const MAX_STORED_HEADER_BYTES: usize = 2048;

/// Starts the metadata name of a stored header. The name of user metadata cannot contain it.
const MARK: char = ':';

/// Maximum time to live in milliseconds (100 years). Keeps expiry times far from overflow.
pub const MAX_TTL_MS: u64 = 100 * 365 * 86_400_000;

/// The content type of a value that was written without one.
pub const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// curl sends this content type by default with `-d` and `--data-binary`, so it is treated as unspecified.
const CURL_DEFAULT_TYPE: &str = "application/x-www-form-urlencoded";

/// The validated attributes of a new value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ValueAttributes {
    content_type: String,
    metadata: Vec<(String, String)>,
    headers: StoredHeaders,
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
    /// A metadata name is not a token as defined by RFC 9110, section 5.6.2, or differs from another only in case.
    #[error("has a name that is not a valid header name, or is repeated in another case")]
    MetadataName,
    /// A metadata value has a forbidden character.
    #[error("has a value that is not printable ASCII")]
    MetadataValue,
    /// The metadata exceeds [`MAX_METADATA_BYTES`].
    #[error("exceeds the limit of {MAX_METADATA_BYTES} bytes")]
    MetadataTooLarge,
    /// The metadata exceeds [`MAX_METADATA_FIELDS`].
    #[error("has more than {MAX_METADATA_FIELDS} fields; combine some, or store them in the value")]
    TooManyFields,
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

    /// Converts the time to live for the core.
    pub(super) fn expiry(self, default_ttl_ms: Option<u64>) -> NewExpiry {
        let ttl_ms = self.of_new_key(default_ttl_ms);
        if self == Ttl::Keep { NewExpiry::Keep(IfAbsent { ttl_ms }) } else { NewExpiry::Ttl(ttl_ms) }
    }
}

impl ValueAttributes {
    /// Validates the attributes. Metadata names are converted to lower case.
    /// Without `ttl` the default of the namespace applies.
    pub fn new(
        content_type: Option<&str>,
        metadata: BTreeMap<String, String>,
        ttl: Option<Ttl>,
    ) -> Result<ValueAttributes, AttributeError> {
        if metadata.len() > MAX_METADATA_FIELDS {
            return Err(AttributeError::TooManyFields);
        }
        Self::of_exported(content_type, metadata, ttl)
    }

    /// Like [`Self::new`], for a value from an export or backup. Releases up to 0.3.0 stored any number of fields.
    pub fn of_exported(
        content_type: Option<&str>,
        metadata: BTreeMap<String, String>,
        ttl: Option<Ttl>,
    ) -> Result<ValueAttributes, AttributeError> {
        let content_type = content_type.map_or(Ok(DEFAULT_CONTENT_TYPE), normalize_content_type)?;
        Ok(ValueAttributes {
            content_type: content_type.into(),
            metadata: normalize_metadata(metadata)?,
            headers: StoredHeaders::default(),
            ttl,
        })
    }

    /// Returns the attributes that mark a value as a lock.
    pub fn of_lock() -> ValueAttributes {
        let content_type = dunlin_api::LOCK_TYPE.into();
        ValueAttributes { content_type, metadata: Vec::new(), headers: StoredHeaders::default(), ttl: None }
    }

    pub(crate) fn expiring_after(self, ttl_ms: u64) -> ValueAttributes {
        ValueAttributes { ttl: Some(Ttl::Millis(ttl_ms)), ..self }
    }

    /// Sets the stored headers.
    #[must_use]
    pub fn with_headers(self, headers: StoredHeaders) -> ValueAttributes {
        ValueAttributes { headers, ..self }
    }

    pub(super) fn into_content(self, value: Bytes, default_ttl_ms: Option<u64>) -> NewContent {
        let ValueAttributes { content_type, mut metadata, headers, ttl } = self;
        headers.add_to(&mut metadata);
        let expiry = match ttl {
            Some(ttl) => ttl.expiry(default_ttl_ms),
            None => NewExpiry::Ttl(default_ttl_ms),
        };
        NewContent { value, content_type, metadata, expiry, chunks: None }
    }
}

/// The reason that a header cannot be stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The name is not one of [`STORED`].
    #[error("{0} is not stored; allowed: cache-control, content-disposition, content-encoding, content-language")]
    Unknown(String),
    /// Two names differ only in case.
    #[error("{0} is repeated")]
    Repeated(String),
    /// The value has a forbidden character.
    #[error("{0} must be printable ASCII; write other file names as filename*=UTF-8''... (RFC 8187)")]
    Value(String),
    /// With this header, the total exceeds [`MAX_STORED_HEADER_BYTES`].
    #[error("with {0}, the stored headers exceed the limit of {MAX_STORED_HEADER_BYTES} bytes")]
    TooLarge(String),
}

/// Validated headers by lowercase name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredHeaders(BTreeMap<String, String>);

impl StoredHeaders {
    /// Validates `headers`. Empty values and `Content-Encoding: identity` are dropped, because they have no meaning.
    pub fn new(headers: BTreeMap<String, String>) -> Result<StoredHeaders, HeaderError> {
        let mut stored = BTreeMap::new();
        let mut bytes = 0;
        for (mut name, value) in headers {
            name.make_ascii_lowercase();
            if !STORED.iter().any(|known| known.as_str() == name) {
                return Err(HeaderError::Unknown(name));
            }
            if !is_printable(&value) {
                return Err(HeaderError::Value(name));
            }
            let value = value.trim();
            if value.is_empty() || (name == "content-encoding" && value.eq_ignore_ascii_case("identity")) {
                continue;
            }
            bytes += name.len() + value.len();
            if bytes > MAX_STORED_HEADER_BYTES {
                return Err(HeaderError::TooLarge(name));
            }
            if stored.insert(name.clone(), value.to_owned()).is_some() {
                return Err(HeaderError::Repeated(name));
            }
        }
        Ok(StoredHeaders(stored))
    }

    fn add_to(self, metadata: &mut Vec<(String, String)>) {
        if self.0.is_empty() {
            return;
        }
        for (name, value) in self.0 {
            metadata.push((format!("{MARK}{name}"), value));
        }
        metadata.sort();
    }
}

/// Returns the user metadata of a version as (name, value).
pub fn user_metadata(content: &Content) -> impl Iterator<Item = (&str, &str)> {
    let entries = content.metadata.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    entries.filter(|(name, _)| !name.starts_with(MARK))
}

/// Returns the stored headers of a version as (name, value). Content from a peer cannot name any other header.
pub fn stored_headers(content: &Content) -> impl Iterator<Item = (&str, &str)> {
    let entries = content.metadata.iter().filter_map(|(name, value)| Some((name.strip_prefix(MARK)?, value.as_str())));
    entries.filter(|(name, _)| STORED.iter().any(|known| known == name))
}

/// Returns the stored header with this lowercase name.
pub fn stored_header<'a>(content: &'a Content, name: &str) -> Option<&'a str> {
    stored_headers(content).find(|(stored, _)| *stored == name).map(|(_, value)| value)
}

fn normalize_content_type(given: &str) -> Result<&str, AttributeError> {
    let trimmed = given.trim_ascii();
    if !is_printable(given) || trimmed.len() > MAX_CONTENT_TYPE_BYTES {
        return Err(AttributeError::ContentType);
    }
    let is_unspecified = trimmed.is_empty() || trimmed.eq_ignore_ascii_case(CURL_DEFAULT_TYPE);
    Ok(if is_unspecified { DEFAULT_CONTENT_TYPE } else { trimmed })
}

fn normalize_metadata(metadata: BTreeMap<String, String>) -> Result<Vec<(String, String)>, AttributeError> {
    if metadata.is_empty() {
        return Ok(Vec::new());
    }
    let mut normalized = BTreeMap::new();
    let mut bytes = 0;
    for (mut name, value) in metadata {
        if name.is_empty()
            || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
        {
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
        if normalized.insert(name, value).is_some() {
            return Err(AttributeError::MetadataName);
        }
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
