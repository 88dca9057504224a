//! The request and response of `POST /batch`.

use super::problem::ProblemDetails;
use super::timestamp::Timestamp;
use serde::de::{Error, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use utoipa::ToSchema;

/// Maximum number of operations in a batch. Larger batches do not improve throughput.
pub const MAX_BATCH_OPERATIONS: usize = 1000;

/// Independent operations. Operations on the same key run in order. The batch is not atomic.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    /// The operations.
    #[serde(deserialize_with = "bounded_operations")]
    #[schema(max_items = 1000)]
    pub ops: Vec<BatchOperation>,
}

/// One operation. Its fields have the same meaning as the headers of a single request.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub enum BatchOperation {
    /// Reads a key.
    Get {
        /// The key, if it is UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// Replaces `key` with base64, for bytes that are not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_b64: Option<String>,
    },
    /// Writes a value.
    Put {
        /// The key, if it is UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// Replaces `key` with base64, for bytes that are not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_b64: Option<String>,
        /// The value, if it is UTF-8. Other JSON than a string is stored as its text, by default as `application/json`.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<Value>)]
        value: Option<String>,
        /// Replaces `value` with base64, for bytes that are not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        value_b64: Option<String>,
        /// The media type of the value.
        #[serde(skip_serializing_if = "Option::is_none")]
        content_type: Option<String>,
        /// The time to live of the value.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        ttl: Option<TimeToLive>,
        /// User metadata by name.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        metadata: BTreeMap<String, String>,
        /// Stored headers by name: `cache-control`, `content-disposition`, `content-encoding` and `content-language`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        headers: BTreeMap<String, String>,
        /// Context token from an earlier response.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        context: Option<String>,
        /// As the `If-Match` header.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        if_match: Option<String>,
        /// As the `If-None-Match` header.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        if_none_match: Option<String>,
    },
    /// Adds to the decimal signed 64-bit value of a key, or to a field of its JSON value, and returns the sum as `value`. An
    /// absent key or field counts as 0.
    Increment {
        /// The key, if it is UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// Replaces `key` with base64, for bytes that are not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_b64: Option<String>,
        /// A JSON Pointer such as `/left`. The rest of the value stays as it is.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false, pattern = "^(#|(/([^~/]|~[01])*)*)$")]
        field: Option<String>,
        /// The number to add. The default is 1.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        by: Option<i64>,
        /// The time to live if the key is created. An existing key keeps its expiry.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        ttl: Option<TimeToLive>,
    },
    /// Changes only the expiry of a strong key, which keeps its revision.
    Touch {
        /// The key, if it is UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// Replaces `key` with base64, for bytes that are not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_b64: Option<String>,
        /// The new time to live, counted from now.
        ttl: TimeToLive,
    },
    /// Changes a JSON value, and returns the new `value`.
    Patch {
        /// The key, if it is UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// Replaces `key` with base64, for bytes that are not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_b64: Option<String>,
        /// The patch: an object, an array, or a string with its JSON text.
        #[serde(alias = "patch", skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<Value>)]
        value: Option<String>,
        /// Replaces `value` with the base64 of the JSON text.
        #[serde(skip_serializing_if = "Option::is_none")]
        value_b64: Option<String>,
        /// The media type of the patch. By default, an object is a JSON Merge Patch, and an array is a JSON Patch.
        #[serde(skip_serializing_if = "Option::is_none")]
        content_type: Option<String>,
        /// The new time to live. By default, the value keeps its expiry.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        ttl: Option<TimeToLive>,
        /// As the `If-Match` header.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        if_match: Option<String>,
        /// As the `If-None-Match` header.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        if_none_match: Option<String>,
    },
    /// Deletes a key.
    Delete {
        /// The key, if it is UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// Replaces `key` with base64, for bytes that are not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_b64: Option<String>,
        /// Context token from an earlier response.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        context: Option<String>,
        /// As the `If-Match` header.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        if_match: Option<String>,
        /// As the `If-None-Match` header.
        #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        if_none_match: Option<String>,
    },
}

/// Time to live: a number of seconds, or a duration such as `"10m"`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum TimeToLive {
    /// A number of seconds.
    Seconds(Seconds),
    /// A duration with a unit.
    Text(DurationText),
}

/// A number of seconds.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(minimum = 1)]
pub struct Seconds(pub u64);

/// A duration such as `10m`, `none`, or `keep` for the expiry of the value that a write supersedes.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^([0-9]+|([0-9]+([.][0-9]+)? ?[a-z]+ ?)+|none|keep)$")]
pub struct DurationText(pub String);

/// One result per operation, in request order.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BatchResults {
    /// The results.
    pub results: Vec<BatchResult>,
}

/// The result of one operation. Its fields correspond to the status, headers and body of a single request.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BatchResult {
    /// HTTP status code.
    pub status: u16,
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// Context token to send with the next write of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// Entity tag of the current state. Only present with an error status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// Revision of a strong key. It grows with each write of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Number of replicas that responded, as `count/N`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acks: Option<String>,
    /// Number of fallback nodes that responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hinted: Option<String>,
    /// When the value was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modified: Option<Timestamp>,
    /// The expiry time, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Number of concurrent values, if the conflict policy chose the newest of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub siblings: Option<usize>,
    /// As the `Dunlin-Condition` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<Cow<'static, str>>,
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Replaces `value` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<String>,
    /// True if the value is omitted because it is larger than 1 MiB, or did not fit after a patch. Read it with a GET.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<bool>,
    /// Size of the omitted value in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The media type of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// User metadata by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
    /// Stored headers by name: `cache-control`, `content-disposition`, `content-encoding` and `content-language`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// The error, if the operation failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Box<ProblemDetails>>,
}

/// Refuses `null`, which is how JavaScript encodes `NaN` and a missing header, so that it does not select the default.
pub(super) fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    match Option::<T>::deserialize(deserializer)? {
        None => Err(D::Error::custom("a field is null; give it a value, or omit it")),
        given => Ok(given),
    }
}

/// Keeps at most `MAX_BATCH_OPERATIONS + 1` operations: enough to detect an oversized batch without allocating all of it.
pub(super) fn bounded_operations<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<BatchOperation>, D::Error> {
    struct Operations;

    impl<'de> Visitor<'de> for Operations {
        type Value = Vec<BatchOperation>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of operations")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
            let mut operations = Vec::new();
            while operations.len() <= MAX_BATCH_OPERATIONS {
                let Some(operation) = sequence.next_element()? else { return Ok(operations) };
                operations.push(operation);
            }
            while sequence.next_element::<IgnoredAny>()?.is_some() {}
            Ok(operations)
        }
    }
    deserializer.deserialize_seq(Operations)
}

impl From<Duration> for TimeToLive {
    /// Rounds down to whole milliseconds, so the server refuses less than one.
    fn from(duration: Duration) -> TimeToLive {
        format!("{}ms", duration.as_millis()).into()
    }
}

impl From<String> for TimeToLive {
    fn from(text: String) -> TimeToLive {
        TimeToLive::Text(DurationText(text))
    }
}
