//! The request and response of `POST /batch`.

use super::problem::ProblemDetails;
use super::timestamp::Timestamp;
use crate::runtime::settings::MAX_BATCH_OPERATIONS;
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use utoipa::ToSchema;

/// Independent operations. Operations on the same key run in order. The batch is not atomic.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Batch {
    #[serde(deserialize_with = "bounded_operations")]
    #[schema(max_items = 1000)]
    pub(crate) ops: Vec<BatchOperation>,
}

/// One operation. Its fields have the same meaning as the headers of a single request.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub(crate) enum BatchOperation {
    #[schema(title = "Get")]
    Get { key: Option<String>, key_b64: Option<String> },
    #[schema(title = "Put")]
    Put {
        key: Option<String>,
        key_b64: Option<String>,
        value: Option<String>,
        value_b64: Option<String>,
        content_type: Option<String>,
        ttl: Option<TimeToLive>,
        #[serde(default)]
        metadata: BTreeMap<String, String>,
        context: Option<String>,
        if_match: Option<String>,
        if_none_match: Option<String>,
    },
    #[schema(title = "Delete")]
    Delete {
        key: Option<String>,
        key_b64: Option<String>,
        context: Option<String>,
        if_match: Option<String>,
        if_none_match: Option<String>,
    },
}

/// Time to live: a number of seconds, or a duration such as `"10m"`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum TimeToLive {
    Seconds(Seconds),
    Text(DurationText),
}

#[derive(Debug, Deserialize, ToSchema)]
#[schema(minimum = 1)]
pub(crate) struct Seconds(pub(crate) u64);

#[derive(Debug, Deserialize, ToSchema)]
#[schema(pattern = "^([0-9]+(ms|s|m|h|d)?|none)$")]
pub(crate) struct DurationText(pub(crate) String);

/// One result per operation, in request order.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct BatchResults {
    pub(crate) results: Vec<BatchResult>,
}

/// The result of one operation. Its fields correspond to the status, headers and body of a single request.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct BatchResult {
    pub(crate) status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_b64: Option<String>,
    /// Context token to send with the next write of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) context: Option<String>,
    /// Entity tag of the current state. Only present with an error status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) etag: Option<String>,
    /// Revision of a strong key. It grows with each write of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) acks: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hinted: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) modified: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at: Option<Timestamp>,
    /// Number of concurrent values, if the conflict policy chose the newest of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) siblings: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) condition: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value_b64: Option<String>,
    /// True if the value is omitted because it is larger than 1 MiB. Read it with a GET.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) truncated: Option<bool>,
    /// Size of the omitted value in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) metadata: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<Box<ProblemDetails>>,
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
